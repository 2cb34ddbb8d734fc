-- Deletes records, and prevents their current flights from storing their results. The same applies to all variants.
--
-- Returns a fence above those of everything that it has invalidated for the last key.

local channel_prefix = ARGV[1]
local scope = ARGV[2] -- see copies.lua

-- A full server accepts this first write, which changes nothing, and then all others.
read_or_reset('HDEL', KEYS[2], NO_FIELD)

local fence, key_index = 0, 1
for index = 3, #ARGV, 4 do
  local digest, is_variant = ARGV[index], ARGV[index + 1] == '1'
  local replayed_fence = tonumber(ARGV[index + 2]) -- empty unless the write is replayed
  local is_expiry = ARGV[index + 3] == '1'
  local record_key, state_key, primary_key = KEYS[key_index], KEYS[key_index + 1], is_variant and KEYS[key_index + 2]
  key_index = key_index + (is_variant and 3 or 2)

  local state = read_whole_state(state_key)
  fence = invalidate(record_key, state_key, primary_key, state, digest, channel_prefix, is_expiry, replayed_fence)
  drop_near_copies(record_key, channel_prefix, scope)
end
return fence
