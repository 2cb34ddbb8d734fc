-- Runs begin.lua or complete.lua, and then permits.lua. script.rs puts them before this file, as the functions `flight`
-- and `permits`.
--
-- Returns {reply of the first script, reply of permits.lua}. The second reply is missing after a begin whose caller
-- needs no permit now.

-- The last key and the last three arguments are for permits.lua, and the others for the first script.
local flight_keys, flight_args = KEYS, ARGV
local last_key, last_arg = #flight_keys, #flight_args
local permit_keys = { flight_keys[last_key] }
local permit_args = { flight_args[last_arg - 2], flight_args[last_arg - 1], flight_args[last_arg] }
flight_keys[last_key] = nil
flight_args[last_arg], flight_args[last_arg - 1], flight_args[last_arg - 2] = nil, nil, nil

local reply, leads_miss = flight(flight_keys, flight_args)
-- The usual lead is a number, and so is each reply of complete.lua.
local applies_report = leads_miss or type(reply) == 'number'
return { reply, applies_report and permits(permit_keys, permit_args) or nil }
