-- Makes a write without an effect, which a full server accepts. The probe is a script like an invalidation, because
-- servers refuse other things in scripts than in plain commands.
--
-- Returns the id of the server if the caller asks for it, or else an empty string. With the keys of the fleet, it
-- returns {that id, the lags of near caches, a purge that is due}: see probe_fleet.lua.

local unused_key, writers_key, lags_key = KEYS[1], KEYS[2], KEYS[3]
local wants_id = ARGV[1] == '1'

redis.call('PEXPIRE', unused_key, 1)
local id = wants_id and run_id() or ''
if not writers_key then
  return id
end

local now = server_time()
return { id, live_lags(lags_key, now), roll_call(writers_key, now) }
