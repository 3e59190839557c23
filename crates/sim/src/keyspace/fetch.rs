//! A request for another member's snapshot. As one for copies it takes no time, but needs a link and a peer that runs.

use std::sync::{Arc, Weak};

use quorate_node::storage::Snapshots;
use quorate_node::transfer::{self, Answer, Goal, Receiver, Search, Sender, Stream, TransferError};
use quorate_raft::{Configuration, EntryId, Index, MemberKind, NodeId};
use quorate_wal::locks::Mutex;

use crate::server::GROUP;

/// A member that can be asked.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) node: NodeId,
    pub(crate) kind: MemberKind,
    pub(crate) snapshots: Snapshots,
    pub(crate) members: Arc<Configuration>,
}

/// The result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fetched {
    /// The snapshot is durable.
    Whole,
    /// The peer has to make a snapshot first.
    NotYet,
    /// The peer cannot read this snapshot.
    Damaged(EntryId),
    Refused,
}

/// The requests of a running process whose machine cannot go on without a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Rescue {
    /// The members that can be asked. It is empty between steps, so that it keeps nothing of a dead process alive.
    pub(crate) sources: Vec<Source>,
    /// The answers in this step; none if the machine has not asked.
    pub(crate) answers: Option<Vec<(NodeId, Fetched)>>,
}

impl Rescue {
    /// Lets the machine of `node` ask for snapshots. It cannot wait here, so it gives up unless one comes at once.
    pub(crate) fn attach(
        node: NodeId,
        snapshots: &Snapshots,
        receiver: Weak<Mutex<Receiver>>,
    ) -> Arc<Mutex<Self>> {
        let rescue = Arc::<Mutex<Self>>::default();
        let shared = Arc::clone(&rescue);
        snapshots.set_fetcher(Box::new(move |least| {
            let Some(receiver) = receiver.upgrade() else {
                return false;
            };
            let Self { sources, answers } = &mut *shared.lock();
            let new = search(Goal::Rescue, sources, (node, &mut receiver.lock()), least);
            answers.get_or_insert_default().extend(&new);
            new.last().is_some_and(|(_, fetched)| *fetched == Fetched::Whole)
        }));
        rescue
    }
}

/// Runs a node's search for a snapshot that reaches the entry `least`. Returns the answers.
pub(crate) fn search(
    goal: Goal,
    sources: &[Source],
    (node, receiver): (NodeId, &mut Receiver),
    least: Index,
) -> Vec<(NodeId, Fetched)> {
    let peers = Vec::from_iter(sources.iter().map(|source| (source.node, source.kind)));
    let mut answers = Vec::new();
    Search::new(goal).run_at_once(&peers, |peer| {
        let source = sources.iter().find(|source| source.node == peer);
        let fetched = source.expect("only peers are asked").fetch(node, receiver, least);
        answers.push((peer, fetched));
        match fetched {
            Fetched::Whole => Answer::Sent,
            Fetched::NotYet | Fetched::Damaged(_) | Fetched::Refused => Answer::Lacks,
        }
    });
    answers
}

impl Source {
    fn fetch(&self, to: NodeId, receiver: &mut Receiver, least: Index) -> Fetched {
        let mut sender =
            match Sender::on_request(&self.snapshots, &self.members, (GROUP, self.node, to), least, 0) {
                Ok(Some(sender)) => sender,
                Ok(None) => return Fetched::NotYet,
                Err(_) => return Fetched::Refused,
            };
        let stream = Stream {
            // No stream of a leader has this number.
            number: 0,
            peer: self.node,
            requested: Some(least),
        };
        match transfer::carry(&mut sender, receiver, stream, BUDGET) {
            Ok(_) => Fetched::Whole,
            Err(TransferError::Damaged(_)) => Fetched::Damaged(sender.id()),
            Err(_) => Fetched::Refused,
        }
    }
}

const BUDGET: usize = 3_000;
