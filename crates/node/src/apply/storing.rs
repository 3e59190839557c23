//! The applier's part in running a [store](crate::embedded_store): when it commits, is copied and is hashed.
//!
//! Each commit includes a *mark*: the last applied entry and the machine's in-memory state. A snapshot usually only
//! records that the store has synced. It contains a *copy* of the store only when one is to be sent.

use std::io;
use std::time::Duration;

use quorate_raft::{EntryId, Index, SnapshotMeta};
use sync_wrapper::SyncWrapper;

use super::commit_budget::CommitBudget;
use super::scrubbing::FoundCorruption;
use super::{Applier, ApplyFailure, Respond, View};
use crate::contract::{Checkpoint, Durability, Machine, Pause};
use crate::embedded_store::mark::{Mark, memory_of};
use crate::embedded_store::{self, Copying, TRANSACTION_BYTES};

#[derive(Default, derive_more::Debug)]
#[debug("Storing {{ .. }}")]
pub(super) struct Storing {
    /// The incarnation of the data directory. Each mark has it, so that a start refuses another member's store.
    owner: u128,
    /// The last entry that is known to be on the log's disk.
    pub(super) logged: Index,
    /// The bytes of the entries since the last commit that may have written to the store.
    pub(super) uncommitted: u64,
    /// The size of the last mark, and the time since its commit.
    mark_bytes: u64,
    since_commit: Duration,
    /// Paces the commits that background queries need.
    query_budget: CommitBudget,
    /// The time until a copy is tried again, after one has failed. Other snapshots keep the log short meanwhile.
    retry_in: Duration,
    /// The entry of the last synced commit.
    synced: EntryId,
    /// The rows that are still to be hashed for a comparison.
    hashing: Option<SyncWrapper<Checkpoint>>,
    /// The snapshot that has a copy.
    copy: Option<StoreCopy>,
    pub(super) corruption: Option<FoundCorruption>,
    /// The first error. The store is not used after it.
    failure: Option<io::Error>,
}

