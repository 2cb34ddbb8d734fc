-- The part of write.lua that purges results by tag, or all of them. purges.lua binds the keys.

local known_purge = tonumber(ARGV[first_argument])  -- the last purge that the caller knows
local channel = ARGV[first_argument + 1]            -- of all replicas
local capacity = tonumber(ARGV[first_argument + 2]) -- the greatest number of tags
local database = tonumber(ARGV[first_argument + 3])

-- Each further argument is a request for one tag. It has parts of 8 bytes, and its length tells its kind. A replay is
-- skipped if the list still has its purge.
local PLAIN = 8             -- the tag
local OBSOLETE = 9          -- an entry of a write that closes, and any byte. The list only forgets it.
local EXPIRY = 32           -- the tag, and its markers for this write, for the other kind of expiry and for a removal
local REPLAYED_REMOVAL = 40 -- the tag, the number of its purge, its markers for both kinds of expiry and for a removal
-- Any other replay has only the tag and the number of its purge.

-- The reply is the message that all replicas receive, or this code.
local ALL_SKIPPED = 0

local list = read_purge_head(known_purge)

local function part_of(request, index)
  return string.sub(request, 8 * index - 7, 8 * index)
end

-- Moves the number of a marker to its spans, before a new write takes the marker. No two entries may have the same
-- number, because replicas use the numbers to page through the list.
local function move_to_spans(marker, number)
  local spans, free_slot = {}, nil
  for slot = 1, MAX_SPANS do
    local first_entry, last_entry = span_entries(marker, slot)
    -- The watermark may have passed the first write.
    local first, last = number_of(first_entry), number_of(last_entry)
    if first + last > 0 then
      spans[#spans + 1] = { slot = slot, first = first, last = math.max(first, last) }
    else
      free_slot = free_slot or slot
    end
  end

  if not free_slot then
    table.sort(spans, function(one, other) return one.last < other.last end)
    spans[#spans + 1] = { first = number, last = number }
    -- Insert spans.lua.
    local grown, removed = merge_closest_spans(spans, server_time())
    redis.call('ZREMRANGEBYSCORE', entries_key, digits(grown.last), digits(grown.last))
    local _, last_entry = span_entries(marker, grown.slot)
    redis.call('ZADD', entries_key, digits(grown.last), last_entry)
    free_slot = removed.slot
  end

  if free_slot then
    local first_entry = span_entries(marker, free_slot)
    redis.call('ZADD', entries_key, digits(number), first_entry)
  end
end

-- Returns whether the list lacks a write that is replayed, and has no later write that replaces it.
local function is_lost(tag, request)
  local number = number_of(tag)
  if #request == REPLAYED_REMOVAL then
    -- A later expiry does not replace a removal. The marker of a write has the number after that of its tag.
    local marker, other_marker, removal_marker = part_of(request, 3), part_of(request, 4), part_of(request, 5)
    local last_was_expiry = number_of(marker) == number + 1 or number_of(other_marker) == number + 1
    if last_was_expiry then
      number = number_of(removal_marker)
    end
  end

  read_summary(list)
  local replayed_purge = struct.unpack('>I8', part_of(request, 2))
  return math.max(number, tag == EVERYTHING and list.everything or list.watermark) < replayed_purge
end

local tags, is_repeated = {}, {}
for index = first_argument + 4, #ARGV do
  local request = ARGV[index]
  local tag = part_of(request, 1)
  if #request == EXPIRY then
    local marker, other_marker, removal_marker = part_of(request, 2), part_of(request, 3), part_of(request, 4)
    local number = is_repeated[tag] and 0 or number_of(tag)
    local marker_number = number > 0 and number_of(marker) or 0
    is_repeated[tag] = true

    -- The expiry overwrites the number of the tag's last write, which must still count. If that write was a removal,
    -- no result needs the earlier expiries.
    local last_was_removal = number > 0 and marker_number ~= number + 1 and number_of(other_marker) ~= number + 1
    if last_was_removal then
      redis.call('ZADD', entries_key, digits(number), removal_marker)
    elseif marker_number > 0 then
      move_to_spans(marker, marker_number)
    end
    tags[#tags + 1] = tag
    tags[#tags + 1] = marker
  elseif #request == OBSOLETE then
    -- The documented ACL permissions lack `ZREM`.
    local number = number_of(tag)
    if number > 0 then
      redis.call('ZREMRANGEBYSCORE', entries_key, digits(number), digits(number))
    end
  elseif #request == PLAIN or is_lost(tag, request) then
    tags[#tags + 1] = tag
  end
end

if #tags == 0 then
  return ALL_SKIPPED
end
return purge_tags(list, tags, known_purge, channel, capacity, database)
