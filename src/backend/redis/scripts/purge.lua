-- Purges results by tag, or all.
--
-- KEYS  as in purges.lua
-- ARGV  last purge that the caller knows; channel of all replicas; greatest number of tags; database; the tags, 8 bytes each. A tag
--       that is replayed is followed by the number of its purge (8 bytes), and skipped if the list still has that purge. A tag that
--       expires is followed by three of its markers: that of this write, that of the other kind of expiry, and that of a removal. They
--       also follow the number of a replayed removal
-- Returns the message that all replicas receive, or 0 if all tags were skipped

local known = tonumber(ARGV[1])
local list = read(known)
-- The first write, for a full server. It changes nothing.
redis.call('ZREMRANGEBYSCORE', KEYS[2], '-inf', '(' .. HOLDS)

-- Moves the number of a marker to its spans, before a new write takes the marker. No two entries may have the same number, because
-- copies read the list in pages.
local function keep_earlier(marker, number)
  local spans, free = {}, nil
  for slot = 1, SPANS do
    local first_entry, last_entry = span_entries(marker, slot)
    -- The watermark may have passed the first write.
    local first, last = listed(first_entry), listed(last_entry)
    if first + last > 0 then
      spans[#spans + 1] = { slot = slot, first = first, last = math.max(first, last) }
    else
      free = free or slot
    end
  end

  if not free then
    table.sort(spans, function(one, other) return one.last < other.last end)
    spans[#spans + 1] = { first = number, last = number }
    local grown, removed = merge_closest_spans(spans, server_time())
    redis.call('ZREMRANGEBYSCORE', KEYS[2], digits(grown.last), digits(grown.last))
    local _, last_entry = span_entries(marker, grown.slot)
    redis.call('ZADD', KEYS[2], digits(grown.last), last_entry)
    free = removed.slot
  end
  if free then
    redis.call('ZADD', KEYS[2], digits(number), (span_entries(marker, free)))
  end
end

-- Returns the number of the last write that makes the replay of an entry needless. A later expiry does not replace a removal.
local function last_write(tag, entry)
  local number = listed(tag)
  if #entry == 40 and (listed(string.sub(entry, 17, 24)) == number + 1 or listed(string.sub(entry, 25, 32)) == number + 1) then
    number = listed(string.sub(entry, 33, 40))
  end
  return math.max(number, tag == EVERYTHING and list.everything or list.watermark)
end

local tags, is_repeated = {}, {}
for index = 5, #ARGV do
  local entry = ARGV[index]
  local tag = string.sub(entry, 1, 8)
  if #entry == 32 then
    local marker = string.sub(entry, 9, 16)
    local number = is_repeated[tag] and 0 or listed(tag)
    local earlier = number > 0 and listed(marker) or 0
    is_repeated[tag] = true
    -- The expiry takes the place of the tag's last write, which must still count. After a removal, no result needs earlier expiries.
    if number > 0 and earlier ~= number + 1 and listed(string.sub(entry, 17, 24)) ~= number + 1 then
      redis.call('ZADD', KEYS[2], digits(number), string.sub(entry, 25, 32))
    elseif earlier > 0 then
      keep_earlier(marker, earlier)
    end
    tags[#tags + 1] = tag
    tags[#tags + 1] = marker
  elseif #entry == 8 then
    tags[#tags + 1] = tag
  elseif last_write(tag, entry) < struct.unpack('>I8', entry, 9) then
    tags[#tags + 1] = tag
  end
end
if #tags == 0 then
  return 0
end
return purge(list, tags, known, ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4]))
