//! A leader: it appends, commits and confirms reads. In modules of their own: `leadership_transfer` passes the
//! leadership on, `change` changes the members, `replicate` sends the log to followers, `reads` serves reads.
//!
//! - It only appends to its log, and never changes or deletes an entry (paper, figure 3).
//! - It counts copies only of entries of its own term. Entries before those are committed with them (§5.4.2).
//! - Handlers only note what has changed. [`Leader::replicate`] runs once per `Ready` and sends each follower
//!   what it is due, so proposals that arrive together leave together.

pub(crate) mod admission;
pub(crate) mod auto_transfer;
pub(crate) mod change;
pub(crate) mod leadership_transfer;
pub(crate) mod lease;
pub(crate) mod progress;
pub(crate) mod reads;
pub(crate) mod replicate;
mod stall_probe;
mod witnesses;

use std::collections::BTreeMap;

use crate::core::Core;
use crate::entry::{Entry, Payload, command_weight};
use crate::event::{Event, StepDown};
use crate::io::{Delivery, LogReadError, Proposal, ReadLog, Rejection, SnapshotSent};
use crate::leader::admission::{AcceptedForwards, Uncommitted};
use crate::leader::change::RemovedMembers;
use crate::leader::leadership_transfer::LeadershipTransfer;
use crate::leader::lease::Lease;
use crate::leader::progress::Progress;
use crate::leader::reads::{ReadQueue, Reader, refuse_read};
use crate::leader::replicate::{Replica, compare, send_append, send_entries, tell_commit};
use crate::leader::stall_probe::StallProbe;
use crate::members::membership::MemberKind;
use crate::message::{
    AppendEntriesResponse, Forward, ForwardResponse, Forwarded, Heartbeat, HeartbeatResponse, Message,
};
use crate::node::Next;
use crate::status::{Load, PeerStatus};
use crate::types::{EntryId, Index, NodeId, Round, Session, Term};

/// The leader of a term.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    /// The term it was elected for. When it resigns, the node's own term may already be higher.
    term: Term,
    /// Its knowledge of every other member, and of removed members that are still sent the log.
    pub(crate) progress: BTreeMap<NodeId, Progress>,
    pub(crate) removed_members: RemovedMembers,
    heartbeat_elapsed: u32,
    pub(crate) round: Round,
    pub(crate) reads: ReadQueue,
    pub(crate) lease: Lease,
    uncommitted: Uncommitted,
    /// The forwards taken from each node that is or was a member during this leadership. A node that is
    /// removed and added again must not have an old forward taken twice.
    forwards: BTreeMap<NodeId, AcceptedForwards>,
    pub(crate) handover: Option<LeadershipTransfer>,
    stall_probe: StallProbe,
}

impl Leader {
    /// Starts a leadership. `has_voted` is true for the nodes whose votes elected this leader.
    pub(crate) fn new(core: &mut Core, has_voted: impl Fn(NodeId) -> bool) -> Self {
        core.event(Event::BecameLeader { term: core.term() });
        core.requests.on_leader(core.id());
        let last = core.log.last().index;
        let progress = core
            .peers()
            .into_iter()
            .map(|peer| {
                if has_voted(peer) && core.configuration().kind(peer) == MemberKind::Full {
                    (peer, Progress::pipelined(last))
                } else {
                    (peer, Progress::new(last))
                }
            })
            .collect();
        // Thesis §3.6.2 and §6.4: only with an entry of this term can earlier ones be committed, and reads be
        // served.
        core.append(Payload::Noop);
        core.transfer_backoff.on_elected();
        let mut leader = Self {
            term: core.term(),
            progress,
            heartbeat_elapsed: 0,
            round: Round(0),
            reads: ReadQueue::default(),
            lease: Lease::default(),
            uncommitted: Uncommitted::default(),
            forwards: BTreeMap::new(),
            removed_members: RemovedMembers::new(),
            handover: None,
            stall_probe: StallProbe::default(),
        };
        if let Some(lost) = core.lost_leader {
            // Otherwise witnesses would be sent nothing for an election timeout: see `witness_limit`.
            leader.on_peer_gone(lost);
        }
        // All committed entries are in this log, though after a restart nobody may know how many there are.
        leader.watch_newcomers(core, core.log.last().index);
        leader.begin_lease_round(core);
        leader.send_heartbeats(core);
        leader
    }

