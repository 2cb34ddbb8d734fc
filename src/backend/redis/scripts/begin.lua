-- Returns a usable record, starts a flight, or joins the current one.
--
-- KEYS  record, state; for a variant also the state of its primary key
-- ARGV  1 owner
--       2 own inbox
--       3 lease (us)
--       4 retention of the state (us)
--       5 channel prefix
--       6 digest
--       The others are left out from the end while they are 0:
--       7 last purge of a tag that all records of this key have
--       8 fence of a purged record
--       9 greatest fence followed so far
--      10 fence of a fresh record that the caller refreshes early
--      11 1 to ignore the record because the caller cannot use it: it has another key, or an unknown format
--      12 fence of a record that a write has expired
--      13 its shortened fresh time (ms)
-- Returns {1, fence, age}                                    hit
--         {2, fence, failures, previous fence or 0, its age, 1 if uncacheable, 1 if it is a retry, last writes or nothing}
--                                                            lead; only the fence if the others are 0
--         {3, fence, rest of the lease (us), 1 if it can have a hedge, failures, head or nothing}
--                                                            follow
--         {4, fence, age}                                    stale, and another replica refreshes it
--         {5, us}                                            uncacheable for this time
--         {6}                                                poisoned: too many leaders failed or died
--         {7, fence, age, now (us), {t, e3, e4}}             expired by a write; nothing was changed
-- Ages are in milliseconds.

-- Most misses find neither a record nor a state. They take the lease as the end of this script does, but with one command less, and
-- before any function is defined.
if not KEYS[3] and not ARGV[8] and redis.call('EXISTS', KEYS[1], KEYS[2]) == 0 then
  local call, format = redis.call, string.format
  local time = call('TIME')
  local now, lease = time[1] * 1000000 + time[2], ARGV[3] + 0
  call('HSET', KEYS[2], 'f', format('%d', now), 'o', ARGV[1], 'i', ARGV[2], 'd', format('%d', now + lease), 'l', ARGV[3])
  call('PEXPIRE', KEYS[2], format('%d', math.ceil((lease + ARGV[4]) / 1000)))
  return now
end

-- The shared functions are inserted here.

local HIT, LEAD, FOLLOW, STALE, UNCACHEABLE, POISONED, EXPIRED = 1, 2, 3, 4, 5, 6, 7

local owner, inbox, retention = ARGV[1], ARGV[2], tonumber(ARGV[4])
local primary = KEYS[3]
local now = server_time()
local floor, greatest, removed, writes = family(primary)
local record = seen(KEYS[1])
local purged = record and record.fence == tonumber(ARGV[8])
local last_purge = tonumber(ARGV[7] or 0)
if record and not purged and record.fence < last_purge then
  -- The lease is older than the purge, but queued work may have begun after it. Field 129 of the record tells, and only short fields
  -- precede it (see record.rs). If it is not found, the caller judges the record.
  local fields, at = redis.call('GETRANGE', KEYS[1], '56', '135'), 1
  while at + 12 <= #fields and not purged do
    local field, length, known = struct.unpack('>BI4I8', fields, at)
    purged = field == 129 and known < last_purge
    at = field < 129 and at + 5 + math.floor(length) or #fields
  end
end
if purged then
  redis.call('UNLINK', KEYS[1])
end
-- The fence counts even if the record is ignored: the record that replaces it must have a greater one.
local usable = record and record.fence > removed and ARGV[11] ~= '1' and not purged
if usable then
  if record.fence == tonumber(ARGV[12]) then
    record.fresh = tonumber(ARGV[13] or 0)
  elseif record.is_expired or record.fence <= floor then
    -- The caller works out when it has expired, as it does for an expiry by tag.
    return { EXPIRED, record.fence, record.age, math.floor(now), read_or_reset('HMGET', primary or KEYS[2], 't', 'e3', 'e4') }
  end
  local followed = tonumber(ARGV[9] or 0)
  local is_fresh = record.age < record.fresh and record.fence ~= tonumber(ARGV[10])
  if (followed > 0 and record.fence >= followed) or is_fresh then
    return { HIT, record.fence, record.age }
  end
end
local stale = usable and record.age < record.fresh + record.stale

-- Faster than `HMGET`, because most keys have no state.
local fields, state = read_or_reset('HGETALL', KEYS[2]), {}
for index = 1, #fields, 2 do
  state[fields[index]] = fields[index + 1]
end

local fence, failures, dead, uncacheable = record and record.fence or 0, 0, 0, 0

writes = writes or state.t

-- The same values as in the model (us).
local HEDGE_AFTER, RETRY_WITHIN = 750000, 1000000

