//! Fast failover: electing another leader as soon as the last one seems to be gone.
//!
//! When a process dies, its host refuses connections at once, long before an election timeout has passed. The
//! caller reports that, and the followers of the dead leader ask for pre-votes without waiting. A silence that
//! outlasts a follower's `silence_timeout` counts as such a report.
//!
//! - A report changes neither term nor vote. Nodes that hear from the leader deny the pre-vote, and the
//!   leader's next heartbeat cancels the report. So a wrong report does no harm.
//! - Where leaders hold leases, a report shortens no promise. The campaign waits until the promise is over.
//! - Followers take turns by rank, so that two of them seldom split the votes. A follower that denies another
//!   its pre-vote because of its log takes over that one's turn. One that grants it waits: see `deferral`.
//! - Reports reach the followers at different moments. A follower that denied a pre-vote for the leader's
//!   sake grants it when its own report arrives, and a denied campaign is soon tried again, a few times.

use std::cmp::Reverse;

use crate::candidate::Attempt;
use crate::core::Core;
use crate::members::configuration::Configuration;
use crate::members::membership::MemberKind;
use crate::message::{Message, PreVerdict, PreVoteResponse, RequestPreVote};
use crate::types::NodeId;

/// A follower's knowledge about the end of its leader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Failover {
    /// True if the leader was reported gone, and since then the follower has neither heard from a leader nor
    /// voted.
    awaits_turn: bool,
    /// The last pre-vote that was denied because a leader was heard of.
    denied: Option<(NodeId, RequestPreVote)>,
}

impl Failover {
    pub(crate) fn on_denied(&mut self, asker: NodeId, ask: RequestPreVote) {
        self.denied = Some((asker, ask));
    }

    /// The leader `gone` seems to be gone. Returns the ticks to wait while other followers have their turn.
    pub(crate) fn begin(&mut self, core: &mut Core, gone: NodeId) -> u32 {
        self.awaits_turn = true;
        let turn = rank(core, gone).saturating_mul(turn_ticks(core));
        match self.denied.take() {
            Some((asker, ask)) if is_electable(core, ask) && !core.promise.forbids(asker) => {
                // The pre-vote was denied for the sake of a leader that is gone: it is granted late.
                let (term, verdict) = (ask.term, PreVerdict::Granted);
                let answer = PreVoteResponse { term, verdict };
                core.send(asker, Message::PreVoteResponse(answer));
                // The other node may win with this answer, so it goes first.
                core.defer_campaign();
                turn
            }
            // The node that asked cannot win with its log, so this node takes over its turn.
            Some((_, ask)) if !core.is_up_to_date(ask.last) => turn.saturating_sub(turn_ticks(core)),
            Some(_) | None => turn,
        }
    }

    /// Another follower was denied a pre-vote because of its log. Returns the ticks by which this node's turn
    /// comes sooner.
    pub(crate) fn ticks_gained_by_denial(self, core: &Core) -> u32 {
        match self.awaits_turn {
            true => turn_ticks(core),
            false => 0,
        }
    }

    /// The kind of this node's next pre-campaign.
    pub(crate) fn attempt(self) -> Attempt {
        let first = Attempt::first();
        match self.awaits_turn {
            true => first.quick_retries(RETRIES),
            false => first,
        }
    }

    /// A leader was heard of or a vote was given. Returns true if this node was waiting for its turn.
    pub(crate) fn end(&mut self) -> bool {
        std::mem::take(self).awaits_turn
    }
}

impl Core {
    /// Remembers that `leader` was reported gone, or has been silent for too long.
    pub(crate) fn note_lost_leader(&mut self, leader: NodeId) {
        let members = self.configuration();
        let is_witness = |node: &NodeId| members.kind(*node) == MemberKind::Witness;
        self.lost_leader = members.voters().iter().any(is_witness).then_some(leader);
    }

    /// Tells the voters that a leader which was replaced without its knowledge has only paused. It will speak to none but
    /// its successor from here on, and a majority must learn of the pause, or the next one costs an election too.
    pub(crate) fn refute_suspicions(&mut self, informant: NodeId) {
        if self.silence_timeout.is_some() {
            let mut others = self.configuration().voters().clone();
            others.retain(|node| *node != self.id() && *node != informant);
            for node in others {
                self.send(node, Message::StaleTerm);
            }
        }
    }

    /// A message of any term shows that its sender is not gone.
    pub(crate) fn note_heard(&mut self, from: NodeId, message: &Message) {
        self.lost_leader
            .take_if(|lost| *lost == from || message.is_from_leader());
        if let Some(timeout) = &mut self.silence_timeout {
            timeout.on_heard(from);
        }
    }
}

/// Ticks between the turns of two followers, and between two attempts of one.
pub(crate) fn turn_ticks(core: &Core) -> u32 {
    (core.config.election_ticks / 10).max(1)
}

/// Sorts nodes in the order of their turns: by priority, then by id.
pub(crate) fn turn_order(configuration: &Configuration, node: NodeId) -> impl Ord + use<> {
    (Reverse(configuration.priority(node)), node)
}

/// The number of possible successors of `gone` whose turn comes before this node's.
fn rank(core: &Core, gone: NodeId) -> u32 {
    let configuration = core.configuration();
    let sort_key = |node: NodeId| turn_order(configuration, node);
    let may_lead = |node: NodeId| {
        node != gone && configuration.is_voter(node) && configuration.kind(node) == MemberKind::Full
    };
    let members = configuration.members();
    let before = members
        .into_iter()
        .filter(|node| may_lead(*node) && sort_key(*node) < sort_key(core.id()));
    u32::try_from(before.count()).unwrap_or(u32::MAX)
}

fn is_electable(core: &Core, ask: RequestPreVote) -> bool {
    ask.term > core.term() && core.is_up_to_date(ask.last)
}

/// The number of times that a denied campaign is soon tried again.
const RETRIES: u32 = 5;
