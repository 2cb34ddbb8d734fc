//! The backend `Redis` under faults, on a simulated server and tokio's paused clock.

mod absent_leaders;
mod attacks;
mod bursts;
mod dead_leaders;
mod expiries;
mod faults;
mod hedges;
mod hung;
mod idempotency;
mod idle;
mod leftovers;
mod log;
mod losses;
mod many_flights;
mod mutex;
mod near_cache;
mod outage;
mod outage_cache;
mod passwords;
mod permits;
mod reconnecting;
mod rig;
mod round_trips;
mod strict;
mod trimming;
mod waiting_callers;
