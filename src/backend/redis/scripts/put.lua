-- Invalidates a key, and stores a new record for it.
--
-- KEYS  record, state; for a large record also its upload; for a variant also the state of its primary key
-- ARGV  scope, retention of the state (us), total lifetime (ms), digest, channel prefix; for a small record also the record
-- Returns the fence, or 0 if the upload is missing

local ready, primary = KEYS[3], KEYS[4]
if ARGV[6] then
  ready, primary = nil, KEYS[3]
end
if ready and redis.call('EXISTS', ready) == 0 then
  return 0
end
local now = server_time()
local floor, greatest = family(primary)
local record = seen(KEYS[1])
local state = read_or_reset('HMGET', KEYS[2], 'f', 'i', 'w', 'u', 'v', 'g', 'j', 'o')
local fence = math.max(now, tonumber(state[1] or 0) + 1, (record and record.fence or 0) + 1, greatest + 1)
local till = now + tonumber(ARGV[3]) * 1000

-- The fence is chosen here, and written into the header of the record.
if ready then
  redis.call('RENAME', ready, KEYS[1])
else
  redis.call('SET', KEYS[1], ARGV[6], 'PX', ARGV[3])
end
redis.call('SETRANGE', KEYS[1], 4, struct.pack('>I8', fence))
-- Last, because `PEXPIRE` may delete the key, which `SETRANGE` would create again without an expiry.
if ready then
  redis.call('PEXPIRE', KEYS[1], ARGV[3])
end
if primary then
  rise(primary, floor, fence)
  keep(primary, now, till)
end

local told
if state[1] then
  supersede(KEYS[2], now, state[8], state[1], state[3])
  redis.call('HSET', KEYS[2], 'f', digits(fence))
  keep(KEYS[2], now, math.max(till, tonumber(state[4] or 0)) + tonumber(ARGV[2]))
  -- Flights below the floor were notified when the floor was raised.
  told = tonumber(state[1]) > floor and participants(state[2], state[3])
end
if state[5] then
  raise(KEYS[2], fence, state[6])
end
drop_copies(KEYS[1], ARGV[5], ARGV[1])
tell(told, ARGV[5], encode_notice(4, ARGV[4], 0))
if state[7] then
  tell(state[7], ARGV[5], encode_notice(5, ARGV[4], 0))
end
return fence
