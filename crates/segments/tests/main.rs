//! The tests of the storage engine. They are one program, which builds faster than many.

#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

mod bad_disk;
mod calls;
mod common;
mod crash;
mod damage;
mod dictionaries;
mod golden;
#[path = "../../wal/tests/hooked_disk.rs"]
mod hooked_disk;
mod mangled;
mod os_disk;
mod page_cache;
mod twin;
