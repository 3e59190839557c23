//! The saving of a node's own snapshots, as two state machines that answer each other.
//!
//! The [`Applier`](crate::apply::Applier) reads the machine, and a [`Saver`] writes the file, so that commands never
//! wait for the disk. Their owner only carries each [`SaveStep`] to the one and each [`SaveReply`] to the other.
//!
//! ```text
//! Applier                Saver
//! Begin              ->
//!                    <-  NextChunk   } repeated
//! ReadBack or Chunk  ->              }
//! Finish or GiveUp   ->
//!                    <-  Ended, or PutOff after any step
//! ```
//!
//! - The core hears of a snapshot only when it is durable, because it then lets the log before it go.
//! - A full disk is no failure: the state is in memory and in the log, and nobody was promised a snapshot. The saver
//!   frees what it can, and the snapshot is tried again: at once if that freed anything, otherwise when there is more
//!   space.
//!
//! Left out: threads and clocks. All times count from the same arbitrary start.

use std::time::Duration;

use bytes::Bytes;
use quorate_raft::snapshot::LogBounds;
use quorate_raft::{EntryId, Index, SnapshotMeta};

use crate::contract::{ReadBack, SnapshotError};
use crate::storage::{SnapshotWriter, Snapshots, SpaceManager, StorageError};
use crate::tuning::{SNAPSHOT_RETRY_EVERY, SNAPSHOT_RETRY_LATEST};

/// Work for [`Saver::step`].
#[derive(Debug)]
pub enum SaveStep {
    /// Creates the file of this snapshot.
    Begin(SnapshotMeta),
    /// Gives the snapshot up unless it can be read back.
    ReadBack(ReadBack),
    /// Writes the next chunk.
    Chunk(Bytes),
    /// Makes the snapshot durable.
    Finish,
    /// Removes the unfinished file, for this reason.
    GiveUp(SnapshotError),
}

/// A message for [`Applier::on_saver`](crate::apply::Applier::on_saver).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveReply {
    /// The saver can take the next chunk.
    NextChunk,
    /// The snapshot is durable, or was given up.
    Ended,
    /// The disk had no space for the snapshot. `None` if some was freed, so that it can be tried again at once.
    PutOff(Option<Retry>),
    /// A snapshot would free space that is scarce, or replace a damaged layer.
    Wanted,
}

/// Work for the owner of a [`Saver`], to be done in order.
#[derive(Debug)]
pub enum SaverOutput {
    /// A reply for the applier.
    Reply(SaveReply),
    /// New bounds for the core: [`DriverInput::BoundLog`](crate::driver::DriverInput::BoundLog).
    BoundLog(LogBounds),
    /// Space is needed: call [`Storage::release_spares`](crate::storage::Storage::release_spares).
    ReleaseSpares,
    /// News for the core: [`DriverInput::SnapshotSaved`](crate::driver::DriverInput::SnapshotSaved).
    Saved {
        /// The snapshot, which is durable.
        meta: SnapshotMeta,
        /// The time at which it was begun.
        begun: Duration,
    },
}

/// A snapshot that waits for disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retry {
    /// The snapshot that did not fit.
    pub id: EntryId,
    /// The free bytes that are not enough.
    pub too_little: u64,
    pub(crate) next_look: Duration,
    latest: Duration,
}

impl Retry {
    /// Looks at the free space, if it is time to. Returns `None` if the snapshot is to be tried now.
    pub(crate) fn look(self, now: Duration, free: impl FnOnce() -> u64) -> Option<Self> {
        if now < self.next_look {
            return Some(self);
        }
        let next_look = now + SNAPSHOT_RETRY_EVERY;
        (now < self.latest && free() <= self.too_little).then_some(Self { next_look, ..self })
    }
}

/// Writes a node's own snapshots, and looks after the space on its disk in between.
#[derive(Debug)]
pub struct Saver {
    snapshots: Snapshots,
    space_manager: Option<SpaceManager>,
    writing: Option<Writing>,
    /// The snapshot that was begun last, and the bytes of it that were written.
    attempt: (EntryId, u64),
}

#[derive(Debug)]
struct Writing {
    meta: SnapshotMeta,
    writer: SnapshotWriter,
    begun: Duration,
}

impl Saver {
    /// The saver of a node. One whose log is not on the disk needs no `space_manager`.
    #[must_use]
    pub fn new(snapshots: Snapshots, space_manager: Option<SpaceManager>) -> Self {
        Self {
            snapshots,
            space_manager,
            writing: None,
            attempt: Default::default(),
        }
    }

