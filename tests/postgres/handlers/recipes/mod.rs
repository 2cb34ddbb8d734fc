//! Each public module is a code block of a guide, from its second paragraph on.

pub(crate) mod leader;
pub(crate) mod lists;
pub(crate) mod notes;
mod proto;
pub(crate) mod sale;
pub(crate) mod shop;
mod tokens;
