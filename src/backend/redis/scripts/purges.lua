-- Shared by the scripts for purges: inserted after info.lua.
--
-- A purge has a number of its own for each tag. Numbers are times in microseconds, or one more than the last number, so
-- that they do not restart.

-- The head is a string with two numbers of 8 bytes: a watermark, and the last purge. The list never expires, and any
-- other length counts as its loss. The entries are a sorted set of the purged tags, in which each score is the number
-- of the tag's last purge.
local head_key, entries_key = KEYS[1], KEYS[2]

-- The summary is a member with the last purge of everything and the purge watermark (8 bytes each), and the id of the
-- server's process. The head's watermark covers both numbers, so it stands in for them if a stored list has no summary.
local SUMMARY_SCORE = '0'

-- The holds are one member: the last purge up to which results may lack a hold, and pairs of an age and a deadline
-- (8 bytes each). See trim.lua.
local HOLDS_SCORE = '-1'

-- `Tag::EVERYTHING`.
local EVERYTHING = '\157\60\81\167\232\75\38\241'

-- Writes the head and the summary, and removes the tags up to the watermark.
local function write_purge_list(list)
  redis.call('ZREMRANGEBYSCORE', entries_key, SUMMARY_SCORE, digits(list.watermark))
  redis.call('ZADD', entries_key, SUMMARY_SCORE, struct.pack('>I8I8', list.everything, list.watermark) .. list.run_id)
  redis.call('SET', head_key, struct.pack('>I8I8', list.head_watermark, list.last))
end

-- Returns the number of the entry at this rank, which counts from -1 for the newest, or nil if there is no such entry.
local function number_at_rank(rank)
  return tonumber(redis.call('ZRANGE', entries_key, rank, rank, 'WITHSCORES')[2])
end

-- Returns the list, perhaps without its summary. If one of its keys was lost, a new list starts, and everything older is
-- purged. `known_purge` is the last purge that the caller knows.
local function read_purge_head(known_purge)
  local head = read_or_reset('GET', head_key)
  if head and #head == 16 then
    local floor, last = struct.unpack('>I8I8', head)
    local newest_score = read_or_reset('ZRANGE', entries_key, -1, -1, 'WITHSCORES')[2]
    local has_no_tags = floor == last
    if has_no_tags or tonumber(newest_score) == last then
      return { head_watermark = floor, last = last }
    end
    known_purge = math.max(known_purge, last)
  end

  local number = math.max(server_time(), known_purge) + 1
  local list = { head_watermark = number, last = number, everything = number, watermark = number, run_id = run_id() }
  redis.call('UNLINK', entries_key)
  redis.call('ZADD', entries_key, HOLDS_SCORE, struct.pack('>I8', 0))
  write_purge_list(list)
  return list
end

-- Adds the summary to a list that lacks it. Most purges neither need nor change it.
local function read_summary(list)
  if not list.watermark then
    list.everything, list.watermark, list.run_id = list.head_watermark, list.head_watermark, ''
    local summary = redis.call('ZRANGEBYSCORE', entries_key, SUMMARY_SCORE, SUMMARY_SCORE)[1]
    if summary and #summary >= 16 then
      list.everything, list.watermark = struct.unpack('>I8I8', summary)
      list.run_id = string.sub(summary, 17)
    end
  end
  return list
end

local function read_purge_list(known_purge)
  return read_summary(read_purge_head(known_purge))
end

-- Raises the watermark to `number`, unless it is higher. The next write of the list removes the entries up to it.
local function raise_watermark(list, number)
  list.watermark = math.max(list.watermark, number)
  list.head_watermark = math.max(list.head_watermark, list.watermark)
end

-- Purges tags, and keeps the newest `capacity` entries. Publishes and returns the message, whose format is documented
-- in `message.rs`.
local function purge_tags(list, tags, known_purge, channel, capacity, database)
  local MESSAGE_PURGE = '\12'

  local previous, entries = list.last, {}
  -- The caller may know a purge that was lost in a failover.
  list.last = math.max(server_time(), previous, known_purge)
  for index, tag in ipairs(tags) do
    list.last = list.last + 1
    if tag == EVERYTHING then
      read_summary(list)
      -- The head's watermark stays below the last purge, because two equal numbers mean that there are no tags.
      list.head_watermark, list.last = list.last, list.last + 1
      list.everything = list.last
    end
    redis.call('ZADD', entries_key, digits(list.last), tag)
    entries[index] = tag .. struct.pack('>I8', list.last)
  end

  local newest_overflow = number_at_rank(-1 - capacity) or 0
  if newest_overflow > 0 or list.watermark then
    raise_watermark(read_summary(list), newest_overflow)
    write_purge_list(list)
  else
    redis.call('SET', head_key, struct.pack('>I8I8', list.head_watermark, list.last))
  end

  local message = MESSAGE_PURGE .. struct.pack('>I8I8', database, previous) .. table.concat(entries)
  redis.call('PUBLISH', channel, message)
  if (list.everything or 0) > previous then
    -- On a cluster, replicas listen for this on all other nodes (see subscription.rs).
    redis.call('PUBLISH', channel .. ':everything', message)
  end
  return message
end