-- The second value tells piggyback.lua that callers wait for the work.
local function lead()
  local is_retry = state.b and now - state.b < RETRY_WITHIN
  if failures == 0 and not usable and uncacheable <= 0 and not is_retry and not writes then
    return math.floor(fence)
  end
  local previous = usable and record or { fence = 0, age = 0 }
  return { LEAD, fence, failures, previous.fence, previous.age, uncacheable > 0 and 1 or 0, is_retry and 1 or 0, writes or nil }, not stale
end

if state.f then
  -- Returns the end of a duration that was stored with its length. After a step back of the clock it would be too late, and is
  -- corrected.
  local function stop(field, length)
    local at, longest = tonumber(state[field] or 0), tonumber(state[length] or math.huge)
    if at - now > longest then
      at = now + longest
      redis.call('HSET', KEYS[2], field, digits(at))
    end
    return at
  end

  local last = tonumber(state.f)
  local leader, deadline, waiting = state.o, stop('d', 'l'), state.w or ''
  fence, failures, dead = math.max(last, fence), tonumber(state.n or 0), tonumber(state.k or 0)
  uncacheable = stop('u', 'm') - now
  if last <= floor then
    -- All variants were invalidated since, and the waiting replicas were notified.
    supersede(KEYS[2], now, leader, state.f, waiting)
    leader, waiting, failures = nil, '', leader and 0 or failures
  elseif state.v and deadline + retention < now then
    -- Only its variants have kept this state. Its own retention is over.
    leader, waiting, failures, dead = nil, '', 0, 0
    redis.call('HDEL', KEYS[2], 's')
  end

  -- Returns whether the replica with this inbox receives messages. Returns nil if this server does not know: the user may lack the
  -- right to ask, or subscriptions are made on another server, which the caller's own inbox shows.
  local function receives(other)
    local reply = other and redis.pcall('PUBSUB', 'NUMSUB', ARGV[5] .. other, ARGV[5] .. inbox)
    if reply and not reply.err and reply[4] > 0 then
      return reply[2] > 0
    end
  end

  if leader then
    if leader == owner then
      -- A retry after a lost reply.
      return lead()
    end
    local lives = receives(state.i)
    if lives == false and deadline > now + ABSENCE then
      -- The leader has probably died. A living one renews its lease at once: after it has connected again, or when a cluster whose
      -- slots have moved delivers this message.
      deadline = now + ABSENCE
      redis.call('HSET', KEYS[2], 'd', digits(deadline))
      tell(state.i, ARGV[5], encode_notice(2, ARGV[6], 0))
    end
    local left = deadline - now
    if left > 0 then
      if stale then
        return { STALE, record.fence, record.age }
      end
      if uncacheable > 0 then
        return { UNCACHEABLE, uncacheable }
      end
      if failures >= 3 then
        return { POISONED }
      end
      -- The inbox is recorded in the same step, so no result can be stored between this reply and the wait.
      if not string.find(waiting, inbox, 1, true) then
        redis.call('HSET', KEYS[2], 'w', waiting .. inbox .. ' ')
      end
      if primary then
        note(primary, inbox)
      end
      local offers_hedge = state.q == state.f and now - last >= HEDGE_AFTER
      return { FOLLOW, fence, left, offers_hedge and 1 or 0, failures, lives ~= false and state.p or nil }
    end
    if not lives then
      -- A living leader is late, or does not know that it leads.
      failures, dead = failures + 1, dead + 1
    end
    if dead >= 3 then
      redis.call('HSET', KEYS[2], 'n', failures, 'k', dead)
      redis.call('HDEL', KEYS[2], 'o', 'i')
    end
  end
  if dead >= 3 then
    -- The state itself may last as long as a record does.
    if deadline + retention > now then
      return { POISONED }
    end
    failures, dead = 0, 0
  end
  if failures > 0 or state.n then
    redis.call('HSET', KEYS[2], 'n', failures, 'k', dead)
  end
  if state.p then
    redis.call('HDEL', KEYS[2], 'p')
  end
  if waiting == '' and state.w then
    redis.call('HSET', KEYS[2], 'w', '')
  end
end

fence = math.max(now, fence + 1, greatest + 1)
local deadline = now + tonumber(ARGV[3])
redis.call('HSET', KEYS[2], 'f', digits(fence), 'o', owner, 'i', inbox, 'd', digits(deadline), 'l', ARGV[3])
local till = math.max(deadline, now + (record and record.left or 0)) + retention
keep(KEYS[2], now, till, not fields[1])
if primary then
  rise(primary, floor, fence)
  note(primary, inbox)
  keep(primary, now, till)
end
return lead()
