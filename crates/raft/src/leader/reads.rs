//! Reads that wait until the leader has proved that it still leads (thesis §6.4).
//!
//! - A read waits for a round of heartbeats that begins after the read arrived, never for one already under
//!   way.
//! - It is served at the commit index that held when the round began.
//! - No round begins before the leader has committed an entry of its own term. Until then its commit index
//!   may be behind what earlier leaders acknowledged (docs/internals/scenarios.md S26).
//! - Rounds overlap, so a read takes one round trip even if it arrives during an earlier round.
//! - A follower's read needs no round if that follower and the leader are a quorum.
//! - A leader with a lease answers at once if the client accepts that (thesis §6.4.1): when it read its clock
//!   for this read, no other leader could have committed anything.

use std::collections::VecDeque;

use crate::core::Core;
use crate::io::Rejection;
use crate::leader::Leader;
use crate::leader::lease::Consistency;
use crate::leader::progress::Progress;
use crate::message::{Message, ReadId, ReadIndexResponse, ReadOutcome};
use crate::node::{Next, Node, Role};
use crate::types::{Index, Moment, NodeId, Round, Ticket};

/// The client or follower that gets the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// A client of this node.
    Client(Ticket),
    /// Clients of a follower.
    Peer(NodeId, ReadId),
}

/// The reads that wait for a round to begin, and those that wait for its answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadQueue {
    waiting: Vec<Reader>,
    /// The rounds in progress, oldest first.
    confirming: VecDeque<ReadRound>,
    /// The number of readers in `waiting` and `confirming`.
    len: usize,
}

#[derive(Clone, Debug)]
struct ReadRound {
    round: Round,
    index: Index,
    readers: Vec<Reader>,
}

impl ReadQueue {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, reader: Reader) {
        self.len += 1;
        self.waiting.push(reader);
    }

    /// True if reads wait and another round may begin.
    pub(crate) fn wants_round(&self) -> bool {
        !self.waiting.is_empty() && self.confirming.len() < MAX_READ_ROUNDS
    }

    /// Begins `round` for all waiting reads, which are served at `index`.
    pub(crate) fn begin(&mut self, round: Round, index: Index) {
        let readers = std::mem::take(&mut self.waiting);
        self.confirming.push_back(ReadRound {
            round,
            index,
            readers,
        });
    }

    /// Takes the reads of the oldest round, and the index to serve them at, if that round is no later than
    /// `acked`, which a quorum has answered.
    pub(crate) fn confirm(&mut self, acked: Round) -> Option<(Index, Vec<Reader>)> {
        let confirmed = self.confirming.pop_front_if(|oldest| oldest.round <= acked)?;
        self.len -= confirmed.readers.len();
        Some((confirmed.index, confirmed.readers))
    }

    /// Takes all reads, since the leadership is over.
    pub(crate) fn drain(&mut self) -> Vec<Reader> {
        let queue = std::mem::take(self);
        let mut readers = queue.waiting;
        readers.extend(queue.confirming.into_iter().flat_map(|round| round.readers));
        readers
    }
}

impl Node {
    /// Clients may read at any node: a follower asks its leader how far it must have applied.
    pub(crate) fn read(&mut self, tickets: Vec<Ticket>, consistency: Consistency) -> Next {
        if let Some(refusal) = self.refusal() {
            self.core.requests.reject_all(tickets, refusal);
            return Next::Stay;
        }
        match &mut self.role {
            Role::Leader(leader) => leader.read(&mut self.core, tickets, consistency),
            Role::Follower(follower) => follower.read(&mut self.core, tickets),
            Role::PreCandidate(_) | Role::Candidate(_) => {
                self.core.requests.reject_all(tickets, Rejection::NoLeader)
            }
        }
        Next::Stay
    }
}

impl Leader {
    /// Answers at once by the lease, where client and clock allow it. Other reads wait for a round.
    pub(crate) fn read(&mut self, core: &mut Core, tickets: Vec<Ticket>, consistency: Consistency) {
        let by_lease = consistency == Consistency::Lease && self.lease_until(core).is_some();
        for ticket in tickets {
            if by_lease {
                core.requests.read_ready(ticket, core.log.commit_index());
            } else if self.reads.len() >= core.config.limits.max_pending_reads {
                core.requests.reject(ticket, Rejection::Overloaded);
            } else {
                self.reads.push(Reader::Client(ticket));
            }
        }
    }

