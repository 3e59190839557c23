//! openraft's log and state machine, in memory, without locks and without encoding.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::Result;
use std::ops::{Bound, RangeBounds};
use std::rc::Rc;

use futures_util::{Stream, TryStreamExt};
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::storage::{
    EntryResponder, IOFlushed, LogState, RaftLogReader, RaftLogStorage, RaftSnapshotBuilder,
    RaftStateMachine, Snapshot,
};
use openraft::{EntryPayload, StoredMembership};
use tokio::sync::Notify;

use super::Types;
use crate::cluster::Sum;

#[derive(Clone, Default)]
pub(super) struct Log(Rc<RefCell<Stored>>);

#[derive(Default)]
struct Stored {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: VecDeque<EntryOf<Types>>,
}

impl Stored {
    fn count_before(&self, index: u64) -> usize {
        let first = self.purged.map_or(0, |id| id.index + 1);
        index.saturating_sub(first).min(self.entries.len() as u64) as usize
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64>>(&mut self, range: R) -> Result<Vec<EntryOf<Types>>> {
        let log = self.0.borrow();
        let start = log.count_before(match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        });
        let end = log.count_before(match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        });
        Ok(log.entries.range(start..end).cloned().collect())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>> {
        Ok(self.0.borrow().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>> {
        let log = self.0.borrow();
        Ok(LogState {
            last_purged_log_id: log.purged,
            last_log_id: log.entries.back().map(|entry| entry.log_id).or(log.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<()> {
        self.0.borrow_mut().vote = Some(*vote);
        Ok(())
    }

    async fn append<I: IntoIterator<Item = EntryOf<Types>>>(
        &mut self,
        entries: I,
        flushed: IOFlushed<Types>,
    ) -> Result<()> {
        self.0.borrow_mut().entries.extend(entries);
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<()> {
        let mut log = self.0.borrow_mut();
        let kept = last.map_or(0, |id| log.count_before(id.index + 1));
        log.entries.truncate(kept);
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> Result<()> {
        let mut log = self.0.borrow_mut();
        let count = log.count_before(last.index + 1);
        log.entries.drain(..count);
        log.purged = Some(last);
        Ok(())
    }
}

#[derive(Clone, Default)]
pub(super) struct Machine {
    state: Rc<RefCell<State>>,
    changed: Rc<Notify>,
}

#[derive(Default)]
struct State {
    sum: Sum,
    meta: SnapshotMetaOf<Types>,
    snapshot: Option<SnapshotOf<Types, Sum>>,
}

impl Machine {
    /// The number of commands that were applied.
    pub(super) fn count(&self) -> u64 {
        self.state.borrow().sum.count
    }

    /// Waits until `count` commands are applied.
    pub(super) async fn reach(&self, count: u64) {
        while self.count() < count {
            self.changed.notified().await;
        }
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Sum;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.state.borrow().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S: Stream<Item = Result<EntryResponder<Types>>> + Unpin>(
        &mut self,
        mut entries: S,
    ) -> Result<()> {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.state.borrow_mut();
            state.meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(command) => state.sum.apply_bytes(&command.0),
                EntryPayload::Membership(members) => {
                    state.meta.last_membership = StoredMembership::new(Some(entry.log_id), members);
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        self.changed.notify_one();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, sum: Sum) -> Result<()> {
        self.state.replace(State {
            sum,
            meta: meta.clone(),
            snapshot: None,
        });
        self.changed.notify_one();
        self.build_snapshot().await.map(drop)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, Sum>>> {
        Ok(self.state.borrow().snapshot.clone())
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Sum;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Sum>> {
        let mut state = self.state.borrow_mut();
        let snapshot = Snapshot {
            meta: state.meta.clone(),
            snapshot: state.sum.clone(),
        };
        state.snapshot = Some(snapshot.clone());
        Ok(snapshot)
    }
}
