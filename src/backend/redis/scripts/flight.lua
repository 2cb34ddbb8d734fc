-- Shared by the scripts for flights: inserted after lib.lua.
--
-- The state of a key is a hash, whose fields are named in fields.lua. A script for a variant also receives the state
-- of the primary key, as its last key. The scripts call it `primary_key`, which is nil for a key that is no variant.

-- Returns the values of these fields of a state. A missing value is false.
local function read_state(state_key, ...)
  return unpack(read_or_reset('HMGET', state_key, ...))
end

-- Extends the lifetime of a state to `expires_at`, and never shortens it. A caller that knows its `PTTL` passes that.
local function extend_ttl(state_key, now, expires_at, left)
  local ttl = math.ceil((expires_at - now) / 1000)
  left = left or redis.call('PTTL', state_key)
  local lasts_until = left == -1 and tonumber(redis.call('HGET', state_key, EXPIRES_AT))
  if lasts_until then
    redis.call('HSET', state_key, EXPIRES_AT, digits(math.max(lasts_until, expires_at)))
  elseif left < ttl then
    redis.call('PEXPIRE', state_key, digits(ttl))
  end
end

-- Returns the variant epoch of a primary key. If it was lost or never written, it is infinite, so all variants are
-- invalidated. A key that is no variant has the epoch 0, which is below every fence.
local function read_variant_epoch(primary_key)
  return primary_key and (read_or_reset('HGET', primary_key, VARIANT_EPOCH) or math.huge) + 0 or 0
end

-- Returns the owner of the hedge of the flight with this fence, given the field HEDGE. The fence must match, because
-- the field of an earlier flight stays in place.
local function hedge_owner_of(fence, hedge)
  return fence and hedge and string.match(hedge, '^' .. fence .. ':(%x+)$')
end
