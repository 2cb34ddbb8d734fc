-- Tests whether scripts can announce their changes to near caches. Returns the error, or nothing.
--
-- The caller passes an unused key, which gives this script a slot as an invalidation has.

local channel_prefix = ARGV[1]
return publish_error(channel_prefix)