    /// Thesis §6.2: a leader without a quorum can commit nothing, so it steps down and its clients look for
    /// another. Otherwise its heartbeats keep the followers from campaigning.
    pub(crate) fn on_tick(&mut self, core: &mut Core) -> Next {
        self.progress.values_mut().for_each(Progress::on_tick);
        if !self.has_active_quorum(core) {
            return Next::StepDown(StepDown::LostQuorum);
        }
        self.expire_removed_members(core);
        self.heartbeat_elapsed += 1;
        if self.heartbeat_elapsed >= core.config.heartbeat_ticks {
            // Heartbeats for reads do not reset the count: under steady reads the regular ones would never be
            // due.
            self.heartbeat_elapsed = 0;
            self.progress.values_mut().for_each(Progress::expect_answer);
            self.begin_lease_round(core);
            self.send_heartbeats(core);
        }
        self.tick_leadership_transfer(core)
            .or_else(|| self.tick_auto_transfer(core))
            .or_else(|| self.continue_change(core))
    }

    /// Any message of a follower shows that it is alive, whatever it says (docs/internals/scenarios.md V8).
    pub(crate) fn on_heard(&mut self, from: NodeId) {
        if let Some(progress) = self.progress.get_mut(&from) {
            progress.on_heard();
        }
    }

    pub(crate) fn on_peer_gone(&mut self, peer: NodeId) {
        if let Some(progress) = self.progress.get_mut(&peer) {
            progress.on_gone();
        }
    }

    /// Notes that clients of `peer` wait until it has applied the entry at `index`.
    fn note_awaited(&mut self, peer: NodeId, index: Index) {
        if let Some(progress) = self.progress.get_mut(&peer) {
            progress.note_awaited(index);
        }
    }

    /// Appends commands of this node's clients. They are answered once they are committed.
    pub(crate) fn propose(&mut self, core: &mut Core, mut proposals: Vec<Proposal>) {
        let mut uncommitted = self.uncommitted.bytes();
        proposals.retain(|proposal| {
            let bytes = proposal.command.len() as u64;
            let too_large = bytes > core.config.limits.max_command_bytes;
            let refusal = too_large.then_some(Rejection::TooLarge);
            if let Some(rejection) = refusal.or_else(|| self.refusal(core, uncommitted, bytes)) {
                core.requests.reject(proposal.ticket, rejection);
                return false;
            }
            uncommitted += command_weight(&proposal.command);
            true
        });
        let first = EntryId::new(core.log.last().index.next(), core.term());
        core.requests
            .all_appended(proposals.iter().map(|proposal| proposal.ticket), first);
        self.uncommitted.extend(
            first.index,
            proposals.iter().map(|proposal| command_weight(&proposal.command)),
        );
        let commands = proposals.into_iter().map(|proposal| proposal.command);
        core.log.append_commands(first.term, commands);
    }

    /// Appends commands that a follower forwarded, at most once however often the message arrives.
    pub(crate) fn on_forward(&mut self, core: &mut Core, from: NodeId, msg: Forward) {
        if !self.take_forward(core, from, msg.session, msg.seq) {
            return;
        }
        let bytes = msg.commands.iter().map(|command| command.len() as u64).sum();
        let outcome = match self.refusal(core, self.uncommitted.bytes(), bytes) {
            // Followers check sizes by their own limits, so the protocol has no answer for a command that is
            // too large.
            Some(Rejection::Overloaded | Rejection::TooLarge) => Forwarded::Overloaded,
            Some(_) => Forwarded::Refused,
            None => {
                let first = core.log.last().index.next();
                self.uncommitted
                    .extend(first, msg.commands.iter().map(command_weight));
                core.log.append_commands(core.term(), msg.commands.into_iter());
                self.note_awaited(from, core.log.last().index);
                Forwarded::Appended { first }
            }
        };
        let answer = ForwardResponse {
            session: msg.session,
            seq: msg.seq,
            outcome,
        };
        core.send(from, Message::ForwardResponse(answer));
    }

