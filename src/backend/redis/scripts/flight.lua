-- Shared by the scripts for flights: inserted after lib.lua.
--
-- The state of a key is a hash, whose fields are named in fields.lua. A script for a variant also receives the state
-- of the primary key, as its last key. The scripts call it `primary_key`, which is nil for a key that is no variant.

-- Returns the values of these fields of a state. A missing value is false.
local function read_state(state_key, ...)
  return unpack(read_or_reset('HMGET', state_key, ...))
end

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

-- Extends the lifetime of a state to `expires_at`, and never shortens it. A new state has no lifetime to compare with.
local function extend_ttl(state_key, now, expires_at, is_new)
  local ttl = math.ceil((expires_at - now) / 1000)
  local left = is_new and 0 or redis.call('PTTL', state_key)
  local lasts_until = left == -1 and tonumber(redis.call('HGET', state_key, EXPIRES_AT))
  if lasts_until then
    redis.call('HSET', state_key, EXPIRES_AT, digits(math.max(lasts_until, expires_at)))
  elseif is_new or left < ttl then
    redis.call('PEXPIRE', state_key, digits(ttl))
  end
end

-- Returns the variant epoch of a primary key, the greatest fence of its variants, the epoch up to which their records
-- are removed and not only expired, the times of the last writes, and the inboxes with flights of variants.
--
-- If the epoch was lost or never written, it is infinite, so all variants are invalidated. A key that is no variant
-- has the epoch 0, which is below every fence.
local function read_variant_epoch(primary_key)
  if not primary_key then
    return 0, 0, 0
  end

  local stored_epoch, variant_fence, expiry_epoch, removal_epoch, last_writes, inboxes =
    read_state(primary_key, VARIANT_EPOCH, VARIANT_FENCE, EXPIRY_EPOCH, REMOVAL_EPOCH, LAST_WRITES, VARIANT_INBOXES)
  local epoch = tonumber(stored_epoch) or math.huge
  -- While the epoch is the one that an expiry has set, the records since the last removal are only expired.
  local removed_up_to = expiry_epoch == stored_epoch and tonumber(removal_epoch) or epoch
  return epoch, tonumber(variant_fence) or 0, removed_up_to, last_writes, inboxes or ''
end

-- Returns the owner of the hedge of the flight with this fence, given the field HEDGE. The fence must match, because
-- the field of an earlier flight stays in place.
local function hedge_owner_of(fence, hedge)
  return fence and hedge and string.match(hedge, '^' .. fence .. ':(%x+)$')
end

-- Publishes a message to each inbox of a list, which may be missing.
local function publish_to(inboxes, channel_prefix, message)
  for inbox in string.gmatch(inboxes or '', '%x+') do
    redis.call('PUBLISH', channel_prefix .. inbox, message)
  end
end
