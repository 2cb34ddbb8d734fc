-- Applies a write to a primary key and its variants, and opens its window. The model is `protocol::writes`.
--
-- To released replicas, every kind of write is an invalidation.
--
-- KEYS  record, state
-- ARGV  channel prefix; database; digest; kind; window (us)
-- Returns the fence of the invalidation, or 0 if the write only continues a series

-- The places in the field t, which has 8 bytes for each time. The first four are the kinds of write.
local EXPIRED, UNKNOWN, SERIES, EARLIER_SERIES = 3, 4, 5, 6
local TIMES = '>I8I8I8I8I8I8'

-- The same value as in the model (us).
local GRACE = 1000000

local key, kind = KEYS[2], tonumber(ARGV[4])
local now = clock()
local floor, _, removed, packed = family(key)
local times = packed and #packed == 48 and { struct.unpack(TIMES, packed) } or { 0, 0, 0, 0, 0, 0 }

local fence, left = 0, 0
if kind == UNKNOWN and now < times[UNKNOWN] + GRACE then
  -- The first write, for a full server. It changes nothing.
  redis.call('HDEL', key, '')
  times[kind] = math.max(now, times[kind])
else
  local keeps = kind >= EXPIRED
  fence, left = invalidate(now, KEYS[1], key, nil, ARGV[3], nil, keeps)
  times[kind] = fence
  if floor < math.huge then
    -- No record of a variant is above the new floor.
    times[kind] = family(key)
    if keeps then
      redis.call('HSET', key, 'y', int(times[kind]), 'h', int(removed))
    end
  end
  if kind == UNKNOWN then
    times[SERIES], times[EARLIER_SERIES] = times[kind], times[SERIES]
  end
  left = keeps and left or 0
end

redis.call('HSET', key, 't', struct.pack(TIMES, times[1], times[2], times[3], times[4], times[5], times[6]))
-- An expired record needs the time of its expiry as long as it lives.
keep(key, now, now + math.max(tonumber(ARGV[5]), left, 1000))
return fence
