-- Makes a write without an effect, which a full server accepts. The probe is a script like an invalidation, because
-- servers refuse other things in scripts than in plain commands.
--
-- Returns the id of the server if the caller asks for it, or else an empty string.

local unused_key, wants_id = KEYS[1], ARGV[1] == '1'

redis.call('PEXPIRE', unused_key, 1)
return wants_id and run_id() or ''
