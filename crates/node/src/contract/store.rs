//! The interface of an application's embedded database, such as SQLite or redb.
//!
//! [`embedded_store`](crate::embedded_store) describes how a member keeps it consistent with the Raft log.

use std::any::Any;
use std::io;
use std::path::Path;
use std::time::Duration;

/// An embedded transactional store, such as SQLite or redb, that holds a state machine's data. All methods are called
/// from a single thread, and any error stops the node. Report corrupt files as a [`CorruptStore`].
///
/// The methods with default implementations are optional. Implement [`Self::transaction_number`] and
/// [`Self::rollback`] if the database allows it, because a failed migration cannot be undone without them.
pub trait Store: Swap + Send {
    /// Opens the store in the given directory, creating an empty store if none exists, and begins a transaction.
    fn open(&mut self, folder: &Path) -> io::Result<()>;

    /// Returns the `mark` bytes saved by the last [`Self::commit`], or `None` if nothing has been committed.
    fn mark(&mut self) -> io::Result<Option<Vec<u8>>>;

    /// Atomically commits all pending writes together with `mark`, and begins the next transaction. `mark` is opaque
    /// metadata from which the node resumes after a restart. No other code may commit to the store.
    fn commit(&mut self, mark: &[u8], durability: Durability) -> io::Result<()>;

    /// Returns an error if a command encountered a local failure that might not occur on other members, such as a
    /// full disk. Called after each command, before its response is sent. A store that supports [`Self::rollback`]
    /// must keep returning the error.
    fn check(&mut self) -> io::Result<()>;

    /// Returns all rows as of the last commit, excluding the `mark` metadata, in an order that [`Self::insert`]
    /// accepts. The rows are read while later transactions commit, and must not reflect those transactions.
    ///
    /// If the store provides an [image](Self::image), the rows are used only to compare members.
    fn checkpoint(&mut self) -> io::Result<Checkpoint>;

    /// Deletes all rows before a checkpoint is installed. The checkpoint's rows are then inserted in several
    /// transactions, the last of which is synced to disk.
    fn clear(&mut self) -> io::Result<()>;

    /// Inserts the next row of the checkpoint that is being installed.
    fn insert(&mut self, row: Row) -> io::Result<()>;

    /// Returns a number that changes with every commit, or `None` if the store does not support [`Self::rollback`].
    fn transaction_number(&self) -> Option<u64> {
        None
    }

