-- Applies a write to a primary key and its variants, and opens its window. The model is `protocol::writes`.
--
-- To released replicas, every kind of write is an invalidation.
--
-- KEYS  record, state
-- ARGV  channel prefix; scope; digest; kind; window (us)
-- Returns the fence of the invalidation, or 0 if the write only continues a series

-- The places in the field t, which has 8 bytes for each time. The first four are the kinds of write.
local EXPIRED, UNKNOWN, SERIES, EARLIER_SERIES = 3, 4, 5, 6
local TIMES = '>I8I8I8I8I8I8'

-- The same values as in the model.
local GRACE, SPANS = 1000000, 8

local key, kind = KEYS[2], tonumber(ARGV[4])
local now = server_time()
local floor, _, removed, packed = family(key)
local times = packed and #packed == 48 and { struct.unpack(TIMES, packed) } or { 0, 0, 0, 0, 0, 0 }

-- Adds the times of two writes to the spans of this kind, unless they are 0 or known.
local function remember(earlier, latest)
  local field, spans = 'e' .. ARGV[4], {}
  local stored = redis.call('HGET', key, field) or ''
  for at = 1, #stored - 15, 16 do
    local first, last = struct.unpack('>I8I8', stored, at)
    spans[#spans + 1] = { first = first, last = last }
  end

  for _, time in ipairs({ earlier, latest }) do
    if time > (spans[1] and spans[#spans].last or 0) then
      spans[#spans + 1] = { first = time, last = time }
    end
    if #spans > SPANS then
      forget_pause(spans, now)
    end
  end

  for index, span in ipairs(spans) do
    spans[index] = struct.pack('>I8I8', span.first, span.last)
  end
  redis.call('HSET', key, field, table.concat(spans))
end

local fence, left = 0, 0
if kind == UNKNOWN and now < times[UNKNOWN] + GRACE then
  -- The first write, for a full server. It changes nothing.
  redis.call('HDEL', key, '')
  times[kind] = math.max(now, times[kind])
else
  local keeps = kind >= EXPIRED
  -- A released replica notes its write only in t.
  local earlier = times[kind == UNKNOWN and SERIES or EXPIRED]
  local record
  fence, record = invalidate(now, KEYS[1], key, nil, ARGV[3], nil, keeps)
  if record and record.is_expired and not packed then
    -- The state was evicted, so the record may have expired as soon as its work began.
    earlier = record.fence
  end
  times[kind] = fence
  if floor < math.huge then
    -- No record of a variant is above the new floor.
    times[kind] = family(key)
    if keeps then
      redis.call('HSET', key, 'y', digits(times[kind]), 'h', digits(removed))
    end
  end
  if kind == UNKNOWN then
    times[SERIES], times[EARLIER_SERIES] = times[kind], times[SERIES]
  end
  if keeps then
    remember(earlier, times[kind])
    left = record and record.left or 0
  end
end

redis.call('HSET', key, 't', struct.pack(TIMES, times[1], times[2], times[3], times[4], times[5], times[6]))
-- An expired record needs the time of its expiry as long as it lives.
keep(key, now, now + math.max(tonumber(ARGV[5]), left, 1000))
return fence
