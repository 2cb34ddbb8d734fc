-- Applies the report of a replica to the permits of a limit, and gives away the free ones. `Pool` in protocol/permits does the same.
--
-- KEYS  permits: a hash with one field per replica, and the field `summary`
-- ARGV  1 the replica: the name of its channel for packets (24 digits), and its port in digits
--       2 prefix of these channels
--       3 numbers of 8 bytes: number of the report, limit, grants seen, permits held, the two leases (us), ranks (us from now)
-- Returns {number of the last report, total of grants, replicas, 1 if the replica is new, permits held in the fleet,
--          waiters elsewhere, and priority, permits and wait (us) of the best claim elsewhere, as far as there are any}
--
-- A replica's field has numbers of 8 bytes too: number of the report, its time, total of grants, permits held, and the ranks as reported.
--
-- The summary lets most reports read only their own field. It has the two leases, the six totals below, and the priority, arrival,
-- permits and name of the replica that is first in the queue. Released scripts delete it, so it never hides their changes.

local HEAD, SUMMARY, DAY, now, own = '>I8I8I8I8', '>c16I8I8I8I8I8I8I8I8I8', 86400000000, server_time(), ARGV[1]
local seq, limit, seen, held, short, membership, first_rank = struct.unpack('>I8I8I8I8I8I8', ARGV[3])
local leases = string.sub(ARGV[3], 33, 48)

-- The totals: replicas, permits, waiters, and waiting replicas that have given up the order of arrival. They hold from the newest report
-- until the first lease could end.
local replicas, used, queued, unordered, valid_from, valid_until

local stored, lifetime = read_or_reset('HMGET', KEYS[1], 'summary', own), digits(math.ceil(membership / 1000))
-- This is also the first write, for a full server.
redis.call('PEXPIRE', KEYS[1], lifetime)

-- These describe the replica that is first in the queue.
local _, priority, arrival, permits, name_at
local summary, field = stored[1], stored[2]
if field and summary and #summary >= 88 and string.sub(summary, 1, 16) == leases then
  _, replicas, used, queued, unordered, valid_from, valid_until, priority, arrival, permits, name_at = struct.unpack(SUMMARY, summary)
end
local has_summary = replicas and valid_from <= now and now < valid_until

