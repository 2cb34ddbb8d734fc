-- Deletes records, and prevents their current flights from storing their results. The same applies to all variants.
--
-- Returns a fence above those of everything that it has invalidated for the last key.

local channel_prefix = ARGV[1]
local scope = ARGV[2] -- see copies.lua

local now = server_time()
local fence, key_index = 0, 1
for index = 3, #ARGV, 4 do
  local is_variant = ARGV[index + 1] == '1'
  local target = {
    record_key = KEYS[key_index],
    state_key = KEYS[key_index + 1],
    primary_key = is_variant and KEYS[key_index + 2] or nil,
    state = read_target_state(KEYS[key_index + 1]),
    digest = ARGV[index],
    replayed_fence = tonumber(ARGV[index + 2]), -- empty unless the write is replayed
    is_expiry = ARGV[index + 3] == '1',
  }
  key_index = key_index + (is_variant and 3 or 2)

  fence = invalidate(target, now, channel_prefix, scope)
end
return fence
