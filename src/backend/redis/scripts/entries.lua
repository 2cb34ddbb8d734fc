-- Shared by the scripts that look up single entries in the purge list: inserted after purges.lua.

-- The number of spans that the list keeps for the earlier writes of one marker. `protocol::purges` has the same value.
local MAX_SPANS = 4

-- Returns the number of an entry, or 0. The documented ACL permissions lack `ZSCORE`, so this adds 0 to the score. A
-- full server accepts that only after another write.
local function number_of(entry)
  return tonumber(redis.call('ZADD', entries_key, 'XX', 'INCR', '0', entry) or 0)
end

-- Returns the entries for the first and the last write of a span, as `Tag::span` does. A span of one write has only the
-- first entry.
local function span_entries(marker, slot)
  local prefix, byte = string.sub(marker, 1, 7), string.byte(marker, 8)
  return prefix .. string.char((byte + 2 * slot - 1) % 256), prefix .. string.char((byte + 2 * slot) % 256)
end
