-- Shared by the scripts that end a flight from outside, or deliver its result after that: inserted after flight.lua.
--
-- A superseded flight that replicas had followed is a field of the state. Its name is 'x' and its owner. Its value is its fence, the
-- time at which followers give up (us), 1 if it has a result, and the waiting inboxes, each followed by a space.

-- The rest of the lease of a leader that may be gone (us). The same value as in the model.
local ABSENCE = 300000

-- The time for which the result of a superseded flight is kept (us). The same value as in the model.
local HANDED_OVER = 5000000

local SUPERSEDED = '^(%d+) (%d+) (%d) (.*)$'

-- Takes the lease from the leader. Its followers wait briefly for a sign that it will send them its result, which a replica of the
-- first release never does.
local function supersede(key, now, owner, fence, waiting)
  -- The server never learns of this flight's success, so frequent writes would keep old failures alive.
  redis.call('HDEL', key, 'o', 'i', 'w', owner and 'n' or '')
  if not owner or not waiting or waiting == '' then
    return
  end
  local fields = redis.call('HGETALL', key)
  for index = 1, #fields, 2 do
    local _, deadline = string.match(fields[index + 1], SUPERSEDED)
    if deadline and deadline + HANDED_OVER <= now then
      redis.call('HDEL', key, fields[index])
    end
  end
  redis.call('HSET', key, 'x' .. owner, fence .. ' ' .. digits(now + ABSENCE) .. ' 0 ' .. waiting)
end
