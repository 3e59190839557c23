//! A log with checksums and group commit, and checkpoint files, on top of a [`Disk`].
//!
//! One [`Wal`] holds the logs of all Raft groups of a node in one sequence of segment files. So a single
//! `fdatasync` makes durable whatever is queued for any of them. The crate knows nothing of Raft: a record has a
//! group, an index, a term and a body of bytes.
//!
//! These things are always true:
//!
//! - After [`Wal::sync`] has returned `Ok`, every later [`Wal::open`] finds everything that was appended before,
//!   or fails and says where the damage is.
//! - A crash leaves a prefix of the appended records, which includes everything that was synced.
//! - A synced sector is not written again until its whole segment is recycled.
//! - After the first error of the disk nothing more is written, and every call returns that error.
//! - Nothing that a file contains can make this crate panic or allocate without bound.
//!
//! Reading order: [`disk`] (the operations of a disk), [`record`] (the vocabulary), `layout` and `frame` (the
//! encoding), `segment` and `open_segment` (the files), `index`, `admit` (the check of a batch), [`wal`]
//! (writing), [`reader`], `tail` and `tail_scan` (the end of a log after a crash), `recovery` (the decision table),
//! [`read_only`] (reading a log without changing it), [`flipped`] and [`salvage`] (what damage leaves of it), and
//! apart from all these [`checkpoint`]. Other crates that keep
//! files on a [`Disk`] share [`disk_error`], [`numbers`] and [`locks`].
//! `docs/internals/formats/wal.md` describes the formats.
//!
//! Repairing damaged records from a peer, scrubbing in the background and encryption are not supported.

#![forbid(unsafe_code)]

mod admit;
pub mod checkpoint;
mod checkpoint_layout;
pub mod disk;
pub mod disk_error;
pub mod error;
pub mod flipped;
mod folder;
mod frame;
mod index;
pub mod invariants;
mod layout;
pub mod locks;
pub mod mem_disk;
mod mem_file;
pub mod numbers;
mod open_segment;
#[cfg(not(target_family = "wasm"))]
mod os_descriptors;
#[cfg(not(target_family = "wasm"))]
pub mod os_disk;
#[cfg(not(target_family = "wasm"))]
mod os_owner;
#[cfg(not(target_family = "wasm"))]
mod os_reclaim;
#[cfg(not(target_family = "wasm"))]
mod os_root;
pub mod read_only;
pub mod reader;
pub mod record;
mod recovery;
pub mod salvage;
mod segment;
mod tail;
mod tail_scan;
pub mod wal;

pub use checkpoint::{
    CheckpointError, CheckpointReader, CheckpointWriter, list_checkpoints, remove_checkpoint,
    remove_unfinished_checkpoints,
};
pub use disk::{Disk, DiskFile, FreeingPace, OpenMode, is_full, is_unreadable};
pub use error::{LockError, OpenError, ReadError, WalError};
pub use folder::Folder;
pub use mem_disk::{DiskOp, MemDisk};
#[cfg(not(target_family = "wasm"))]
pub use os_disk::{DirId, DirLock, OsDisk, copy_folder};
#[cfg(not(target_family = "wasm"))]
pub use os_owner::{create_private, inherit_owner};
pub use read_only::{ReadOnlyDisk, StoredLog, read_log};
pub use reader::{LogFile, ReadEntry, Reader};
pub use record::{Cut, LogId, Record, Recovered, RecoveredGroup};
pub use segment::{is_log_file, is_log_segment};
pub use wal::{Options, Stats, Wal};
