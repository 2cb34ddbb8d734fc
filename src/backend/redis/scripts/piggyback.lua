-- Runs begin.lua or complete.lua, and then permits.lua. script.rs puts them before this file, as the functions `flight` and `permits`.
--
-- KEYS  those of the first script, then that of permits.lua
-- ARGV  those of the first script, then the three of permits.lua
-- Returns {reply of the first script, reply of permits.lua}; the second is missing after a begin whose caller needs no permit now

local count = #ARGV
local pool, report = { KEYS[#KEYS] }, { ARGV[count - 2], ARGV[count - 1], ARGV[count] }
KEYS[#KEYS], ARGV[count], ARGV[count - 1], ARGV[count - 2] = nil, nil, nil, nil

-- The usual lead is a number, and so is each reply of complete.lua.
local reply, leads_miss = flight(KEYS, ARGV)
return { reply, (leads_miss or type(reply) == 'number') and permits(pool, report) or nil }
