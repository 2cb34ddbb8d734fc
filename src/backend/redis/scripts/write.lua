-- Applies one write to keys and to tags.
--
-- KEYS has the two keys of the purge list if there are tags, and then the record and the state of each key. The digests
-- of the keys follow the arguments below, and then those of purge.lua if there are tags.
--
-- Returns the reply of purge.lua, and for each key the fence of its invalidation, or 0 if the write continues a series.

local channel_prefix = ARGV[1]
local scope = ARGV[2]                      -- see copies.lua
local kind = ARGV[3] + 0
local window = math.max(ARGV[4] + 0, 1000) -- us
local count = ARGV[5] + 0                  -- of the keys
local FIRST_DIGEST = 6

-- A full server accepts this first write, which changes nothing, and then all others.
if count > 0 then
  read_or_reset('HDEL', KEYS[#KEYS], NO_FIELD)
else
  read_or_reset('ZREMRANGEBYSCORE', KEYS[2], '-inf', '(-1')
end

local function purge(first_argument)
  -- Insert info.lua.
  -- Insert purges.lua.
  -- Insert entries.lua.
  -- Insert purge.lua.
end

local replies = { #KEYS > 2 * count and purge(FIRST_DIGEST + count) or 0 }
if count > 0 then
  -- Insert notices.lua.
  -- Insert flight.lua.
  -- Insert reads.lua.
  -- Insert variants.lua.
  -- Insert copies.lua.
  -- Insert invalidation.lua.
  -- Insert write_keys.lua.
end
return replies