-- Most reports find no queue, and enough free permits. They are applied as the rest of this script does, but before its functions are
-- defined.
if has_summary and queued == 0 and #field == 32 and short > 0 then
  local last_seq, _, granted, last_held = struct.unpack(HEAD, field)
  local wanted, floor = (#ARGV[3] - 48) / 8, math.floor
  local total = used - last_held + held + wanted
  if last_seq <= seq and granted <= seen and total <= limit then
    valid_until = math.min(valid_until, now + (held + wanted > 0 and short or membership))
    summary = struct.pack(SUMMARY, leases, replicas, total, 0, 0, now, valid_until, 0, 0, 0)
    redis.call('HSET', KEYS[1], own, struct.pack(HEAD, seq, now, seen + wanted, held + wanted), 'summary', summary)
    return { floor(seq), floor(seen + wanted), floor(replicas), 0, floor(total), 0 }
  end
end

local function parse(name, text)
  if #text >= 32 and #text % 8 == 0 then
    local number, at, granted, permits, next = struct.unpack(HEAD, text)
    return { name = name, text = text, seq = number, at = at, granted = granted, held = permits, next = next }
  end
end

-- Adds a replica to the totals, or subtracts it if `sign` is -1. If it waits, sets the priority of its first waiter, and that waiter's
-- rank on the clock of the server.
local function count(member, sign)
  local text = member.text
  local has_ranks = member.next <= #text
  replicas, used = replicas + sign, used + sign * member.held
  valid_from = math.max(valid_from, member.at)
  valid_until = math.min(valid_until, member.at + ((has_ranks or member.held > 0) and short or membership))

  member.queued = 0
  if has_ranks and now - member.at < short then
    local rank = struct.unpack('>I8', text, member.next)
    local days = math.max(rank - DAY / 2, 0)
    member.priority, member.arrival = math.floor(days / DAY), member.at + rank
    -- The last rank can count further waiters.
    member.queued = (#text + 1 - member.next) / 8 + math.max(struct.unpack('>I8', text, #text - 7) - 4 * DAY - 1, 0)
    queued = queued + sign * member.queued
    unordered = unordered + (days % DAY > DAY / 4 and 0 or sign)
  end
end

local function apply_report(me)
  if me.seq <= seq then
    -- These grants are on their way to the first waiters of the report.
    local unseen = math.max(me.granted - seen, 0)
    me.seq, me.at, me.granted, me.held = seq, now, seen + unseen, held + unseen
    me.text, me.next = ARGV[3], first_rank + 8 * unseen
  end
  count(me, 1)
end

-- Applies the report to the summary. Returns the reporting replica and a list with the replicas that can be first in the queue, or
-- nothing if the outcome depends on further replicas.
local function from_summary()
  local me = has_summary and parse(own, field)
  if not me then
    return
  end

  local was_in_order, name = unordered == 0, string.sub(summary, math.floor(name_at))
  count(me, -1)
  apply_report(me)
  if queued == me.queued then
    return me, { me }
  elseif used >= limit and name ~= own and was_in_order == (unordered == 0) then
    return me, { me, { name = name, priority = priority, arrival = arrival, held = permits, queued = 1 } }
  end
end

-- Ends the leases that are over, and applies the report. Returns the reporting replica, all replicas, and whether the first is new.
local function from_all_fields()
  local fields, members, me = redis.call('HGETALL', KEYS[1]), {}, nil
  for index = 1, #fields, 2 do
    local name = fields[index]
    local member = string.find(name, '^%x+$') and tonumber(string.sub(name, 25)) and parse(name, fields[index + 1])
    -- A time far in the future was written by another program, or before the clock was set back.
    if member and math.abs(now - member.at) < membership then
      members[#members + 1] = member
      me = name == own and member or me
    elseif name ~= 'summary' then
      redis.call('HDEL', KEYS[1], name)
    end
  end

  replicas, used, queued, unordered, valid_from, valid_until = 0, 0, 0, 0, now, now + membership
  for _, member in ipairs(members) do
    if me and (member.held > 0 or member.next <= #member.text) then
      -- After a pause of the server, all replicas look silent to the first report. So silence counts up to the one before it.
      if math.max(me.at - member.at, 0) >= short then
        member.granted, member.held, member.text, member.is_changed = 0, 0, '', true
      end
    end
    if member ~= me then
      count(member, 1)
    end
  end

  local is_new = not me
  if is_new then
    me = { name = own, seq = 0, granted = 0 }
    members[#members + 1] = me
  end
  apply_report(me)
  return me, members, is_new
end

-- Returns whether one waiting replica goes before another. Without the order of arrival, replicas hold equal parts of the limit. Equal
-- claims take turns, beginning after the replica that reports.
local function precedes(one, other, is_in_order)
  if one.priority ~= other.priority then
    return one.priority < other.priority
  elseif is_in_order and one.arrival ~= other.arrival then
    return one.arrival < other.arrival
  elseif not is_in_order and one.held ~= other.held then
    return one.held < other.held
  elseif (one.name > own) ~= (other.name > own) then
    return one.name > own
  end
  return one.name < other.name
end

local function first_of(members, is_in_order, excluded)
  local best
  for _, member in ipairs(members) do
    if member.queued > 0 and not excluded[member] and (not best or precedes(member, best, is_in_order)) then
      best = member
    end
  end
  return best
end

local function channel(name)
  return ARGV[2] .. string.sub(name, 1, 24)
end

-- The server cannot tell if the permission is missing, or if it does not even count the replica that reports.
local function is_disconnected(member)
  local reply = redis.pcall('PUBSUB', 'NUMSUB', channel(member.name), channel(own))
  return not reply.err and reply[4] > 0 and reply[2] == 0
end

local function field_of(member)
  return struct.pack(HEAD, member.seq, member.at, member.granted, member.held) .. string.sub(member.text, math.floor(member.next))
end

local me, members, is_new = from_summary()
if not me then
  me, members, is_new = from_all_fields()
end

local is_in_order, queued_elsewhere, disconnected = unordered == 0, queued - me.queued, {}
while used < limit do
  local best = first_of(members, is_in_order, disconnected)
  if not best then
    break
  elseif best ~= me and not best.is_told and is_disconnected(best) then
    disconnected[best] = true
  else
    count(best, -1)
    best.next, best.granted, best.held, best.is_changed, best.is_told = best.next + 8, best.granted + 1, best.held + 1, true, true
    count(best, 1)
  end
end

for _, member in ipairs(members) do
  if member ~= me and member.is_changed then
    redis.call('HSET', KEYS[1], member.name, field_of(member))
  end
  if member ~= me and (member.is_told or is_new) then
    -- A packet, as in message.rs.
    local port = tonumber(string.sub(member.name, 25))
    redis.call('PUBLISH', channel(member.name), '\14' .. struct.pack('>I8I8I8I8', port, member.seq, member.granted, replicas))
  end
end

local first = queued > 0 and first_of(members, unordered == 0, {}) or { name = '', priority = 0, arrival = 0, held = 0 }
summary =
  struct.pack(SUMMARY, leases, replicas, used, queued, unordered, valid_from, valid_until, first.priority, first.arrival, first.held)
redis.call('HSET', KEYS[1], own, field_of(me), 'summary', summary .. first.name)
if is_new then
  -- The hash may be new too.
  redis.call('PEXPIRE', KEYS[1], lifetime)
end

local reply = { me.seq, me.granted, replicas, is_new and 1 or 0, used, queued_elsewhere }
local rival = queued_elsewhere > 0 and first_of(members, is_in_order, { [me] = true })
if rival then
  reply[7], reply[8] = rival.priority, rival.held
  reply[9] = is_in_order and math.max(now + (rival.priority + 1) * DAY - rival.arrival, 0) or nil
end
for index = 1, #reply do
  reply[index] = math.floor(reply[index])
end
return reply
