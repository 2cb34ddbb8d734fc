-- Notes for how long the caller's results need the entries of the list of purges, and removes the entries that no result needs.
--
-- KEYS  as in purges.lua
-- ARGV  1 last purge that the caller knows
--       2 channel of all replicas
--       3 channel of the replicas that run this script
--       4 number of entries that stay in any case
--       5 age (us) up to which entries stay in any case
--       6 age (us) up to which the caller needs them
--       7 time (us) for which it does, or 0
-- Returns the age (ms) at which entries are removed, or 0 if none will be

local list = read(tonumber(ARGV[1]))
-- The first write, for a full server. It changes nothing.
redis.call('ZREMRANGEBYSCORE', KEYS[2], '-inf', '(' .. HOLDS)

-- A release has created the list or has purged if the holds are missing. It may have stored results with any lifetime up to now.
local stored = redis.call('ZRANGEBYSCORE', KEYS[2], HOLDS, HOLDS)[1] or struct.pack('>I8', list.last)
local released = struct.unpack('>I8', stored)

-- Releases subscribe only to the first channel. The caller subscribes to both, so a count of zero is not that of this server.
local subscribers = redis.pcall('PUBSUB', 'NUMSUB', ARGV[2], ARGV[3])
local is_counted = not subscribers.err and subscribers[4] > 0
if not subscribers.err and subscribers[2] > subscribers[4] then
  released = list.last
end

local now, holds, longest = server_time(), {}, tonumber(ARGV[5])
local function hold(age, deadline)
  if deadline > now then
    holds[#holds + 1] = struct.pack('>I8I8', age, deadline)
    longest = math.max(longest, age)
  end
end
local own_age, own_deadline = tonumber(ARGV[6]), now + tonumber(ARGV[7])
for offset = 9, #stored - 15, 16 do
  local age, deadline = struct.unpack('>I8I8', stored, offset)
  if age == own_age then
    own_deadline = math.max(own_deadline, deadline)
  else
    hold(age, deadline)
  end
end
hold(own_age, own_deadline)
redis.call('ZREMRANGEBYSCORE', KEYS[2], HOLDS, HOLDS)
redis.call('ZADD', KEYS[2], HOLDS, struct.pack('>I8', released) .. table.concat(holds))

-- Raising the watermark costs the releases nothing only after an overflow has taken it past all their results.
local newest_surplus = tonumber(redis.call('ZRANGE', KEYS[2], -1 - ARGV[4], -1 - ARGV[4], 'WITHSCORES')[2]) or 0
if not is_counted or list.watermark <= released or newest_surplus <= list.watermark then
  return 0
end

-- The watermark is the number of an entry, and not the cutoff: a later result has that number if no purge has followed.
local cutoff = math.min(newest_surplus, now - longest)
local newest = redis.call('ZRANGE', KEYS[2], digits(cutoff), '(0', 'BYSCORE', 'REV', 'WITHSCORES', 'LIMIT', 0, 1)
if newest[2] then
  list.watermark = math.max(list.watermark, tonumber(newest[2]))
  list.floor = math.max(list.floor, list.watermark)
  write(list)
end
return list.watermark < newest_surplus and math.ceil(longest / 1000) or 0
