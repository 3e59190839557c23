//! A state in an embedded store of the user's, such as SQLite or redb (ADR 0068).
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

use std::any::Any;
use std::io;
use std::path::Path;

pub use copy::Copying;
pub use mark::{claim, resume};

/// A transactional store that holds the state of a machine. One thread calls all methods, and any error stops the node.
pub trait Store: Swap + Send {
    /// Opens the store in this folder, or creates an empty one there, and begins a transaction.
    fn open(&mut self, folder: &Path) -> io::Result<()>;

    /// The mark of the last commit, or `None` if there was no commit.
    fn mark(&mut self) -> io::Result<Option<Vec<u8>>>;

    /// Commits all writes since the last commit together with `mark`, atomically, and begins the next transaction.
    /// Nothing else may commit.
    fn commit(&mut self, mark: &[u8], durability: Durability) -> io::Result<()>;

    /// Fails if a command has met an error that other members may not have, such as a full disk. It is called after
    /// each command, before its response is sent.
    fn check(&mut self) -> io::Result<()>;

    /// All rows as of the last commit, without the mark, in an order in which [`Self::insert`] can take them. They are
    /// read while later transactions commit, and must not show those.
    fn checkpoint(&mut self) -> io::Result<Checkpoint>;

    /// Deletes all rows before a checkpoint is installed. Its rows follow in several transactions; the last is synced.
    fn clear(&mut self) -> io::Result<()>;

    /// Writes the next row of a checkpoint.
    fn insert(&mut self, row: Row) -> io::Result<()>;
}

/// The promise of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// A crash may undo it together with all later ones, but never a part of it.
    Unsynced,
    /// It and all earlier ones survive a loss of power.
    Synced,
}

/// The contents of a store at one commit.
pub type Checkpoint = Box<dyn Iterator<Item = io::Result<Row>> + Send>;

/// One row, key or definition in a store. Equal contents must give equal rows on all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The name of its table, which also names a difference between members.
    pub table: String,
    /// Its content, in the store's own encoding.
    pub bytes: Vec<u8>,
}

/// Moves an open store into a state that serde has made. Every type has it.
#[doc(hidden)]
pub trait Swap: Any {
    fn swap_with(&mut self, other: &mut dyn Any);
}

impl<T: Any> Swap for T {
    fn swap_with(&mut self, other: &mut dyn Any) {
        std::mem::swap(
            self,
            other.downcast_mut().expect("a machine's store has one type"),
        );
    }
}

/// The store of a machine that has had one at its start.
pub(crate) fn of(machine: &mut impl crate::Machine) -> &mut dyn Store {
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
