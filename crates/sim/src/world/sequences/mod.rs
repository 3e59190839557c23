//! The sequences of steps that involve several components.

mod apply;
mod snapshots;
