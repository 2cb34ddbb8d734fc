-- Applies a write to primary keys and their variants, and opens its window. The model is `protocol::writes`.
--
-- KEYS has the record and the state of each key, and ARGV ends with their digests.
-- Returns for each key the fence of the invalidation, or 0 if the write only continues a series.

local channel_prefix = ARGV[1]
local scope = ARGV[2]            -- see copies.lua
local kind = tonumber(ARGV[3])
local window = tonumber(ARGV[4]) -- us

-- The positions in the field LAST_WRITES, which has 8 bytes for each time. The first four are the kinds of write. The
-- others are the starts of the last two series of writes of unknown outcome.
local REMOVED, ACCEPTED, EXPIRED, UNKNOWN, SERIES, EARLIER_SERIES = 1, 2, 3, 4, 5, 6
local TIMES_FORMAT = '>I8I8I8I8I8I8'

-- The same values as in the model.
local SERIES_PAUSE, MAX_SPANS, UNKNOWN_SOFTLY = 5000000, 8, 5

local is_unknown = kind == UNKNOWN or kind == UNKNOWN_SOFTLY
kind = kind == UNKNOWN_SOFTLY and EXPIRED or kind

local now = server_time()
local is_expiry = kind == EXPIRED or kind == UNKNOWN
local spans_field = kind == UNKNOWN and UNKNOWN_SPANS or EXPIRY_SPANS

-- Returns the `stored` spans with the times of two more writes. Skips a time that is 0, or that the spans already cover.
local function add_to_spans(stored, earlier, latest)
  local spans = {}
  for position = 1, #stored - 15, 16 do
    local first, last = struct.unpack('>I8I8', stored, position)
    spans[#spans + 1] = { first = first, last = last }
  end

  for _, time in ipairs({ earlier, latest }) do
    if time > (#spans > 0 and spans[#spans].last or 0) then
      spans[#spans + 1] = { first = time, last = time }
    end
    if #spans > MAX_SPANS then
      merge_closest_spans(spans, now)
    end
  end

  for index, span in ipairs(spans) do
    spans[index] = struct.pack('>I8I8', span.first, span.last)
  end
  return table.concat(spans)
end

local function write(record_key, state_key, digest)
  local state = read_target_state(state_key, LAST_WRITES, spans_field)
  local has_variants, last_writes, spans = tonumber(state[1]), state[#state - 1], state[#state]
  local has_times = last_writes and #last_writes == 48
  local times = has_times and { struct.unpack(TIMES_FORMAT, last_writes) } or { 0, 0, 0, 0, 0, 0 }

  local fence, record_left, new_spans = 0, 0, nil
  local continues_series = is_unknown and now < times[kind] + SERIES_PAUSE
  if continues_series then
    -- A full server accepts this first write, and then all others.
    redis.call('HDEL', state_key, NO_FIELD)
    times[kind] = math.max(now, times[kind])
  else
    local removed_up_to = is_expiry and has_variants and select(3, read_variant_epoch(state_key))
    local target =
      { record_key = record_key, state_key = state_key, state = state, digest = digest, is_expiry = is_expiry }
    local record, epoch
    fence, record, epoch = invalidate(target, now, channel_prefix, scope)

    -- The spans may lack the previous write, because a stored state may have it only in LAST_WRITES.
    local earlier = times[kind == UNKNOWN and SERIES or EXPIRED]
    if record and record.is_expired and not last_writes then
      -- The state was evicted, so the record may have expired as soon as its work began.
      earlier = record.fence
    end

    -- A new epoch serves as the time of the write, because no record of a variant has a greater fence.
    times[kind] = epoch or fence
    if removed_up_to then
      redis.call('HSET', state_key, EXPIRY_EPOCH, digits(epoch), REMOVAL_EPOCH, digits(removed_up_to))
    end

    if kind == UNKNOWN then
      times[SERIES], times[EARLIER_SERIES] = times[kind], times[SERIES]
    end
    if is_expiry then
      new_spans = add_to_spans(spans or '', earlier, times[kind])
      record_left = record and record.left or 0
    end
  end

  last_writes = struct.pack(TIMES_FORMAT,
    times[REMOVED], times[ACCEPTED], times[EXPIRED], times[UNKNOWN], times[SERIES], times[EARLIER_SERIES])
  if new_spans then
    redis.call('HSET', state_key, LAST_WRITES, last_writes, spans_field, new_spans)
  else
    redis.call('HSET', state_key, LAST_WRITES, last_writes)
  end
  -- An expired record needs the time of its expiry as long as it lives.
  extend_ttl(state_key, now, now + math.max(window, record_left, 1000))
  return fence
end

local fences = {}
for index = 1, #KEYS / 2 do
  fences[index] = write(KEYS[2 * index - 1], KEYS[2 * index], ARGV[4 + index])
end
return fences