    /// Paper §5.3: the follower has stored the entries, or its log differs from this one before them.
    pub(crate) fn on_append_response(
        &mut self,
        core: &mut Core,
        from: NodeId,
        msg: AppendEntriesResponse,
    ) -> Next {
        match msg {
            AppendEntriesResponse::Accepted { match_index } => self.on_accepted(core, from, match_index),
            AppendEntriesResponse::Rejected { prev, hint } => {
                self.on_rejected(core, from, prev, hint);
                Next::Stay
            }
        }
    }

    /// Thesis §6.4: the follower still accepts this leader, which confirms reads and extends the lease. The
    /// answer also reveals appends that were lost, since the follower would have acknowledged them by now.
    pub(crate) fn on_heartbeat_response(&mut self, core: &mut Core, from: NodeId, msg: HeartbeatResponse) {
        let Some(progress) = self.progress.get_mut(&from) else {
            return;
        };
        if msg.round > self.round {
            core.event(Event::Ignored {
                from,
                what: "response to a heartbeat that was never sent",
            });
            return;
        }
        let seems_lost = progress.on_heartbeat_response(msg.round, msg.verified);
        if progress.is_replicating() {
            // Either an append was lost, or the follower restarted and no longer knows how far the logs
            // agree.
            let match_index = progress.match_index();
            let doubtful = match seems_lost {
                true => Some(progress.next_index().prev()),
                false => Some(match_index).filter(|index| msg.verified < *index),
            };
            if let Some(index) = doubtful
                && !compare(core, from, index)
            {
                // The entry was compacted. Probing will find that the follower needs a snapshot.
                progress.probe(match_index.next());
            }
        }
        self.on_rounds_answered(core);
    }

    /// Thesis §10.2.1: the leader sends entries while it writes them, and counts its own copy only once that
    /// is on its disk.
    pub(crate) fn on_persisted(&mut self, core: &mut Core) -> Next {
        self.stall_probe.end();
        self.free_uncommitted(core);
        self.advance_commit(core);
        self.continue_change(core)
    }

    /// The caller has read entries for a follower. They are sent if they still are what it needs next.
    pub(crate) fn on_log_read(
        &mut self,
        core: &mut Core,
        to: NodeId,
        request: ReadLog,
        entries: Result<Vec<Entry>, LogReadError>,
    ) {
        // A full voter may have returned during the read. `replicate` then starts again with the lower limit.
        let is_withheld = self.is_withheld_from(core, to, request.to);
        let Some(progress) = self
            .progress
            .get_mut(&to)
            .filter(|progress| progress.is_reading())
        else {
            return;
        };
        progress.set_reading(false);
        if is_withheld || request.from != progress.next_index() {
            return;
        }
        match entries {
            // The log was compacted meanwhile. The next attempt will find that the follower needs a snapshot.
            Err(LogReadError::Gone) => progress.pause_probe(),
            Ok(entries) => {
                let ours = entries.iter().all(|entry| core.log.contains(entry.id));
                if ours && progress.wants_append(core.log.last().index, core.config.limits.max_inflight_bytes)
                {
                    let kind = kind_of(core, &self.removed_members, to);
                    let last = core.log.last().index;
                    send_entries(core, Replica { peer: to, kind, last }, progress, entries.into());
                }
            }
        }
    }

    /// The sending of a snapshot has ended. Reports about another snapshot or an earlier term are ignored.
    pub(crate) fn on_snapshot_sent(&mut self, sent: SnapshotSent) {
        let Some(progress) = self
            .progress
            .get_mut(&sent.to)
            .filter(|progress| progress.snapshot_id() == Some(sent.id) && sent.term == self.term)
        else {
            return;
        };
        match sent.outcome {
            Delivery::Delivered => progress.on_snapshot_delivered(),
            Delivery::Failed => progress.pause_probe(),
        }
    }

