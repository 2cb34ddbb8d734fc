-- Shared by the scripts that invalidate a key. Each must first make a write that a full
-- server accepts, and must tell the near caches.

-- Removes a record and those of its variants, and ends their flights. Returns the fence of the invalidation, the epoch
-- to which it has raised the variants if any, and what `read_record_fence` has found.
--   state           the reply of `read_whole_state`
--   is_expiry       whether to mark the record as expired instead. A server that has lost an expiry has lost its time
--                   too, so a replayed expiry removes every record that is not marked yet.
--   replayed_fence  the fence of a write that is replayed, or nil. A replay invalidates only what is older.
local function invalidate(record_key, state_key, primary_key, state, digest, channel_prefix, is_expiry, replayed_fence)
  local now, last_fence, epoch = server_time(), state[FENCE], state[VARIANT_EPOCH]
  local record_fence, is_marked = read_record_fence(record_key)
  local fence = replayed_fence or math.max(now, (last_fence or 0) + 1, (record_fence or 0) + 1)

  local expires_record = is_expiry and (record_fence or 0) > 0 and (not replayed_fence or is_marked)
  local removes_record = record_fence and record_fence < fence and not expires_record
  if removes_record then
    redis.call('UNLINK', record_key)
  elseif expires_record then
    redis.call('SETRANGE', record_key, '0', 'sfe')
  end

  -- Even a flight that is newer than a replayed write ends if the record is removed. It has received that record with
  -- its lease, and would keep serving it stale.
  local participants
  if last_fence and (tonumber(last_fence) < fence or removes_record) then
    if state[OWNER] or state[FOLLOWERS] or state[RESULT] then
      -- Insert superseded.lua.
      supersede(state_key, now, state[OWNER], last_fence, state[FOLLOWERS])
      -- Flights up to the epoch were notified when the epoch was raised.
      if tonumber(last_fence) > read_variant_epoch(primary_key) then
        participants = participant_inboxes(state[LEADER_INBOX], state[FOLLOWERS])
      end
    end
    redis.call('HSET', state_key, FENCE, digits(math.max(fence, tonumber(last_fence))))
  end

  local new_epoch, variant_fence = nil, state[VARIANT_FENCE]
  local invalidates_variants = epoch and (not replayed_fence or tonumber(epoch) < replayed_fence)
  if invalidates_variants and replayed_fence then
    -- Later variants are valid, so the inboxes of their flights stay.
    local greatest_fence = math.max(replayed_fence, tonumber(variant_fence))
    redis.call('HSET', state_key, VARIANT_EPOCH, digits(replayed_fence), VARIANT_FENCE, digits(greatest_fence))
  elseif invalidates_variants then
    new_epoch = raise_variant_epoch(state_key, fence, variant_fence)
  elseif replayed_fence and not is_expiry and state[EXPIRY_EPOCH] and tonumber(state[REMOVAL_EPOCH]) < replayed_fence then
    -- A later expiry has raised the epoch, and has kept the variants that the lost write had removed.
    redis.call('HSET', state_key, REMOVAL_EPOCH, digits(replayed_fence))
  end

  if participants then
    publish_to(participants, channel_prefix, encode_notice(NOTICE_INVALIDATED, digest))
  end
  if invalidates_variants and state[VARIANT_INBOXES] then
    publish_to(state[VARIANT_INBOXES], channel_prefix, encode_notice(NOTICE_VARIANTS_INVALIDATED, digest))
  end
  return math.floor(fence), new_epoch, record_fence, is_marked
end
