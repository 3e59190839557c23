//! The tests of one member without threads. They are one program, which builds faster than many.

#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

mod admission;
mod apply;
mod codec;
mod driver;
mod golden;
mod one_member;
mod segments;
mod sessions;
mod storage;
