-- Shared by the scripts for lasting keys, which have no TTL, so that no `volatile-*` policy evicts them.
--
-- A lasting key contains the time of its expiry, and counts as missing from then on. Its name is in an index, a sorted
-- set whose score is at most that time, so that sweep.lua finds it. The index is the last key of each such script.

-- The score of the members that leave an index, because the documented ACL lacks `ZREM`.
local REMOVED = '-1'

-- Has the sweeper check a key at this time.
local function schedule(name, time)
  read_or_reset('ZADD', KEYS[#KEYS], digits(time), name)
end

local function unschedule(name)
  read_or_reset('ZADD', KEYS[#KEYS], REMOVED, name)
  redis.call('ZREMRANGEBYSCORE', KEYS[#KEYS], REMOVED, REMOVED)
end

-- Writes a hash again without its TTL, because the documented ACL lacks `PERSIST`. A cluster that is moving the hash
-- refuses the second step, so it must have nothing whose loss lets work run twice.
local function remove_ttl(key)
  local fields = redis.call('HGETALL', key)
  redis.call('UNLINK', key)
  if #fields > 0 then
    redis.call('HSET', key, unpack(fields))
  end
end

-- Gives a key a TTL of `ttl` ms, unless it has one.
local function restore_ttl(key, ttl)
  if redis.call('PTTL', key) == -1 then
    redis.call('PEXPIRE', key, digits(math.max(ttl, 1)))
  end
end
