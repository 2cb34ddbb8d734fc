-- Purges results by tag, or all.
--
-- KEYS  as in purges.lua
-- ARGV  last purge that the caller knows; channel of all replicas; greatest number of tags; database; the tags, 8 bytes each. A tag
--       that is replayed is followed by the number of its purge (8 bytes), and skipped if the list still has that purge. A tag that
--       expires is followed by three of its markers: that of this write, that of the other kind of expiry, and that of a removal
-- Returns the message that all replicas receive, or 0 if all tags were skipped

local known = tonumber(ARGV[1])
local list = read(known)
-- The first write, for a full server. It changes nothing.
redis.call('ZREMRANGEBYSCORE', KEYS[2], '-inf', '(0')

-- Returns the number of an entry, or 0. The documented permissions have no `ZSCORE`.
local function listed(entry)
  return tonumber(redis.call('ZADD', KEYS[2], 'XX', 'INCR', '0', entry) or 0)
end

local tags = {}
for index = 5, #ARGV do
  local entry = ARGV[index]
  local tag = string.sub(entry, 1, 8)
  if #entry == 32 then
    local marker, number = string.sub(entry, 9, 16), listed(tag)
    -- The expiry takes the place of the tag's last write. If that was a removal, it must still count.
    if number > 0 and listed(marker) ~= number + 1 and listed(string.sub(entry, 17, 24)) ~= number + 1 then
      redis.call('ZADD', KEYS[2], int(number), string.sub(entry, 25, 32))
    end
    tags[#tags + 1] = tag
    tags[#tags + 1] = marker
  elseif #entry == 8 then
    tags[#tags + 1] = tag
  elseif math.max(listed(tag), tag == EVERYTHING and list.everything or list.watermark) < struct.unpack('>I8', entry, 9) then
    tags[#tags + 1] = tag
  end
end
if #tags == 0 then
  return 0
end
return purge(list, tags, known, ARGV[2], tonumber(ARGV[3]), tonumber(ARGV[4]))
