//! Each file is a code block of a guide, from its second paragraph on.

pub(crate) mod leader;
pub(crate) mod lists;
pub(crate) mod notes;
pub(crate) mod sale;
