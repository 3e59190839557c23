//! Applies entries to a machine outside of any node: the one replay of all restores and recoveries.

use std::sync::Arc;

use quorate_raft::{Configuration, Entry, EntryId, Payload, SnapshotMeta};
use quorate_segments::Segments;

use crate::apply::{Applier, ApplyFailure, ApplyTask, CurrentCommand, Proposers, Respond, SnapshotPolicy};
use crate::contract::{CommandId, Machine};
use crate::storage::Snapshots;

/// A machine with its position in a log.
pub struct Replay<M: Machine> {
    applier: Applier<M, Nobody>,
    /// The members at that position.
    pub members: Arc<Configuration>,
    snapshots: Option<Snapshots>,
    /// The segments of a machine that has no snapshots.
    detached: Option<Segments>,
    /// The size of the entries that wait for the decision about a long write.
    waiting_bytes: u64,
}

impl<M: Machine> Replay<M> {
    /// Restores a machine from the snapshot `meta`. New segments are written to the disk of `snapshots`.
    ///
    /// # Errors
    /// If the snapshot cannot be read.
    pub fn of_snapshot(machine: M, snapshots: Snapshots, meta: &SnapshotMeta) -> Result<Self, ApplyFailure> {
        Ok(Self {
            applier: Applier::new(machine, snapshots.clone(), meta, SnapshotPolicy::default())?,
            members: Arc::clone(&meta.configuration),
            snapshots: Some(snapshots),
            detached: None,
            waiting_bytes: 0,
        })
    }

    /// Takes a machine that has the state of a snapshot. No disk is touched.
    pub fn detached(machine: M, meta: SnapshotMeta, segments: Option<Segments>) -> Self {
        Self {
            applier: Applier::detached(machine, meta.id),
            members: meta.configuration,
            snapshots: None,
            detached: segments,
            waiting_bytes: 0,
        }
    }

    /// Replaces the state by that of a later snapshot.
    ///
    /// # Errors
    /// If that cannot be read.
    pub fn restore(&mut self, meta: SnapshotMeta) -> Result<(), ApplyFailure> {
        self.members = Arc::clone(&meta.configuration);
        let task = ApplyTask::<Nobody, _> {
            restore: Some(meta),
            ..ApplyTask::default()
        };
        self.applier.process(task).map(drop)
    }

    /// The machine's segments, if it has any.
    pub fn segments(&self) -> Option<Segments> {
        let records = self.snapshots.as_ref().and_then(Snapshots::records);
        records.map(|it| it.segments()).or(self.detached.clone())
    }

    /// Applies the next entry. After a long write, it keeps the entries until one of them decides about that write, so
    /// [`Self::finish`] must follow the last one.
    ///
    /// # Errors
    /// If the machine refuses it, or its segments fail.
    pub fn apply(&mut self, entry: Entry) -> Result<(), ApplyFailure> {
        if let Payload::Configuration(members) = &entry.payload {
            self.members = Arc::clone(members);
        }
        self.waiting_bytes += entry.weight();
        let task = ApplyTask::<Nobody, _> {
            entries: vec![entry],
            ..ApplyTask::default()
        };
        self.applier.process_in_cluster(task, &mut Proposers::default())?;
        if self.applier.last_waiting().is_none() {
            self.waiting_bytes = 0;
        } else if self.waiting_bytes > MAX_WAITING_BYTES {
            self.finish()?;
        }
        Ok(())
    }

    /// Applies the entries that still wait for a decision. The log has none if the members did not need one, or if it
    /// ends first. The write is then completed unless it exceeds the full limit here.
    ///
    /// # Errors
    /// See [`Self::apply`].
    pub fn finish(&mut self) -> Result<(), ApplyFailure> {
        self.waiting_bytes = 0;
        if self.applier.last_waiting().is_some() {
            self.applier.process(ApplyTask::<Nobody, _>::default())?;
        }
        Ok(())
    }

    /// Makes [`Self::apply`] skip these commands and their retries.
    pub fn skip_commands(&mut self, commands: &[CommandId]) {
        self.applier.skip_commands(commands);
    }

    /// Shows the command that [`Self::apply`] is applying, or has failed at.
    pub fn current_command(&self) -> CurrentCommand {
        self.applier.current_command()
    }

    /// The last entry in the state, once [`Self::finish`] has been called.
    pub fn last(&self) -> EntryId {
        let waiting = self.applier.last_waiting();
        waiting.map_or(self.applier.applied(), |entry| entry.id)
    }

    /// The machine.
    pub fn machine(&self) -> &M {
        self.applier.machine()
    }

    /// Commits the machine's store, if it has one, and returns the machine.
    ///
    /// # Errors
    /// If the store fails.
    pub fn commit(&mut self) -> Result<&mut M, ApplyFailure> {
        self.applier.commit_store(crate::contract::Durability::Unsynced);
        self.applier.check_store().map(|()| self.machine_mut())
    }

    /// The machine, for saving its state.
    ///
    /// # Panics
    /// If entries still wait for [`Self::finish`].
    pub fn machine_mut(&mut self) -> &mut M {
        assert!(
            self.applier.last_waiting().is_none(),
            "the state lacks entries that wait for a decision"
        );
        self.applier.machine_mut()
    }
}

/// Stands for the callers of a machine that has none.
struct Nobody;

impl<T> Respond<T> for Nobody {
    fn respond(self, _value: T) {}
}

/// Members hold commands back while they decide, so a decision follows its write far sooner than this.
const MAX_WAITING_BYTES: u64 = 256 << 20;
