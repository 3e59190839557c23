//! One member of one group: it takes inputs, applies the rule about terms, and passes each input to its role.

mod terms;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::candidate::{Attempt, Candidate, PreCandidate};
use crate::core::Core;
use crate::entry::Entry;
use crate::event::{Event, StepDown};
use crate::follower::Follower;
use crate::invariants::View;
use crate::io::{
    Config, ConfigError, Input, LogReadError, Proposal, Purpose, ReadLog, Ready, Rejection, Stored,
    Transferee,
};
use crate::leader::Leader;
use crate::leader::lease::Promised;
use crate::leader::reads::refuse_read;
use crate::members::membership::{MemberKind, Precondition, Target};
use crate::message::{
    Campaign, Envelope, Forward, ForwardResponse, Forwarded, Message, ReadOutcome, Reconfigure,
    ReconfigureResponse,
};
use crate::snapshot::{LogBounds, SnapshotMeta};
use crate::status::{RoleKind, Status};
use crate::types::{EntryId, Index, Moment, NodeId, Term, Ticket};

/// A member of a Raft group. See the [crate documentation](crate) for how to drive a node.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) core: Core,
    pub(crate) role: Role,
}

/// The roles of the paper's figure 4, and the pre-candidate of thesis §9.6.
#[derive(Clone, Debug)]
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

/// The role that a handler asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The current one.
    Stay,
    /// A follower, of this leader if it is known.
    Follow(Option<NodeId>),
    /// A follower, after leading.
    StepDown(StepDown),
    /// A pre-candidate. [`Attempt`] tells a first try from later ones.
    PreCampaign(Attempt),
    /// A candidate that heard of no leader.
    Campaign,
    /// A candidate at the leader's request (thesis §3.10).
    Transfer,
    /// A leader.
    Lead,
}

impl Next {
    /// This answer, or that of `other` if this one changes nothing.
    pub(crate) fn or_else(self, other: impl FnOnce() -> Self) -> Self {
        if self == Self::Stay { other() } else { self }
    }
}

impl Node {
    /// Creates a node from its settings and persistent state. The node starts as a follower.
    ///
    /// # Errors
    /// Returns an error if `config` contains invalid timeouts or limits, or if `stored` is inconsistent.
    pub fn new(config: Config, stored: Stored) -> Result<Self, ConfigError> {
        Self::restarted(config, stored, Index::ZERO)
    }

    /// Creates a node like [`Self::new`], and also restores the commit index saved from [`Ready::committed`].
    ///
    /// Entries up to `committed` are applied without waiting for a leader and are never overwritten. If
    /// `committed` is beyond the end of the log, the last log index is used instead.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::new`].
    pub fn restarted(config: Config, stored: Stored, committed: Index) -> Result<Self, ConfigError> {
        let mut core = Core::new(config, stored, committed)?;
        let role = Role::Follower(Follower::new(&mut core, None));
        Ok(Self { core, role })
    }

    /// Stops counting the entries up to `index` against [`Limits::max_applying_bytes`](crate::Limits), although they
    /// are not applied. Use it if the state machine must see later entries before it can apply an earlier one.
    pub fn read_ahead(&mut self, index: Index) {
        self.core.on_read_ahead(index);
    }

