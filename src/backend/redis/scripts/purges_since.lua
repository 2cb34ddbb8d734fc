-- Returns the purges after a number, at most 1000 of them.
--
-- KEYS  as in purges.lua
-- ARGV  last purge that the caller knows; the number
-- Returns { time of the server, last purge, last purge of everything, watermark, entries }. The entries are one string, with each tag
--         and its number (8 bytes each)

local list = read(tonumber(ARGV[1]))
local after = '(' .. digits(math.max(tonumber(ARGV[2]), list.watermark))
local found, entries = redis.call('ZRANGEBYSCORE', KEYS[2], after, '+inf', 'WITHSCORES', 'LIMIT', 0, 1000), {}
for index = 1, #found, 2 do
  entries[#entries + 1] = found[index] .. struct.pack('>I8', tonumber(found[index + 1]))
end
return { digits(server_time()), digits(list.last), digits(list.everything), digits(list.watermark), table.concat(entries) }
