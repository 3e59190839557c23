//! Writing, reading back and restoring the snapshots of a supervised machine.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::IgnoredAny;

use super::error::InvalidSnapshot;
use super::redo::Journal;
use super::{Application, Supervisor};
use crate::application::encoding::fields::{self, Field};
use crate::application::encoding::{self, ByteLists, Summary};
use crate::application::supervisor::QUICK_WORK;
use crate::application::supervisor::changes::ChangeLog;
use crate::application::supervisor::comparison::Comparison;
use crate::application::supervisor::notices::Trouble;
use crate::application::supervisor::record::{EncodedState, Record, Timer};
use crate::application::supervisor::timers::Timers;
use crate::contract::{ReadBack, RestoreError, SnapshotError};

impl<A: Application> Supervisor<A> {
    pub(crate) fn begin_snapshot(&mut self) -> EncodedState {
        let state = self.application.state();
        let encoded = encoding::write(state, self.byte_lists());
        let summary = Summary::by_field(state);
        self.comparison.is_large = summary.digest.work > QUICK_WORK;
        // What another program has put into its own fields may be dropped, or no rollback would be possible.
        let is_binding =
            self.has_program_in_effect() || (self.recorded.is_none() && self.effects.version == A::VERSION);
        let fields = if is_binding {
            summary.fields.clone()
        } else {
            Vec::new()
        };
        // This method cannot fail, so an error is kept for the first call of `snapshot_chunk`.
        let encoded = encoded.map_err(|error| SnapshotError(error.to_string()));
        let encoded = encoded.map(|mut bytes| {
            let length = bytes.len();
            self.to_record(fields).append_to(&mut bytes);
            (Bytes::from(bytes), length)
        });
        self.unchecked = match &encoded {
            Ok((bytes, length)) => Some((bytes.slice(..*length), summary)),
            Err(SnapshotError(why)) => {
                self.effects
                    .notices
                    .set_trouble(Trouble::Snapshot, Some(why.clone()));
                None
            }
        };
        EncodedState(encoded.map(|(bytes, _)| bytes))
    }

    /// The encoding of byte lists that this state's type is known to read back.
    pub(super) fn byte_lists(&self) -> ByteLists {
        if self.state.is_complete() {
            ByteLists::Binary
        } else {
            ByteLists::Numbers
        }
    }

    pub(crate) fn end_snapshot(&mut self) {
        self.unchecked = None;
    }

    pub(super) fn read_back(&mut self) -> Option<ReadBack> {
        let (bytes, summary) = self.unchecked.take()?;
        let notices = Arc::clone(&self.effects.notices);
        let read_back: fn(&[u8], &_) -> _ = encoding::read_back::<A::State>;
        Some(ReadBack(Box::new(move || {
            let trouble = match catch_unwind(AssertUnwindSafe(|| read_back(&bytes, &summary))) {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => Some("the state's `Deserialize` implementation panicked".to_owned()),
            };
            let passes = trouble.is_none();
            notices.set_trouble(Trouble::Snapshot, trouble);
            passes
        })))
    }

    pub(crate) fn restore(
        &mut self,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        for chunk in chunks {
            bytes.extend_from_slice(&chunk?);
        }
        let unrecorded = || self.restorable(&bytes, Record::of_earlier_release());
        let restored = match Record::split(&bytes) {
            // A state of an earlier release may end in anything.
            Some((state, record)) => self
                .restorable(state, record)
                .or_else(|error| unrecorded().or(Err(error))),
            None => unrecorded(),
        };
        let (state, record) = restored?;
        self.application.replace_state(state);
        self.journal = Journal::default();
        self.take_record(record).map_err(RestoreError::from)
    }

    fn restorable(&self, state: &[u8], record: Record) -> Result<(A::State, Record), InvalidSnapshot> {
        if record.version != 0 {
            Self::check_version(record.version)?;
        }
        // Serde would make a state of defaults out of any other machine's.
        let known = self.state.fields();
        if let Ok(found) = encoding::decode::<BTreeMap<String, IgnoredAny>>(state)
            && let Some(name) = found.keys().next()
            && !known.is_empty()
            && !known.iter().any(|field| found.contains_key(*field))
        {
            return Err(InvalidSnapshot::OtherMachine { field: name.clone() });
        }
        let state = encoding::decode(state)?;
        // Only a later version may drop a field.
        if record.version == A::VERSION
            && !record.fields.is_empty()
            && let Some(name) = fields::lost(&record.fields, &Summary::by_field(&state).fields)
        {
            return Err(InvalidSnapshot::UnknownField {
                field: name.to_owned(),
            });
        }
        Ok((state, record))
    }

    fn to_record(&self, fields: Vec<Field>) -> Record {
        let changes = self.effects.notices.changes();
        let timers = self.effects.timers.all().map(|(name, (due, command))| Timer {
            name: name.clone(),
            due: *due,
            command: command.clone(),
        });
        Record {
            version: self.effects.version,
            commands: self
                .recorded
                .iter()
                .flat_map(|recorded| recorded.encoded.clone())
                .collect(),
            state: self
                .recorded
                .iter()
                .flat_map(|recorded| recorded.encoded_state.clone())
                .collect(),
            time: self.effects.time,
            settles_at: self.settles_at,
            timers: timers.collect(),
            forgotten_changes: changes.forgotten,
            changes: changes.kept.iter().cloned().collect(),
            comparison: self.comparison.memory.clone(),
            trials: self.trials.history(),
            long_writes: self.long_writes.memory(),
            skipped: self.skipped.iter().copied().collect(),
            fields,
        }
    }

    fn take_record(&mut self, record: Record) -> Result<(), InvalidSnapshot> {
        self.effects.version = record.version;
        self.effects.time = record.time;
        self.effects.notices.set_version(record.version);
        self.recorded = None;
        self.waited = Duration::ZERO;
        self.settles_at = record.settles_at;
        if !record.commands.is_empty() {
            self.record(record.commands, record.state)?;
            if self.has_store {
                self.turns.release_after_restart();
            }
        }
        self.effects.timers = Timers::default();
        for timer in record.timers {
            self.effects.timers.set(timer.name, timer.due, timer.command);
        }
        *self.effects.notices.changes() = ChangeLog::new(record.forgotten_changes, record.changes);
        self.comparison = Comparison::new(record.comparison);
        self.trials.reset(record.trials);
        self.long_writes.reset(record.long_writes);
        self.skipped = record.skipped.into_iter().collect();
        self.route = None;
        self.effects.outputs = None;
        Ok(())
    }
}
