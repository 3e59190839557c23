//! A follower: it takes entries from its leader, and campaigns when it hears of no leader (paper §5.2).
//!
//! - It puts its own campaign off only when it hears from the leader of its term, or grants a vote.
//! - It commits what its leader has committed, as far as it has compared its log with the leader's.
//! - It does not follow a leader that lacks entries committed here. It sends that leader no answers and keeps
//!   its log.

use crate::candidate::deferral::Deferral;
use crate::candidate::failover::Failover;
use crate::core::Core;
use crate::event::Event;
use crate::io::{Proposal, Rejection};
use crate::log::Splice;
use crate::members::membership::{MemberKind, Precondition, Target};
use crate::message::{
    AppendEntries, AppendEntriesResponse, Forward, Heartbeat, HeartbeatResponse, Message, Reconfigure,
    RequestPreVote,
};
use crate::node::Next;
use crate::snapshot::SnapshotMeta;
use crate::status::IncompleteLeader;
use crate::types::{EntryId, Index, NodeId, Round, Ticket};

/// A follower of a leader, or a node that waits for one.
#[derive(Clone, Debug)]
pub(crate) struct Follower {
    leader: Option<NodeId>,
    /// Ticks since it heard from the leader or granted a vote.
    elapsed: u32,
    /// Ticks after which it campaigns.
    timeout: u32,
    /// The highest index at which its log is known to agree with this leader's. At first that is the commit
    /// index, since every later leader has all committed entries (§3.6.3).
    verified: Index,
    /// True if an event has reported that its log lacks entries which it acknowledged.
    lost_entries: bool,
    /// Ticks for which a request to the leader, or its answer, may still wait behind other messages.
    busy_ticks: u32,
    failover: Failover,
}

impl Follower {
    pub(crate) fn new(core: &mut Core, leader: Option<NodeId>) -> Self {
        note_following(core, leader);
        if let Some(leader) = leader {
            core.requests.on_leader(leader);
        }
        Self {
            leader,
            elapsed: 0,
            timeout: core.draw_election_timeout(),
            verified: core.log.commit_index(),
            lost_entries: false,
            busy_ticks: 0,
            failover: Failover::default(),
        }
    }

    /// Panics if an entry was committed that was not compared with the leader's log: what follows `verified`
    /// may be entries of an earlier leader (docs/internals/scenarios.md S19c).
    pub(crate) fn check(&self, core: &Core) {
        let (verified, commit) = (self.verified, core.log.commit_index());
        assert!(
            commit <= verified,
            "{}: commit index {commit} in term {} is beyond the last index known to match the leader's \
             log ({verified})",
            core.id(),
            core.term()
        );
    }

