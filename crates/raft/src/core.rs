//! The state that a node has in every role: its term and vote, its log, and what it wants done.
//!
//! - Term, vote and entries go to the disk in one ordered stream of writes.
//! - A message that must be true after a restart waits here until the write that it relies on is durable.
//! - Only [`Core::adopt_term`] and [`Core::vote_for`] change the term and the vote.

mod ready;
mod settings;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::candidate::deferral::Deferral;
use crate::candidate::hold::ElectionHold;
use crate::candidate::silence_timeout::SilenceTimeout;
use crate::entry::{Entry, Payload};
use crate::event::Event;
use crate::io::{Config, ConfigError, HardState, ReadLog, Ready, SendSnapshot, Stored};
use crate::leader::auto_transfer::TransferBackoff;
use crate::leader::lease::{EarlierPromise, Promise};
use crate::log::Log;
use crate::members::configuration::Configuration;
use crate::members::membership::MemberKind;
use crate::message::{Envelope, Message};
use crate::node::Next;
use crate::requests::Requests;
use crate::rng::Rng;
use crate::snapshot::{LogBounds, SnapshotMeta};
use crate::status::{IncompleteLeader, Load};
use crate::types::{EntryId, Index, Moment, NodeId, Term, WriteSeq};

/// The state that a node has in every role.
#[derive(Clone, Debug)]
pub(crate) struct Core {
    pub(crate) config: Config,
    pub(crate) log: Log,
    pub(crate) log_bounds: LogBounds,
    pub(crate) requests: Requests,
    rng: Rng,
    hard_state: HardState,
    writes: Writes,
    apply: ApplyQueue,
    restoring: Option<Restoring>,
    /// The highest index up to which this node may have told the leader of its term that their logs agree.
    /// After a restart that is everything on its disk, since it may have been acknowledged before.
    told: Index,
    /// True while entries are read for a pre-candidate that lacks them. One such read runs at a time.
    pub(crate) reading_for_fetch: bool,
    /// True if a committed configuration that this node knows of included it.
    was_member: bool,
    /// The configuration that the caller was told of last.
    announced: Option<Arc<Configuration>>,
    /// The promise to a leader, and the last reading of the clock, which measures it.
    pub(crate) promise: Promise,
    /// The wait before this node, if it leads, hands over to a voter of higher priority.
    pub(crate) transfer_backoff: TransferBackoff,
    /// The members, possibly including this one, that should not lead because they are out of space.
    pub(crate) without_space: BTreeSet<NodeId>,
    /// `None` if the node always waits for the election timeout.
    pub(crate) silence_timeout: Option<SilenceTimeout>,
    /// The wait while another node campaigns with this node's pre-vote.
    pub(crate) deferral: Deferral,
    /// The restriction on elections from before this node had a leader.
    pub(crate) election_hold: Option<ElectionHold>,
    /// The leader that this node has lost, until that one or another leader is heard of. If this node is elected,
    /// witnesses are not kept waiting for it. Always `None` in a group without witnesses.
    pub(crate) lost_leader: Option<NodeId>,
    /// The leader that this node refuses to follow, and its term. Cleared when another leader's log agrees
    /// with this one.
    refused: Option<(Term, IncompleteLeader)>,
    out: Ready,
}

/// The writes handed to the disk, and the messages that wait for them.
#[derive(Clone, Debug, Default)]
struct Writes {
    last: WriteSeq,
    persisted: WriteSeq,
    /// The last write with a term and vote.
    hard_state: WriteSeq,
    /// True if the term or vote has changed since that write.
    hard_state_dirty: bool,
    /// The commit index that the caller was last asked to store.
    commit: Index,
    /// Ticks since the disk last answered, while it owes an answer.
    silent_ticks: u32,
    /// True from the moment at which an answer is long in coming until the disk has caught up with all writes.
    is_slow: bool,
    /// Messages that wait for a write, in the order of the writes.
    held: VecDeque<(WriteSeq, Envelope)>,
    /// Messages that wait only for the term to be durable.
    held_for_term: VecDeque<(WriteSeq, Envelope)>,
}

/// The entries that were handed out to be applied and are not reported as applied: each batch's last index
/// and bytes.
#[derive(Clone, Debug, Default)]
struct ApplyQueue {
    batches: VecDeque<(Index, u64)>,
    bytes: u64,
    reading: bool,
}

#[derive(Clone, Debug)]
struct Restoring {
    id: EntryId,
    leader: NodeId,
}

