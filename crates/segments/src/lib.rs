//! A storage engine for state that is larger than memory. Records are stored in position order in immutable segment
//! files on a [`Disk`](quorate_wal::Disk).
//!
//! A record consists of a [`Position`] and a byte string. The thread that applies commands adds and removes records
//! through [`Segments`], which buffers the changes in memory. [`Background`] writes the changes to disk. The
//! application calls its methods from a dedicated thread, and the simulator calls them on a deterministic schedule.
//! [`Background::list`] returns a [`SegmentList`], a manifest of the durable records that can be stored in a
//! snapshot.
//!
//! # Guarantees
//!
//! - Opening a segment list restores exactly the records that existed when the list was started. Later changes are
//!   discarded, and no record is duplicated.
//! - A read returns either the record that was written or an error. A corruption error identifies the file, offset
//!   and position.
//! - A [`Place`] can be read from any thread, even after its segment has been rewritten or deleted.
//! - A completed segment file is never modified. A file is not deleted while the engine or a retained list
//!   references it.
//! - No lock is held during I/O. Only [`Background`] and [`Receiver`] write to disk.
//! - After an I/O error, all later operations fail with that error, with two exceptions. If the disk is full, the
//!   engine resumes when space becomes available. An unreadable record is treated as corrupt, unless thousands of
//!   records are unreadable.
//! - The engine is deterministic: it uses no threads, clocks or random numbers, and the same sequence of calls
//!   produces identical files.
//! - A malformed file or segment list cannot cause a panic or an unbounded allocation.
//!
//! The application is responsible for indexing keys, logging changes made after the latest segment list, choosing
//! which lists to retain, encryption and networking.
//!
//! # Source layout
//!
//! Read the modules in this order:
//!
//! - Foreground operations: `segments` (the main API), `tail` (the in-memory buffer of recent records), `state`
//!   (state shared with the background task), `place` and `records` (reads), `list`, `store`, `open` and `rebuild`.
//! - Background work: `background`, `write_tail`, `plan`, `rewrite`, `scrub` and `stretch`.
//! - File formats: `draft`, `table`, `layout`, `dictionary` and `packing`. The formats are specified in
//!   `docs/internals/formats/segments.md`.
//! - Exchanging records with other members: `repair` and `transfer`.

#![forbid(unsafe_code)]

mod background;
mod damage;
mod dead;
mod dictionary;
mod directory;
mod draft;
mod error;
pub mod invariants;
mod layout;
mod list;
mod open;
mod packing;
mod place;
mod plan;
mod position;
mod positions;
mod rebuild;
mod received;
mod records;
mod repair;
mod rewrite;
mod scrub;
mod segments;
mod small_records;
mod state;
mod store;
mod stretch;
mod table;
mod tail;
mod transfer;
mod write_tail;

pub use background::{Background, Load};
pub use directory::is_engine_file;
pub use error::{Damage, ListError, OpenError, ReadError, SegmentsError};
pub use layout::MAX_RECORD;
pub use list::SegmentList;
pub use open::OnDamage;
pub use place::{Place, read_scattered};
pub use position::Position;
pub use records::Records;
pub use repair::{Owner, Wanted};
pub use segments::{Options, Segments, Usage};
pub use store::{Hold, Store};
pub use transfer::{Gap, Packed, Receiver};
