-- Like probe.lua, for a server whose scripts cannot call `INFO`.
--
-- A new server lacks this script, but only the first replica sees that. So it leaves a mark, which the others take for the id.
--
-- KEYS  a name that nothing uses; the head of the list of purges; the mark
-- ARGV  1 if the server has answered `NOSCRIPT`
-- Returns the mark, or an empty string

redis.call('PEXPIRE', KEYS[1], 1)
-- Without a list, no record is valid. A mark from the last half second is that of a replica which has seen the same change.
if ARGV[1] == '1' and redis.call('EXISTS', KEYS[2]) == 1 and redis.call('PTTL', KEYS[3]) < 29500 then
  redis.call('SET', KEYS[3], table.concat(redis.call('TIME'), '.'), 'PX', '30000')
end
return redis.call('MGET', KEYS[3])[1] or ''