impl Core {
    pub(crate) fn new(config: Config, stored: Stored, committed: Index) -> Result<Self, ConfigError> {
        settings::check(&config)?;
        let earlier = match stored.hard_state.term {
            Term::ZERO => EarlierPromise::None,
            _ => EarlierPromise::Possible,
        };
        let told = stored.last.index;
        let was_member = stored.snapshot.configuration.is_member(config.id);
        let hard_state = stored.hard_state;
        let log = Log::new(stored, committed)?;
        Ok(Self {
            was_member: was_member
                || log
                    .committed_since(log.snapshot().id.index)
                    .any(|members| members.is_member(config.id)),
            requests: Requests::new(config.session),
            rng: Rng::new(config.seed),
            hard_state,
            promise: Promise::new(config.leases, earlier),
            transfer_backoff: TransferBackoff::new(config.election_ticks),
            without_space: BTreeSet::new(),
            silence_timeout: None,
            deferral: Deferral::Unused,
            election_hold: None,
            lost_leader: None,
            refused: None,
            told,
            writes: Writes {
                // The index at the start came from the disk, so it need not be stored again.
                commit: log.commit_index(),
                ..Writes::default()
            },
            log,
            log_bounds: LogBounds::default(),
            apply: ApplyQueue::default(),
            restoring: None,
            reading_for_fetch: false,
            announced: None,
            out: Ready::default(),
            config,
        })
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.id
    }

    pub(crate) fn term(&self) -> Term {
        self.hard_state.term
    }

    pub(crate) fn vote(&self) -> Option<NodeId> {
        self.hard_state.vote
    }

    pub(crate) fn configuration(&self) -> &Configuration {
        self.log.configuration()
    }

    /// True if this node votes in the current configuration.
    pub(crate) fn is_voter(&self) -> bool {
        self.configuration().is_voter(self.id())
    }

    /// The last reading of the clock; `None` before the first.
    pub(crate) fn now(&self) -> Option<Moment> {
        self.promise.now()
    }

    /// Counts a tick.
    pub(crate) fn on_tick(&mut self) {
        self.requests.on_tick(self.config.election_ticks);
        self.transfer_backoff.on_tick();
        self.deferral.on_tick();
        if let Some(timeout) = &mut self.silence_timeout {
            timeout.on_tick();
        }
        let due = self.writes.persisted < self.writes.last;
        self.writes.silent_ticks = if due {
            self.writes.silent_ticks.saturating_add(1)
        } else {
            0
        };
        self.writes.is_slow |= self.writes.silent_ticks > self.config.election_ticks / 4;
    }

    /// True while the disk is so slow that nobody is to wait for it who need not.
    pub(crate) fn disk_is_slow(&self) -> bool {
        self.writes.is_slow
    }

    /// The ticks for which the disk has owed an answer.
    pub(crate) fn disk_silent_ticks(&self) -> u32 {
        self.writes.silent_ticks
    }

    /// True if the disk has owed an answer for an election timeout.
    pub(crate) fn disk_is_stalled(&self) -> bool {
        self.writes.silent_ticks >= self.config.election_ticks
    }

    /// True unless `node` is known to be out of space.
    pub(crate) fn has_space(&self, node: NodeId) -> bool {
        !self.without_space.contains(&node)
    }

    /// True if this node may campaign now without a leader's request.
    pub(crate) fn is_free_to_campaign(&self) -> bool {
        self.may_campaign() && !self.promise.forbids(self.id()) && !self.deferral.is_waiting()
    }

    /// True if this node may campaign at all. A learner only listens, a witness has no data to lead with, and
    /// a node with a stalled disk cannot store its vote for itself. A removed node is silent, but only once
    /// its removal is committed: until then it may be the only node that has the entry with the removal
    /// (docs/internals/scenarios.md V17), or that entry may still be replaced.
    pub(crate) fn may_campaign(&self) -> bool {
        let me = self.id();
        self.config.kind == MemberKind::Full
            && !self.disk_is_stalled()
            && self.hold_allows_campaign()
            && self
                .log
                .live_configurations()
                .any(|configuration| configuration.is_voter(me))
    }

    /// The other members, ordered by id.
    pub(crate) fn peers(&self) -> Vec<NodeId> {
        let me = self.id();
        self.configuration()
            .members()
            .into_iter()
            .filter(|node| *node != me)
            .collect()
    }

    /// A random election timeout in ticks, so that two nodes seldom campaign at the same time (paper §5.2).
    pub(crate) fn draw_election_timeout(&mut self) -> u32 {
        let least = self.config.election_ticks;
        self.rng.between(least, least + least / 2)
    }

