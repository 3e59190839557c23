//! Database files of bbolt, the format of etcd's backups.
//!
//! - [`Writer`] takes buckets whose keys come in order, and writes each page once, from the first to the last. So
//!   the output may be a socket. The first pages must point to the last ones, so all entries are passed twice:
//!   first to [`Writer::measure`], which computes the [`Plan`] of the file, then to a writer with that plan.
//! - [`Database`] reads a file from any source. Every number in it is checked before it is used, and an error
//!   names the page and the byte. Reading never panics, and keeps one page in memory for each level of a tree.
//! - This crate knows pages, trees and buckets. The meaning of a bucket is left to the caller.
//!
//! Changing a file is not supported. The list of free pages is not read.
//!
//! Reading order: `layout.rs` (the format), `write.rs`, `read.rs`.

#![forbid(unsafe_code)]

mod layout;
mod read;
mod write;

pub use layout::{MAX_ANNOTATION_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES, PAGE_BYTES};
pub use read::{Bucket, Database, Entries, Entry, ReadAt, ReadError};
pub use write::{Plan, WriteError, Writer};
