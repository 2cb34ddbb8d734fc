-- Returns the purges after a number, at most 1000 of them.
--
-- KEYS  as in purges.lua
-- ARGV  last purge that the caller knows; the number
-- Returns { time of the server, last purge, last purge of everything, watermark, tag, number, tag, number, ... }

local list = read(tonumber(ARGV[1]))
local after = '(' .. int(math.max(tonumber(ARGV[2]), list.watermark))
local reply = redis.call('ZRANGEBYSCORE', KEYS[2], after, '+inf', 'WITHSCORES', 'LIMIT', 0, 1000)
table.insert(reply, 1, int(list.watermark))
table.insert(reply, 1, int(list.everything))
table.insert(reply, 1, int(list.last))
table.insert(reply, 1, int(clock()))
return reply
