-- Makes a write without an effect, which a full server accepts. It is a script because invalidations are, and servers refuse other
-- things there.
--
-- KEYS  a name that nothing uses
-- ARGV  1 to ask for the id of the server
-- Returns that id, or an empty string

redis.call('PEXPIRE', KEYS[1], 1)
return ARGV[1] == '1' and run_id() or ''
