//! Limits for what clients can invent: routes, names of headers, and the messages about them.

mod table;
#[expect(clippy::disallowed_methods, reason = "measures the time since a message")]
mod throttle;

pub(crate) use self::{
    table::{RouteTable, Table},
    throttle::{Pace, Throttle},
};