    /// A random number of ticks from `least` to `most`, both included.
    pub(crate) fn draw(&mut self, least: u32, most: u32) -> u32 {
        self.rng.between(least, most)
    }

    /// A random number of ticks to wait after pre-votes were denied, before asking again.
    pub(crate) fn draw_retry_timeout(&mut self) -> u32 {
        let most = self.config.election_ticks;
        self.rng.between(most / 4 + 1, most / 2 + 1)
    }

    /// Paper §5.4.1: true if a log that ends with `last` has all committed entries, as far as this node can
    /// tell. A log that ends before this node's commit index has lost some, whatever its last term.
    pub(crate) fn is_up_to_date(&self, last: EntryId) -> bool {
        last >= self.log.last() && last.index >= self.log.commit_index() && self.hold_allows_log(last)
    }

    /// Notes that the leader of this term lacks entries that are committed here.
    pub(crate) fn refuse(&mut self, lacking: IncompleteLeader) {
        self.refused = Some((self.term(), lacking));
        // The waiting messages are answers to that leader.
        self.writes.held.clear();
        self.writes.held_for_term.clear();
        self.event(Event::LeaderLacksCommitted(lacking));
    }

    /// True if `leader` leads this term and lacks entries that are committed here.
    pub(crate) fn refuses(&self, leader: NodeId) -> bool {
        self.refused
            .is_some_and(|(term, lacking)| term == self.term() && lacking.leader == leader)
    }

    /// The last leader that was refused; `None` once another leader's log agreed with this one.
    pub(crate) fn refused(&self) -> Option<IncompleteLeader> {
        self.refused.map(|(_, lacking)| lacking)
    }

    /// A leader's log agrees with this one, so an earlier refusal is over.
    pub(crate) fn clear_refusal(&mut self) {
        self.refused = None;
    }

    /// Moves to a higher term, in which this node has not voted yet (paper, figure 2).
    pub(crate) fn adopt_term(&mut self, term: Term) {
        assert!(
            term > self.term(),
            "{}: cannot advance from term {} to term {term}; the new term must be higher",
            self.id(),
            self.term()
        );
        self.hard_state = HardState { term, vote: None };
        // The leader of the new term has been told nothing yet.
        self.told = Index::ZERO;
        self.deferral = Deferral::Unused;
        self.writes.hard_state_dirty = true;
        // The waiting messages are for a leader or candidate of an earlier term. By the time the disk is
        // ready, a leader of the new term may have replaced the entries that they are about.
        self.writes.held.clear();
        self.writes.held_for_term.clear();
        self.requests.on_newer_term();
    }

    /// Notes that the leader of this term is told that the logs agree up to `match_index`.
    pub(crate) fn note_told(&mut self, match_index: Index) {
        self.told = self.told.max(match_index);
    }

    pub(crate) fn told(&self) -> Index {
        self.told
    }

    /// Drops the waiting messages about this node's log, since the log has changed.
    pub(crate) fn drop_held_acknowledgments(&mut self) {
        // Answers that wait for the term alone say nothing about the log, so they stay.
        self.writes.held.clear();
    }

    /// Gives this node's only vote of the term to `node`.
    pub(crate) fn vote_for(&mut self, node: NodeId) {
        let vote = self.hard_state.vote;
        assert!(
            vote.is_none_or(|other| other == node),
            "{}: cannot vote for {node} in term {}; already voted for {vote:?}",
            self.id(),
            self.term()
        );
        // A vote that is only repeated needs no second write.
        if vote.is_none() {
            self.hard_state.vote = Some(node);
            self.writes.hard_state_dirty = true;
        }
    }

    /// True if the term and the vote are on the disk.
    pub(crate) fn hard_state_is_durable(&self) -> bool {
        !self.writes.hard_state_dirty && self.writes.hard_state <= self.writes.persisted
    }

    pub(crate) fn event(&mut self, event: Event) {
        self.out.events.push(event);
    }

