//! The hooks of a simulated storage engine. A request for copies takes no time, but needs a link and a peer that runs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use quorate_node::storage::RecordStore;
use quorate_node::transfer::{Answer, Goal, Outcome, Search};
use quorate_raft::{MemberKind, NodeId};
use quorate_segments::{Owner, Wanted};
use quorate_wal::locks::Mutex;

#[derive(Default)]
pub(crate) struct Peers {
    own: Mutex<Weak<RecordStore>>,
    reachable: Mutex<BTreeMap<NodeId, Weak<RecordStore>>>,
    has_asked: AtomicBool,
    has_missed: AtomicBool,
}

impl Peers {
    pub(crate) fn own(self: &Arc<Self>, records: &Arc<RecordStore>) {
        *self.own.lock() = Arc::downgrade(records);
        records.store().set_owner(self.clone());
    }

    /// Begins a step, in which these members can be asked.
    pub(crate) fn reach(&self, reachable: BTreeMap<NodeId, Weak<RecordStore>>) {
        *self.reachable.lock() = reachable;
        self.has_missed.store(false, Ordering::Relaxed);
    }

    /// True if the process has ever found a record damaged.
    pub(crate) fn has_asked(&self) -> bool {
        self.has_asked.load(Ordering::Relaxed)
    }

    /// True if no member has sent a damaged record in this step. Nothing else excuses a failed read.
    pub(crate) fn has_missed(&self) -> bool {
        self.has_missed.load(Ordering::Relaxed)
    }
}

impl Owner for Peers {
    fn hold_back(&self) -> bool {
        let own = self.own.lock().upgrade();
        own.is_some_and(|records| records.write(BUDGET).unwrap_or(false))
    }

    fn fetch(&self, wanted: &mut Wanted) {
        self.has_asked.store(true, Ordering::Relaxed);
        let reachable = self.reachable.lock();
        let peers = Vec::from_iter(reachable.keys().map(|peer| (*peer, MemberKind::Full)));
        let outcome =
            Search::new(Goal::Copies).run_at_once(&peers, |peer| match reachable[&peer].upgrade() {
                Some(peer) if wanted.add(&peer.segments().copies(&wanted.missing(), BUDGET)) => Answer::Sent,
                Some(_) => Answer::Lacks,
                None => Answer::Silent,
            });
        if outcome != Outcome::Found {
            self.has_missed.store(true, Ordering::Relaxed);
        }
    }
}

const BUDGET: usize = 2_000;
