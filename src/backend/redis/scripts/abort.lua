-- Ends a flight without a result. Takes only the owner, because the fence is unknown after a lost reply.

local record_key, state_key, primary_key = KEYS[1], KEYS[2], KEYS[3]

local owner = ARGV[1]
-- 'retry': the work failed. 'abandon': no caller waits. 'uncacheable': the result cannot be shared.
-- 'error': the work failed, and the error cannot be shared.
local reason = ARGV[2]
local retention = tonumber(ARGV[3])          -- of the state (us)
local digest = ARGV[4]
local channel_prefix = ARGV[5]
local uncacheable_length = tonumber(ARGV[6]) -- us
local has_local_followers = ARGV[7] == '1'   -- callers on the leader's replica have waited
local is_record_invalid = ARGV[8] == '1'
local scope = ARGV[9]                        -- see copies.lua
local is_refresh = ARGV[10] == '1'           -- callers receive a stale record, so none of them waits

local NOT_LEADER, ABORTED = 0, 1

local leader, failures, followers, fence, was_unshared, uncacheable_until, hedge =
  unpack(redis.call('HMGET', state_key, OWNER, FAILURES, FOLLOWERS, FENCE, UNSHARED, UNCACHEABLE_UNTIL, HEDGE))
local epoch = read_variant_epoch(primary_key)
local hedge_owner = leader and hedge_owner_of(fence, hedge)
local notice = encode_notice(NOTICE_RETRY, digest, reason == 'error' and 1 or 0)

local holds_lease = leader == owner or hedge_owner == owner
if not holds_lease or tonumber(fence) <= epoch then
  if leader == owner then
    -- The invalidation of all variants did not touch this state.
    supersede(state_key, server_time(), leader, fence, followers)
  end

  -- Replicas may still wait for a superseded flight.
  local field = SUPERSEDED_PREFIX .. owner
  local _, _, has_result, inboxes = string.match(redis.call('HGET', state_key, field) or '', SUPERSEDED_PATTERN)
  if has_result == '0' then
    redis.call('HDEL', state_key, field)
    publish_to(inboxes, channel_prefix, notice)
  end
  return NOT_LEADER
end

-- One of two executions has lost its clients, and the other one goes on.
local leaves_other_behind = reason == 'abandon' and hedge_owner and hedge_owner ~= leader
if leaves_other_behind and redis.call('HGET', state_key, STREAM_HEAD) == false then
  if hedge_owner == owner then
    -- The leader may hang, so the next retry needs a hedge again.
    redis.call('HSET', state_key, HEDGE, fence)
    return ABORTED
  end

  -- The hedge may have died, or never have started. If it runs, it renews the lease when it receives this notice.
  local deadline = math.min(tonumber(redis.call('HGET', state_key, DEADLINE)), server_time() + ABSENCE)
  redis.call('HSET', state_key, OWNER, hedge_owner, DEADLINE, digits(deadline))
  publish_to(followers, channel_prefix, notice)
  return ABORTED
end

-- A full server accepts this first write, and then all others.
redis.call('HDEL', state_key, OWNER, LEADER_INBOX, FOLLOWERS, STREAM_HEAD)

if reason == 'uncacheable' then
  -- The work has succeeded, although only for its own caller.
  if failures then
    redis.call('HSET', state_key, FAILURES, 0)
  end

  local now = server_time()
  local affects_others = is_refresh or has_local_followers or (followers and followers ~= '')
  -- A single result may depend on its request, so only the second in a row makes the key uncacheable.
  local is_confirmed = was_unshared or tonumber(uncacheable_until or 0) > now

  if is_record_invalid and is_confirmed then
    redis.call('UNLINK', record_key)
    drop_near_copies(record_key, channel_prefix, scope)
  end
  if is_confirmed then
    redis.call('HDEL', state_key, UNSHARED)
  elseif affects_others then
    redis.call('HSET', state_key, UNSHARED, 1)
  end
  if is_confirmed and not is_refresh then
    local ends_at = now + uncacheable_length
    redis.call('HSET', state_key, UNCACHEABLE_UNTIL, digits(ends_at), UNCACHEABLE_LENGTH, digits(uncacheable_length))
    extend_ttl(state_key, now, ends_at + retention)
    notice = encode_notice(NOTICE_UNCACHEABLE, digest, uncacheable_length)
  end
elseif reason == 'retry' then
  redis.call('HSET', state_key, FAILURES, tonumber(failures or 0) + 1)
elseif reason == 'abandon' then
  redis.call('HSET', state_key, ABANDONED_AT, digits(server_time()))
end

if hedge_owner and hedge_owner ~= leader then
  -- Two replicas run this flight. After any other notice, the second would conclude that the server has lost its lease.
  notice = encode_notice(NOTICE_INVALIDATED, digest)
end
publish_to(followers, channel_prefix, notice)
return ABORTED