/// A snapshot that contains the rows of the store.
#[derive(Clone, Copy)]
struct StoreCopy {
    id: EntryId,
    /// The time since the copy was last needed.
    unused: Duration,
}

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// Call it after each tick.
    ///
    /// # Errors
    /// If the machine's store has failed. The node must stop.
    pub fn check_store(&self) -> Result<(), ApplyFailure> {
        match self.storing.as_ref().and_then(|it| it.failure.as_ref()) {
            Some(error) => Err(ApplyFailure::of_store(error)),
            None => Ok(()),
        }
    }

    /// Like [`Self::check_store`], but also asks the store for a failure that it has not reported yet.
    pub(super) fn probe_store(&mut self) -> Result<(), ApplyFailure> {
        self.with_store(|_, machine| embedded_store::of(machine).check());
        self.check_store()
    }

    /// The last entry that the machine's store was told to sync since this start. `None` without a store. Only the
    /// simulator's test kit reads it.
    #[must_use]
    pub fn store_synced(&self) -> Option<EntryId> {
        Some(self.storing.as_ref()?.synced)
    }

    /// Stops using the store, because it has failed in a call that the applier did not make.
    pub(super) fn fail_store(&mut self, error: io::Error) {
        self.with_store::<()>(|_, _| Err(error));
    }

    /// Does work on the store, unless there is none or it has failed.
    fn with_store<T>(&mut self, work: impl FnOnce(&mut Storing, &mut M) -> io::Result<T>) -> Option<T> {
        let storing = self.storing.as_mut().filter(|it| it.failure.is_none())?;
        match work(storing, &mut self.machine) {
            Ok(value) => Some(value),
            Err(error) => {
                storing.failure = Some(error);
                None
            }
        }
    }

    /// Brings the machine to this snapshot, or to a later entry that its store has. Returns that entry.
    pub(super) fn resume_store(&mut self, meta: &SnapshotMeta) -> Result<EntryId, ApplyFailure> {
        let id = meta.id;
        self.held.interrupt_released();
        let has_state = meta.id != EntryId::ZERO;
        let has_copy = |it: &EntryId| *it != EntryId::ZERO && !self.snapshots.lacks_copy(*it);
        let newest_copy = self.snapshots.ids()?.into_iter().rfind(has_copy);
        let copy = newest_copy.map(|id| StoreCopy {
            id,
            unused: COPY_KEPT,
        });
        self.with_store(|storing, machine| {
            storing.owner = Mark::read(embedded_store::of(machine))?.map_or(0, |mark| mark.owner);
            storing.hashing = None;
            storing.corruption = None;
            storing.copy = copy;
            if let Some(supervisor) = machine.supervisor() {
                supervisor.on_store_opened();
                supervisor.set_corruption(None);
            }
            Ok(())
        });
        self.check_store()?;

        let chunks = if has_state {
            Some(self.snapshots.read(id)?)
        } else {
            None
        };
        let resumed = embedded_store::resume(&mut self.machine, id, &mut chunks.into_iter().flatten());
        resumed.map_err(|error| self.not_restored(id, error))
    }

    /// Call it after each entry, before its response is sent.
    pub(super) fn finish_entry(&mut self) -> Result<(), ApplyFailure> {
        let is_commit_due = self.with_store(|storing, machine| {
            let store = embedded_store::of(machine);
            store.check()?;
            Ok(storing.uncommitted >= TRANSACTION_BYTES || store.wants_commit())
        });
        if is_commit_due == Some(true) {
            self.commit_store(Durability::Unsynced);
        }
        self.check_store()
    }

    /// Begins to hash the rows as they are after the entry `check`.
    pub(super) fn begin_hashing(&mut self, check: EntryId) {
        self.applied = check;
        self.commit_store(Durability::Unsynced);
        self.with_store(|storing, machine| {
            storing.hashing = Some(SyncWrapper::new(embedded_store::of(machine).checkpoint()?));
            let supervisor = machine.supervisor().expect("only a supervisor requests a hash");
            supervisor.begin_row_hash(storing.mark_bytes);
            Ok(())
        });
        self.hash_rows();
    }

    pub(crate) fn commit_store(&mut self, durability: Durability) {
        let applied = self.applied;
        self.with_store(|storing, machine| {
            let mark = Mark {
                owner: storing.owner,
                applied,
                logged: storing.logged.min(applied.index),
                memory: memory_of(machine)?,
            };
            storing.mark_bytes = mark.memory.len() as u64;
            storing.uncommitted = 0;
            storing.since_commit = Duration::ZERO;
            if durability == Durability::Synced {
                storing.synced = applied;
            }
            embedded_store::of(machine).commit(&mark.encode(), durability)
        });
        // If the commit has failed, `release_queries` returns that failure and releases nothing.
        self.held.note_commit();
    }

    /// Commits for the sake of background queries, unless they must wait for the budget.
    pub(super) fn commit_within_budget(&mut self) {
        if let Some(storing) = &mut self.storing
            && storing.query_budget.try_spend(storing.mark_bytes)
        {
            self.commit_store(Durability::Unsynced);
        }
    }

    /// Passes the next rows to the supervisor, which hashes them.
    fn hash_rows(&mut self) {
        let finished = self.with_store(|storing, machine| {
            let Some(rows) = &mut storing.hashing else {
                return Ok(None);
            };
            let supervisor = machine.supervisor().expect("only a supervisor requests a hash");
            let is_done = supervisor.hash_rows(rows.get_mut())?;
            Ok(storing.hashing.take_if(|_| is_done))
        });
        if let Some(_checkpoint) = finished.flatten() {
            // Commit the digest with the mark, so that a restart cannot skip the comparison.
            self.commit_store(Durability::Unsynced);
        }
    }

    pub(super) fn tick_store(&mut self, passed: Duration) {
        let Some(storing) = &mut self.storing else { return };
        storing.retry_in = storing.retry_in.saturating_sub(passed);
        storing.since_commit += passed;
        storing.query_budget.refill(passed);
        // Wait an extra microsecond per byte of the mark, so that these commits write at most 1 MB/s of marks.
        let is_due = storing.since_commit >= COMMIT_EVERY + Duration::from_micros(storing.mark_bytes);
        let has_work = storing.uncommitted > 0 || embedded_store::of(&mut self.machine).needs_maintenance();
        if is_due && has_work {
            self.commit_store(Durability::Unsynced);
        }
        self.hash_rows();
        if matches!(self.view, View::None) {
            self.age_copy(passed);
        }
    }

    /// Requests a snapshot if a copy of the store is wanted, or if an unused copy should be replaced by a sync marker.
    fn age_copy(&mut self, passed: Duration) {
        let snapshots = self.snapshots.clone();
        let is_wanted = self.is_copy_due();
        let is_due = self.with_store(|storing, _| {
            let Some(StoreCopy { id, unused }) = &mut storing.copy else {
                return Ok(is_wanted);
            };
            let newest = snapshots.ids().map_err(io::Error::other)?.pop();
            if let Some(newest) = newest.filter(|it| snapshots.lacks_copy(*it)) {
                if !snapshots.is_sending(*id) {
                    snapshots.make_room_for(newest).map_err(io::Error::other)?;
                    storing.copy = None;
                }
                return Ok(is_wanted);
            }
            *unused = if snapshots.is_sending(*id) {
                Duration::ZERO
            } else {
                unused.saturating_add(passed)
            };
            if *unused >= COPY_KEPT {
                snapshots.forget_demand();
            }
            Ok(*unused >= COPY_KEPT)
        });
        self.is_owed |= is_due == Some(true);
    }

    /// True while the newest snapshot has a copy that has not been fetched yet, so that no other may replace it.
    pub(super) fn has_unfetched_copy(&self) -> bool {
        let copy = self.storing.as_ref().and_then(|it| it.copy);
        let newest = || self.snapshots.ids().ok()?.pop();
        copy.is_some_and(|StoreCopy { id, .. }| {
            self.snapshots.is_copy_wanted() && newest() == Some(id) && !self.snapshots.lacks_copy(id)
        })
    }

    pub(super) fn is_copy_due(&self) -> bool {
        self.snapshots.is_copy_wanted() && self.storing.as_ref().is_some_and(|it| it.retry_in.is_zero())
    }

    /// Postpones the store's copy, and makes a snapshot without one due. Call it when a snapshot is given up, or has no
    /// room.
    pub(super) fn put_copy_off(&mut self) {
        if let Some(storing) = &mut self.storing
            && storing.copy.is_some()
            && storing.retry_in.is_zero()
        {
            storing.retry_in = RETRY_AFTER;
            self.retry = None;
            self.is_owed = true;
            self.snapshots.forget_demand();
        }
    }

    /// Syncs the store, and begins its snapshot.
    pub(super) fn begin_copying(&mut self) -> Option<Copying> {
        if let Some(supervisor) = self.supervisor() {
            supervisor.begin_pause(Pause::Snapshot);
        }
        self.commit_store(Durability::Synced);
        let id = self.applied;
        let is_wanted = self.is_copy_due();
        self.with_store(|storing, machine| {
            if !is_wanted {
                return Ok(Copying::sync_marker());
            }
            storing.copy = Some(StoreCopy {
                id,
                unused: Duration::ZERO,
            });
            Copying::of(machine)
        })
    }

    /// True in the first moments of a cluster, before `migrate` has made the tables of its store.
    pub(super) fn awaits_tables(&mut self) -> bool {
        self.storing.is_some() && self.supervisor().is_some_and(|it| it.version().is_none())
    }
}

