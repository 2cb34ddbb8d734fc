-- Tells writers for how long the caller's near cache can miss a write. The key is a sorted set of lags, each with the
-- time until which it counts. It has no TTL, so that no `volatile-*` policy evicts it, and probes remove the old ones.
local key, lag, hold = KEYS[1], ARGV[1], tonumber(ARGV[2]) -- both in us

local now = server_time()
-- A full server accepts this first write, and then all others.
read_or_reset('ZREMRANGEBYSCORE', key, '-inf', digits(now))
redis.call('ZADD', key, digits(now + hold), lag)
