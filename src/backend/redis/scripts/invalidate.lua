-- Deletes records, and prevents their current flights from storing their results. The same applies to all variants.
--
-- KEYS  for each key its record and state; for a variant also the state of its primary key
-- ARGV  channel prefix; scope; for each key its digest, 1 for a variant or else 0, an empty string or the fence of a write that is
--       replayed, so that only what is older is invalidated, and 1 if that write was an expiry or else 0
-- Returns a fence above those of everything that it has invalidated for the last key

local now = server_time()
local fence, place = 0, 1
for index = 3, #ARGV, 4 do
  local primary = ARGV[index + 1] == '1' and KEYS[place + 2] or nil
  fence = invalidate(now, KEYS[place], KEYS[place + 1], primary, ARGV[index], tonumber(ARGV[index + 2]), ARGV[index + 3] == '1')
  place = place + (primary and 3 or 2)
end
return fence
