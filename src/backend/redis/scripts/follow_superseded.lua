-- Returns the state of a superseded flight, and lets the caller wait for its result.
--
-- KEYS  state; for a variant also the state of its primary key
-- ARGV  fence, own inbox
-- Returns {0}                         no result will come
--         {1, owner}                  the result is in the upload of this owner
--         {2, time until the next sign of the leader (us)}

local now = server_time()
local state = read_or_reset('HMGET', KEYS[1], 'o', 'f', 'w')
if state[1] and tonumber(state[2]) <= family(KEYS[2]) then
  -- The invalidation of all variants did not touch this state.
  supersede(KEYS[1], now, state[1], state[2], state[3])
end

local fields = redis.call('HGETALL', KEYS[1])
for index = 1, #fields, 2 do
  local fence, deadline, has_result, waiting = string.match(fields[index + 1], SUPERSEDED)
  if fence == ARGV[1] and tonumber(deadline) > now then
    if has_result == '1' then
      return { 1, string.sub(fields[index], 2) }
    end
    if not string.find(waiting, ARGV[2], 1, true) then
      redis.call('HSET', KEYS[1], fields[index], fields[index + 1] .. ARGV[2] .. ' ')
    end
    return { 2, math.floor(deadline - now) }
  end
end
return { 0 }
