//! Keeps an application's [`Store`] consistent with the Raft log (ADR 0068). Rows are opaque bytes here. The member's
//! own files are in [`storage`](crate::storage).
//!
//! - The store always has one open transaction, in which commands write and queries read.
//! - Each commit includes a *mark*: the last entry applied, and all of the machine that is in memory. So whichever
//!   commit survives a crash, the machine goes on exactly after it.
//! - A snapshot usually only records that the store has synced. It has a *copy* of the rows when another member or a
//!   backup needs one. The log is cut only below a snapshot.
//! - Members compare rows, never files.
//!
//! Left out: opening the store's folder, which the caller does. The applier decides when to commit, copy and hash.

pub(crate) mod copy;
pub(crate) mod mark;

use std::io;

pub use copy::{Copying, image_in};
pub use mark::{ClaimError, StoreMismatch, claim, resume};

use crate::contract::{Machine, Store};

/// The store of a machine that has had one at its start.
pub(crate) fn of(machine: &mut impl Machine) -> &mut dyn Store {
    machine
        .embedded_store()
        .expect("a machine has a store always or never")
}

pub(crate) fn is_empty(store: &mut dyn Store) -> io::Result<bool> {
    Ok(store.checkpoint()?.next().transpose()?.is_none())
}

/// The name of the store's folder in a data directory.
pub const FOLDER: &str = "quorate-store";
/// The bytes of commands or rows after which a transaction ends at the latest.
pub(crate) const TRANSACTION_BYTES: u64 = 16 << 20;
