-- Reports that superseded work still runs, or sends its result to the replicas that followed it. An owner that still
-- leads gives up its lease, because only its own replica knows that its result is outdated.

local state_key, upload_key, primary_key = KEYS[1], KEYS[2], KEYS[3]

local owner = ARGV[1]
local wait = ARGV[2]                   -- how long followers may wait (us), or empty if the result is uploaded
local retention = tonumber(ARGV[3])    -- of the state (us)
local digest = ARGV[4]
local channel_prefix = ARGV[5]
local inline_limit = tonumber(ARGV[6]) -- the size of the largest record that is sent within a message

local NOT_AWAITED, AWAITED = 0, 1

local has_result = wait == ''
local now = server_time()
local leader, last_fence, followers, hedge = read_state(state_key, OWNER, FENCE, FOLLOWERS, HEDGE)
local hedge_owner = leader and hedge_owner_of(last_fence, hedge)

local was_current = false
if leader == owner or (hedge_owner == owner and tonumber(last_fence) > read_variant_epoch(primary_key)) then
  supersede(state_key, now, owner, last_fence, followers)
  -- Flights up to the epoch were notified when the epoch was raised.
  was_current = tonumber(last_fence) > read_variant_epoch(primary_key)
  if was_current and not has_result then
    local runs_on_two_replicas = hedge_owner and hedge_owner ~= leader
    local kind = runs_on_two_replicas and NOTICE_INVALIDATED or NOTICE_RETRY
    publish_to(followers, channel_prefix, encode_notice(kind, digest))
  end
end

local field = SUPERSEDED_PREFIX .. owner
local fence, _, had_result, inboxes = string.match(redis.call('HGET', state_key, field) or '', SUPERSEDED_PATTERN)
if had_result ~= '0' then
  -- Either no replica follows this flight, or an earlier call has delivered the result, whose upload must then stay.
  if has_result and not had_result then
    redis.call('UNLINK', upload_key)
  end
  return NOT_AWAITED
end

-- A full server accepts this first write, and then all others.
redis.call('HDEL', state_key, NO_FIELD)
local deadline = now + (tonumber(wait) or HANDED_OVER)
redis.call('HSET', state_key, field, fence .. ' ' .. digits(deadline) .. (has_result and ' 1 ' or ' 0 ') .. inboxes)
extend_ttl(state_key, now, deadline + retention)

if has_result then
  local record = redis.call('GETRANGE', upload_key, 0, inline_limit) or ''
  local is_inline = #record > 0 and #record <= inline_limit
  if was_current and not is_inline then
    -- Otherwise the followers would look for the result in the record of the key.
    publish_to(inboxes, channel_prefix, encode_notice(NOTICE_INVALIDATED, digest))
  end
  publish_to(inboxes, channel_prefix, is_inline and record or encode_notice(NOTICE_LANDED, digest, tonumber(fence)))
end
return AWAITED
