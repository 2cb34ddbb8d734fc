-- Tries whether scripts can announce their changes to near caches.
--
-- KEYS  a name that nothing uses, which gives the script a slot as an invalidation has
-- ARGV  channel prefix
-- Returns the error, or nothing

return publish_error(ARGV[1])
