-- Gives the head of a stream to the replicas that follow a flight. begin.lua returns it to those that come later.
--
-- KEYS  state; for a variant also the state of its primary key
-- ARGV  fence; the head, as a record; number of replicas that read the stream already; channel prefix
-- Returns {1 if the flight is current, number of replicas that have followed it}

local state = read_or_reset('HMGET', KEYS[1], 'o', 'f', 'w')
local leads = state[1] and state[2] == ARGV[1]
local waiting = leads and state[3] or ''
if not leads then
  local fields = redis.call('HGETALL', KEYS[1])
  for index = 2, #fields, 2 do
    local fence, _, has_result, inboxes = string.match(fields[index], SUPERSEDED)
    if fence == ARGV[1] and has_result == '0' then
      waiting = inboxes
    end
  end
end

local _, followers = string.gsub(waiting, ' ', '')
local is_awaited = followers > tonumber(ARGV[3])
local is_current = leads and tonumber(ARGV[1]) > family(KEYS[2])
if is_current then
  -- The first write, for a full server. A stream is a success, but not for a replica that cannot read it.
  redis.call('HDEL', KEYS[1], 'n', 'k', 'u', is_awaited and '' or 's')
  redis.call('HSET', KEYS[1], 'p', ARGV[2])
end
if is_awaited then
  tell(waiting, ARGV[4], string.char(13) .. ARGV[2])
end
return { is_current and 1 or 0, followers }
