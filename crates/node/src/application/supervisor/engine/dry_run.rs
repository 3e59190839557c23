//! Runs migrations without putting them into effect: for a trial on a member, or for a rehearsal on a backup.

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use quorate_raft::EntryId;

use super::redo::Work;
use super::{Application, Supervisor};
use crate::application::encoding;
use crate::application::supervisor::context::{Effects, MigrationMode};
use crate::application::supervisor::entries::Upgrade;
use crate::clock::micros;
use crate::contract::WorkLimit;

/// The result of running the migrations of an upgrade and undoing them.
pub(super) enum DryRun {
    /// A new cluster begins at the upgrade's version, and has no empty store to initialize.
    NothingToMigrate,
    /// The application does not implement `try_migrate`. Its `migrate` was not called.
    Infallible,
    Passed,
    Failed(String),
}

impl<A: Application> Supervisor<A> {
    /// False if the machine has a store that does not support rollback.
    pub(super) fn can_undo(&mut self) -> bool {
        let store = self.application.embedded_store();
        store.is_none_or(|store| store.transaction_number().is_some())
    }

    /// Runs the migrations on a copy of the in-memory state and the timers, and then undoes their writes to the store.
    ///
    /// An error is a local failure of the store. The store must not be committed after it.
    pub(super) fn dry_run(&mut self, upgrade: &Upgrade) -> io::Result<DryRun> {
        if !self.needs_migrations()? {
            return Ok(DryRun::NothingToMigrate);
        }
        let copy = match self.state_for_trial() {
            Ok(copy) => copy,
            Err(_) if self.needs_no_trial() => return Ok(DryRun::Infallible),
            Err(obstacle) => return Ok(DryRun::Failed(obstacle)),
        };
        let scratch = Effects {
            id: upgrade.trial.map_or(self.effects.id, EntryId::from),
            version: self.effects.version,
            time: self.time_after(upgrade.time),
            timers: self.effects.timers.clone(),
            // A schema change can always fail, so with a store even a panic in `migrate` must be caught by the trial.
            migration_mode: if self.has_store {
                MigrationMode::Real
            } else {
                MigrationMode::DryRun
            },
            ..Effects::new(self.program())
        };

        let undo_point = self.undo_point()?;
        let real_state = self.application.replace_state(copy);
        let real_effects = std::mem::replace(&mut self.effects, scratch);
        let failure = self.first_failure(upgrade.version);
        let scratch = std::mem::replace(&mut self.effects, real_effects);
        self.application.replace_state(real_state);
        let failure = failure?;
        if let Some(point) = undo_point {
            self.undo_store_to(point)?;
            self.check_store()?;
        }

        Ok(match failure {
            Some(error) => DryRun::Failed(error),
            None if scratch.migration_mode == MigrationMode::Skipped => DryRun::Infallible,
            None => DryRun::Passed,
        })
    }

    /// Returns a copy of the in-memory state, or the reason why no trial can run.
    fn state_for_trial(&mut self) -> Result<A::State, String> {
        if !self.can_undo() {
            return Err(NO_ROLLBACK.to_owned());
        }
        // Unwind safe: the state is only read.
        let error = match catch_unwind(AssertUnwindSafe(|| self.copy_state())) {
            Ok(Ok(copy)) => return Ok(copy),
            Ok(Err(error)) => error.to_string(),
            Err(payload) => describe_panic(&*payload),
        };
        Err(format!(
            "failed to copy the state by serializing and deserializing it: {error}"
        ))
    }

    /// True if the application has only `migrate`, and no store that can roll back. Its data is not touched.
    fn needs_no_trial(&mut self) -> bool {
        if self.has_store && self.can_undo() {
            return false;
        }
        let mut effects = Effects {
            version: A::VERSION,
            migration_mode: MigrationMode::DryRun,
            ..Effects::new(self.program())
        };
        // Unwind safe: only the mode is read. The application's own `try_migrate` may panic on a default state.
        let _ = catch_unwind(AssertUnwindSafe(|| A::probe_migration(&mut effects)));
        effects.migration_mode == MigrationMode::Skipped
    }

    /// See [`Supervise::rehearse_migration`](crate::contract::Supervise::rehearse_migration).
    pub(super) fn rehearse(&mut self, id: EntryId, time_of_day: Duration) -> io::Result<Option<String>> {
        if !self.needs_migrations()? {
            return Ok(None);
        }
        // A rehearsal must not pass if the cluster would refuse the upgrade.
        let is_upgrade = (1..A::VERSION).contains(&self.effects.version);
        if is_upgrade && !self.can_undo() && !self.needs_no_trial() {
            return Ok(Some(NO_ROLLBACK.to_owned()));
        }
        self.begin(id);
        self.move_time(micros(time_of_day));
        self.first_failure(A::VERSION)
    }

    fn copy_state(&self) -> io::Result<A::State> {
        let bytes = encoding::write(self.application.state(), self.byte_lists()).map_err(io::Error::other)?;
        encoding::decode(&bytes).map_err(io::Error::other)
    }

    /// Runs the migrations up to version `last`, and describes the first one that returns an error or panics.
    fn first_failure(&mut self, last: u32) -> io::Result<Option<String>> {
        self.application.begin_dry_run();
        // One member's failure ends a trial, so this needs no decision.
        self.attempt.limit = WorkLimit::Full;
        let mut failure = Ok(None);
        while matches!(failure, Ok(None)) && self.effects.version < last {
            self.effects.version += 1;
            failure = self.call(Work::Migration, |application, effects| {
                // Unwind safe: the state is discarded, and the store is rolled back or discarded too.
                let result = catch_unwind(AssertUnwindSafe(|| application.migrate(effects)));
                Ok(match result {
                    Ok(result) => result.err().map(|error| error.to_string()),
                    Err(payload) => Some(describe_panic(&*payload)),
                })
            });
        }
        self.attempt.limit = WorkLimit::None;
        if self.stopped_at.take().is_some() {
            failure = Ok(Some(TOO_LONG.to_owned()));
        }
        self.application.end_dry_run();
        // A full disk also makes the migration return an error, which must not be blamed on the migration.
        self.check_store()?;

        let version = self.effects.version;
        Ok(failure?.map(|error| {
            if version == last {
                error
            } else {
                format!("in the step to version {version}: {error}")
            }
        }))
    }

    fn check_store(&mut self) -> io::Result<()> {
        let store = self.application.embedded_store();
        store.map_or(Ok(()), |store| store.check())
    }
}

fn describe_panic(payload: &(dyn Any + Send)) -> String {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
    format!("panicked: {}", message.unwrap_or("no message"))
}

const TOO_LONG: &str = "a write exceeded the embedded store's limit or its disk space; if it does end, raise the \
    limit (such as `Sqlite::max_write_steps`) or enlarge the disk";
const NO_ROLLBACK: &str =
    "`try_migrate` requires an embedded store that implements `Store::rollback`, such as quorate-sqlite";