    /// Processes one input. Call [`Self::ready`] afterward to collect the resulting work.
    ///
    /// This method runs in bounded time and performs no I/O.
    ///
    /// # Panics
    /// Panics if the caller violates the [`Input`] contract, for example by reporting a write that the node
    /// never issued. Messages from peers never cause a panic.
    pub fn step(&mut self, input: Input) {
        let next = match input {
            Input::Tick => self.on_tick(),
            Input::Now(moment) => self.core.stay(|core| core.promise.on_now(moment)),
            Input::ClockInDoubt => self.as_leader(|leader, _| {
                leader.lease.give_up();
                Next::Stay
            }),
            Input::Receive(envelope) => self.receive(envelope),
            Input::Propose(proposals) => self.propose(proposals),
            Input::Read { tickets, consistency } => self.read(tickets, consistency),
            Input::TransferLeadership { ticket, to } => self.transfer(ticket, to),
            Input::Reconfigure {
                ticket,
                target,
                precondition,
            } => self.reconfigure(ticket, target, precondition),
            Input::Persisted(seq) => {
                self.core.on_persisted(seq);
                self.on_persisted()
            }
            Input::Applied(index) => {
                self.core.on_applied(index);
                Next::Stay
            }
            Input::LogRead { request, entries } => self.on_log_read(request, entries),
            Input::SnapshotSaved(meta) => self.on_snapshot_saved(meta),
            Input::SnapshotSent(sent) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_snapshot_sent(sent);
                }
                Next::Stay
            }
            Input::PeerGone(peer) => self.on_peer_gone(peer),
            Input::Restored(id) => self.on_restored(id),
        };
        if next != Next::Stay {
            self.turn(next);
        }
    }

    /// Reports that the connection to `peer` is working but congested, because messages are queued behind
    /// large messages.
    ///
    /// If `peer` is the leader, this node postpones timing out the requests that it has forwarded. The report
    /// expires after one election timeout, so repeat the call while the congestion lasts.
    pub fn peer_is_busy(&mut self, peer: NodeId) {
        if let Role::Follower(follower) = &mut self.role {
            follower.on_peer_busy(&self.core, peer);
        }
    }

    /// Sets the members that are out of disk space, replacing the previous set.
    ///
    /// A leader that is out of space transfers leadership to a voter that has free space. When the leader
    /// selects a transfer target, free space takes precedence over leader priority. An inaccurate set does
    /// not affect safety.
    pub fn set_members_without_space(&mut self, members: impl IntoIterator<Item = NodeId>) {
        self.core.without_space = members.into_iter().collect();
    }

    /// Returns the next batch of work for the caller, or `None` if no work is pending.
    pub fn ready(&mut self) -> Option<Ready> {
        self.has_ready().then(|| std::mem::take(self.core.gather_ready()))
    }

    /// Like [`Self::ready`], but reuses the buffers in `ready` to avoid allocations.
    ///
    /// If work is pending, replaces the contents of `ready` and returns `true`. Otherwise, leaves `ready`
    /// unchanged and returns `false`.
    pub fn ready_into(&mut self, ready: &mut Ready) -> bool {
        let has_ready = self.has_ready();
        if has_ready {
            self.core.gather_ready().move_into(ready);
        }
        has_ready
    }

    /// Returns the node's current status, for monitoring and diagnostics.
    #[must_use]
    pub fn status(&self) -> Status {
        let log = &self.core.log;
        Status {
            id: self.core.id(),
            term: self.core.term(),
            role: self.role_kind(),
            leader: self.leader(),
            commit_index: log.commit_index(),
            applied_index: log.applied_index(),
            last: log.last(),
            durable_index: log.durable_index(),
            base: log.base(),
            snapshot: log.snapshot().id,
            configuration: Arc::clone(log.configuration()),
            configuration_index: log.configuration_index(),
            removed: self.core.is_removed(),
            refuses: self.core.refused(),
            progress: match &self.role {
                Role::Leader(leader) => leader.progress(self.core.config.election_ticks),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => BTreeMap::new(),
            },
            load: match &self.role {
                Role::Leader(leader) => leader.load(&self.core),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => self.core.load(),
            },
        }
    }

    /// Returns the highest log index known to be persisted on this node.
    #[must_use]
    #[inline]
    pub fn durable_index(&self) -> Index {
        self.core.log.durable_index()
    }

    /// Returns the state that [`crate::invariants::check_step`] compares before and after a step.
    #[must_use]
    pub fn view(&self) -> View {
        let log = &self.core.log;
        View {
            id: self.core.id(),
            term: self.core.term(),
            vote: self.core.vote(),
            role: self.role_kind(),
            leader: self.leader(),
            commit_index: log.commit_index(),
            applied_index: log.applied_index(),
            last: log.last(),
        }
    }

    /// Returns the expiration time of this node's leader lease on the local clock, or `None` if the node
    /// cannot currently serve lease-based reads.
    #[must_use]
    pub fn lease_until(&self) -> Option<Moment> {
        match &self.role {
            Role::Leader(leader) => leader.lease_until(&self.core),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the node's most recent lease promise (the period during which it votes for no node other than
    /// the leader), even if the promise has expired. Returns `None` if leader leases are disabled or no
    /// promise has been made.
    #[must_use]
    pub fn promised(&self) -> Option<Promised> {
        self.core.promise.made()
    }

    /// Returns the election timer as `(elapsed, timeout)` in ticks, or `None` if the node is the leader.
    #[must_use]
    pub fn election_timer(&self) -> Option<(u32, u32)> {
        match &self.role {
            Role::Follower(follower) => Some(follower.timer()),
            Role::PreCandidate(candidate) => Some(candidate.timer()),
            Role::Candidate(candidate) => Some(candidate.timer()),
            Role::Leader(_) => None,
        }
    }

    /// Returns the term of the entry at `index`, or `None` if `index` is beyond the end of the log or
    /// precedes the last compacted entry.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.core.log.term_at(index)
    }

    /// Checks the node's internal invariants. The cost is linear in the number of log entries in memory.
    ///
    /// # Panics
    /// Panics if an invariant is violated, which indicates a bug in this crate or in the caller.
    pub fn check(&self) {
        self.core.check();
        match &self.role {
            Role::Leader(leader) => leader.check(&self.core),
            Role::Follower(follower) => follower.check(&self.core),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }
    }

    fn has_ready(&mut self) -> bool {
        // Not in `step`: proposals that arrive together are to leave together.
        if let Role::Leader(leader) = &mut self.role {
            leader.replicate(&mut self.core);
        }
        self.core.has_ready()
    }

    fn role_kind(&self) -> RoleKind {
        match &self.role {
            Role::Follower(_) => RoleKind::Follower,
            Role::PreCandidate(_) => RoleKind::PreCandidate,
            Role::Candidate(_) => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader(),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.core.id()),
        }
    }

    /// Changes the role as a handler asked. Nothing else changes it.
    fn turn(&mut self, mut next: Next) {
        // A single voter wins its pre-vote at once, and goes on to campaign.
        while next != Next::Stay {
            self.resign(next);
            let core = &mut self.core;
            (self.role, next) = match next {
                Next::Stay => return,
                Next::Follow(leader) => (self.role.follow(core, leader), Next::Stay),
                Next::StepDown(_) => (self.role.follow(core, None), Next::Stay),
                Next::PreCampaign(attempt) => {
                    let candidate = PreCandidate::new(core, attempt);
                    let next = candidate.next(core);
                    (Role::PreCandidate(candidate), next)
                }
                Next::Campaign => (
                    Role::Candidate(Candidate::new(core, Campaign::Timeout)),
                    Next::Stay,
                ),
                Next::Transfer => (
                    Role::Candidate(Candidate::new(core, Campaign::Transfer)),
                    Next::Stay,
                ),
                Next::Lead => {
                    let leader = Leader::new(core, |node| self.role.has_vote_of(node));
                    (Role::Leader(Box::new(leader)), Next::Stay)
                }
            };
        }
    }

    fn resign(&mut self, next: Next) {
        if let Role::Leader(leader) = &mut self.role {
            // Only a newer term ends a leadership that does not end itself.
            let reason = if let Next::StepDown(reason) = next {
                reason
            } else {
                StepDown::HigherTerm
            };
            leader.resign(&mut self.core, reason);
        }
    }

    fn on_tick(&mut self) -> Next {
        self.core.on_tick();
        match &mut self.role {
            Role::Follower(follower) => follower.on_tick(&mut self.core),
            Role::PreCandidate(candidate) => candidate.on_tick(&self.core),
            Role::Candidate(candidate) => candidate.on_tick(&self.core),
            Role::Leader(leader) => leader.on_tick(&mut self.core),
        }
    }

    /// Passes a message to the handler of its type.
    fn deliver(&mut self, envelope: Envelope) -> Next {
        let from = envelope.from;
        if let Role::Leader(leader) = &mut self.role
            && envelope.message.is_from_follower()
        {
            leader.on_heard(from);
        }
        match envelope.message {
            Message::RequestPreVote(msg) => self.on_request_pre_vote(from, msg),
            Message::PreVoteResponse(msg) => self.on_pre_vote_response(from, msg),
            Message::FetchLog(prev) => self.on_fetch_log(from, prev),
            Message::LogSuffix(msg) => self.on_log_suffix(from, msg),
            Message::RequestVote(msg) => self.on_request_vote(from, msg),
            Message::VoteResponse(verdict) => self.on_vote_response(from, verdict),
            Message::AppendEntries(msg) => {
                self.as_follower(from, |f, core| f.on_append_entries(core, from, msg))
            }
            Message::Heartbeat(msg) => self.as_follower(from, |f, core| f.on_heartbeat(core, from, msg)),
            Message::Commit(index) => self.as_follower(from, |f, core| f.on_commit(core, from, index)),
            Message::InstallSnapshot(meta) => {
                self.as_follower(from, |f, core| f.on_install_snapshot(core, from, meta))
            }
            Message::TimeoutNow => self.as_follower(from, |f, core| f.on_timeout_now(core, from)),
            Message::AppendEntriesResponse(msg) => {
                self.as_leader(|leader, core| leader.on_append_response(core, from, msg))
            }
            Message::HeartbeatResponse(msg) => self.as_leader(|leader, core| {
                leader.on_heartbeat_response(core, from, msg);
                Next::Stay
            }),
            Message::Forward(msg) => self.on_forward(from, msg),
            Message::ForwardResponse(msg) => self.on_forward_response(msg),
            Message::ReadIndex(id) => match &mut self.role {
                Role::Leader(leader) => self.core.stay(|core| leader.on_read_index(core, from, id)),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                    self.core.stay(|core| refuse_read(core, from, id))
                }
            },
            Message::ReadIndexResponse(msg) => self.core.stay(|core| {
                // A removed node is sent no more entries, so it could wait for the index for ever.
                let outcome = if core.is_removed() {
                    ReadOutcome::Refused
                } else {
                    msg.outcome
                };
                let commit = core.log.commit_index();
                core.requests.on_read_index(msg.id, outcome, commit);
            }),
            Message::Reconfigure(msg) => self.on_reconfigure(from, *msg),
            Message::ReconfigureResponse(msg) => {
                let matched = self.core.settled_index();
                self.core
                    .stay(|core| core.requests.on_change_answered(msg, matched))
            }
            // The newer term that it reports was adopted before it came here.
            Message::StaleTerm => Next::Stay,
        }
    }

    /// A follower forwarded commands. A node that does not lead refuses them, but only if it cannot have led
    /// this term: the follower may then safely propose them again.
    fn on_forward(&mut self, from: NodeId, msg: Forward) -> Next {
        match &mut self.role {
            Role::Leader(leader) => leader.on_forward(&mut self.core, from, msg),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                // This node voted for itself, so it may have led this term and appended a copy of these
                // commands.
                if self.core.vote() != Some(self.core.id()) {
                    let outcome = Forwarded::Refused;
                    let answer = ForwardResponse {
                        session: msg.session,
                        seq: msg.seq,
                        outcome,
                    };
                    self.core.send(from, Message::ForwardResponse(answer));
                }
            }
        }
        Next::Stay
    }

    /// The leader said what it did with forwarded commands.
    fn on_forward_response(&mut self, msg: ForwardResponse) -> Next {
        let matched = self.core.settled_index();
        self.core
            .requests
            .on_forwarded(msg.session, msg.seq, msg.outcome, matched);
        Next::Stay
    }

    /// Handles a message of the leader of this term as its follower. A candidate gives up and follows (paper
    /// §5.2).
    fn as_follower(&mut self, from: NodeId, act: impl FnOnce(&mut Follower, &mut Core) -> Next) -> Next {
        if self.core.refuses(from) {
            return Next::Stay;
        }
        match &mut self.role {
            Role::Leader(_) => {
                // A term has one leader (paper §5.2), so some voter has forgotten its vote. This node follows
                // neither.
                self.core.event(Event::SecondLeader {
                    term: self.core.term(),
                    other: from,
                });
                return Next::Stay;
            }
            Role::PreCandidate(_) | Role::Candidate(_) => self.turn(Next::Follow(Some(from))),
            Role::Follower(_) => {}
        }
        match &mut self.role {
            Role::Follower(follower) => act(follower, &mut self.core),
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => Next::Stay,
        }
    }

    fn as_leader(&mut self, act: impl FnOnce(&mut Leader, &mut Core) -> Next) -> Next {
        match &mut self.role {
            Role::Leader(leader) => act(leader, &mut self.core),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => Next::Stay,
        }
    }

    /// Clients may propose commands at any node: the leader appends them, a follower forwards them.
    fn propose(&mut self, proposals: Vec<Proposal>) -> Next {
        if let Some(refusal) = self.refusal() {
            let tickets = proposals.into_iter().map(|proposal| proposal.ticket);
            self.core.requests.reject_all(tickets, refusal);
            return Next::Stay;
        }
        match &mut self.role {
            Role::Leader(leader) => leader.propose(&mut self.core, proposals),
            Role::Follower(follower) => follower.propose(&mut self.core, proposals),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                let tickets = proposals.into_iter().map(|proposal| proposal.ticket);
                self.core.requests.reject_all(tickets, Rejection::NoLeader);
            }
        }
        Next::Stay
    }

    /// The reason why this node can serve no request at all, if there is one.
    pub(crate) fn refusal(&self) -> Option<Rejection> {
        if self.core.config.kind == MemberKind::Witness {
            Some(Rejection::Witness)
        } else if self.cannot_learn_outcomes() {
            Some(Rejection::Removed)
        } else {
            None
        }
    }

    /// True if this node was removed and hears of no new entries. It could never learn the outcome of a
    /// request.
    fn cannot_learn_outcomes(&self) -> bool {
        self.core.is_removed() && self.role_kind() != RoleKind::Leader
    }

    fn transfer(&mut self, ticket: Ticket, to: Transferee) -> Next {
        let leader = self.leader();
        match &mut self.role {
            Role::Leader(role) => role.transfer(&mut self.core, ticket, to),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                self.core.requests.reject(ticket, Rejection::NotLeader { leader });
            }
        }
        Next::Stay
    }

    fn reconfigure(&mut self, ticket: Ticket, target: Target, when: Precondition) -> Next {
        let most = self.core.config.limits.max_change_bytes();
        let refusal = if self.cannot_learn_outcomes() {
            Some(Rejection::Removed)
        } else if target.weight() > most || when.weight() > most {
            Some(Rejection::TooLarge)
        } else {
            None
        };
        if let Some(refusal) = refusal {
            self.core.requests.reject(ticket, refusal);
            return Next::Stay;
        }
        match &mut self.role {
            Role::Leader(leader) => {
                leader.reconfigure(&mut self.core, ticket, target, &when);
                return leader.continue_change(&mut self.core);
            }
            Role::Follower(follower) => follower.reconfigure(&mut self.core, ticket, target, when),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.core.requests.reject(ticket, Rejection::NoLeader);
            }
        }
        Next::Stay
    }

    /// A follower forwarded a change of members. As with commands, a node that does not lead refuses only if
    /// it cannot have begun the change.
    fn on_reconfigure(&mut self, from: NodeId, msg: Reconfigure) -> Next {
        if let Role::Leader(leader) = &mut self.role {
            leader.on_reconfigure(&mut self.core, from, msg);
        } else if self.core.vote() != Some(self.core.id()) {
            let answer = ReconfigureResponse {
                session: msg.session,
                seq: msg.seq,
                outcome: Err(Rejection::NotLeader { leader: None }),
            };
            self.core.send(from, Message::ReconfigureResponse(answer));
        }
        Next::Stay
    }

    /// A write is durable. It may contain a candidate's vote for itself or a leader's own copy of an entry,
    /// and both count only now.
    fn on_persisted(&mut self) -> Next {
        match &mut self.role {
            Role::Candidate(candidate) => candidate.on_persisted(&self.core),
            Role::Leader(leader) => leader.on_persisted(&mut self.core),
            Role::Follower(_) | Role::PreCandidate(_) => Next::Stay,
        }
    }

    /// The caller has read entries from the log, for one of three purposes.
    fn on_log_read(&mut self, request: ReadLog, entries: Result<Vec<Entry>, LogReadError>) -> Next {
        match request.purpose {
            Purpose::Apply => self.core.on_apply_read(entries.ok()),
            Purpose::Supply(to) => self.on_supply_read(to, request, entries),
            Purpose::Replicate(to) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_log_read(&mut self.core, to, request, entries);
                }
            }
        }
        Next::Stay
    }

    /// This node has saved a snapshot of its state machine, so the log before it can be deleted (paper §7).
    fn on_snapshot_saved(&mut self, meta: SnapshotMeta) -> Next {
        assert!(
            !meta.configuration.is_unknown(),
            "{}: snapshot {} has no membership configuration, so no peer could install it; the caller \
             must not save a snapshot before the node has received the membership",
            self.core.id(),
            meta.id
        );
        if let Role::Leader(leader) = &mut self.role {
            leader.on_snapshot_saved();
        }
        self.core.on_snapshot_saved(meta, self.keep_after());
        Next::Stay
    }

    /// The index after which a follower that is being sent a snapshot will need the log.
    fn keep_after(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => leader.keep_after(&self.core),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Sets the log retention bounds and compacts any entries that no longer need to be retained.
    pub fn bound_log(&mut self, bounds: LogBounds) {
        self.core.log_bounds = bounds;
        self.core.compact(self.keep_after());
    }

    /// The state machine has taken over a leader's snapshot. Only now is that leader told
    /// (docs/internals/scenarios.md S30).
    fn on_restored(&mut self, id: EntryId) -> Next {
        if let Some(leader) = self.core.on_restored(id)
            && let Role::Follower(follower) = &mut self.role
        {
            follower.on_restored(&mut self.core, leader, id);
        }
        Next::Stay
    }
}

impl Role {
    fn has_vote_of(&self, node: NodeId) -> bool {
        matches!(self, Self::Candidate(candidate) if candidate.has_vote_of(node))
    }

    fn follow(&self, core: &mut Core, leader: Option<NodeId>) -> Self {
        Self::Follower(match (self, leader) {
            (Self::Follower(follower), None) => follower.in_newer_term(core),
            _ => Follower::new(core, leader),
        })
    }
}
