-- Returns a usable record, starts a flight, or joins the current one.
--
-- For a job, the third key is an index, and `job_functions` returns the functions of lasting.lua and policy.lua.

-- Every miss runs this script, and locals are faster to read than globals.
local KEYS, ARGV = KEYS, ARGV

local record_key, state_key, primary_key = KEYS[1], KEYS[2], KEYS[3] -- only a variant has the last

local owner = ARGV[1]
local inbox = ARGV[2]
local lease = ARGV[3]            -- us
local retention = ARGV[4]        -- of the state (us)
local channel_prefix = ARGV[5]
local digest = ARGV[6]
-- The caller omits the other arguments from the end while they are 0.
local last_purge = ARGV[7]       -- the last purge of a tag that all records of this key have
local purged_fence = ARGV[8]     -- of a record that the caller knows to be purged
local followed_fence = ARGV[9]   -- the greatest fence that the caller has followed so far
local refreshed_fence = ARGV[10] -- of a fresh record that the caller refreshes early
local ignores_record = ARGV[11] == '1' -- the caller cannot use the record: it has another key, or an unknown format
local expired_fence = ARGV[12]   -- of a record that a write has expired
local shortened_fresh = ARGV[13] -- the fresh time of that record (ms)
local shortened_stale = ARGV[14] -- its stale window (ms)
local job = ARGV[15]             -- '1' for a job, or '2' if the eviction policy must be checked for it too

-- Most misses find neither a record nor a state, except that of a primary key whose other variants this replica has asked
-- for. They take the lease as the end of this script does, but with fewer commands, and before any function is defined.
local found = not purged_fence and redis.call('EXISTS', record_key, state_key, primary_key or state_key)
local sibling_fence
if found == 1 and primary_key then
  local primary = redis.pcall('HMGET', primary_key, VARIANT_EPOCH, VARIANT_FENCE, VARIANT_INBOXES, LAST_WRITES)
  local is_registered = primary[3] and string.find(primary[3], inbox, 1, true)
  sibling_fence = is_registered and not primary[4] and tonumber(primary[1]) and tonumber(primary[2])
end
if found == 0 or sibling_fence then
  local call, format = redis.call, string.format
  local time = call('TIME')
  local now, length = time[1] * 1000000 + time[2], lease + 0
  local next_fence = sibling_fence and math.max(now, sibling_fence + 1) or now
  local fence, ttl = format('%d', next_fence), format('%d', math.ceil((length + retention) / 1000))
  call('HSET', state_key, FENCE, fence, OWNER, owner, LEADER_INBOX, inbox,
    DEADLINE, format('%d', now + length), LEASE_LENGTH, lease)
  call('PEXPIRE', state_key, ttl)
  if sibling_fence then
    call('HSET', primary_key, VARIANT_FENCE, fence)
  elseif primary_key then
    call('HSET', primary_key, VARIANT_EPOCH, format('%d', now - 1), VARIANT_FENCE, fence, VARIANT_INBOXES, inbox .. ' ')
  end
  if primary_key and (found == 0 or call('PTTL', primary_key) < ttl + 0) then
    call('PEXPIRE', primary_key, ttl)
  end
  return next_fence
end

-- The shared functions are inserted here.

-- A reply is a list of one of these codes and its values. Ages are in milliseconds.
local HIT = 1         -- fence, age
local LEAD = 2        -- fence, failures, previous fence or 0, its age, 1 if uncacheable, 1 if a retry,
                      -- last writes if any. If all values but the fence are 0, the reply is only the fence.
local FOLLOW = 3      -- fence, rest of the lease (us), 1 if it can have a hedge, failures, head of a stream if any
local STALE = 4       -- fence, age. Another replica refreshes the record.
local UNCACHEABLE = 5 -- rest of the uncacheable period (us)
local POISONED = 6    -- no values. Too many leaders have failed or died.
local EXPIRED = 7     -- fence, age, now (us), {LAST_WRITES, EXPIRY_SPANS, UNKNOWN_SPANS}. Nothing was changed.
-- A job that the eviction policy rules out receives the name of that policy instead.

-- The same values as in the model. The times are in microseconds.
local HEDGE_AFTER, RETRY_WITHIN, POISONED_AFTER = 750000, 1000000, 3

retention, last_purge, followed_fence = tonumber(retention), tonumber(last_purge or 0), tonumber(followed_fence or 0)

local for_job = job and job_functions()
primary_key = not job and primary_key or nil

local epoch, variant_fence, removed_up_to, last_writes, variant_inboxes = read_variant_epoch(primary_key)
local record = read_record_header(record_key)

-- It is read with the state, because a hit needs neither.
local now