    /// The same follower in a newer term without a leader. Its election timeout keeps running: a candidate
    /// that cannot win must not hold up one that can.
    pub(crate) fn in_newer_term(&self, core: &mut Core) -> Self {
        note_following(core, None);
        Self {
            leader: None,
            verified: core.log.commit_index(),
            lost_entries: false,
            ..*self
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The ticks that it has waited, and those after which it campaigns.
    pub(crate) fn timer(&self) -> (u32, u32) {
        (self.elapsed, self.timeout)
    }

    /// True if it heard of a leader so recently that no other should be elected (thesis §4.2.3).
    pub(crate) fn protects_leader(&self, core: &Core) -> bool {
        self.leader.is_some() && self.elapsed < core.config.election_ticks
    }

    /// Paper §5.2: a follower that hears of no leader for a random time campaigns.
    pub(crate) fn on_tick(&mut self, core: &mut Core) -> Next {
        // `elapsed` is 0 only if the leader was heard of since the last tick.
        if let Some(leader) = self.leader.filter(|_| self.elapsed == 0) {
            self.ask_after_forwards(core, leader);
        }
        self.busy_ticks = self.busy_ticks.saturating_sub(1);
        self.elapsed += 1;
        if let Some(leader) = self.leader {
            self.judge_silence(core, leader);
        }
        if let Some(leader) = self.leader.filter(|_| self.protects_leader(core)) {
            for id in core.requests.reads_to_repeat(core.config.election_ticks) {
                core.send(leader, Message::ReadIndex(id));
            }
        }
        if self.elapsed >= self.timeout && self.leader.is_some() && !core.may_campaign() {
            // This node leaves the election to the others. Meanwhile it refuses requests, since the old
            // leader may be gone.
            self.leader = None;
            note_following(core, None);
        }
        // A committed entry that waits to be handed out may still tell the outcome of a change.
        let has_seen_all_commits = core.log.handed_index() >= core.log.commit_index();
        if self.leader.is_none() && core.is_removed() && has_seen_all_commits {
            core.requests.on_removed_without_leader();
        }
        self.campaign_if_due(core)
    }

    /// Takes `leader` for gone if it has been silent for longer than this node has learned to expect.
    fn judge_silence(&mut self, core: &mut Core, leader: NodeId) {
        let ticks = self.elapsed;
        if ticks >= core.config.election_ticks {
            core.note_lost_leader(leader);
        } else if let Some(timeout) = &mut core.silence_timeout
            && ticks >= timeout.ticks()
        {
            timeout.on_suspicion(leader, ticks);
            core.event(Event::LeaderSilent { leader, ticks });
            self.await_turn(core, leader);
        }
    }

    /// Stops following the leader `gone`, and shortens the timeout to this node's turn among the followers.
    fn await_turn(&mut self, core: &mut Core, gone: NodeId) {
        self.leader = None;
        core.note_lost_leader(gone);
        let turn = self.failover.begin(core, gone);
        self.timeout = self.timeout.min(self.elapsed.saturating_add(turn));
    }

    /// Messages to or from `peer` are slow in arriving. If it is the leader, its answers are late and not lost.
    pub(crate) fn on_peer_busy(&mut self, core: &Core, peer: NodeId) {
        if self.leader == Some(peer) {
            self.busy_ticks = core.config.election_ticks;
        }
    }

    /// Asks the leader about forwards that it has not answered. It was heard of since the last tick, so it is
    /// alive.
    fn ask_after_forwards(&self, core: &mut Core, leader: NodeId) {
        let (term, config) = (core.term(), &core.config);
        if self.busy_ticks == 0 {
            core.requests.on_leader_heard(term, config.election_ticks);
        }
        if let Some((session, seq)) = core.requests.ask_after_forwards(term, config.heartbeat_ticks) {
            let commands = Vec::new();
            core.send(
                leader,
                Message::Forward(Forward {
                    session,
                    seq,
                    commands,
                }),
            );
        }
    }

    fn campaign_if_due(&self, core: &Core) -> Next {
        if self.elapsed >= self.timeout && core.is_free_to_campaign() {
            Next::PreCampaign(self.failover.attempt())
        } else {
            Next::Stay
        }
    }

    /// The candidate that got the vote may win, so this node gives it time before it campaigns itself (paper
    /// §5.2).
    pub(crate) fn on_vote_granted(&mut self, core: &mut Core) {
        self.restart_election_timeout(core);
    }

    /// This node denied a pre-vote because it hears from its leader. `failover` may grant it later.
    pub(crate) fn on_pre_vote_denied_for_leader(&mut self, from: NodeId, ask: RequestPreVote) {
        self.failover.on_denied(from, ask);
    }

    /// This node denied a pre-vote because its own log is more up to date. If it waits for its turn to follow
    /// a dead leader, the turn comes sooner: the node that asked cannot win.
    pub(crate) fn on_pre_vote_denied_for_log(&mut self, core: &mut Core) -> Next {
        match self.failover.ticks_gained_by_denial(core) {
            0 => Next::Stay,
            earlier => {
                self.timeout = self.timeout.saturating_sub(earlier);
                self.campaign_if_due(core)
            }
        }
    }

    /// The process of `peer` has ended. If it was the leader, this node campaigns when its turn comes.
    pub(crate) fn on_peer_gone(&mut self, core: &mut Core, peer: NodeId) -> Next {
        if self.leader != Some(peer) {
            return Next::Stay;
        }
        core.event(Event::LeaderGone { leader: peer });
        self.await_turn(core, peer);
        self.campaign_if_due(core)
    }

    /// Thesis §3.5: takes entries only if the log contains the one before them, so that logs which agree at
    /// one entry agree on everything before it. `Node::step` has applied the rule about terms, so the sender
    /// leads this term.
    pub(crate) fn on_append_entries(&mut self, core: &mut Core, from: NodeId, msg: AppendEntries) -> Next {
        if !self.follow(core, from) {
            return Next::Stay;
        }
        if core.config.kind == MemberKind::Full && msg.slice.is_stripped() {
            core.event(Event::Ignored {
                from,
                what: "the entries have no data, but this node is not a witness",
            });
            return Next::Stay;
        }
        if let Some(differs) = core.log.first_contradiction(&msg.slice) {
            return self.refuse(core, from, differs);
        }
        let prev = msg.slice.prev();
        if prev.index < core.log.commit_index() && !core.log.contains(prev) {
            // The entry before them is compacted here. It was committed, and every later leader has all
            // committed entries (§3.6.3), so there is nothing to compare.
            let match_index = core.log.commit_index();
            core.send_when_durable(from, accepted(match_index));
        } else if core.log.contains(prev) {
            self.splice(core, from, msg);
        } else {
            let hint = core.log.last_id_not_after(prev); // Skips a whole term per round trip.
            // A refusal promises nothing, so it does not wait for the disk.
            core.send(
                from,
                Message::AppendEntriesResponse(AppendEntriesResponse::Rejected { prev, hint }),
            );
        }
        Next::Stay
    }

    /// Paper §5.2: the leader is alive. The answer waits until the term is stored, but not for entries, so a
    /// slow disk delays neither reads nor the proof that this node follows. The promise that a lease relies
    /// on is made in `follow`, and never stored.
    pub(crate) fn on_heartbeat(&mut self, core: &mut Core, from: NodeId, msg: Heartbeat) -> Next {
        if self.follow(core, from) {
            if let Some(timeout) = &mut core.silence_timeout {
                timeout.on_heartbeat(from);
            }
            self.commit(core, from, msg.commit);
            if self.lost_entries {
                // It may have forgotten a vote too, so its answer must not confirm a read of this leader.
                return Next::Stay;
            }
            let answer = HeartbeatResponse {
                round: msg.round,
                verified: self.verified,
            };
            if core.disk_is_slow() && !core.hard_state_is_durable() {
                // An answer to no round confirms nothing. It tells the leader to go on sending entries.
                let round = Round(0);
                core.send(
                    from,
                    Message::HeartbeatResponse(HeartbeatResponse { round, ..answer }),
                );
            } else {
                core.send_when_term_durable(from, Message::HeartbeatResponse(answer));
            }
        }
        Next::Stay
    }

    /// The leader has committed more entries, which this node may now apply.
    pub(crate) fn on_commit(&mut self, core: &mut Core, from: NodeId, index: Index) -> Next {
        if self.follow(core, from) {
            self.commit(core, from, index);
        }
        Next::Stay
    }

    /// Paper §7: the leader has deleted entries that this node needs, so it sent a snapshot, whose data is
    /// already on this node's disk.
    pub(crate) fn on_install_snapshot(&mut self, core: &mut Core, from: NodeId, meta: SnapshotMeta) -> Next {
        if !self.follow(core, from) {
            return Next::Stay;
        }
        let index = meta.id.index;
        if core.log.contradicts_committed(meta.id) {
            return self.refuse(core, from, index);
        }
        if index <= core.log.commit_index() {
            let match_index = core.log.commit_index();
            core.send_when_durable(from, accepted(match_index));
        } else if core.log.contains(meta.id) {
            // Figure 13, rule 6: the log contains the snapshot's last entry, so the entries after it are
            // still good.
            self.verified = self.verified.max(index);
            core.commit_to(index);
            core.send_when_durable(from, accepted(index));
        } else {
            // Figure 13, rule 7: the log ends before the snapshot or disagrees with it, so all of it is
            // replaced.
            core.install(from, meta);
            self.verified = index;
        }
        Next::Stay
    }

    /// The state machine has taken over the snapshot that `leader` sent. The acknowledgment lets the leader
    /// continue with the entries after it.
    pub(crate) fn on_restored(&mut self, core: &mut Core, leader: NodeId, id: EntryId) {
        // A later leader compares the logs by itself, and did not wait for this snapshot.
        if self.leader == Some(leader) {
            core.send_when_durable(leader, accepted(id.index));
        }
    }

    /// Thesis §3.10: the leader asks this node to take over, so it campaigns without a pre-vote. It stays a
    /// follower if its log is not wholly on its disk or it may not lead (docs/internals/scenarios.md V6).
    pub(crate) fn on_timeout_now(&mut self, core: &mut Core, from: NodeId) -> Next {
        let ready = core.may_campaign() && core.log.durable_index() == core.log.last().index;
        if self.follow(core, from) && ready {
            Next::Transfer
        } else {
            Next::Stay
        }
    }

    /// Forwards commands to the leader, in messages of bounded size.
    pub(crate) fn propose(&mut self, core: &mut Core, proposals: Vec<Proposal>) {
        let Some(leader) = self.leader else {
            core.requests.reject_all(
                proposals.into_iter().map(|proposal| proposal.ticket),
                Rejection::NoLeader,
            );
            return;
        };
        let mut batch = Batch::default();
        // Cloned because `core` changes in the loop.
        let limits = core.config.limits.clone();
        for proposal in proposals {
            let bytes = proposal.command.len() as u64;
            if bytes > limits.max_command_bytes {
                core.requests.reject(proposal.ticket, Rejection::TooLarge);
            } else if core.requests.forwards.bytes() + batch.bytes + bytes > limits.max_uncommitted_bytes {
                core.requests.reject(proposal.ticket, Rejection::Overloaded);
            } else {
                if !batch.tickets.is_empty() && batch.bytes + bytes > limits.max_message_bytes {
                    std::mem::take(&mut batch).send(core, leader);
                }
                batch.push(proposal);
            }
        }
        batch.send(core, leader);
    }

    /// Forwards a change of members to the leader.
    pub(crate) fn reconfigure(
        &mut self,
        core: &mut Core,
        ticket: Ticket,
        target: Target,
        precondition: Precondition,
    ) {
        let Some(leader) = self.leader else {
            core.requests.reject(ticket, Rejection::NoLeader);
            return;
        };
        let term = core.term();
        let Some((session, seq)) = core.requests.forward_change(term, ticket, &target) else {
            core.requests.reject(ticket, Rejection::ChangeInProgress);
            return;
        };
        core.send(
            leader,
            Message::Reconfigure(Box::new(Reconfigure {
                session,
                seq,
                target,
                precondition,
            })),
        );
    }

    /// Asks the leader for the index that this node must have applied before it answers these reads (thesis
    /// §6.4).
    pub(crate) fn read(&mut self, core: &mut Core, tickets: Vec<Ticket>) {
        let Some(leader) = self.leader else {
            core.requests.reject_all(tickets, Rejection::NoLeader);
            return;
        };
        if core.requests.pending_reads() + tickets.len() > core.config.limits.max_pending_reads {
            core.requests.reject_all(tickets, Rejection::Overloaded);
            return;
        }
        let id = core.requests.ask_read_index(tickets);
        core.send(leader, Message::ReadIndex(id));
    }

    /// Follows `leader` in this term. Returns false for a second leader: a term has at most one (paper §5.2).
    fn follow(&mut self, core: &mut Core, leader: NodeId) -> bool {
        if let Some(other) = self.leader.filter(|known| *known != leader) {
            core.event(Event::SecondLeader {
                term: core.term(),
                other,
            });
            return false;
        }
        if self.leader.is_none() {
            self.leader = Some(leader);
            note_following(core, self.leader);
            core.requests.on_leader(leader);
        }
        core.promise.make(leader);
        core.deferral = Deferral::Unused;
        self.restart_election_timeout(core);
        true
    }

    /// Stops following a leader whose log has other entries where entries are committed here. Raft rules that
    /// out (§3.6.3), so a member of the quorum that elected it has lost entries that it acknowledged. This
    /// node may have their last copy, so it keeps them.
    fn refuse(&mut self, core: &mut Core, leader: NodeId, from: Index) -> Next {
        let to = core.log.commit_index();
        core.refuse(IncompleteLeader { leader, from, to });
        self.leader = None;
        note_following(core, None);
        Next::Stay
    }

    /// Restarts the election timeout, since there is a leader or may soon be one.
    fn restart_election_timeout(&mut self, core: &mut Core) {
        self.elapsed = 0;
        if self.failover.end() {
            // The old timeout was shortened for the turn after a dead leader.
            self.timeout = core.draw_election_timeout();
        }
    }

    fn splice(&mut self, core: &mut Core, from: NodeId, msg: AppendEntries) {
        match core.log.splice(msg.slice) {
            Splice::ContradictsCommitted => {
                core.event(Event::Ignored {
                    from,
                    what: "the entries conflict with committed entries",
                });
            }
            Splice::Done {
                match_index,
                truncated,
            } => {
                if let Some(from) = truncated {
                    core.event(Event::LogTruncated { from });
                }
                self.verified = self.verified.max(match_index);
                core.clear_refusal();
                core.end_hold_if_confirmed(match_index);
                core.note_told(match_index);
                core.commit_to(msg.commit.min(match_index));
                core.send_when_durable(from, accepted(match_index));
            }
        }
    }

    /// Commits up to `index`, but only entries that were compared with the leader's log: the rest may be
    /// those of an earlier leader (docs/internals/scenarios.md S19c).
    ///
    /// A leader asks for no more than this node acknowledged to it, and within a term nothing removes that from a
    /// log. So a log that ends earlier has lost entries (docs/internals/scenarios.md S33).
    fn commit(&mut self, core: &mut Core, leader: NodeId, index: Index) {
        let last = core.log.last().index;
        if index > last && !self.lost_entries {
            self.lost_entries = true;
            core.event(Event::EntriesLost {
                leader,
                acknowledged: index,
                last,
            });
        }
        core.end_hold_if_confirmed(index);
        self.verified = self.verified.max(core.log.commit_index());
        core.commit_to(index.min(self.verified));
    }
}

/// Commands that go to the leader in one message.
#[derive(Default)]
struct Batch {
    tickets: Vec<Ticket>,
    commands: Vec<bytes::Bytes>,
    bytes: u64,
}

impl Batch {
    fn push(&mut self, proposal: Proposal) {
        self.bytes += proposal.command.len() as u64;
        self.tickets.push(proposal.ticket);
        self.commands.push(proposal.command);
    }

    fn send(self, core: &mut Core, leader: NodeId) {
        if self.tickets.is_empty() {
            return;
        }
        let seq = core.requests.forward(core.term(), self.tickets, &self.commands);
        let session = core.requests.session();
        core.send(
            leader,
            Message::Forward(Forward {
                session,
                seq,
                commands: self.commands,
            }),
        );
    }
}

/// Reports that the node is a follower in its current term, of `leader` if it knows one.
fn note_following(core: &mut Core, leader: Option<NodeId>) {
    let term = core.term();
    core.event(Event::BecameFollower { term, leader });
}

fn accepted(match_index: Index) -> Message {
    Message::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index })
}