/// The commit interval. It bounds the work that a member repeats after it was killed.
const COMMIT_EVERY: Duration = Duration::from_millis(100);
/// How long an unused copy is kept, so that its receiver can fetch the log after it.
const COPY_KEPT: Duration = Duration::from_secs(15);
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The free bytes that a copy leaves, because a store that finds its disk full stops the member.
pub(super) const ROOM_LEFT: u64 = 256 << 20;
pub(super) const NO_ROOM: &str =
    "not enough disk space to copy the embedded store; free disk space or enlarge the disk";

/// Checks an entry that is skipped because the state has already applied the entries up to `applied`.
///
/// After a crash, a store can be ahead of its log, and the member receives the missing entries again. They differ only
/// if the other members were rolled back in the meantime. The log cannot reveal that, because it never had them.
pub(super) fn check_covered(entry: EntryId, applied: EntryId) -> Result<(), ApplyFailure> {
    if entry == applied || (entry.index < applied.index && entry.term <= applied.term) {
        return Ok(());
    }
    Err(ApplyFailure::Refused(format!(
        "this member has applied entry {applied}, which conflicts with the cluster's committed entry {entry}; the \
         other members were probably restored from older copies. Keep a copy of this member's data, then replace \
         the member"
    )))
}

#[cfg(test)]
mod tests {
    use quorate_raft::Term;

    use super::*;

    #[test]
    fn only_entries_of_the_applied_history_are_skipped() {
        let id = |index, term| EntryId::new(Index(index), Term(term));
        for entry in [id(100, 4), id(101, 5), id(102, 5)] {
            check_covered(entry, id(102, 5)).unwrap();
        }
        for entry in [id(101, 6), id(102, 6), id(102, 4)] {
            check_covered(entry, id(102, 5)).unwrap_err();
        }
    }
}