-- `HGETALL` is faster than `HMGET` here, because most keys have no state.
local function read_whole_state()
  now = server_time()
  local fields, state = read_or_reset('HGETALL', state_key), {}
  for index = 1, #fields, 2 do
    state[fields[index]] = fields[index + 1]
  end

  local expires_at = tonumber(state[EXPIRES_AT])
  if expires_at and expires_at <= now and redis.call('PTTL', state_key) == -1 then
    redis.call('UNLINK', state_key)
    return {}
  end
  return state
end

-- The result of a job comes back from its copy if it was evicted.
local state = (not record or ignores_record) and read_whole_state()
if state and state[RESULT] and state[RESULT_FENCE] == state[FENCE] and state[RESULT_UNTIL] - now >= 1000 then
  -- A full server accepts this first write, and then all others.
  redis.call('UNLINK', record_key)
  redis.call('SET', record_key, state[RESULT], 'PX', digits(math.floor((state[RESULT_UNTIL] - now) / 1000)))
  record, ignores_record = read_record_header(record_key), false
end

local is_purged = record and record.fence == tonumber(purged_fence)
if record and not is_purged and record.fence < last_purge then
  -- The lease is older than the purge, but queued work may have begun after it. A field of the record has the last
  -- purge before the work, and only short fields precede it (see record.rs). If the field is not found here, the caller
  -- judges the record.
  local PURGE_FIELD = 129
  local fields, position = record.start, 57
  while position + 12 <= #fields and not is_purged do
    local field, length, purge_before_work = struct.unpack('>BI4I8', fields, position)
    is_purged = field == PURGE_FIELD and purge_before_work < last_purge
    position = field < PURGE_FIELD and position + 5 + math.floor(length) or #fields
  end
end
if is_purged then
  redis.call('UNLINK', record_key)
end

local is_usable = record and record.fence > removed_up_to and not ignores_record and not is_purged
if is_usable then
  if record.fence == tonumber(expired_fence) then
    record.fresh, record.stale = tonumber(shortened_fresh or 0), tonumber(shortened_stale or 0)
  elseif record.is_expired or record.fence <= epoch then
    -- The caller computes when the record has expired, as it does for an expiry by tag.
    local history = read_or_reset('HMGET', primary_key or state_key, LAST_WRITES, EXPIRY_SPANS, UNKNOWN_SPANS)
    return { EXPIRED, record.fence, record.age, math.floor(server_time()), history }
  end

  local was_awaited = followed_fence > 0 and record.fence >= followed_fence
  local is_fresh = record.age < record.fresh and record.fence ~= tonumber(refreshed_fence)
  if was_awaited or is_fresh then
    return { HIT, record.fence, record.age }
  end
end
local can_serve_stale = is_usable and record.age < record.fresh + record.stale

state = state or read_whole_state()
local is_new_state = next(state) == nil
last_writes = last_writes or state[LAST_WRITES]

-- Even the fence of an unusable record counts, because the record that replaces it must have a greater fence.
local fence = record and record.fence or 0
local failures, uncacheable_left = 0, 0

local function lead_reply()
  local is_uncacheable = uncacheable_left > 0
  local is_retry = state[ABANDONED_AT] and now - state[ABANDONED_AT] < RETRY_WITHIN
  if failures == 0 and not is_usable and not is_uncacheable and not is_retry and not last_writes then
    return math.floor(fence)
  end

  local previous = is_usable and record or { fence = 0, age = 0 }
  local reply = {
    LEAD, fence, failures, previous.fence, previous.age, is_uncacheable and 1 or 0, is_retry and 1 or 0,
    last_writes or nil,
  }
  return reply
end

local may_lead = not state[OWNER] or tonumber(state[DEADLINE] or 0) <= now
local policy = job == '2' and may_lead and for_job.policy_that_evicts_all()
if policy then
  return policy
end

