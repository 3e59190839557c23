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

/// An embedded transactional store, such as SQLite or redb, that holds a state machine's data. All methods are called
/// from a single thread, and any error stops the node.
pub trait Store: Swap + Send {
    /// Opens the store in the given directory, creating an empty store if none exists, and begins a transaction.
    fn open(&mut self, folder: &Path) -> io::Result<()>;

    /// Returns the `mark` bytes saved by the last [`Self::commit`], or `None` if nothing has been committed.
    fn mark(&mut self) -> io::Result<Option<Vec<u8>>>;

    /// Atomically commits all pending writes together with `mark`, and begins the next transaction. `mark` is opaque
    /// metadata from which the node resumes after a restart. No other code may commit to the store.
    fn commit(&mut self, mark: &[u8], durability: Durability) -> io::Result<()>;

    /// Returns an error if a command encountered a local failure that might not occur on other members, such as a
    /// full disk. Called after each command, before its response is sent.
    fn check(&mut self) -> io::Result<()>;

    /// Returns all rows as of the last commit, excluding the `mark` metadata, in an order that [`Self::insert`]
    /// accepts. The rows are read while later transactions commit, and must not reflect those transactions.
    fn checkpoint(&mut self) -> io::Result<Checkpoint>;

    /// Deletes all rows before a checkpoint is installed. The checkpoint's rows are then inserted in several
    /// transactions, the last of which is synced to disk.
    fn clear(&mut self) -> io::Result<()>;

    /// Inserts the next row of the checkpoint that is being installed.
    fn insert(&mut self, row: Row) -> io::Result<()>;
}

/// The durability guarantee that a commit must provide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The commit is atomic, but a crash may roll it back together with all later commits.
    Unsynced,
    /// The commit and all earlier commits survive a power failure.
    Synced,
}

/// An iterator over a store's contents as of one commit.
pub type Checkpoint = Box<dyn Iterator<Item = io::Result<Row>> + Send>;

/// A row, key-value pair or schema definition in a store. Identical store contents must produce identical rows on all
/// members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The table name, which is also used to report where the members' states have diverged.
    pub table: String,
    /// The row data, in an encoding that the store defines.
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
