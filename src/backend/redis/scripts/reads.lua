-- Shared by the scripts that start a flight or invalidate a key.

-- Returns all fields of a state by name. That is faster than asking for many fields, because most are missing.
local function read_whole_state(state_key)
  local fields, state = read_or_reset('HGETALL', state_key), {}
  for index = 1, #fields, 2 do
    state[fields[index]] = fields[index + 1]
  end
  return state
end

-- Returns the fence of a stored record, and whether a write has marked it as expired. The fence is nil without a record,
-- and 0 for one that this version has not written. Only replicas read further: `record.rs` has the format.
local function read_record_fence(key)
  -- Kvrocks returns nil for a missing key.
  local start = read_or_reset('GETRANGE', key, '0', '11') or ''
  if #start < 12 then
    return start ~= '' and 0 or nil
  end

  -- A fence above 2^52 would soon exceed the exact range of Lua numbers, and later fences could not grow.
  local magic, fence = struct.unpack('>c4I8', start)
  local is_marked = magic == 'sfe\1'
  return (is_marked or magic == 'sfr\1') and fence <= 2 ^ 52 and math.floor(fence) or 0, is_marked
end
