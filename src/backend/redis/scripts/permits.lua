-- Applies the report of a replica to the permits of a limit, and gives away the free ones. `Pool` in protocol/permits does the same.
--
-- KEYS  permits: a hash with one field per replica
-- ARGV  1 the replica: the name of its channel for packets (24 digits), and its port in digits
--       2 prefix of these channels
--       3 numbers of 8 bytes: number of the report, limit, grants seen, permits held, the two leases (us), ranks (us from now)
-- Returns {number of the last report, total of grants, replicas, 1 if the replica is new, permits held in the fleet,
--          waiters elsewhere, and priority, permits and wait (us) of the best claim elsewhere, as far as there are any}
--
-- A field has numbers of 8 bytes too: number of the report, its time, total of grants, permits held, and the ranks as reported.

local HEAD, DAY, now, own = '>I8I8I8I8', 86400000000, clock(), ARGV[1]
local seq, limit, seen, held, short, membership, first_rank = struct.unpack('>I8I8I8I8I8I8', ARGV[3])

local function channel(name)
  return ARGV[2] .. string.sub(name, 1, 24)
end

-- Returns nil if the server cannot tell: the permission is missing, or it does not even count the replica that reports.
local function is_connected(member)
  if not member.is_asked then
    local reply = redis.pcall('PUBSUB', 'NUMSUB', channel(member.name), channel(own))
    member.is_asked = true
    if not reply.err and reply[4] > 0 then
      member.is_connected = reply[2] > 0
    end
  end
  return member.is_connected
end

-- Returns the priority of the first waiter of a replica that can receive a grant, its rank on the clock of the server, and whether that
-- replica keeps the order of arrival.
local function first(member)
  if member.next <= #member.text and now - member.at < short and (member.name == own or is_connected(member) ~= false) then
    local rank = struct.unpack('>I8', member.text, member.next)
    local days = math.max(rank - DAY / 2, 0)
    return math.floor(days / DAY), member.at + rank, days % DAY > DAY / 4
  end
end

-- Whether all waiting replicas keep the order of arrival. Otherwise they hold equal parts of the limit.
local is_in_order = true

-- Returns whether one waiting replica goes before another. Equal claims take turns, beginning after the replica that reports.
local function precedes(one, other)
  local priority, arrival = first(one)
  local other_priority, other_arrival = first(other)
  if priority ~= other_priority then
    return priority < other_priority
  elseif is_in_order and arrival ~= other_arrival then
    return arrival < other_arrival
  elseif not is_in_order and one.held ~= other.held then
    return one.held < other.held
  elseif (one.name > own) ~= (other.name > own) then
    return one.name > own
  end
  return one.name < other.name
end

local function first_of(members, except)
  local best
  for _, member in ipairs(members) do
    if member ~= except and first(member) and (not best or precedes(member, best)) then
      best = member
    end
  end
  return best
end

local fields, members, me = ours('HGETALL', KEYS[1]), {}, nil
-- The first write, for a full server. It changes nothing.
redis.call('HDEL', KEYS[1], '')
for index = 1, #fields, 2 do
  local member = { name = fields[index], text = fields[index + 1] }
  if #member.text >= 32 and #member.text % 8 == 0 and string.find(member.name, '^%x+$') and tonumber(string.sub(member.name, 25)) then
    member.seq, member.at, member.granted, member.held, member.next = struct.unpack(HEAD, member.text)
  end
  -- A time far in the future was written by another program, or before the clock was set back.
  if not member.at or math.abs(now - member.at) >= membership then
    redis.call('HDEL', KEYS[1], member.name)
  else
    members[#members + 1] = member
    me = member.name == own and member or me
  end
end

-- After a pause of the server, all replicas look silent to the first report. So silence counts up to the one before it.
for _, member in ipairs(me and members or {}) do
  if math.max(me.at - member.at, 0) >= short and (member.held > 0 or member.next <= #member.text) then
    member.granted, member.held, member.text, member.is_changed = 0, 0, '', true
  end
end

local is_new = not me
if is_new then
  me = { name = own, seq = 0, granted = 0 }
  members[#members + 1] = me
end
if me.seq <= seq then
  -- These grants are on their way to the first waiters of the report.
  local unseen = math.max(me.granted - seen, 0)
  me.seq, me.at, me.granted, me.held = seq, now, seen + unseen, held + unseen
  me.text, me.next, me.is_changed = ARGV[3], first_rank + 8 * unseen, true
end

local used, queued = 0, 0
for _, member in ipairs(members) do
  used = used + member.held
  local _, _, keeps_order = first(member)
  is_in_order = is_in_order and keeps_order ~= false
  if member ~= me and keeps_order ~= nil then
    -- The last rank can count further waiters.
    local last = struct.unpack('>I8', member.text, #member.text - 7)
    queued = queued + (#member.text + 1 - member.next) / 8 + math.max(last - 4 * DAY - 1, 0)
  end
end
while used < limit do
  local best = first_of(members)
  if not best then
    break
  end
  best.next, best.granted, best.held, used = best.next + 8, best.granted + 1, best.held + 1, used + 1
  best.is_changed, best.is_told = true, true
end

for _, member in ipairs(members) do
  if member.is_changed then
    local head = struct.pack(HEAD, member.seq, member.at, member.granted, member.held)
    redis.call('HSET', KEYS[1], member.name, head .. string.sub(member.text, math.floor(member.next)))
  end
  if member ~= me and (member.is_told or is_new) then
    -- A packet, as in message.rs.
    local port = tonumber(string.sub(member.name, 25))
    redis.call('PUBLISH', channel(member.name), '\14' .. struct.pack('>I8I8I8I8', port, member.seq, member.granted, #members))
  end
end
redis.call('PEXPIRE', KEYS[1], int(math.ceil(membership / 1000)))

local reply = { math.floor(me.seq), math.floor(me.granted), #members, is_new and 1 or 0, math.floor(used), math.floor(queued) }
local rival = first_of(members, me)
if rival then
  local priority, arrival = first(rival)
  reply[7], reply[8] = priority, math.floor(rival.held)
  reply[9] = is_in_order and math.floor(math.max(now + (priority + 1) * DAY - arrival, 0)) or nil
end
return reply
