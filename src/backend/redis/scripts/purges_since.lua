-- Returns the purges after a number, at most 1000 of them. purges.lua binds the keys.
--
-- The reply is {time of the server, last purge, last purge of everything, watermark, entries}. The entries are one
-- string, with each tag and its number (8 bytes each).

local known_purge = tonumber(ARGV[1]) -- the last purge that the caller knows
local since = tonumber(ARGV[2])

local list = read_purge_list(known_purge)
local after = '(' .. digits(math.max(since, list.watermark))
local found = redis.call('ZRANGEBYSCORE', entries_key, after, '+inf', 'WITHSCORES', 'LIMIT', 0, 1000)

local entries = {}
for index = 1, #found, 2 do
  local tag, number = found[index], tonumber(found[index + 1])
  entries[#entries + 1] = tag .. struct.pack('>I8', number)
end
return {
  digits(server_time()), digits(list.last), digits(list.everything), digits(list.watermark), table.concat(entries),
}
