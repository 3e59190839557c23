//! A storage engine for state that is larger than memory: records in order of position, in immutable segments on top
//! of a [`Disk`](quorate_wal::Disk).
//!
//! A record is a [`Position`] and bytes. Whoever applies commands pushes and removes records through [`Segments`],
//! which only fills memory. All writing is done by the calls of [`Background`], which the owner makes on a thread of its own,
//! or, in a simulation, when the seed says so. [`Background::list`] names everything that is durable, for a snapshot.
//!
//! Always true:
//!
//! - An engine that is opened from a list is what it was when the list was begun. Nothing of later is left, and no
//!   record is there twice.
//! - A record that is read is the one that was pushed, or there is an error that names file, offset and position.
//! - A [`Place`] can be read by any thread, whatever happens to its segment meanwhile.
//! - A file is never changed once it is finished. Files that the engine or a kept list needs are not removed.
//! - No lock is held during I/O, and nothing but [`Background`] and a [`Receiver`] writes.
//! - After an error of the disk every call returns that error, with two exceptions. On a full disk, the work goes on
//!   once there is room. A record that cannot be read counts as damaged, unless thousands are.
//! - There are no threads, clocks or random numbers. The same calls leave the same bytes.
//! - Nothing that a file or a list contains can make this crate panic or allocate without bound.
//!
//! Reading order: `segments` (the face), `tail` (the newest records), `state` (what face and background share),
//! `place` and `records` (reading), `list`, `store`, `open`, `rebuild`; then the background: `background`, `write_tail`, `plan` and
//! `rewrite`, `scrub`, `stretch`; and below them the files: `draft`, `table`, `layout`, `dictionary`, `packing`.
//! `docs/internals/formats/segments.md` describes the formats.
//!
//! `repair` and `transfer` exchange records with other members.
//!
//! The crate does not index keys, keep a log of what is not listed yet, choose the lists to keep, encrypt, or open
//! connections.

#![forbid(unsafe_code)]

mod background;
mod compat;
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
pub use list::SegmentList;
pub use open::OnDamage;
pub use place::{Place, read_scattered};
pub use position::Position;
pub use records::Records;
pub use repair::{Owner, Wanted};
pub use segments::{Options, Segments, Usage};
pub use store::{Hold, Store};
pub use transfer::{Gap, Packed, Receiver};
