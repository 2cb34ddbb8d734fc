-- Like probe.lua, for a server whose scripts cannot call `INFO`. Returns the mark, or an empty string.
--
-- A new server lacks this script, but only the first replica sees that. So that replica leaves a mark, which the others
-- use as the id of the server.

local unused_key, purge_head_key, mark_key = KEYS[1], KEYS[2], KEYS[3]
local saw_noscript = ARGV[1] == '1'

redis.call('PEXPIRE', unused_key, 1)
-- Without a purge list, no record is valid. A mark from the last half second is from a replica that has seen
-- the same change of server.
if saw_noscript and redis.call('EXISTS', purge_head_key) == 1 and redis.call('PTTL', mark_key) < 29500 then
  redis.call('SET', mark_key, table.concat(redis.call('TIME'), '.'), 'PX', '30000')
end
return redis.call('MGET', mark_key)[1] or ''
