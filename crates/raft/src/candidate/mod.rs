//! Elections: a pre-candidate asks whether it could win, which changes nothing (thesis §9.6); then a
//! candidate asks for votes (paper §5.2).
//!
//! - A pre-candidate follows nobody and keeps its term.
//! - A candidate asks for votes once its vote for itself is on its disk, and counts that vote only then.

pub(crate) mod deferral;
pub(crate) mod elections;
pub(crate) mod failover;
pub(crate) mod fetch;
pub(crate) mod hold;
pub(crate) mod silence_timeout;

use std::collections::BTreeMap;

use crate::candidate::failover::turn_ticks;
use crate::candidate::fetch::Fetch;
use crate::core::Core;
use crate::event::Event;
use crate::members::configuration::Configuration;
use crate::message::{Campaign, Message, PreVerdict, PreVoteResponse, RequestPreVote, RequestVote, Verdict};
use crate::node::Next;
use crate::types::NodeId;

/// A node that asks whether it could win an election.
#[derive(Clone, Debug)]
pub(crate) struct PreCandidate {
    /// The latest answer of each node, its own included.
    pub(crate) answers: BTreeMap<NodeId, PreVerdict>,
    elapsed: u32,
    timeout: u32,
    pub(crate) attempt: Attempt,
    /// The log that it is fetching from a voter, because its own is behind.
    pub(crate) fetch: Option<Fetch>,
}

/// The position of a pre-campaign in a series without a leader in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    repeated: bool,
    /// The number of next attempts that follow after a short wait. Reports that a leader has ended may reach
    /// the other nodes later than this one.
    hurried: u32,
}

impl Attempt {
    pub(crate) fn first() -> Self {
        Self {
            repeated: false,
            hurried: 0,
        }
    }

    /// The same attempt, with `retries` more to follow after short waits.
    pub(crate) fn quick_retries(self, retries: u32) -> Self {
        Self {
            hurried: retries,
            ..self
        }
    }

    pub(crate) fn next(self) -> Self {
        Self {
            repeated: true,
            hurried: self.hurried.saturating_sub(1),
        }
    }

    pub(crate) fn is_repeated(self) -> bool {
        self.repeated
    }

    /// Ticks until the next attempt, drawn at random.
    fn timeout(self, core: &mut Core) -> u32 {
        match self.hurried {
            0 => core.draw_retry_timeout(),
            // Longer than the next follower waits for its turn, and random, so that two nodes do not keep
            // asking together.
            _ => turn_ticks(core) + core.draw(1, turn_ticks(core) + 1),
        }
    }
}

/// A node that asks for votes in its term.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    verdicts: Verdicts,
    elapsed: u32,
    timeout: u32,
}

/// The first answer of each voter.
#[derive(Clone, Debug, Default)]
struct Verdicts(BTreeMap<NodeId, Verdict>);

impl PreCandidate {
    pub(crate) fn new(core: &mut Core, attempt: Attempt) -> Self {
        core.event(Event::BecamePreCandidate { term: core.term() });
        let ask = RequestPreVote {
            term: core.term().next(),
            last: core.log.last(),
        };
        for peer in core.peers() {
            core.send(peer, Message::RequestPreVote(ask));
        }
        Self {
            // Unlike a vote, this answer promises nothing, so it counts before anything is on the disk.
            answers: BTreeMap::from([(core.id(), PreVerdict::Granted)]),
            elapsed: 0,
            timeout: attempt.timeout(core),
            attempt,
            fetch: None,
        }
    }

    /// Campaigns if a quorum would vote for this node. A single voter is a quorum and campaigns at once.
    pub(crate) fn next(&self, core: &Core) -> Next {
        let granted = |node| self.answers.get(&node) == Some(&PreVerdict::Granted);
        match elects(core.configuration(), granted) {
            true => Next::Campaign,
            false => Next::Stay,
        }
    }

    /// The ticks that it has waited, and those after which it campaigns again.
    pub(crate) fn timer(&self) -> (u32, u32) {
        (self.elapsed, self.timeout)
    }

    /// Restarts the wait for the next attempt, because the log that this node asked for is arriving.
    pub(crate) fn rest(&mut self) {
        self.elapsed = 0;
    }

    pub(crate) fn on_tick(&mut self, core: &Core) -> Next {
        self.elapsed += 1;
        if self.elapsed >= self.timeout {
            campaign_again(core, self.attempt.next())
        } else {
            Next::Stay
        }
    }