    /// Thesis §6.4: a follower can answer reads from its own state machine once it knows a current commit
    /// index.
    ///
    /// The follower sent this request in the leader's term after its reads had begun. For those reads, that is
    /// the same evidence as a response to a heartbeat. It says nothing about any other read, which may have
    /// begun after the request was sent. See `docs/internals/design/latency.md`.
    pub(crate) fn on_read_index(&mut self, core: &mut Core, from: NodeId, id: ReadId) {
        let is_confirmed = core
            .configuration()
            .has_quorum(|node| node == from || node == core.id());
        if is_confirmed && has_committed_own(core) {
            self.answer_read(core, Reader::Peer(from, id), core.log.commit_index());
        } else if self.reads.len() >= core.config.limits.max_pending_reads {
            refuse_read(core, from, id);
        } else {
            self.reads.push(Reader::Peer(from, id));
        }
    }

    /// Sends a round of heartbeats for the waiting reads, if one may begin. A quorum that answers shows that
    /// nobody else had been elected when the round began.
    pub(crate) fn begin_read_round(&mut self, core: &mut Core) {
        if !self.reads.wants_round() || !has_committed_own(core) {
            return;
        }
        self.begin_round(core);
        self.reads.begin(self.round, core.log.commit_index());
        self.send_heartbeats(core);
        // A single voter is a quorum, and no answer will come.
        self.on_rounds_answered(core);
    }

    /// Gives the regular heartbeats a round of their own where leaders hold leases, since each round extends
    /// the lease. Without leases nobody counts them.
    pub(crate) fn begin_lease_round(&mut self, core: &Core) {
        if core.promise.leases().is_some() {
            self.begin_round(core);
        }
    }

    /// Begins a round: the next heartbeats carry its number.
    fn begin_round(&mut self, core: &Core) {
        self.round = self.round.next();
        self.lease.on_round(self.round, core.now());
    }

    /// The moment until which this leader may answer reads by its lease; `None` if it may not.
    pub(crate) fn lease_until(&self, core: &Core) -> Option<Moment> {
        let until = self.lease.until(&core.promise)?;
        (self.handover.is_none() && has_committed_own(core)).then_some(until)
    }

    /// More followers have answered, or the members have changed. A quorum extends the lease and confirms
    /// reads.
    pub(crate) fn on_rounds_answered(&mut self, core: &mut Core) {
        let (me, own) = (core.id(), self.round);
        let acked = |node| {
            let round = if node == me {
                Some(own)
            } else {
                self.progress.get(&node).map(Progress::acked_round)
            };
            round.map_or(0, |round| round.0)
        };
        let acked = Round(core.configuration().quorum_value(acked).unwrap_or(0));
        self.lease.on_acked(acked);
        while let Some((index, readers)) = self.reads.confirm(acked) {
            for reader in readers {
                self.answer_read(core, reader, index);
            }
        }
    }

    /// Lets a confirmed read proceed once the entries up to `index` are applied.
    #[inline]
    fn answer_read(&mut self, core: &mut Core, reader: Reader, index: Index) {
        match reader {
            Reader::Client(ticket) => core.requests.read_ready(ticket, index),
            Reader::Peer(peer, id) => {
                self.note_awaited(peer, index);
                let outcome = ReadOutcome::Ready(index);
                core.send(
                    peer,
                    Message::ReadIndexResponse(ReadIndexResponse { id, outcome }),
                );
            }
        }
    }
}

/// True if this leader has committed an entry of its own term. Before that, entries that earlier leaders
/// acknowledged may be missing from its commit index.
fn has_committed_own(core: &Core) -> bool {
    core.log.term_at(core.log.commit_index()) == Some(core.term())
}

pub(crate) fn refuse_read(core: &mut Core, peer: NodeId, id: ReadId) {
    let answer = ReadIndexResponse {
        id,
        outcome: ReadOutcome::Refused,
    };
    core.send(peer, Message::ReadIndexResponse(answer));
}

/// The most rounds in progress at once. It bounds the heartbeats sent to followers that do not respond. Further
/// reads share the next round.
const MAX_READ_ROUNDS: usize = 64;
