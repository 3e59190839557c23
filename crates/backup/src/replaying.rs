//! The keyspace as a machine that only applies entries, for a stopped member's directory and for a continuous backup.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate::machine::segments::{self, Segments};
use quorate::machine::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate::raft::{EntryId, Index};
use quorate_kv::follow::FollowEntry;
use quorate_kv::{Error, Keyspace, LogEntry, Revision, Storage, WindowCheckpoint};

use crate::offline::Losses;

pub(crate) struct Replaying {
    pub(crate) keyspace: Keyspace,
    segments: Segments,
    /// For a continuous backup, the revision after which nothing is applied.
    until: Option<u64>,
    pub(crate) losses: Losses,
    /// The entries that were left out, as sentences.
    pub(crate) notes: Vec<String>,
    /// Set when a command cannot be decoded. Shared, because a failed replay drops the machine.
    pub(crate) has_unknown_command: Arc<AtomicBool>,
}

impl Replaying {
    pub(crate) fn new(until: Option<u64>, losses: Losses) -> Replaying {
        Replaying {
            keyspace: Keyspace::new(),
            segments: Segments::in_memory(),
            until,
            losses,
            notes: Vec::new(),
            has_unknown_command: Arc::default(),
        }
    }

    /// Builds the index anew from the records. Returns the number of lost ones.
    pub(crate) fn rebuild(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Option<usize> {
        let (keyspace, lost) = Keyspace::rebuild_on(Storage::new(self.segments.clone()), chunks).ok()?;
        self.keyspace = keyspace;
        Some(lost)
    }

    fn replay(&mut self, id: EntryId, entry: LogEntry) -> Result<(), ApplyError> {
        let before = self.keyspace.size();
        match self.keyspace.replay(id.index.0, entry) {
            Ok(_) => {}
            Err(error) if self.losses == Losses::Accepted && self.keyspace.size() == before => {
                self.notes.push(format!(
                    "skipped Raft log entry {id} because it depends on an unrecoverable value: {error}"
                ));
            }
            // The revision of that command was not finished, so no backup sees a part of it.
            Err(error) => return Err(ApplyError(format!("cannot apply Raft log entry {id}: {error}"))),
        }
        Ok(())
    }

    fn follow(&mut self, id: EntryId, mut entry: FollowEntry) -> Result<(), ApplyError> {
        let load = entry.load.take();
        let Ok(commands) = self.keyspace.admit_follower(entry) else {
            return Ok(());
        };
        if let Some(mut load) = load {
            if let Some(until) = self.until.and_then(|until| i64::try_from(until).ok()) {
                load.truncate(Revision(until));
            }
            if let Err(error @ Error::StorageFailed(_)) = self.keyspace.apply_load(&load) {
                return Err(ApplyError(format!("cannot apply Raft log entry {id}: {error}")));
            }
        }
        for command in commands {
            // The entry has many revisions, and any of them may be the goal.
            if self
                .until
                .is_some_and(|until| self.archived_revision(id.index) >= until)
            {
                break;
            }
            match self.keyspace.apply_followed(command.into()).0.result {
                Ok(_) => {}
                Err(error @ Error::StorageFailed(_)) => {
                    return Err(ApplyError(format!("cannot apply Raft log entry {id}: {error}")));
                }
                Err(_refused) => break,
            }
        }
        self.remove_compacted();
        Ok(())
    }

    /// Keeps the index of a continuous backup from growing with the whole history since its base.
    fn remove_compacted(&mut self) {
        while self.until.is_some() && self.keyspace.needs_compact_step() {
            self.keyspace.compact_step(COMPACTION_STEP);
        }
    }
}

impl Machine for Replaying {
    type Command = Bytes;
    type Response = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn encode(command: Bytes) -> Result<Bytes, EncodeError> {
        Ok(command)
    }

    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<(), ApplyError> {
        let unknown = |error| {
            self.has_unknown_command.store(true, Ordering::Relaxed);
            ApplyError(format!(
                "cannot decode Raft log entry {id}: {error}; use the Quorate release that wrote the entry"
            ))
        };
        if let Some(entry) = FollowEntry::decode(&command).map_err(unknown)? {
            return self.follow(id, *entry);
        }
        if let Some(entry) = WindowCheckpoint::decode(&command).map_err(unknown)? {
            self.keyspace.apply_window_checkpoint(id.index.0, &entry);
            return Ok(());
        }
        match (LogEntry::decode(command).map_err(unknown)?, self.until) {
            // Each of these leases ends in a revision of its own, and any of them may be the goal.
            (LogEntry::Expiries(expired), Some(until)) => {
                for lease in expired {
                    if self.archived_revision(id.index) < until {
                        self.replay(id, LogEntry::Expiries(vec![lease]))?;
                    }
                }
            }
            (entry, _) => self.replay(id, entry)?,
        }
        self.remove_compacted();
        Ok(())
    }

