//! The trait that most applications implement. Commands, queries and the state are serde types.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::supervisor::{Context, HasCommands};
use crate::contract::{QueryTask, Store};

/// The reason why a migration failed. The `?` operator converts any error type, or a string, into it.
pub type MigrationError = Box<dyn std::error::Error + Send + Sync>;

/// A deterministic state machine that is replicated across the members of a cluster.
///
/// [`StateMachine::apply`] must produce the same result on every member. It must not read a clock or a file, generate
/// random numbers, or depend on hash map iteration order. If you need the time or a random seed, implement
/// [`StateMachine::apply_with`] instead. Members periodically compare their states, and a member whose state has
/// diverged stops.
///
/// The `Default` value is the initial state, which must also be identical on every member.
///
/// # Snapshots
///
/// The node periodically saves the state to a snapshot so that it can compact the Raft log. On startup, the node
/// restores its latest snapshot and replays the subsequent commands. A background thread verifies each snapshot by
/// deserializing it before the snapshot is used. Snapshots include field names, so a later version of your type can
/// add fields marked `#[serde(default)]`.
///
/// The entire state is serialized at once on the thread that applies commands. Commands are blocked during
/// serialization, and the serialized data stays in memory until it has been written. If your state is too large for
/// this, keep it in an [embedded store](Self::embedded_store).
///
/// # Versions
///
/// When you change the behavior of a command, increase [`Self::VERSION`] and make the new behavior conditional on
/// [`Context::version`]. Once all members run the new version, it takes effect at the same log entry on every member,
/// and [`Self::migrate`] is called at that entry.
pub trait StateMachine: Default + Serialize + DeserializeOwned + Send + 'static {
    /// A request that modifies the state. Commands are persisted in the Raft log and applied by every member.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command, returned to the caller that proposed it.
    type Response: Send + 'static;
    /// A read-only request. Queries are not replicated.
    type Query: Send + 'static;
    /// The result of a query.
    type Answer: Send + 'static;

    /// The version of the state machine's behavior. Increase it whenever the effect of an existing command changes.
    const VERSION: u32 = 1;

    /// The oldest version whose behavior this build still implements. The node refuses to apply log entries from
    /// older versions.
    const OLDEST_VERSION: u32 = 1;

    /// Whether members compare their states to detect divergence. Disable this only if equal states can serialize
    /// differently, for example because a custom `Serialize` implementation joins a hash set into one string.
    const COMPARES_STATES: bool = true;

    /// Applies a committed command. Every member applies the same commands in the same order. You must implement
    /// either this method or [`Self::apply_with`]; otherwise the build fails.
    ///
    /// Avoid side effects outside the state, because the commands since the latest snapshot are replayed after a
    /// restart.
    ///
    /// # Panics
    /// This method must not panic for any command. Report an invalid command in the response instead. Because the
    /// command is already committed, a panic stops every member and recurs on every restart. No data is lost: deploy
    /// the same fix to all members and restart them.
    fn apply(&mut self, _command: Self::Command) -> Self::Response {
        never_called::<Self>()
    }

    /// Like [`Self::apply`], but also receives a [`Context`]. The context provides the log entry's index, version,
    /// timestamp and random seed, and lets you set timers and publish changes.
    fn apply_with(&mut self, command: Self::Command, _context: &mut Context<'_, Self>) -> Self::Response {
        StateMachine::apply(self, command)
    }

    /// Runs a read-only query. Queries run on the thread that applies commands, so a slow query delays commands. A
    /// panic fails only the query that caused it. You must implement either this method or [`Self::start_query`];
    /// otherwise the build fails.
    fn query(&self, _query: Self::Query) -> Self::Answer {
        query_is_missing::<Self>()
    }

    /// Like [`Self::query`], but may return work that computes the answer in the background, without delaying commands.
    /// The work cannot borrow the state: give it a database handle, or an `Arc` of the data that it needs.
    fn start_query(&self, query: Self::Query) -> QueryTask<Self::Answer> {
        QueryTask::Ready(StateMachine::query(self, query))
    }

    /// Migrates the state from the previous version to [`Context::version`]. The migration must be deterministic.
    ///
    /// This method is called once per version, at the same log entry on all members. It is not called for the version
    /// with which a cluster is bootstrapped, except to initialize an empty [embedded store](Self::embedded_store).
    fn migrate(&mut self, _context: &mut Context<'_, Self>) {}

    /// Like [`Self::migrate`], but can fail. Implement either this method or `migrate`.
    ///
    /// Every member first runs the migration as a trial and undoes it, while new commands wait. The version takes
    /// effect only if all trials succeed. This method is therefore called several times, and must have no side effects
    /// outside the state, the embedded store and the context.
    ///
    /// # Errors
    /// After an error or a panic, the state and the version stay as they were, and the health status shows the error.
    /// The migration is retried when a member restarts, or when you call `Replica::retry_migration`.
    ///
    /// An embedded store must support [`Store::rollback`]. Otherwise the upgrade is refused.
    fn try_migrate(&mut self, context: &mut Context<'_, Self>) -> Result<(), MigrationError> {
        if !context.skip_infallible_migration() {
            StateMachine::migrate(self, context);
        }
        Ok(())
    }

    /// Returns the first version that supports `command`. Proposing the command fails with
    /// [`TooNew`](crate::contract::TooNew) until that version is in effect.
    ///
    /// New variants and fields are detected automatically, except inside untagged, internally tagged or flattened
    /// serde types. Implement this method for those types, or when the meaning of an existing field changes.
    fn introduced_in(_command: &Self::Command) -> u32 {
        1
    }

    /// Returns the [`Store`] that holds the state on disk, if there is one. Always return the same field, and mark
    /// that field `#[serde(skip)]`. Keep the other fields small, because they are serialized with every store commit.
    ///
    /// Create the store's tables in [`Self::migrate`]. A new cluster with an empty store calls `migrate` for every
    /// version, starting with version 1.
    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        None
    }
}

impl<S: StateMachine> HasCommands for S {
    type Timed = S::Command;
}

/// Fails the build of each program that would call it. The condition depends on `S` so that no other build fails.
pub(crate) fn never_called<S>() -> ! {
    const {
        assert!(
            size_of::<S>() == usize::MAX,
            "a state machine must implement `apply` or `apply_with`"
        )
    };
    unreachable!("this function is in no program")
}

/// The counterpart of [`never_called`] for queries.
fn query_is_missing<S>() -> ! {
    const {
        assert!(
            size_of::<S>() == usize::MAX,
            "a state machine must implement `query` or `start_query`"
        )
    };
    unreachable!("this function is in no program")
}
