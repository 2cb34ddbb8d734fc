-- Gives the head of a stream to the replicas that follow a flight. begin.lua returns it to later followers.
--
-- Returns {1 if the flight is current or else 0, number of replicas that have followed it}.

local state_key, primary_key = KEYS[1], KEYS[2]

local fence = ARGV[1]
local head = ARGV[2]              -- as a record
local readers = tonumber(ARGV[3]) -- the number of replicas that already read the stream
local channel_prefix = ARGV[4]

local MESSAGE_OFFER = '\13'

local leader, last_fence, current_followers = read_state(state_key, OWNER, FENCE, FOLLOWERS)
local still_leads = leader and last_fence == fence
local followers = still_leads and current_followers or ''
if not still_leads then
  local fields = redis.call('HGETALL', state_key)
  for index = 2, #fields, 2 do
    local superseded_fence, _, has_result, inboxes = string.match(fields[index], SUPERSEDED_PATTERN)
    if superseded_fence == fence and has_result == '0' then
      followers = inboxes
    end
  end
end

local _, follower_count = string.gsub(followers, ' ', '')
local is_awaited = follower_count > readers
local is_current = still_leads and tonumber(fence) > read_variant_epoch(primary_key)
if is_current then
  -- A stream counts as a success, but not as shared while a follower does not read it. A full server accepts this first
  -- write, and then all others.
  redis.call('HDEL', state_key, FAILURES, DEAD_LEADERS, UNCACHEABLE_UNTIL, is_awaited and NO_FIELD or UNSHARED)
  redis.call('HSET', state_key, STREAM_HEAD, head)
end
if is_awaited then
  publish_to(followers, channel_prefix, MESSAGE_OFFER .. head)
end
return { is_current and 1 or 0, follower_count }
