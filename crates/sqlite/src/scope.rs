//! The state that SQLite's callbacks share with the writer while application code runs.
//!
//! The application may convert or ignore any error, so the writer cannot rely on the result of its closure. Instead,
//! the callbacks record what happened here. The scope is thread-local because SQLite calls its clock, its error log
//! and its time zone conversion without saying which connection they are for.

use std::cell::RefCell;
use std::time::Duration;

use crate::error::Rejection;
use crate::meter::Meter;

/// The inputs of one closure, and what SQLite reported while it ran.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    /// The time of the log entry. `None` outside a command, where the system clock is used.
    pub(crate) time: Option<Duration>,
    /// The state of the command's random number generator.
    pub(crate) random_state: u64,
    /// The work of the command, including its earlier closures.
    pub(crate) meter: Meter,
    pub(crate) foreign_keys: ForeignKeys,
    /// The first operation that cannot be replicated.
    pub(crate) rejection: Option<Rejection>,
    /// The result code of the first failure of this member's disk or memory. SQLite's message is not kept, because it
    /// can contain the text of a statement.
    pub(crate) storage_failure: Option<i32>,
    /// True if the whole transaction is lost.
    pub(crate) is_rolled_back: bool,
    /// True if a statement failed for a reason other than a constraint.
    pub(crate) may_have_tokenizer_error: bool,
    pub(crate) may_have_enabled_automerge: bool,
    /// True if a statement may have changed what the connection caches: the schema, statistics or a setting.
    pub(crate) needs_reset: bool,
    /// True if a schema change was prepared since the statement cache was last emptied.
    pub(crate) needs_cache_flush: bool,
    /// True if the authorizer's previous action was an update of `sqlite_schema.rootpage`.
    pub(crate) is_updating_root_page: bool,
    /// The names of the tables and triggers that were created.
    pub(crate) created: Vec<String>,
}

/// How foreign key constraints are treated during a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ForeignKeys {
    #[default]
    Enforced,
    /// The application has turned them off for all writes.
    Disabled,
    /// They are off during this write, and checked at its end.
    Suspended,
}

thread_local! {
    static CURRENT: RefCell<Option<Scope>> = const { RefCell::new(None) };
}

impl Scope {
    /// Makes this the thread's current scope while `code` runs, even if it panics.
    pub(crate) fn enter<T>(&mut self, code: impl FnOnce() -> T) -> T {
        struct Exit<'a> {
            scope: &'a mut Scope,
            outer: Option<Scope>,
        }

        impl Drop for Exit<'_> {
            fn drop(&mut self) {
                *self.scope = CURRENT.replace(self.outer.take()).unwrap_or_default();
            }
        }

        let outer = CURRENT.replace(Some(std::mem::take(self)));
        let _exit = Exit { scope: self, outer };
        code()
    }

    /// Runs `code` without a current scope.
    pub(crate) fn suspend<T>(code: impl FnOnce() -> T) -> T {
        struct Resume(Option<Scope>);

        impl Drop for Resume {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }

        let is_in_scope = CURRENT.with_borrow(Option::is_some);
        let _resume = is_in_scope.then(|| Resume(CURRENT.take()));
        code()
    }

    /// Gives a callback access to the current scope, if there is one. `access` must not call SQLite.
    pub(crate) fn current<T>(access: impl FnOnce(&mut Self) -> T) -> Option<T> {
        // `try_with`, because a connection in another thread-local variable may be closed after this one is destroyed.
        CURRENT
            .try_with(|current| current.borrow_mut().as_mut().map(access))
            .ok()?
    }

    pub(crate) fn reject(&mut self, rejection: Rejection) {
        self.rejection.get_or_insert(rejection);
    }

    /// Counts work, and returns true if the command has exceeded its limit. The node then undoes the whole transaction.
    pub(crate) fn measure(&mut self, count: impl FnOnce(&mut Meter)) -> bool {
        count(&mut self.meter);
        if self.meter.is_exceeded() {
            self.is_rolled_back = true;
            self.reject(Rejection::Canceled);
        }
        self.meter.is_exceeded()
    }

    /// Records that the application tried to run a statement, and returns true if that must be prevented.
    ///
    /// After a rollback, the connection shows the member's last commit, which differs between members.
    pub(crate) fn reject_if_rolled_back(&mut self) -> bool {
        if self.is_rolled_back {
            self.reject(Rejection::AfterRollback);
        }
        self.is_rolled_back
    }
}
