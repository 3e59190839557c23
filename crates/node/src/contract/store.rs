//! The interface of an application's embedded database, such as SQLite or redb.
//!
//! [`embedded_store`](crate::embedded_store) describes how a member keeps it consistent with the Raft log.

use std::any::Any;
use std::io;
use std::path::Path;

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
