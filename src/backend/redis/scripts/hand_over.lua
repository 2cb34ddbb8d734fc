-- Reports that superseded work still runs, or sends its result to the replicas that followed it. An owner that still leads gives up
-- its lease: only its own replica knows that its result is outdated.
--
-- KEYS  state, upload with the result; for a variant also the state of its primary key
-- ARGV  owner; how long followers may wait (us), or empty if the result is uploaded; retention of the state (us); digest;
--       channel prefix; largest record within a message
-- Returns 1 if a replica waits, else 0

local owner, has_result = ARGV[1], ARGV[2] == ''
local now = server_time()
local state = read_or_reset('HMGET', KEYS[1], 'o', 'f', 'w', 'q')
local was_current = false
local hedger = state[1] and hedger_of(state[2], state[4])
if state[1] == owner or hedger == owner and tonumber(state[2]) > family(KEYS[3]) then
  supersede(KEYS[1], now, owner, state[2], state[3])
  -- Flights below the floor were notified when the floor was raised.
  was_current = tonumber(state[2]) > family(KEYS[3])
  if was_current and not has_result then
    tell(state[3], ARGV[5], encode_notice(hedger and hedger ~= state[1] and 4 or 2, ARGV[4], 0))
  end
end

local fence, _, had_result, waiting = string.match(redis.call('HGET', KEYS[1], 'x' .. owner) or '', SUPERSEDED)
if had_result ~= '0' then
  if has_result and not had_result then
    redis.call('UNLINK', KEYS[2])
  end
  return 0
end

-- The first write, for a full server. It changes nothing.
redis.call('HDEL', KEYS[1], '')
local deadline = now + (tonumber(ARGV[2]) or HANDED_OVER)
redis.call('HSET', KEYS[1], 'x' .. owner, fence .. ' ' .. digits(deadline) .. (has_result and ' 1 ' or ' 0 ') .. waiting)
keep(KEYS[1], now, deadline + tonumber(ARGV[3]))
if has_result then
  local limit = tonumber(ARGV[6])
  local record = redis.call('GETRANGE', KEYS[2], 0, limit) or ''
  local is_inline = #record > 0 and #record <= limit
  if was_current and not is_inline then
    -- Otherwise the followers would look for the result in the record of the key.
    tell(waiting, ARGV[5], encode_notice(4, ARGV[4], 0))
  end
  tell(waiting, ARGV[5], is_inline and record or encode_notice(1, ARGV[4], tonumber(fence)))
end
return 1
