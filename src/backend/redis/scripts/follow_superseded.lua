-- Returns the state of a superseded flight, and lets the caller wait for its result.

local state_key, primary_key = KEYS[1], KEYS[2]

local followed_fence = ARGV[1]
local inbox = ARGV[2]

-- A reply is a list of one of these codes and its value.
local GONE = 0     -- no value. No result will come.
local UPLOADED = 1 -- the owner whose upload has the result
local RUNNING = 2  -- the time until the next sign of the leader is due (us)

local now = server_time()
local leader, last_fence, followers = read_state(state_key, OWNER, FENCE, FOLLOWERS)
if leader and tonumber(last_fence) <= read_variant_epoch(primary_key) then
  -- The invalidation of all variants did not touch this state.
  supersede(state_key, now, leader, last_fence, followers)
end

local fields = redis.call('HGETALL', state_key)
for index = 1, #fields, 2 do
  local field, value = fields[index], fields[index + 1]
  local fence, deadline, has_result, inboxes = string.match(value, SUPERSEDED_PATTERN)
  if fence == followed_fence and tonumber(deadline) > now then
    if has_result == '1' then
      return { UPLOADED, string.sub(field, #SUPERSEDED_PREFIX + 1) }
    end
    if not string.find(inboxes, inbox, 1, true) then
      redis.call('HSET', state_key, field, value .. inbox .. ' ')
    end
    return { RUNNING, math.floor(deadline - now) }
  end
end
return { GONE }
