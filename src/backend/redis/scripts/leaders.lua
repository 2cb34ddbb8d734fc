-- Finds the followed flights for which begin.lua would change nothing, and answer that their leader lives. It only reads.
--
-- KEYS  for each flight its state; for a variant also the state of its primary key
-- ARGV  channel prefix; own inbox; for each flight its fence, and 1 for a variant or else 0
-- Returns for each flight {rest of the lease (us), inbox of the leader}, or 0 if it needs begin.lua

local now = server_time()

-- As in begin.lua, but asked once per replica.
local absent = {}
local function is_absent(other)
  if absent[other] == nil then
    local reply = redis.pcall('PUBSUB', 'NUMSUB', ARGV[1] .. other, ARGV[1] .. ARGV[2])
    absent[other] = not reply.err and reply[4] > 0 and reply[2] == 0
  end
  return absent[other]
end

local function check(key, primary, fence)
  local state = redis.pcall('HMGET', key, 'f', 'i', 'd', 'l', 'w')
  if state.err or state[1] ~= fence or not state[2] or tonumber(fence) <= family(primary) then
    return 0
  end
  local left = state[3] - now
  if left <= 0 or left > tonumber(state[4]) or not string.find(state[5] or '', ARGV[2], 1, true) or is_absent(state[2]) then
    return 0
  end
  return { math.floor(left), state[2] }
end

local replies, place = {}, 1
for index = 3, #ARGV, 2 do
  local primary = ARGV[index + 1] == '1' and KEYS[place + 1] or nil
  replies[#replies + 1] = check(KEYS[place], primary, ARGV[index])
  place = place + (primary and 2 or 1)
end
return replies
