-- Shared by the scripts for purges: inserted after info.lua.
--
-- KEYS  head: a string with two numbers of 8 bytes, the floor and the last purge
--       purged tags: a sorted set. Each score is the number of the tag's last purge
--
-- A purge has a number of its own for each tag. Numbers are times in microseconds, or one more than the last number, so that they do
-- not restart.
--
-- Replicas of the first release purge everything from before the floor, so it covers both the last purge of everything and the
-- watermark. The summary tells the two apart: a member with the score 0 that contains them (8 bytes each), and the id of the server's
-- process. Each purge by such a replica removes the summary, and both are the floor then.
--
-- The holds are one member with the score -1: the last purge at which a released replica was seen, and pairs of an age and a deadline
-- (8 bytes each). See trim.lua. Each purge by a released replica removes this member too.

local HOLDS = '-1'

-- `Tag::EVERYTHING`.
local EVERYTHING = '\157\60\81\167\232\75\38\241'

-- Writes the head and the summary, and removes the tags up to the watermark.
local function write(list)
  redis.call('ZREMRANGEBYSCORE', KEYS[2], '0', digits(list.watermark))
  redis.call('ZADD', KEYS[2], '0', struct.pack('>I8I8', list.everything, list.watermark) .. list.run)
  redis.call('SET', KEYS[1], struct.pack('>I8I8', list.floor, list.last))
end

-- Returns the list. If one of its keys was lost, a new one starts, and everything older is purged. `known` is the last purge that the
-- caller knows.
local function read(known)
  local head = read_or_reset('GET', KEYS[1])
  if head and #head == 16 then
    local floor, last = struct.unpack('>I8I8', head)
    local newest = read_or_reset('ZRANGE', KEYS[2], -1, -1, 'WITHSCORES')
    if floor == last or tonumber(newest[2]) == last then
      local list = { floor = floor, last = last, everything = floor, watermark = floor, run = '' }
      local summary = redis.call('ZRANGEBYSCORE', KEYS[2], '0', '0')[1]
      if summary and #summary >= 16 then
        list.everything, list.watermark = struct.unpack('>I8I8', summary)
        list.run = string.sub(summary, 17)
      end
      return list
    end
    known = math.max(known, last)
  end
  local number = math.max(server_time(), known) + 1
  local list = { floor = number, last = number, everything = number, watermark = number, run = run_id() }
  redis.call('UNLINK', KEYS[2])
  redis.call('ZADD', KEYS[2], HOLDS, struct.pack('>I8', 0))
  write(list)
  return list
end

-- Purges tags, keeps the newest `capacity` ones, and publishes the message, which it returns. Its format is documented in `message.rs`.
local function purge(list, tags, known, channel, capacity, database)
  local previous, entries = list.last, {}
  -- The caller may know a purge that was lost in a failover.
  list.last = math.max(server_time(), previous, known)
  for index, tag in ipairs(tags) do
    list.last = list.last + 1
    if tag == EVERYTHING then
      -- The floor stays below the last purge, because a head with two equal numbers says that there are no tags.
      list.floor, list.last = list.last, list.last + 1
      list.everything = list.last
    end
    redis.call('ZADD', KEYS[2], digits(list.last), tag)
    entries[index] = tag .. struct.pack('>I8', list.last)
  end

  -- The newest tag for which there is no room.
  local forgotten = redis.call('ZRANGE', KEYS[2], -1 - capacity, -1 - capacity, 'WITHSCORES')
  list.watermark = math.max(list.watermark, tonumber(forgotten[2]) or 0)
  list.floor = math.max(list.floor, list.watermark)
  write(list)

  entries = table.concat(entries)
  local text = string.char(12) .. struct.pack('>I8I8', database, previous) .. entries
  redis.call('PUBLISH', channel, text)
  if list.everything > previous then
    -- On a cluster, replicas listen for this on all other nodes (see subscription.rs).
    redis.call('PUBLISH', channel .. ':everything', text)
  end

  -- Replicas of the first release apply a purge from any database. Outside the usual one, they are only told that they have missed a
  -- purge, and read the list of their own.
  local released = database == 0 and struct.pack('>I8I8', previous, list.floor) .. entries
    or struct.pack('>I8I8I8I8', 2 ^ 52 - 1, 0, 0, 2 ^ 52)
  redis.call('PUBLISH', channel, string.char(9) .. released)
  return text
end