    /// Discards all writes since the last commit, and begins the transaction again with the same number. The node then
    /// executes the commands that must be kept a second time.
    fn rollback(&mut self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Called before each command, timer and migration step.
    fn begin_command(&mut self, _start: CommandStart) {}

    /// Called after each command, timer and migration step.
    fn end_command(&mut self) -> CommandEnd {
        CommandEnd::Completed
    }

    /// Returns true if the store obeys [`CommandStart::work_limit`] and [`CommandStart::canceled_write`]. The cluster can
    /// then cancel a write that would never end. This requires [`Self::rollback`].
    fn limits_work(&self) -> bool {
        false
    }

    /// Returns true if the last command was interrupted at its [`WorkLimit`]. It must have ended with
    /// [`CommandEnd::RolledBack`].
    fn has_exceeded_limit(&self) -> bool {
        false
    }

    /// Returns true if the store should be committed after the current log entry, for example because executing the
    /// transaction's commands again after a rollback would be expensive.
    fn wants_commit(&self) -> bool {
        false
    }

    /// Returns true if the store has maintenance work that it does during commits. The node then keeps committing at
    /// its usual interval, even without commands.
    fn needs_maintenance(&self) -> bool {
        false
    }

    /// Lets the store search its files for corruption that its rows do not show, such as in an index. It is called many
    /// times per second, and must not block. A member with the only copy of the data never calls it.
    ///
    /// After a [`CorruptStore`] from this method, the node keeps using the store until it can stop without an outage.
    fn scrub(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Returns a physical copy of the store as of the last commit, which snapshots and backups then contain instead of
    /// rows. Like a checkpoint, the image is read while later transactions commit.
    fn image(&mut self) -> io::Result<Option<Image>> {
        Ok(None)
    }

    /// Replaces the store's contents with the bytes of an [`Image`], commits `mark` durably, and begins a transaction.
    /// After a crash, the store must have its old contents, the new contents, or neither rows nor a mark.
    fn install_image(&mut self, _image: &mut dyn io::Read, _mark: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Called instead of [`Self::open`] when the store's contents become the initial state of a cluster, before they
    /// are read. `scratch` is an empty directory that is deleted after the import. An error rejects the import.
    fn prepare_import(&mut self, _scratch: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns true if a new cluster must find out whether one of its initial members has imported data before it
    /// starts with an empty store. An import on one member is then sufficient. It reads a checkpoint
    /// after [`Self::prepare_import`], so that members can detect that they have imported different data.
    fn waits_for_import(&self) -> bool {
        false
    }

    /// Identifies how [`Self::checkpoint`] selects and encodes rows. Members compare their rows only if their formats
    /// are equal, so that a rolling upgrade to another format is not mistaken for divergence.
    fn row_format(&self) -> u32 {
        0
    }

    /// Returns the name and version of the database engine, such as "SQLite 3.55.0". The cluster's health reports
    /// members whose engines differ.
    fn engine_version(&self) -> Option<String> {
        None
    }
}

/// The error with which a [`Store`] reports that its files are corrupt. Convert it to an [`io::Error`] with `into`.
///
/// A managed member then replaces its data with a copy from another member. Do not use it for a failure that a copy
/// would not repair, such as a full disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CorruptStore(String);

impl CorruptStore {
    /// Creates the error. `problem` should name the file, and say what is wrong with it.
    pub fn new(problem: impl Into<String>) -> Self {
        Self(problem.into())
    }

    /// Returns the corruption that `error` reports, if it reports any.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<CorruptStore> for io::Error {
    fn from(corruption: CorruptStore) -> Self {
        Self::new(io::ErrorKind::InvalidData, corruption)
    }
}

/// The inputs of a command that a store may use in place of a clock and a random number generator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommandStart {
    /// The time of the log entry, since the Unix epoch.
    pub time: Duration,
    /// The command's random seed.
    pub seed: u64,
    /// Set when a command that ended with [`CommandEnd::RolledBack`] is executed again. The store must execute only
    /// this many writes, and fail the others without executing them.
    pub write_limit: Option<u64>,
    /// How much work the command may do.
    pub work_limit: WorkLimit,
    /// Set if the cluster has canceled a write of this command. The store must execute only this many writes, and fail
    /// the others with an error that is the same on every member.
    pub canceled_write: Option<u64>,
}

/// The work after which a store interrupts a command. The store defines the amounts, and they may differ between members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WorkLimit {
    /// The command must not be interrupted.
    #[default]
    None,
    /// The work that a member may do without the agreement of the others. It must be a small fraction of the full limit.
    Preliminary,
    /// The work after which the member asks the others to cancel the write.
    Full,
}

/// The state of a store's transaction after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandEnd {
    /// The transaction is still open, whether or not the command's writes succeeded.
    Completed,
    /// A write made the database roll back the whole transaction, as it does on every member. The node calls
    /// [`Store::rollback`], and executes the transaction's commands again up to that write.
    RolledBack {
        /// The number of this command's writes before the one that caused the rollback.
        earlier_writes: u64,
    },
}

/// A physical copy of a store, such as the pages of a database file.
#[derive(derive_more::Debug)]
#[debug("Image")]
pub struct Image {
    /// The contents, in pieces of any size. Commands wait while a piece is produced, and run between pieces.
    pub pieces: Box<dyn Iterator<Item = io::Result<Vec<u8>>> + Send>,
    /// Fails if the contents are corrupt, in which case the copy is discarded. It is called after the last piece has
    /// been read, and may block without delaying commands.
    pub verify: Box<dyn FnOnce() -> io::Result<()> + Send>,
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
