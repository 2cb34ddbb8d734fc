-- Tries what the other scripts need and a flight without followers does not use.
--
-- KEYS  two names in one slot that nothing else uses
-- ARGV  channel prefix
-- Returns 0, or { what has failed, the error }

local refusal = publish_error(ARGV[1])
if refusal then
  return { 'channels', refusal }
end

local commands = {
  { 'TIME' },
  { 'EXISTS', KEYS[1] },
  { 'PEXPIRE', KEYS[1], '1' },
  { 'SET', KEYS[1], 'text', 'PX', '10000' },
  { 'SETRANGE', KEYS[1], '0', 'n' },
  { 'GET', KEYS[1] },
  { 'GETRANGE', KEYS[1], '0', '0' },
  { 'PTTL', KEYS[1] },
  { 'RENAME', KEYS[1], KEYS[2] },
  { 'MGET', KEYS[1], KEYS[2] },
  { 'UNLINK', KEYS[2] },
  { 'HGET', KEYS[1], 'f' },
  { 'HMGET', KEYS[1], 'f' },
  { 'HGETALL', KEYS[1] },
  { 'HDEL', KEYS[1], 'f' },
  { 'HSET', KEYS[1], 'f', '0' },
  { 'UNLINK', KEYS[1] },
  { 'ZADD', KEYS[1], 'XX', 'INCR', '0', 'tag' },
  { 'ZRANGE', KEYS[1], '-1', '-1', 'WITHSCORES' },
  { 'ZRANGEBYSCORE', KEYS[1], '0', '0' },
  { 'ZREMRANGEBYSCORE', KEYS[1], '0', '0' },
}
for _, command in ipairs(commands) do
  local problem = error_of(command)
  if problem then
    return { command[1], problem }
  end
end

local ok, problem = pcall(lacks_wide_numbers)
if problem then
  return ok and problem or { 'struct', tostring(problem) }
end

-- Each read of a record needs the list of purges. This one has no expiry either, so it must not outlive an error.
ok, problem = pcall(read, 0)
redis.call('UNLINK', KEYS[1], KEYS[2])
return ok and 0 or { 'the list of purges', type(problem) == 'table' and problem.err or tostring(problem) }
