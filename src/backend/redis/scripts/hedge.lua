-- Notes that a client has given up on a flight, or grants its only hedge.
--
-- KEYS  state; for a variant also the state of its primary key
-- ARGV  fence; for a hedge also its owner and the own inbox
-- Returns 0, or for a hedge that is granted {now (us), last writes or nothing}

local fence, owner, inbox = ARGV[1], ARGV[2], ARGV[3]
local state = read_or_reset('HMGET', KEYS[1], 'o', 'f', 'q', 'i', 'w', 't')
local floor, _, _, writes = family(KEYS[2])
local hedger = hedger_of(state[2], state[3])
if not state[1] or state[2] ~= fence or tonumber(fence) <= floor or hedger and hedger ~= owner then
  return 0
elseif not owner then
  redis.call('HSET', KEYS[1], 'q', fence)
  return 0
end

redis.call('HSET', KEYS[1], 'q', fence .. ':' .. owner)
if owner ~= state[1] then
  -- Each of the two learns of the other's result as a follower does.
  local waiting = state[5] or ''
  for _, leader in ipairs({ inbox, state[4] or inbox }) do
    waiting = string.find(waiting, leader, 1, true) and waiting or waiting .. leader .. ' '
  end
  redis.call('HSET', KEYS[1], 'w', waiting)
  if KEYS[2] then
    note(KEYS[2], inbox)
  end
end
return { math.floor(server_time()), writes or state[6] or nil }
