-- Shared by the scripts that change what the variants of a key have in common: inserted after flight.lua.

-- Registers an inbox for the notice that all variants are invalidated. Keeps the last 256 inboxes, each of 24 digits
-- and a space. A caller that has read the registered `inboxes` passes them.
local function register_variant_inbox(primary_key, inbox, inboxes)
  inboxes = inboxes or redis.call('HGET', primary_key, VARIANT_INBOXES) or ''
  if not string.find(inboxes, inbox, 1, true) then
    redis.call('HSET', primary_key, VARIANT_INBOXES, string.sub(inboxes .. inbox .. ' ', -256 * 25))
  end
end

-- Returns the epoch up to which the records of variants are removed. While the epoch is the one that an expiry has set,
-- those since the last removal are only expired.
local function removal_epoch(primary_key)
  local epoch, expiry_epoch, removed = read_state(primary_key, VARIANT_EPOCH, EXPIRY_EPOCH, REMOVAL_EPOCH)
  return expiry_epoch == epoch and tonumber(removed) or tonumber(epoch) or math.huge
end

-- Invalidates all variants of a key. Their records can stay, because every operation checks the epoch, which is returned.
local function raise_variant_epoch(primary_key, fence, variant_fence)
  local epoch = digits(math.max(fence, variant_fence + 0))
  redis.call('HSET', primary_key, VARIANT_EPOCH, epoch, VARIANT_FENCE, epoch)
  redis.call('HDEL', primary_key, VARIANT_INBOXES, EXPIRY_EPOCH)
  return epoch + 0
end

-- Returns the inboxes to notify when a flight is invalidated. They include the leader's, because its replica must not
-- give the result to later callers.
local function participant_inboxes(leader_inbox, followers)
  if leader_inbox and not string.find(followers or '', leader_inbox, 1, true) then
    return (followers or '') .. leader_inbox
  end
  return followers
end
