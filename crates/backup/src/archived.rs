//! Reads a state of the keyspace from a continuous backup.

use std::io;

use bytes::Bytes;
use quorate::archive::{Archive, ArchiveError, Goal, Moment, Point, Scratch, Watch};
use quorate::machine::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate::segments::{self, Segments};
use quorate::storage::predecessor::Predecessor;
use quorate::{EntryId, Index};
use quorate_kv::{Keyspace, LogEntry, Storage};

use crate::offline::OfflineState;

/// A state from a continuous backup. Its values are in the scratch folder that it was read with.
#[non_exhaustive]
pub struct Archived {
    /// The state.
    pub state: OfflineState,
    /// Its place in the backup.
    pub origin: Origin,
    /// The number of lineages after its own.
    pub later_lineages: u64,
    /// The highest revision that the backup has ever held.
    pub highest_revision: u64,
    /// The cluster whose backup a cluster with this state may continue.
    pub predecessor: Option<Predecessor>,
}

/// What the user should know of a restored state.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Origin {
    /// Its revision and its time, unless a revision was asked for.
    pub point: Option<Point>,
    /// True if the backup has later writes that cannot be restored.
    pub skips_writes: bool,
}

impl Archived {
    /// Reads the state that `goal` names.
    ///
    /// # Errors
    /// If it cannot be restored, the scratch folder cannot be written, or `watch` stops the work.
    pub fn read(
        archive: &Archive,
        goal: Goal,
        scratch: &Scratch,
        watch: &mut Watch<'_>,
    ) -> Result<Archived, ArchiveError> {
        let until = if let Moment::Revision(revision) = goal.moment {
            Some(revision)
        } else {
            None
        };
        let machine = || Replay {
            keyspace: Keyspace::new(),
            segments: Segments::in_memory(),
            until: until.unwrap_or(u64::MAX),
        };
        let mut replayed = scratch.replay(archive, goal, machine, watch)?;
        let keyspace = std::mem::replace(&mut replayed.machine().keyspace, Keyspace::new());
        Ok(Archived {
            state: OfflineState::whole(keyspace, &replayed.members, replayed.last()),
            origin: Origin {
                point: until.is_none().then_some(replayed.point),
                skips_writes: replayed.skips_writes,
            },
            later_lineages: replayed.later_lineages,
            highest_revision: replayed.highest_revision,
            predecessor: replayed.predecessor,
        })
    }
}

/// The keyspace as a machine that only applies entries.
struct Replay {
    keyspace: Keyspace,
    segments: Segments,
    /// The revision after which nothing is applied.
    until: u64,
}

impl Machine for Replay {
    type Command = Bytes;
    type Response = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn encode(command: Bytes) -> Result<Bytes, EncodeError> {
        Ok(command)
    }

    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<(), ApplyError> {
        let unknown = |error| ApplyError(format!("entry {id}: {error}; use the release that wrote it"));
        let failed = |error| ApplyError(format!("entry {id}: {error}"));
        match LogEntry::decode(command).map_err(unknown)? {
            // Each of these leases ends in a revision of its own, and any of them may be the goal.
            LogEntry::Expiries(expired) => {
                for lease in expired {
                    if self.archived_revision(id.index) < self.until {
                        self.keyspace
                            .replay(id.index.0, LogEntry::Expiries(vec![lease]))
                            .map_err(failed)?;
                    }
                }
            }
            entry @ (LogEntry::Proposal(_) | LogEntry::Checkpoint(_)) => {
                self.keyspace.replay(id.index.0, entry).map_err(failed)?;
            }
        }
        // Otherwise the index would grow with the whole history since the base.
        while self.keyspace.needs_compact_step() {
            self.keyspace.compact_step(COMPACTION_STEP);
        }
        Ok(())
    }

    fn query(&mut self, (): ()) {}

    fn begin_snapshot(&mut self) {}

    fn snapshot_chunk(&mut self, (): &mut (), _max_bytes: usize) -> Result<Option<Bytes>, SnapshotError> {
        Err(SnapshotError(
            "a replayed keyspace is saved in etcd's format".to_owned(),
        ))
    }

    fn end_snapshot(&mut self, (): ()) {}

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        let restored = Keyspace::restore_on(Storage::new(self.segments.clone()), chunks);
        self.keyspace = restored.map_err(|error| RestoreError::Invalid(error.to_string()))?;
        Ok(())
    }

    fn segment_options(&self) -> Option<segments::Options> {
        Some(segments::Options::default())
    }

    fn attach(&mut self, segments: Segments) {
        self.segments = segments;
    }

    fn archived_revision(&self, _applied: Index) -> u64 {
        self.keyspace.revision().0.unsigned_abs()
    }
}

const COMPACTION_STEP: usize = 10_000;
