//! Checks the whole cluster, with a view of all nodes, all messages and all disks.
//!
//! - It sees each node's events, writes, syncs, messages and applied entries, in the order of the run.
//! - Each check costs a few look-ups, so all of them run after every step. Those that need the core's own status
//!   ([`look`]) run every few steps.
//! - It remembers what no later state may contradict: the leader of each term, the entry committed at each index,
//!   and the contents of the disks.
//!
//! [`elections`], [`logs`], [`commits`], [`leases`], [`membership`] and [`machines`] each have the checks of one
//! subject, and [`window`] says which entries may be in memory. [`electable`] decides if a cluster that has lost disks
//! can go on. `docs/internals/simulator.md` explains each invariant and names the function that checks it.

mod commits;
mod electable;
mod elections;
mod leases;
mod logs;
mod look;
mod machines;
mod membership;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_raft::message::{AppendEntriesResponse, Campaign, Message, Verdict};
use quorate_raft::{
    Configuration, EntryId, Envelope, Event, HardState, Index, Limits, NodeId, Stored, Term, Write,
};

use crate::digest::Digest;
use crate::expected_log::{Change, ExpectedLog};
use crate::invariant::{Invariant, Violation};
use commits::Committed;
use leases::Leases;
pub(crate) use logs::digest_of;
use look::Matched;
pub(crate) use membership::is_quorum;
use membership::{Members, Named};
use window::Unevictable;

/// Everything that has been observed of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Safety {
    nodes: BTreeMap<NodeId, Watched>,
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// The highest term in which any node campaigned.
    campaigned: Term,
    /// The committed entries, from index 1 on.
    committed: Vec<Committed>,
    /// Every entry ever written, with the term of the entry before it.
    entries: BTreeMap<(Index, Term), (Term, Digest)>,
    /// The members that the cluster begins with.
    first_members: Option<Arc<Configuration>>,
    /// The configurations among these entries.
    configurations: BTreeMap<(Index, Term), Arc<Configuration>>,
    /// The state after each index, according to the first node that applied it.
    states: BTreeMap<Index, Digest>,
    limits: Limits,
    /// The nodes that keep no data.
    witnesses: BTreeSet<NodeId>,
    /// The contents of a snapshot at each index, according to the first node that made or restored one.
    contents: BTreeMap<Index, Digest>,
    leases: Leases,
}

/// The outputs of one flush of a driver.
#[derive(Debug, Default)]
pub(crate) struct StepOutputs {
    pub(crate) events: Vec<Event>,
    pub(crate) sends: Vec<Envelope>,
    pub(crate) writes: Vec<Write>,
}

/// The observed state of one node.
#[derive(Debug)]
struct Watched {
    /// The log according to all writes that the node was told to make.
    written: ExpectedLog,
    /// The log according to those writes that were synced.
    durable: ExpectedLog,
    /// The changes that are not synced yet, oldest first.
    pending: VecDeque<Change>,
    /// The configurations according to all writes.
    members: Members,
    /// The members in effect before the latest step.
    members_before: Named,
    /// Its term and vote before the latest step.
    voted_before: HardState,
    /// The term in which it is a candidate.
    stands: Option<Term>,
    leads: Option<Term>,
    commit: Index,
    applied: Index,
    matched: Option<Matched>,
    /// The last entry that a new member must have before this node lets it vote.
    to_reach: EntryId,
    unevictable: Unevictable,
}

impl Safety {
    /// A cluster in which no node has started. The data that a node holds in memory must stay within `limits`.
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// Records that a node is a witness, which keeps no data.
    pub(crate) fn keeps_no_data(&mut self, node: NodeId) {
        self.witnesses.insert(node);
    }

    /// Checks the state that a starting node has found on its disk.
    pub(crate) fn started(&mut self, node: NodeId, stored: &Stored) -> Result<(), Violation> {
        let found = ExpectedLog::recovered(stored);
        let snapshot = stored.snapshot.id;
        let members = Members::recovered(stored);
        let known = self.nodes.get(&node);
        let is_possible = known.map_or(found == ExpectedLog::default(), |watched| {
            let mut possible = watched.possible_after_crash(snapshot);
            possible.any(|expected_log| expected_log.agrees_with(&found))
        });
        Invariant::Recovery.require(is_possible, || {
            format!(
                "{node} recovered log {found:?} and snapshot {snapshot}, which do not match what it wrote \
                 before the restart: {known:?}"
            )
        })?;
        let members_found = &stored.snapshot.configuration;
        if snapshot == EntryId::ZERO && !members_found.is_unknown() {
            self.first_members
                .get_or_insert_with(|| Arc::clone(members_found));
        }
        self.check_members_found(node, &found, stored)?;
        if stored.hard_state.term == Term::ZERO {
            self.never_answered(node);
        }
        let watched = Watched {
            written: found.clone(),
            durable: found,
            pending: VecDeque::new(),
            members_before: members.latest().clone(),
            voted_before: stored.hard_state,
            members,
            stands: None,
            leads: None,
            commit: Index::ZERO,
            applied: snapshot.index,
            matched: None,
            to_reach: EntryId::ZERO,
            unevictable: Unevictable::default(),
        };
        self.nodes.insert(node, watched);
        Ok(())
    }

    /// Checks the state that a node would find if it lost everything that is not synced.
    pub(crate) fn holds_on_disk(&self, node: NodeId, stored: &Stored) -> Result<(), Violation> {
        let found = ExpectedLog::recovered(stored);
        let mut durable = self.nodes[&node].durable.clone();
        durable.settle_on(stored.snapshot.id);
        Invariant::Recovery.require(durable.agrees_with(&found), || {
            format!(
                "{node} synced log {durable:?}, but its disk would contain {found:?} after a power failure"
            )
        })
    }

