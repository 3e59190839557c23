//! The replicated state machine, and what is asked of it.

pub(crate) mod allowlist;
mod answers;
pub(crate) mod deletions;
pub(crate) mod machine;
pub(crate) mod memory;
pub(crate) mod meter;
pub(crate) mod query;
