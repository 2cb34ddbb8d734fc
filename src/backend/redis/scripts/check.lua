-- Tests everything that the other scripts need, including what a flight without followers does not use.

-- Two unused keys in one slot. purges.lua uses them too, for a purge list that this script deletes again.
local key, other_key = KEYS[1], KEYS[2]

local channel_prefix = ARGV[1]

-- The reply is this code, or {what has failed, the error}.
local PASSED = 0

local refusal = publish_error(channel_prefix)
if refusal then
  return { 'channels', refusal }
end

local ANY_FIELD = 'f'
local commands = {
  { 'TIME' },
  { 'EXISTS', key },
  { 'PEXPIRE', key, '1' },
  { 'SET', key, 'text', 'PX', '10000' },
  { 'SETRANGE', key, '0', 'n' },
  { 'GET', key },
  { 'GETRANGE', key, '0', '0' },
  { 'PTTL', key },
  { 'RENAME', key, other_key },
  { 'MGET', key, other_key },
  { 'UNLINK', other_key },
  { 'HGET', key, ANY_FIELD },
  { 'HMGET', key, ANY_FIELD },
  { 'HGETALL', key },
  { 'HDEL', key, ANY_FIELD },
  { 'HSET', key, ANY_FIELD, '0' },
  { 'UNLINK', key },
  { 'ZADD', key, 'XX', 'INCR', '0', 'tag' },
  { 'ZRANGE', key, '-1', '-1', 'WITHSCORES' },
  { 'ZRANGEBYSCORE', key, '0', '0' },
  { 'ZREMRANGEBYSCORE', key, '0', '0' },
}
for _, command in ipairs(commands) do
  local name, problem = command[1], error_of(command)
  if problem then
    return { name, problem }
  end
end

local ok, problem = pcall(wide_numbers_error)
if problem then
  return ok and problem or { 'struct', tostring(problem) }
end

-- Each read of a record needs the purge list. A list never expires, so this one is deleted even after an error.
ok, problem = pcall(read_purge_list, 0)
redis.call('UNLINK', key, other_key)
return ok and PASSED or { 'the list of purges', type(problem) == 'table' and problem.err or tostring(problem) }