    /// The lowest index after which a follower will need the log, because it gets or has just got a snapshot
    /// (docs/internals/scenarios.md V22).
    pub(crate) fn keep_after(&self, core: &Core) -> Option<Index> {
        let needed = |progress: &Progress| progress.needs_log_after(core.config.election_ticks);
        self.progress.values().filter_map(needed).min()
    }

    pub(crate) fn on_snapshot_saved(&mut self) {
        self.progress.values_mut().for_each(Progress::on_snapshot_saved);
    }

    /// Sends each follower the entries and the commit index that it is due.
    pub(crate) fn replicate(&mut self, core: &mut Core) {
        self.begin_read_round(core);
        let last = core.log.last().index;
        let witness_last = self.witness_limit(core).unwrap_or(last);
        let max_inflight = core.config.limits.max_inflight_bytes;
        for (peer, progress) in &mut self.progress {
            let (kind, last) = match kind_of(core, &self.removed_members, *peer) {
                MemberKind::Full => (MemberKind::Full, last),
                MemberKind::Witness => (MemberKind::Witness, witness_last),
            };
            let replica = Replica {
                peer: *peer,
                kind,
                last,
            };
            while progress.wants_append(last, max_inflight) && send_append(core, replica, progress) {}
            tell_commit(core, *peer, progress);
        }
    }

    /// Ends this leadership and refuses the reads that wait for it, so that nobody waits in vain.
    pub(crate) fn resign(&mut self, core: &mut Core, reason: StepDown) {
        core.event(Event::SteppedDown {
            term: self.term,
            reason,
        });
        for reader in self.reads.drain() {
            match reader {
                Reader::Client(ticket) => core
                    .requests
                    .reject(ticket, Rejection::NotLeader { leader: None }),
                Reader::Peer(peer, id) => refuse_read(core, peer, id),
            }
        }
    }

    pub(crate) fn progress(&self, election_ticks: u32) -> BTreeMap<NodeId, PeerStatus> {
        self.progress
            .iter()
            .map(|(peer, progress)| (*peer, progress.status(election_ticks)))
            .collect()
    }

    /// The memory that the node uses while it leads.
    pub(crate) fn load(&self, core: &Core) -> Load {
        let inflight = self.progress.values().map(Progress::inflight_bytes);
        Load {
            uncommitted_bytes: self.uncommitted.bytes(),
            inflight_bytes: inflight.max().unwrap_or(0),
            pending_reads: self.reads.len(),
            ..core.load()
        }
    }

    pub(crate) fn check(&self, core: &Core) {
        for progress in self.progress.values() {
            progress.check(core.log.last().index);
        }
        self.uncommitted.check();
    }

    /// Paper §5.3: one more copy of the entries up to `match_index`, which may complete a quorum.
    fn on_accepted(&mut self, core: &mut Core, from: NodeId, match_index: Index) -> Next {
        let Some(progress) = self.progress.get_mut(&from) else {
            return Next::Stay;
        };
        if match_index > core.log.last().index {
            let what = "acknowledgment of entries that were never sent";
            if progress.on_contradiction() {
                core.event(Event::Ignored { from, what });
            }
            return Next::Stay;
        }
        if !progress.on_accepted(match_index, core.log.base().index) {
            return Next::Stay;
        }
        self.advance_commit(core);
        self.note_catching_up(core, from);
        self.continue_leadership_transfer(core)
            .or_else(|| self.continue_change(core))
    }

    /// Paper §5.3: the logs differ before the entries that were sent, so the leader goes back. With the
    /// follower's `hint` it skips a whole term at a time.
    fn on_rejected(&mut self, core: &mut Core, from: NodeId, prev: EntryId, hint: EntryId) {
        let Some(progress) = self.progress.get_mut(&from) else {
            return;
        };
        if prev.index <= progress.match_index() {
            // A late answer, or a follower whose disk has lost what it acknowledged. `match_index` never goes
            // back.
            let what = "the sender rejected entries that it previously acknowledged";
            if progress.on_contradiction() {
                core.event(Event::Ignored { from, what });
            }
            return;
        }
        // If the hint precedes this log, the follower needs a snapshot, and another probe would only be rejected.
        let agree = core.log.last_id_not_after(hint).index.min(hint.index);
        progress.on_rejected(prev.index, agree);
    }