    /// Carries out a step, for a node that has applied the entry `applied`.
    ///
    /// # Errors
    /// If the disk fails. The node must stop.
    pub fn step(
        &mut self,
        step: SaveStep,
        now: Duration,
        applied: Index,
    ) -> Result<Vec<SaverOutput>, StorageError> {
        let reply = |reply| vec![SaverOutput::Reply(reply)];
        let done = match step {
            SaveStep::Begin(meta) => self.begin(meta, now).map(reply),
            SaveStep::ReadBack(check) => match check.passes() {
                true => Ok(reply(SaveReply::NextChunk)),
                false => self.abandon().map(|()| reply(SaveReply::Ended)),
            },
            SaveStep::Chunk(chunk) => self.write(&chunk).map(|()| reply(SaveReply::NextChunk)),
            SaveStep::Finish => self.finish(applied),
            SaveStep::GiveUp(_) => self.abandon().map(|()| reply(SaveReply::Ended)),
        };
        match done {
            Err(error) if error.is_full() => self.put_off(now),
            done => done,
        }
    }

    /// Looks at the free space, and checks a part of the layers (the files that large snapshots share) for damage. Call
    /// it every [`CHECK_SPACE_EVERY`](crate::tuning::CHECK_SPACE_EVERY).
    ///
    /// # Errors
    /// If the disk fails. The node must stop.
    pub fn check_space(&mut self, applied: Index) -> Result<Vec<SaverOutput>, StorageError> {
        let is_damaged = self.snapshots.scrub_layers();
        let mut outputs = Vec::from_iter(is_damaged.then_some(SaverOutput::Reply(SaveReply::Wanted)));
        let Some(space_manager) = &mut self.space_manager else {
            return Ok(outputs);
        };
        let plan = space_manager.look(applied)?;
        if plan.is_scarce {
            outputs.push(SaverOutput::ReleaseSpares);
        }
        if plan.wants_snapshot {
            outputs.push(SaverOutput::Reply(SaveReply::Wanted));
        }
        outputs.push(SaverOutput::BoundLog(plan.log));
        Ok(outputs)
    }

    fn begin(&mut self, meta: SnapshotMeta, begun: Duration) -> Result<SaveReply, StorageError> {
        assert!(
            self.writing.is_none(),
            "snapshot {} is begun while {} is being written: the applier must wait for the reply",
            meta.id,
            self.attempt.0
        );
        self.attempt = (meta.id, 0);
        let writer = match self.snapshots.create_own(&meta) {
            // This snapshot is being received from a peer at the moment: one of the two is enough.
            Err(StorageError::Busy { .. }) => return Ok(SaveReply::Ended),
            created => created?,
        };
        self.writing = Some(Writing { meta, writer, begun });
        Ok(SaveReply::NextChunk)
    }

    fn write(&mut self, chunk: &[u8]) -> Result<(), StorageError> {
        let writing = self
            .writing
            .as_mut()
            .expect("a chunk comes only when it was asked for");
        writing.writer.write_chunk(chunk)?;
        self.attempt.1 += chunk.len() as u64;
        Ok(())
    }

    fn finish(&mut self, applied: Index) -> Result<Vec<SaverOutput>, StorageError> {
        let writing = self.writing.take();
        let Writing { meta, writer, begun } = writing.expect("the end comes only when a chunk was asked for");
        writer.finish()?;
        self.snapshots.prune()?;
        let mut outputs = vec![SaverOutput::Reply(SaveReply::Ended)];
        // The core needs the new bounds before it trims the log.
        outputs.extend(self.check_space(applied)?);
        outputs.push(SaverOutput::Saved { meta, begun });
        Ok(outputs)
    }

    fn abandon(&mut self) -> Result<(), StorageError> {
        self.writing
            .take()
            .map_or(Ok(()), |writing| writing.writer.abandon())
    }

    /// Removes the unfinished snapshot, and then older ones, or else the reserve.
    fn put_off(&mut self, now: Duration) -> Result<Vec<SaverOutput>, StorageError> {
        let (id, written) = self.attempt;
        self.abandon()?;
        if self.snapshots.make_room_for(id)? || self.snapshots.release_reserve()? {
            return Ok(vec![SaverOutput::Reply(SaveReply::PutOff(None))]);
        }
        let retry = Retry {
            id,
            too_little: written + self.space_manager.as_ref().map_or(0, SpaceManager::retry_margin),
            next_look: now + SNAPSHOT_RETRY_EVERY,
            latest: now + SNAPSHOT_RETRY_LATEST,
        };
        // The log's spare files may take the space that is missing.
        Ok(vec![
            SaverOutput::ReleaseSpares,
            SaverOutput::Reply(SaveReply::PutOff(Some(retry))),
        ])
    }
}
