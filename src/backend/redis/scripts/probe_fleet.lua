-- What a probe does for the whole fleet, on the server that has the purge list. The model is `protocol::writers`.

-- Returns the lags of the near caches, without those that their readers no longer record. See record_lag.lua.
local function live_lags(key, now)
  read_or_reset('ZREMRANGEBYSCORE', key, '-inf', digits(now))
  return redis.call('ZRANGE', key, '0', '-1')
end

-- Renews or removes the caller's entries. If a purge is due, returns the score up to which it covers entries, and those.
--
-- An entry has the id of a process and a tag, and its score is the time of its renewal. The member with the score 0 has
-- the clock, the server's time when that last advanced, and the clock's time of the last purge.
local function roll_call(key, now)
  local silence, min_pause, max_step = tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])
  local may_purge, has_left, purged_up_to = ARGV[5] == '1', ARGV[6] == '1', ARGV[7]
  local FIRST_ENTRY = 8

  local state = read_or_reset('ZRANGEBYSCORE', key, '0', '0')[1]
  if not state and #ARGV < FIRST_ENTRY then
    return {}
  end
  local clock, advanced, purged = now, now, 0
  if state and #state == 24 then
    clock, advanced, purged = struct.unpack('>I8I8I8', state)
  end
  clock = clock + math.min(math.max(now - advanced, 0), max_step)

  -- The documented ACL lacks `ZREM`, so an entry leaves by its score, together with the old state. Silent entries stay
  -- until a caller reports their purge, because the one that was told to make it may die too.
  for index = FIRST_ENTRY, #ARGV do
    redis.call('ZADD', key, has_left and '0' or digits(clock), ARGV[index])
  end
  redis.call('ZREMRANGEBYSCORE', key, '0', purged_up_to)

  local cutoff, silent = digits(clock - silence), {}
  if may_purge and clock >= purged + min_pause then
    silent = redis.call('ZRANGEBYSCORE', key, '1', cutoff)
    purged = #silent > 0 and clock or purged
  end
  if clock < purged + min_pause or redis.call('EXISTS', key) == 1 then
    redis.call('ZADD', key, '0', struct.pack('>I8I8I8', clock, now, purged))
  end
  return #silent > 0 and { cutoff, silent } or {}
end