    /// Paper §5.3 and §5.4.2: commits up to the last entry that a quorum has stored, if that one is of this
    /// term. An entry of an earlier term could still be overwritten (figure 8).
    fn advance_commit(&mut self, core: &mut Core) {
        if core.log.commit_index() == core.log.last().index {
            return;
        }
        let me = core.id();
        let reached = |node| {
            if node == me {
                core.log.durable_index()
            } else {
                self.progress
                    .get(&node)
                    .map_or(Index::ZERO, Progress::match_index)
            }
        };
        // Thesis §4.2.2: a leader that is not in the new configuration does not count itself.
        let index = core.configuration().quorum_index(reached);
        if index > core.log.commit_index() && core.log.term_at(index) == Some(core.term()) {
            core.commit_to(index);
            self.free_uncommitted(core);
        }
    }

    /// Ends the accounting of entries that are committed and on this leader's own disk.
    fn free_uncommitted(&mut self, core: &Core) {
        self.uncommitted
            .free_to(core.log.commit_index().min(core.log.durable_index()));
    }

    pub(crate) fn append(&mut self, core: &mut Core, payload: Payload) -> EntryId {
        // The log gives the entry its id, which makes no difference to its weight.
        let entry = Entry {
            id: EntryId::ZERO,
            payload,
        };
        let weight = entry.weight();
        let id = core.append(entry.payload);
        self.uncommitted.extend(id.index, [weight].into_iter());
        id
    }

    /// The reason why commands of `bytes` in total cannot be accepted on top of `uncommitted` bytes, if there is one.
    fn refusal(&self, core: &Core, uncommitted: u64, bytes: u64) -> Option<Rejection> {
        let limits = &core.config.limits;
        if self.handover.is_some() {
            Some(Rejection::Transferring)
        } else if bytes > limits.max_command_bytes.max(limits.max_message_bytes) {
            // A forward has several commands, as many as fit into a message.
            Some(Rejection::TooLarge)
        } else if uncommitted > 0 && uncommitted + bytes > limits.max_uncommitted_bytes {
            // With nothing else uncommitted, a command is taken whatever its size: otherwise it never could
            // be.
            Some(Rejection::Overloaded)
        } else {
            None
        }
    }

    /// True if a forward comes from a member and is new. A node that is no member gets no answer: an earlier
    /// copy of its message may have been accepted while it was one, so a refusal could be wrong.
    pub(crate) fn take_forward(&mut self, core: &mut Core, from: NodeId, session: Session, seq: u64) -> bool {
        if !self.progress.contains_key(&from) {
            let what = "request forwarded by a node that is not a member";
            core.event(Event::Ignored { from, what });
            return false;
        }
        let known = self
            .forwards
            .entry(from)
            .or_insert_with(|| AcceptedForwards::new(session));
        known.take(session, seq)
    }

    pub(crate) fn send_heartbeats(&mut self, core: &mut Core) {
        for (peer, progress) in &mut self.progress {
            // Beyond `match_index` a follower may hold entries of another leader, and must not commit them
            // (docs/internals/scenarios.md S19c).
            let commit = core.log.commit_index().min(progress.match_index());
            progress.note_told_commit(commit);
            core.send(
                *peer,
                Message::Heartbeat(Heartbeat {
                    commit,
                    round: self.round,
                }),
            );
        }
    }

    /// Thesis §6.2: true if a quorum, with this leader, was heard of within an election timeout.
    fn has_active_quorum(&self, core: &Core) -> bool {
        let (me, election_ticks) = (core.id(), core.config.election_ticks);
        core.configuration().has_quorum(|node| {
            node == me
                || self
                    .progress
                    .get(&node)
                    .is_some_and(|progress| progress.is_active(election_ticks))
        })
    }
}

/// The kind of `peer`, which is a member or was removed recently.
fn kind_of(core: &Core, removed_members: &RemovedMembers, peer: NodeId) -> MemberKind {
    let departure = removed_members.get(&peer);
    departure.map_or_else(|| core.configuration().kind(peer), |departure| departure.kind)
}