    /// Sends a message at once: a request, or an answer that need not be true after a restart.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        let envelope = self.envelope(to, message);
        self.out.send.push(envelope);
    }

    /// Sends a message once everything that this node has decided so far is on its disk. A crash must not
    /// undo what another node was told.
    pub(crate) fn send_when_durable(&mut self, to: NodeId, message: Message) {
        let envelope = self.envelope(to, message);
        let unwritten = self.writes.hard_state_dirty || self.log.has_unwritten();
        // The next write will have everything that no write has yet.
        let needed = if unwritten {
            self.writes.last.next()
        } else {
            self.writes.last
        };
        if needed <= self.writes.persisted {
            self.out.send.push(envelope);
        } else {
            hold(&mut self.writes.held, needed, envelope);
        }
    }

    /// Sends a message once this node's term is on its disk: for answers that say nothing about stored
    /// entries.
    pub(crate) fn send_when_term_durable(&mut self, to: NodeId, message: Message) {
        let envelope = self.envelope(to, message);
        let dirty = self.writes.hard_state_dirty;
        let needed = if dirty {
            self.writes.last.next()
        } else {
            self.writes.hard_state
        };
        if needed <= self.writes.persisted {
            self.out.send.push(envelope);
        } else {
            hold(&mut self.writes.held_for_term, needed, envelope);
        }
    }

    pub(crate) fn send_snapshot(&mut self, to: NodeId, kind: MemberKind) {
        let meta = self.log.snapshot().clone();
        let announcement = self.envelope(to, Message::InstallSnapshot(meta.clone()));
        self.event(Event::SnapshotNeeded { by: to });
        self.out.send_snapshots.push(SendSnapshot {
            kind,
            announcement,
            meta,
        });
    }

    pub(crate) fn read_log(&mut self, request: ReadLog) {
        self.out.read_log.push(request);
    }

    pub(crate) fn append(&mut self, payload: Payload) -> EntryId {
        self.log.append(self.hard_state.term, payload)
    }

    pub(crate) fn commit_to(&mut self, index: Index) {
        // This node can only turn out to be removed if a configuration is committed now.
        let undecided = self.log.configuration_index() > self.log.commit_index();
        let was_removed = undecided && self.is_removed();
        let before = self.log.commit_index();
        if self.log.commit_to(index) {
            self.event(Event::Committed {
                index: self.log.commit_index(),
            });
            self.requests.on_commit(self.log.commit_index());
            if undecided {
                // One step may commit both the addition and the removal of this node.
                self.was_member |= self
                    .log
                    .committed_since(before)
                    .any(|members| members.is_member(self.id()));
                self.note_removal(was_removed);
            }
        }
    }

    /// If this node has just been removed, resolves the requests whose outcome only members learn.
    fn note_removal(&mut self, was_removed: bool) {
        if !was_removed && self.is_removed() {
            let index = self.log.configuration_index();
            self.event(Event::Removed { index });
            self.requests.on_removed(self.log.commit_index());
        }
    }

    /// The highest index whose entry can no longer be matched with a waiting request. A removed node gets no
    /// more entries, so for it that is every index.
    pub(crate) fn settled_index(&self) -> Index {
        if self.is_removed() {
            Index(u64::MAX)
        } else {
            self.log.handed_index()
        }
    }

    /// True if this node was a member and is none any more, whatever happens to its log. A newcomer that does
    /// not know of its own addition yet was not a member.
    pub(crate) fn is_removed(&self) -> bool {
        self.was_member && !self.is_member_for_good()
    }

    /// True if this node is a member in the committed configuration or a later one.
    fn is_member_for_good(&self) -> bool {
        let me = self.id();
        self.log
            .live_configurations()
            .any(|configuration| configuration.is_member(me))
    }

    /// Replaces the log by a leader's snapshot, whose data is already on this node's disk.
    pub(crate) fn install(&mut self, leader: NodeId, meta: SnapshotMeta) {
        let id = meta.id;
        let was_removed = self.is_removed();
        self.was_member |= meta.configuration.is_member(self.id());
        self.log.reset(meta.clone());
        self.requests.on_snapshot(id);
        self.requests.on_commit(id.index);
        // Whatever is still being applied came before the snapshot, and no longer counts towards the limit.
        self.apply = ApplyQueue::default();
        self.restoring = Some(Restoring { id, leader });
        self.out.restore = Some(meta);
        self.event(Event::SnapshotInstalled { id });
        // Last, because it refuses the reads that still wait. Those for which the snapshot is enough are
        // ready by now.
        self.note_removal(was_removed);
    }

    /// The state machine has taken over a leader's snapshot. Returns that leader, or `None` if a newer
    /// snapshot is being restored.
    pub(crate) fn on_restored(&mut self, id: EntryId) -> Option<NodeId> {
        let restored = self.restoring.take_if(|restoring| restoring.id == id)?;
        self.log.on_applied(id.index);
        Some(restored.leader)
    }

    pub(crate) fn on_persisted(&mut self, seq: WriteSeq) {
        assert!(
            seq <= self.writes.last,
            "{}: write {seq} was reported as durable, but the last write issued is {}",
            self.id(),
            self.writes.last
        );
        self.writes.persisted = self.writes.persisted.max(seq);
        self.writes.silent_ticks = 0;
        self.writes.is_slow &= self.writes.persisted < self.writes.last;
        self.log.on_persisted(seq);
        release(&mut self.writes.held, seq, &mut self.out.send);
        release(&mut self.writes.held_for_term, seq, &mut self.out.send);
    }

    pub(crate) fn on_applied(&mut self, index: Index) {
        if self.restoring.is_some() {
            // The report is about entries before the snapshot, whose batches `install` has dropped.
            return;
        }
        self.log.on_applied(index);
        self.on_read_ahead(index);
    }

    pub(crate) fn on_read_ahead(&mut self, index: Index) {
        while let Some((_, bytes)) = self.apply.batches.pop_front_if(|(last, _)| *last <= index) {
            self.apply.bytes -= bytes;
        }
    }

    /// Hands out entries that were read from the disk to be applied; `None` if they were replaced meanwhile.
    pub(crate) fn on_apply_read(&mut self, entries: Option<Vec<Entry>>) {
        self.apply.reading = false;
        let next = self.log.handed_index().next();
        // `queue_apply` asks again for what is still missing.
        let Some(mut entries) = entries else { return };
        // A snapshot may have replaced some entries since they were asked for.
        let up_to = self.log.commit_index();
        entries.retain(|entry| entry.id.index >= next && entry.id.index <= up_to);
        let whole = entries.first().is_some_and(|first| first.id.index == next);
        if whole && self.restoring.is_none() && entries.iter().all(|entry| self.log.contains(entry.id)) {
            self.hand_out(entries.into());
        }
    }

    pub(crate) fn on_snapshot_saved(&mut self, meta: SnapshotMeta, keep_after: Option<Index>) {
        if self.log.on_snapshot_saved(meta) {
            self.compact(keep_after);
        }
    }

    /// Deletes the entries that the snapshot covers, except for some that followers a little behind will
    /// need.
    pub(crate) fn compact(&mut self, keep_after: Option<Index>) {
        let retained = self.config.limits.retained_entries;
        let up_to = Index(self.log.snapshot().id.index.0.saturating_sub(retained));
        let bounds = self.log_bounds;
        let up_to = up_to
            .min(bounds.keep_after.unwrap_or(up_to))
            .max(bounds.delete_through);
        // A follower that is being sent an older snapshot will need the entries after it
        // (docs/internals/scenarios.md V22).
        if let Some(base) = self
            .log
            .compact(keep_after.map_or(up_to, |index| up_to.min(index)))
        {
            self.out.compact = Some(base);
        }
    }

    /// Runs a handler that never changes the role.
    pub(crate) fn stay(&mut self, act: impl FnOnce(&mut Self)) -> Next {
        act(self);
        Next::Stay
    }

    /// The memory that this node uses in any role.
    pub(crate) fn load(&self) -> Load {
        Load {
            applying_bytes: self.apply.bytes,
            window_bytes: self.log.window_bytes(),
            ..Load::default()
        }
    }

    pub(crate) fn check(&self) {
        self.log.check();
        self.requests.check(self.log.handed_index());
        assert!(
            self.writes.persisted <= self.writes.last && self.writes.hard_state <= self.writes.last,
            "{}: the persisted or hard state write sequence number exceeds that of the last write issued",
            self.id()
        );
    }

    fn envelope(&self, to: NodeId, message: Message) -> Envelope {
        Envelope {
            group: self.config.group,
            from: self.id(),
            to,
            term: self.term(),
            message,
        }
    }
}

/// Keeps a message until the write `needed` is durable. If too many wait, the oldest is dropped, as a network
/// might.
fn hold(held: &mut VecDeque<(WriteSeq, Envelope)>, needed: WriteSeq, envelope: Envelope) {
    if held.len() >= MAX_HELD_MESSAGES {
        held.pop_front();
    }
    held.push_back((needed, envelope));
}

fn release(held: &mut VecDeque<(WriteSeq, Envelope)>, persisted: WriteSeq, send: &mut Vec<Envelope>) {
    while let Some((_, envelope)) = held.pop_front_if(|(needed, _)| *needed <= persisted) {
        send.push(envelope);
    }
}

/// More messages than ever wait for a disk that works. Most of those dropped were repeated answers.
const MAX_HELD_MESSAGES: usize = 4096;