    /// Counts an answer. One about another term belongs to an earlier question, and nodes that are no members
    /// were not asked.
    ///
    /// A grant is final: it may follow a denial (see `failover`), but never the other way round.
    pub(crate) fn on_response(&mut self, core: &mut Core, from: NodeId, answer: PreVoteResponse) -> Next {
        if answer.term != core.term().next() || !core.configuration().is_member(from) {
            return Next::Stay;
        }
        if self.answers.get(&from) != Some(&PreVerdict::Granted) {
            self.answers.insert(from, answer.verdict);
        }
        let next = self.next(core);
        if next == Next::Stay {
            self.fetch_if_behind(core);
        }
        next
    }
}

impl Candidate {
    /// Paper §5.2: raises the term, votes for itself and asks all others for their votes.
    pub(crate) fn new(core: &mut Core, cause: Campaign) -> Self {
        core.adopt_term(core.term().next());
        core.vote_for(core.id());
        core.event(Event::BecameCandidate { term: core.term() });
        let ask = RequestVote {
            last: core.log.last(),
            cause,
        };
        for peer in core.peers() {
            // A candidate that forgets this term in a crash might vote for another in it
            // (docs/internals/scenarios.md S3).
            core.send_when_durable(peer, Message::RequestVote(ask));
        }
        Self {
            // Its own vote is missing until `on_persisted` reports it durable.
            verdicts: Verdicts::default(),
            elapsed: 0,
            timeout: core.draw_election_timeout(),
        }
    }

    /// The ticks that it has waited, and those after which it campaigns again.
    pub(crate) fn timer(&self) -> (u32, u32) {
        (self.elapsed, self.timeout)
    }

    /// Paper §5.2: nobody may have won, as when the votes were split. After a random time it tries again.
    pub(crate) fn on_tick(&mut self, core: &Core) -> Next {
        self.elapsed += 1;
        if self.elapsed >= self.timeout {
            campaign_again(core, Attempt::first())
        } else {
            Next::Stay
        }
    }

    /// A write is durable. If it contains the vote for itself, that vote counts from now on.
    pub(crate) fn on_persisted(&mut self, core: &Core) -> Next {
        if core.hard_state_is_durable() {
            self.verdicts.count(core.id(), Verdict::Granted);
        }
        self.next(core)
    }

    /// Paper §5.2: leads with the votes of a quorum, and gives up once a quorum is out of reach.
    pub(crate) fn on_response(&mut self, core: &Core, from: NodeId, verdict: Verdict) -> Next {
        // Nodes that are no members were not asked, and storing their answers would take unbounded memory.
        if core.configuration().is_member(from) {
            self.verdicts.count(from, verdict);
        }
        self.next(core)
    }

    /// True if `node` has granted its vote.
    pub(crate) fn has_vote_of(&self, node: NodeId) -> bool {
        self.verdicts.0.get(&node) == Some(&Verdict::Granted)
    }

    fn next(&self, core: &Core) -> Next {
        match self.verdicts.decision(core) {
            Some(Verdict::Granted) => Next::Lead,
            Some(Verdict::Denied) => Next::Follow(None),
            None => Next::Stay,
        }
    }
}

/// True if the nodes that grant their votes are a quorum. Learners may grant theirs, which do not count
/// (thesis §4.2.1).
fn elects(configuration: &Configuration, granted: impl Fn(NodeId) -> bool) -> bool {
    configuration.has_quorum(granted)
}

/// Asks for pre-votes again, unless it would be useless or forbidden: then the node waits as a follower. With
/// a stalled disk its own vote never counts. And a node that promised to support a leader may campaign at
/// that leader's request, but not by itself.
fn campaign_again(core: &Core, attempt: Attempt) -> Next {
    match core.disk_is_stalled() || core.promise.forbids(core.id()) {
        true => Next::Follow(None),
        false => Next::PreCampaign(attempt),
    }
}

impl Verdicts {
    /// Keeps the first answer of a voter. Repeated and late ones change nothing.
    fn count(&mut self, from: NodeId, verdict: Verdict) {
        self.0.entry(from).or_insert(verdict);
    }

    fn decision(&self, core: &Core) -> Option<Verdict> {
        let said = |node: NodeId, verdict| self.0.get(&node) == Some(&verdict);
        let configuration = core.configuration();
        if elects(configuration, |node| said(node, Verdict::Granted)) {
            Some(Verdict::Granted)
        } else if configuration.cannot_have_quorum(|node| said(node, Verdict::Denied)) {
            Some(Verdict::Denied)
        } else {
            None
        }
    }
}
