-- Deletes records, and prevents their current flights from storing their results. The same applies to all variants.
--
-- KEYS  for each key its record and state; for a variant also the state of its primary key
-- ARGV  channel prefix; database; for each key its digest, 1 for a variant or else 0, and an empty string or the fence of a write that is
--       replayed, so that only what is older is invalidated
-- Returns a fence above those of everything that it has invalidated for the last key

local channel, database = ARGV[1], ARGV[2]
local now = clock()

local function invalidate(name, key, primary, digest, replayed)
  local record = seen(name)
  local state = ours('HMGET', key, 'f', 'i', 'w', 'v', 'g', 'j', 'o')
  local fence = replayed or math.max(now, tonumber(state[1] or 0) + 1, (record and record.fence or 0) + 1)
  if not record or record.fence < fence then
    redis.call('UNLINK', name)
  else
    -- The first write, for a full server. It changes nothing.
    redis.call('HDEL', key, '')
  end

  local told
  if state[1] and tonumber(state[1]) < fence then
    supersede(key, now, state[7], state[1], state[3])
    redis.call('HSET', key, 'f', int(fence))
    -- Flights below the floor were notified when the floor was raised.
    told = tonumber(state[1]) > family(primary) and participants(state[2], state[3])
  end

  local has_variants = state[4] and (not replayed or tonumber(state[4]) < replayed)
  if has_variants and replayed then
    -- Later variants are valid, so the inboxes of their flights stay.
    redis.call('HSET', key, 'v', int(replayed), 'g', int(math.max(replayed, tonumber(state[5]))))
  elseif has_variants then
    raise(key, fence, state[5])
  end

  drop_copies(name, channel, database)
  tell(told, channel, message(4, digest, 0))
  if has_variants then
    tell(state[6], channel, message(5, digest, 0))
  end
  return math.floor(fence)
end

local fence, place = 0, 1
for index = 3, #ARGV, 3 do
  local primary = ARGV[index + 1] == '1' and KEYS[place + 2] or nil
  fence = invalidate(KEYS[place], KEYS[place + 1], primary, ARGV[index], tonumber(ARGV[index + 2]))
  place = place + (primary and 3 or 2)
end
return fence
