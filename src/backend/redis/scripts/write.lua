-- Applies one write to keys and to tags. script.rs puts write_keys.lua and purge.lua before this file, as the bodies of
-- two functions, so that a write pays only for the part that it needs.
--
-- KEYS has the two keys of the purge list if there are tags, and then the record and the state of each key. The digests
-- of the keys follow the arguments below, and then those of purge.lua if there are tags.
--
-- Returns the reply of purge.lua, and for each key the fence of its invalidation, or 0 if the write continues a series.

local channel_prefix = ARGV[1]
local scope = ARGV[2]            -- see copies.lua
local kind = tonumber(ARGV[3])
local window = tonumber(ARGV[4]) -- us
local count = tonumber(ARGV[5])  -- of the keys
local FIRST_DIGEST = 6

-- A full server accepts this first write, which changes nothing, and then all others.
if count > 0 then
  read_or_reset('HDEL', KEYS[#KEYS], NO_FIELD)
else
  read_or_reset('ZREMRANGEBYSCORE', KEYS[2], '-inf', '(-1')
end

local replies = { #KEYS > 2 * count and purge(FIRST_DIGEST + count) or 0 }
if count > 0 then
  write_keys(channel_prefix, scope, kind, math.max(window, 1000), count, FIRST_DIGEST, replies)
end
return replies