if state[FENCE] then
  -- Returns the end of a period that was stored with its length. If the clock was set back, the end is further away
  -- than that length, and is corrected.
  local function end_of_period(end_field, length_field)
    local ends_at, length = tonumber(state[end_field] or 0), tonumber(state[length_field] or math.huge)
    if ends_at - now > length then
      ends_at = now + length
      redis.call('HSET', state_key, end_field, digits(ends_at))
    end
    return ends_at
  end

  -- Returns whether the replica with this inbox receives messages, or nil if this server cannot tell. The user may lack
  -- the ACL permission for `PUBSUB`. Or replicas subscribe on another server, in which case even the caller's own inbox
  -- has no subscriber here.
  local function is_subscribed(other_inbox)
    local reply = other_inbox
      and redis.pcall('PUBSUB', 'NUMSUB', channel_prefix .. other_inbox, channel_prefix .. inbox)
    if not reply or reply.err then
      return nil
    end

    local subscribers, own_subscribers = reply[2], reply[4]
    if own_subscribers > 0 then
      return subscribers > 0
    end
  end

  local last_fence = tonumber(state[FENCE])
  local leader, followers = state[OWNER], state[FOLLOWERS] or ''
  local deadline = end_of_period(DEADLINE, LEASE_LENGTH)
  local dead_leaders = tonumber(state[DEAD_LEADERS] or 0)
  fence = math.max(last_fence, fence)
  failures = tonumber(state[FAILURES] or 0)
  uncacheable_left = end_of_period(UNCACHEABLE_UNTIL, UNCACHEABLE_LENGTH) - now

  if last_fence <= epoch then
    -- All variants were invalidated after this flight began, and its followers were notified then.
    supersede(state_key, now, leader, state[FENCE], followers)
    if leader then
      failures = 0
    end
    leader, followers = nil, ''
  elseif state[VARIANT_EPOCH] and deadline + retention < now then
    -- The retention of this state is over. It still exists only because its variants need it.
    leader, followers, failures, dead_leaders = nil, '', 0, 0
    redis.call('HDEL', state_key, UNSHARED)
  end

  if leader then
    if leader == owner then
      -- A retry after a lost reply.
      return lead_reply()
    end

    local leader_is_alive = is_subscribed(state[LEADER_INBOX])
    if leader_is_alive == false and deadline > now + ABSENCE then
      -- The leader has probably died. If it is alive, it renews its lease as soon as it has reconnected, or when a
      -- cluster whose slots have moved delivers this notice.
      deadline = now + ABSENCE
      redis.call('HSET', state_key, DEADLINE, digits(deadline))
      publish_to(state[LEADER_INBOX], channel_prefix, encode_notice(NOTICE_RETRY, digest))
    end

    local lease_left = deadline - now
    if lease_left > 0 then
      if can_serve_stale then
        return { STALE, record.fence, record.age }
      end
      if uncacheable_left > 0 then
        return { UNCACHEABLE, uncacheable_left }
      end
      if failures >= POISONED_AFTER then
        return { POISONED }
      end

      -- The inbox is registered in the same step, so no result can be stored between this reply and the wait.
      if not string.find(followers, inbox, 1, true) then
        if job then
          -- A full server accepts this first write, and then all others.
          redis.call('HDEL', state_key, FOLLOWERS)
        end
        redis.call('HSET', state_key, FOLLOWERS, followers .. inbox .. ' ')
      end
      if primary_key then
        register_variant_inbox(primary_key, inbox, variant_inboxes)
      end

      local offers_hedge = state[HEDGE] == state[FENCE] and now - last_fence >= HEDGE_AFTER
      local stream_head = leader_is_alive ~= false and state[STREAM_HEAD] or nil
      return { FOLLOW, fence, lease_left, offers_hedge and 1 or 0, failures, stream_head }
    end

    -- The lease has expired. That is no failure if the leader is alive: it is late, or does not know that it leads.
    if not leader_is_alive then
      failures, dead_leaders = failures + 1, dead_leaders + 1
    end
    if dead_leaders >= POISONED_AFTER then
      redis.call('HSET', state_key, FAILURES, failures, DEAD_LEADERS, dead_leaders)
      redis.call('HDEL', state_key, OWNER, LEADER_INBOX)
    end
  end

  if dead_leaders >= POISONED_AFTER then
    -- The poisoning ends with the retention, although the state may last as long as a record does.
    if deadline + retention > now then
      return { POISONED }
    end
    failures, dead_leaders = 0, 0
  end

  if failures > 0 or state[FAILURES] then
    redis.call('HSET', state_key, FAILURES, failures, DEAD_LEADERS, dead_leaders)
  end
  if state[STREAM_HEAD] then
    redis.call('HDEL', state_key, STREAM_HEAD)
  end
  if followers == '' and state[FOLLOWERS] then
    redis.call('HSET', state_key, FOLLOWERS, '')
  end
end

fence = math.max(now, fence + 1, variant_fence + 1)
local deadline = now + tonumber(lease)
redis.call('HSET', state_key, FENCE, digits(fence), OWNER, owner, LEADER_INBOX, inbox,
  DEADLINE, digits(deadline), LEASE_LENGTH, lease)

local expires_at = math.max(deadline, now + (record and record.left or 0)) + retention
if job then
  local ttl = redis.call('PTTL', state_key)
  if ttl >= 0 then
    for_job.remove_ttl(state_key)
  end
  expires_at = math.max(expires_at, ttl >= 0 and now + ttl * 1000 or tonumber(state[EXPIRES_AT]) or 0)
  redis.call('HSET', state_key, EXPIRES_AT, digits(expires_at))
  for_job.schedule(state_key, expires_at)
else
  extend_ttl(state_key, now, expires_at, is_new_state)
end
if is_usable and state[RESULT] and state[RESULT_FENCE] == state[FENCE] then
  redis.call('HSET', state_key, RESULT_FENCE, digits(fence))
end
if primary_key then
  store_variant_fence(primary_key, epoch, fence)
  register_variant_inbox(primary_key, inbox, variant_inboxes)
  extend_ttl(primary_key, now, expires_at)
end
return lead_reply()
