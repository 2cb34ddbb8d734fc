-- Registers for how long the caller's results need the entries of the purge list, and removes the entries that no
-- result needs. purges.lua binds the keys.

local known_purge = tonumber(ARGV[1])  -- the last purge that the caller knows
local min_entries = tonumber(ARGV[2])  -- the number of entries that stay in any case
local min_age = tonumber(ARGV[3])      -- the age up to which entries stay in any case (us)
local own_age = tonumber(ARGV[4])      -- the age up to which the caller needs them (us)
local own_duration = tonumber(ARGV[5]) -- for how long the caller needs them (us), or 0

-- The reply is the age at which entries are removed (ms), or this code if none will be.
local NOTHING_TO_TRIM = 0

local list = read_purge_list(known_purge)
-- A full server accepts this first write, which changes nothing, and then all others.
redis.call('ZREMRANGEBYSCORE', entries_key, '-inf', '(' .. HOLDS_SCORE)

-- If the holds are missing, the results up to now may have any lifetime.
local stored = redis.call('ZRANGEBYSCORE', entries_key, HOLDS_SCORE, HOLDS_SCORE)[1] or struct.pack('>I8', list.last)
local unheld_until = struct.unpack('>I8', stored)

local now, holds, longest_age = server_time(), {}, min_age
local function add_hold(age, deadline)
  if deadline > now then
    holds[#holds + 1] = struct.pack('>I8I8', age, deadline)
    longest_age = math.max(longest_age, age)
  end
end

local own_deadline = now + own_duration
for position = 9, #stored - 15, 16 do
  local age, deadline = struct.unpack('>I8I8', stored, position)
  if age == own_age then
    own_deadline = math.max(own_deadline, deadline)
  else
    add_hold(age, deadline)
  end
end
add_hold(own_age, own_deadline)
redis.call('ZREMRANGEBYSCORE', entries_key, HOLDS_SCORE, HOLDS_SCORE)
redis.call('ZADD', entries_key, HOLDS_SCORE, struct.pack('>I8', unheld_until) .. table.concat(holds))

-- Raising the watermark would purge the results that have no hold, unless an overflow has already purged them all.
local newest_surplus = number_at_rank(-1 - min_entries) or 0
if list.watermark <= unheld_until or newest_surplus <= list.watermark then
  return NOTHING_TO_TRIM
end

-- The watermark becomes the number of an entry, and not the cutoff itself. A later result carries that number if no
-- purge has followed, so a higher watermark would purge it.
local cutoff = math.min(newest_surplus, now - longest_age)
local newest_removable = redis.call('ZRANGE', entries_key, digits(cutoff), '(' .. SUMMARY_SCORE,
  'BYSCORE', 'REV', 'WITHSCORES', 'LIMIT', 0, 1)[2]
if newest_removable then
  raise_watermark(list, tonumber(newest_removable))
  write_purge_list(list)
end
return list.watermark < newest_surplus and math.ceil(longest_age / 1000) or NOTHING_TO_TRIM