    fn query(&mut self, (): ()) {}

    fn begin_snapshot(&mut self) {}

    fn snapshot_chunk(&mut self, (): &mut (), _max_bytes: usize) -> Result<Option<Bytes>, SnapshotError> {
        Err(SnapshotError(
            "a key-value store rebuilt by log replay can only be saved in the etcd snapshot format"
                .to_owned(),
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
        self.keyspace = Keyspace::on(Storage::new(segments.clone()));
        self.segments = segments;
    }

    fn archived_revision(&self, _applied: Index) -> u64 {
        self.keyspace.complete_revision().0.unsigned_abs()
    }
}

const COMPACTION_STEP: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    use quorate_kv::follow::Pairing;
    use quorate_kv::load::{LoadLimits, plan};
    use quorate_kv::{BackupLimits, Command, Put};

    fn propose(machine: &mut Replaying, entry: &FollowEntry) {
        machine.apply(EntryId::ZERO, entry.encode()).unwrap();
    }

    fn load(machine: &mut Replaying, source: &Keyspace) {
        let mut backup = source.begin_backup();
        let limits = BackupLimits {
            bytes: usize::MAX,
            scanned: usize::MAX,
        };
        let batch = source.backup_batch(&mut backup, limits).unwrap();
        let versions = || Ok(batch.versions.iter().cloned().map(Ok));
        let from = machine.keyspace.load_position();
        let mut send = |load| {
            propose(
                machine,
                &FollowEntry {
                    load: Some(load),
                    ..FollowEntry::default()
                },
            );
            Ok::<(), Error>(())
        };
        plan(backup.head(), versions, from, LoadLimits::default(), &mut send).unwrap();
    }

    #[test]
    fn a_replay_reaches_only_the_revisions_at_which_a_replica_was_complete() {
        for (goal, reached) in [(3, 1), (4, 4), (5, 5), (u64::MAX, 7)] {
            let mut machine = Replaying::new(Some(goal), Losses::Refused);
            let pairing = Some(Pairing {
                is_closed: true,
                takeover: Some(Box::default()),
                ..Pairing::default()
            });
            propose(
                &mut machine,
                &FollowEntry {
                    pairing,
                    ..FollowEntry::default()
                },
            );
            let mut source = Keyspace::new();
            for keys in [["a", "b", "c"], ["d", "e", "f"]] {
                for key in keys {
                    source.apply(Command::Put(Put::new(key, "value")));
                }
                load(&mut machine, &source);
            }
            assert_eq!(machine.archived_revision(EntryId::ZERO.index), reached);
        }
    }

    #[test]
    fn an_unknown_command_is_recorded() {
        let mut machine = Replaying::new(None, Losses::Accepted);
        assert!(!machine.has_unknown_command.load(Ordering::Relaxed));
        assert!(
            machine
                .apply(EntryId::ZERO, Bytes::from_static(&[0xff; 4]))
                .is_err()
        );
        assert!(machine.has_unknown_command.load(Ordering::Relaxed));
    }
}
