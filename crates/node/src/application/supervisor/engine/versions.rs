//! Puts the versions that the log records into effect, and runs their migrations.

use std::io;

use super::error::{EntryError, VersionError};
use super::redo::Work;
use super::{Application, Recorded, Supervisor, blaming};
use crate::application::encoding::{self, hash_bytes};
use crate::application::supervisor::entries::Upgrade;
use crate::contract::{Effect, Program};
use crate::embedded_store;

impl<A: Application> Supervisor<A> {
    /// Puts a version into effect, if this program has its rules.
    fn set_version(&mut self, version: u32) -> Result<(), EntryError> {
        Self::check_version(version)?;
        self.effects.version = version;
        self.effects.notices.set_version(version);
        self.trials.on_version(version);
        Ok(())
    }

    pub(super) fn check_version(version: u32) -> Result<(), VersionError> {
        if version > A::VERSION {
            return Err(VersionError::TooNew {
                version,
                newest: A::VERSION,
            });
        }
        if version < A::OLDEST_VERSION {
            return Err(VersionError::TooOld {
                version,
                oldest: A::OLDEST_VERSION,
            });
        }
        Ok(())
    }

    pub(super) fn upgrade(&mut self, upgrade: Upgrade) -> Result<Effect, EntryError> {
        let before = self.effects.version;
        if upgrade.version < before.max(1) {
            return Ok(Effect::None);
        }
        Self::check_version(upgrade.version)?;
        if let Some(trial) = upgrade.trial {
            self.begin(trial.into());
        }
        if before == 0 {
            self.begin_with(upgrade.version, upgrade.time)?;
        }
        if upgrade.trial.is_some() {
            // Timers that are due wait for the next entry, because they would change the state that has passed the trial.
            self.move_time(upgrade.time);
        } else {
            self.advance(upgrade.time)?;
        }
        self.migrate_to(upgrade.version)?;
        self.long_writes.on_upgrade(&upgrade);
        self.record(upgrade.commands, upgrade.state)?;
        self.comparison.note_change();
        self.comparison.doubts.on_upgrade();
        Ok(if before != 0 && before < upgrade.version {
            Effect::Upgraded
        } else {
            Effect::None
        })
    }

    /// Puts the first version of a cluster into effect.
    pub(super) fn begin_with(&mut self, version: u32, time: u64) -> Result<(), EntryError> {
        Self::check_version(version)?;
        if self.needs_migrations().map_err(EntryError::Store)? {
            self.advance(time)?;
            self.migrate_to(version)?;
        }
        self.set_version(version)
    }

    /// A new cluster runs the migrations up to its first version only if it has an empty store.
    pub(super) fn needs_migrations(&mut self) -> io::Result<bool> {
        if self.effects.version != 0 {
            return Ok(true);
        }
        self.application
            .embedded_store()
            .map_or(Ok(false), embedded_store::is_empty)
    }

    fn migrate_to(&mut self, last: u32) -> Result<(), EntryError> {
        for version in (self.effects.version..last).map(|before| before + 1) {
            self.effects.version = version;
            let culprit = || format!("`migrate` to version {version}");
            blaming(culprit, || self.call(Work::Migration, A::migrate))
                .map_err(|cause| EntryError::Migration { version, cause })?;
        }
        self.set_version(last)
    }

    pub(super) fn record(&mut self, encoded: Vec<u8>, encoded_state: Vec<u8>) -> Result<(), VersionError> {
        let shape = encoding::decode(&encoded).map_err(|_| VersionError::NewerRelease)?;
        let program = Program {
            state: hash_bytes(&encoded_state),
            version: self.effects.version,
            commands: hash_bytes(&encoded),
            can_cancel: true,
        };
        self.recorded = Some(Recorded {
            program,
            shape,
            encoded,
            encoded_state,
        });
        self.effects.notices.upgrade().is_recorded = true;
        Ok(())
    }
}
