-- The part of write.lua that applies a write to primary keys and their variants, and opens its window.
-- The model is `protocol::writes`.

-- The positions in the field LAST_WRITES, which has 8 bytes for each time. The first four are the kinds of write. The
-- others are the starts of the last two series of writes of unknown outcome.
local EXPIRED, UNKNOWN, SERIES, EARLIER_SERIES = 3, 4, 5, 6
local TIMES_FORMAT = '>I8I8I8I8I8I8'

-- The same values as in the model.
local SERIES_PAUSE, MAX_SPANS, UNKNOWN_SOFTLY = 5000000, 8, 5

local is_unknown = kind == UNKNOWN or kind == UNKNOWN_SOFTLY
kind = kind == UNKNOWN_SOFTLY and EXPIRED or kind

local now = server_time()
local is_expiry = kind == EXPIRED or kind == UNKNOWN
local spans_field = kind == UNKNOWN and UNKNOWN_SPANS or EXPIRY_SPANS

-- Returns the `stored` spans with the time of one more write, unless that is 0 or the spans already cover it.
local function add_to_spans(stored, time)
  if time <= (#stored >= 16 and struct.unpack('>I8', stored, #stored - 7) or 0) then
    return stored
  end
  stored = stored .. struct.pack('>I8I8', time, time)
  if #stored <= 16 * MAX_SPANS then
    return stored
  end

  local spans = {}
  for position = 1, #stored - 15, 16 do
    local first, last = struct.unpack('>I8I8', stored, position)
    spans[#spans + 1] = { first = first, last = last }
  end
  -- Insert spans.lua.
  merge_closest_spans(spans, now)
  for index, span in ipairs(spans) do
    spans[index] = struct.pack('>I8I8', span.first, span.last)
  end
  return table.concat(spans)
end

for index = 1, count do
  local record_key, state_key = KEYS[#KEYS - 2 * (count - index) - 1], KEYS[#KEYS - 2 * (count - index)]
  local state = read_whole_state(state_key)
  local last_writes = state[LAST_WRITES]
  local times = last_writes and #last_writes == 48 and { struct.unpack(TIMES_FORMAT, last_writes) }
    or { 0, 0, 0, 0, 0, 0 }

  local fence, spans, lifetime = 0, nil, window
  if is_unknown and now < times[kind] + SERIES_PAUSE then
    times[kind] = math.max(now, times[kind])
  else
    local removed_up_to = is_expiry and state[VARIANT_EPOCH] and removal_epoch(state_key)
    local epoch, record_fence, was_marked
    fence, epoch, record_fence, was_marked =
      invalidate(record_key, state_key, nil, state, ARGV[FIRST_DIGEST + index - 1], channel_prefix, is_expiry)
    drop_near_copies(record_key, channel_prefix, scope)

    -- The spans may lack the previous write, because a stored state may have it only in LAST_WRITES. If the state was
    -- evicted, a marked record may have expired as soon as its work began.
    local earlier = was_marked and not last_writes and record_fence or times[kind == UNKNOWN and SERIES or EXPIRED]

    -- A new epoch serves as the time of the write, because no record of a variant has a greater fence.
    times[kind] = epoch or fence
    if removed_up_to then
      redis.call('HSET', state_key, EXPIRY_EPOCH, digits(epoch), REMOVAL_EPOCH, digits(removed_up_to))
    end
    if kind == UNKNOWN then
      times[SERIES], times[EARLIER_SERIES] = times[kind], times[SERIES]
    end
    if is_expiry then
      spans = add_to_spans(add_to_spans(state[spans_field] or '', earlier), times[kind])
      -- An expired record needs the time of its expiry as long as it lives.
      lifetime = record_fence and math.max(window, math.min(redis.call('PTTL', record_key), 2 ^ 41) * 1000) or window
    end
  end

  last_writes = struct.pack(TIMES_FORMAT, unpack(times, 1, 6))
  if spans then
    redis.call('HSET', state_key, LAST_WRITES, last_writes, spans_field, spans)
  else
    redis.call('HSET', state_key, LAST_WRITES, last_writes)
  end
  extend_ttl(state_key, now, now + lifetime, next(state) == nil and -2)
  replies[index + 1] = fence
end