    /// Checks the outputs of a node's core after one or more inputs.
    pub(crate) fn stepped(&mut self, node: NodeId, step: &StepOutputs) -> Result<(), Violation> {
        // Writes show only the final log of a step. The entries of a leader can be told from those of a later one
        // only if nothing was replaced after its leadership ended.
        let led = self.nodes[&node].leads;
        let led = led.filter(|_| own_log(&step.events) == OwnLog::Kept);
        let watched = self.watched(node);
        watched.members_before = watched.members.latest().clone();
        watched.voted_before = watched.written.hard_state();
        let term = watched.voted_before.term;
        if !(step.events.is_empty() && step.sends.is_empty() && step.writes.is_empty()) {
            watched.unevictable.gave_out();
        }
        for write in &step.writes {
            self.wrote(node, write, led)?;
        }
        self.check_terms(node, step, term)?;
        let elected = step
            .events
            .iter()
            .rposition(|event| matches!(event, Event::BecameLeader { .. }));
        let log = own_log(&step.events[elected.unwrap_or_default()..]);
        for event in &step.events {
            self.observed(node, event, log)?;
        }
        if !step.writes.is_empty() {
            self.check_one_change(node)?;
        }
        step.sends.iter().try_for_each(|envelope| self.sent(envelope))
    }

    /// Records that the node's oldest `count` changes are durable.
    pub(crate) fn synced(&mut self, node: NodeId, count: usize) {
        let watched = self.watched(node);
        for change in watched.pending.drain(..count) {
            watched.durable.change(change);
        }
    }

    fn observed(&mut self, node: NodeId, event: &Event, log: OwnLog) -> Result<(), Violation> {
        self.check_transition(node, event)?;
        self.check_promise_kept(node, event)?;
        if let Event::BecameFollower {
            leader: Some(leader), ..
        } = event
        {
            self.follows(*leader);
        }
        if ends_leadership(event) {
            self.watched(node).leads = None;
        }
        if let Event::BecameLeader { term } = event {
            return self.elected(node, *term, log);
        }
        if let Event::Committed { index } = event {
            self.check_leases(node, *index)?;
            return self.advanced(node, *index);
        }
        if let Event::LeaderLacksCommitted(_) = event {
            return Invariant::LeaderCompleteness.require(false, || format!("{node} {event}"));
        }
        let is_alone = !matches!(event, Event::SecondLeader { .. });
        Invariant::ElectionSafety.require(is_alone, || format!("{node} {event}"))
    }

    fn sent(&mut self, envelope: &Envelope) -> Result<(), Violation> {
        if let Message::VoteResponse(Verdict::Granted) = &envelope.message {
            return self.voted(envelope);
        }
        if let Message::TimeoutNow = &envelope.message {
            self.calls_successor(envelope);
        }
        if let Message::RequestVote(ask) = &envelope.message
            && ask.cause == Campaign::Transfer
        {
            self.stands_for_leader(envelope.from, envelope.term);
        }
        let Message::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index }) =
            &envelope.message
        else {
            return Ok(());
        };
        let node = envelope.from;
        let watched = &self.nodes[&node];
        let durable = &watched.durable;
        // An acknowledgment from an earlier term refers to the log as it was then.
        let is_on_disk = if envelope.term == watched.written.hard_state().term {
            watched.has_on_disk(*match_index)
        } else {
            *match_index <= durable.last().index
        };
        Invariant::DurablePromise.require(is_on_disk, || {
            format!("{node} acknowledged index {match_index} before persisting it; durable log: {durable:?}")
        })
    }

    fn watched(&mut self, node: NodeId) -> &mut Watched {
        self.nodes
            .get_mut(&node)
            .expect("a node that does something has started")
    }
}

/// The changes to a leader's log within a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnLog {
    /// The log only grew, possibly by entries of another leader.
    Kept,
    /// Another leader may have replaced entries of the log.
    Replaced,
}

impl Watched {
    /// Every log that a crash may leave: the durable one, and that one with each prefix of the pending changes.
    fn possible_after_crash(&self, snapshot: EntryId) -> impl Iterator<Item = ExpectedLog> {
        let mut expected_log = self.durable.clone();
        let later = self.pending.iter().map(move |change| {
            expected_log.change(*change);
            expected_log.clone()
        });
        [self.durable.clone()]
            .into_iter()
            .chain(later)
            .map(move |mut expected_log| {
                expected_log.settle_on(snapshot);
                expected_log
            })
    }
}

/// The changes to the log of a node that leads before `events`, or begins to lead with the first of them.
fn own_log(events: &[Event]) -> OwnLog {
    let ended = events.iter().position(ends_leadership);
    if ended.is_some_and(|at| events[at..].iter().any(replaces_log)) {
        OwnLog::Replaced
    } else {
        OwnLog::Kept
    }
}

fn replaces_log(event: &Event) -> bool {
    matches!(
        event,
        Event::LogTruncated { .. } | Event::LogFetched { .. } | Event::SnapshotInstalled { .. }
    )
}

fn ends_leadership(event: &Event) -> bool {
    matches!(
        event,
        Event::SteppedDown { .. }
            | Event::BecameFollower { .. }
            | Event::BecamePreCandidate { .. }
            | Event::BecameCandidate { .. }
    )
}
