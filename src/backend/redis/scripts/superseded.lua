-- Shared by the scripts that end a flight from outside, or deliver its result after that: inserted after flight.lua.

-- The rest of the lease of a leader that may be gone (us). The same value as in the model.
local ABSENCE = 300000

-- The time for which the result of a superseded flight is kept (us). The same value as in the model.
local HANDED_OVER = 5000000

-- A superseded flight with followers is a field of the state, named SUPERSEDED_PREFIX and its owner. The value has
-- its fence, the time at which the followers give up (us), 1 if it has a result or else 0, and the followers' inboxes.
local SUPERSEDED_PATTERN = '^(%d+) (%d+) (%d) (.*)$'

-- Takes the lease from the leader. Its followers wait briefly for a sign that it will send them its result, because
-- the leader may be dead.
local function supersede(state_key, now, owner, fence, followers)
  -- The server never learns of this flight's success, so frequent writes would keep old failures alive.
  redis.call('HDEL', state_key, OWNER, LEADER_INBOX, FOLLOWERS, RESULT, RESULT_FENCE, owner and FAILURES or NO_FIELD)
  if not owner or not followers or followers == '' then
    return
  end

  local fields = redis.call('HGETALL', state_key)
  for index = 1, #fields, 2 do
    local field, value = fields[index], fields[index + 1]
    local _, deadline = string.match(value, SUPERSEDED_PATTERN)
    if deadline and deadline + HANDED_OVER <= now then
      redis.call('HDEL', state_key, field)
    end
  end

  redis.call('HSET', state_key, SUPERSEDED_PREFIX .. owner, fence .. ' ' .. digits(now + ABSENCE) .. ' 0 ' .. followers)
end
