-- Shared by the scripts that change what the variants of a key have in common: inserted after flight.lua.

-- Records the new fence of a variant. If there was no floor, everything older stays invalidated.
local function rise(primary, floor, fence)
  if floor == math.huge then
    redis.call('HSET', primary, 'v', digits(fence - 1))
  end
  redis.call('HSET', primary, 'g', digits(fence))
end

-- Records an inbox that is notified when all variants are invalidated. Keeps the last 256, each of 24 digits and a space.
local function note(primary, inbox)
  local noted = redis.call('HGET', primary, 'j') or ''
  if not string.find(noted, inbox, 1, true) then
    redis.call('HSET', primary, 'j', string.sub(noted .. inbox .. ' ', -256 * 25))
  end
end

-- Invalidates all variants of a key, by raising the floor. Their records stay, because every operation checks the floor.
local function raise(primary, fence, greatest)
  local floor = digits(math.max(fence, tonumber(greatest)))
  redis.call('HSET', primary, 'v', floor, 'g', floor)
  redis.call('HDEL', primary, 'j', 'y')
end

-- Returns the inboxes of a flight that is invalidated. The leader is one of them, because its replica must not give the
-- result to later callers.
local function participants(leader, waiting)
  if leader and not string.find(waiting or '', leader, 1, true) then
    return (waiting or '') .. leader
  end
  return waiting
end
