//! Checks that a node leaves its leader alone while it hears from it (L2; thesis §4.2.3 and §9.6).
//!
//! - While a follower has heard from its leader within an election timeout, it does not campaign and grants no
//!   pre-votes to others. It changes its term for no campaign but the leader's own, or one that the leader asked
//!   for.
//! - It looks for another leader only if its own leader's process is gone, or if a leader told it to campaign.
//!   What happens to other nodes is no reason. A report that the leader is gone changes no term (ADR 0009).
//! - A node that learns its timeout may take its leader for gone once a heartbeat is four ticks late (ADR 0061).
//! - A node asks for pre-votes before it campaigns, unless a leader told it to campaign.
//!
//! A node that breaks these rules harms no data, so no other check would notice it: it only keeps the cluster from
//! working. Time is counted in ticks of the node's own clock.

use quorate_node::driver::DriverInput;
use quorate_raft::invariants::View;
use quorate_raft::message::{Campaign, Message, PreVerdict};
use quorate_raft::{Envelope, Event, NodeId, RoleKind, Term};

use crate::invariant::{Invariant, Violation};
use crate::ports::Input;
use crate::safety::StepOutputs;

/// The leader that one process has heard from, and the inputs of the process's next turn.
#[derive(Debug)]
pub(crate) struct DisruptionCheck {
    election_ticks: u32,
    /// The shortest silence after which the node may take its leader for gone.
    least_timeout: u32,
    heard: Option<HeardLeader>,
    /// True if the node has asked for pre-votes and has taken no other role since.
    asked: bool,
    turn: TurnInputs,
}

/// A leader, and the ticks since the node last heard from it.
#[derive(Clone, Copy, Debug)]
struct HeardLeader {
    leader: NodeId,
    term: Term,
    ticks: u32,
}

/// The inputs that the core takes in during one turn.
#[derive(Debug, Default)]
struct TurnInputs {
    ticks: u32,
    /// The last message of a leader in this turn, and the ticks after it.
    heard: Option<HeardLeader>,
    /// True if the node was told to campaign, in its own term or a later one.
    called: bool,
    /// The peers whose processes are gone.
    gone: Vec<NodeId>,
    /// The messages with terms that the node has not seen, in order.
    news: Vec<NewTermMessage>,
}

/// A message of a term that the node had not seen before the turn.
#[derive(Debug)]
struct NewTermMessage {
    envelope: Envelope,
    /// True if the sender campaigns and no leader asked it to.
    is_uncalled: bool,
}

impl DisruptionCheck {
    pub(crate) fn new(election_ticks: u32) -> Self {
        Self {
            election_ticks,
            least_timeout: election_ticks,
            heard: None,
            asked: false,
            turn: TurnInputs::default(),
        }
    }

    /// The node learns its timeout.
    pub(crate) fn allow_suspicion(&mut self, heartbeat_ticks: u32) {
        self.least_timeout = heartbeat_ticks + 4;
    }

    /// Records an input for the core's next turn. `before` is the state of the core.
    pub(crate) fn given(&mut self, before: &View, input: &Input) {
        if let DriverInput::Receive(envelope) = input {
            self.turn.receive(before.term, envelope);
        } else if matches!(input, DriverInput::Tick) {
            self.turn.tick();
        } else if let DriverInput::PeerGone(peer) = input {
            self.turn.gone.push(*peer);
        }
    }

    /// Checks a finished turn: the core is in state `after`, and `step` holds its outputs.
    pub(crate) fn turned(&mut self, after: &View, step: &StepOutputs) -> Result<(), Violation> {
        let mut turn = std::mem::take(&mut self.turn);
        for event in &step.events {
            if let Event::LeaderSilent { leader, .. } = event {
                self.check_suspicion(after.id, *leader, &turn)?;
                turn.gone.push(*leader);
            }
        }
        let leader_to_respect = self.leader_to_respect(&turn);
        for event in &step.events {
            self.observe(after.id, event, &turn, leader_to_respect)?;
        }
        if let Some(heard) = leader_to_respect {
            step.sends
                .iter()
                .try_for_each(|envelope| check_encouragement(envelope, heard))?;
            check_term(after, &turn, heard)?;
        }
        self.heard = self.now_heard(after, &turn);
        Ok(())
    }

    fn check_suspicion(&self, node: NodeId, leader: NodeId, turn: &TurnInputs) -> Result<(), Violation> {
        let is_recent = |heard: &HeardLeader| heard.ticks + turn.ticks < self.least_timeout;
        let heard = self
            .heard
            .filter(|heard| heard.leader == leader && is_recent(heard));
        Invariant::LeaderSheltered.require(heard.is_none(), || {
            format!(
                "{node} suspected that leader {leader} had failed despite contact with that leader within \
                 the election timeout: {heard:?}"
            )
        })
    }

    /// The leader that the node must leave alone during the whole turn.
    fn leader_to_respect(&self, turn: &TurnInputs) -> Option<HeardLeader> {
        let is_recent = |heard: &HeardLeader| heard.ticks + turn.ticks < self.election_ticks;
        self.heard
            .filter(|heard| is_recent(heard) && !turn.releases_from(heard.leader))
    }

    fn observe(
        &mut self,
        node: NodeId,
        event: &Event,
        turn: &TurnInputs,
        leader_to_respect: Option<HeardLeader>,
    ) -> Result<(), Violation> {
        if let Event::BecamePreCandidate { term } = event {
            self.asked = true;
            let may_ask = leader_to_respect.is_none_or(|heard| heard.term != *term);
            return Invariant::LeaderSheltered.require(may_ask, || {
                format!(
                    "{node} started a pre-vote in term {term} despite recent contact with a leader: \
                     {leader_to_respect:?}"
                )
            });
        }
        if let Event::BecameCandidate { term } = event {
            let asked = std::mem::take(&mut self.asked);
            return Invariant::LeaderSheltered.require(asked || turn.called, || {
                format!(
                    "{node} started an election in term {term} without a pre-vote or a leadership transfer"
                )
            });
        }
        if matches!(event, Event::BecameFollower { .. } | Event::BecameLeader { .. }) {
            self.asked = false;
        }
        Ok(())
    }

    /// The leader heard from last, even if the core no longer names it: a node that forgets its leader must leave
    /// it alone all the same.
    fn now_heard(&self, after: &View, turn: &TurnInputs) -> Option<HeardLeader> {
        let stays = |heard: &HeardLeader| after.role == RoleKind::Follower && after.term == heard.term;
        let follows = |heard: &HeardLeader| stays(heard) && after.leader == Some(heard.leader);
        let before = self.heard.map(|heard| HeardLeader {
            ticks: heard.ticks + turn.ticks,
            ..heard
        });
        let before = before.filter(|heard| stays(heard) && !turn.releases_from(heard.leader));
        turn.heard.filter(follows).or(before)
    }
}

impl TurnInputs {
    fn tick(&mut self) {
        self.ticks += 1;
        if let Some(heard) = &mut self.heard {
            heard.ticks += 1;
        }
    }

    fn receive(&mut self, term: Term, envelope: &Envelope) {
        let message = &envelope.message;
        let is_newer = envelope.term > term;
        if speaks_as_leader(message) {
            self.heard = Some(HeardLeader {
                leader: envelope.from,
                term: envelope.term,
                ticks: 0,
            });
        }
        self.called |= matches!(message, Message::TimeoutNow) && envelope.term >= term;
        // Pre-votes and requests for a log are questions: they never change the receiver's term.
        if is_newer && !matches!(message, Message::RequestPreVote(_) | Message::FetchLog(_)) {
            let is_uncalled = matches!(message, Message::RequestVote(ask) if ask.cause == Campaign::Timeout);
            self.news.push(NewTermMessage {
                envelope: envelope.clone(),
                is_uncalled,
            });
        }
    }

    /// True if the node may look for another leader than `leader`.
    fn releases_from(&self, leader: NodeId) -> bool {
        self.called || self.gone.contains(&leader)
    }
}

impl NewTermMessage {
    /// True if this message alone must not make a follower leave `leader`. A leader that campaigns has stopped
    /// leading, so its own campaign does not count.
    fn is_ignored_by_followers_of(&self, leader: NodeId) -> bool {
        self.is_uncalled && self.envelope.from != leader
    }
}

/// True if only a leader sends this message.
pub(crate) fn speaks_as_leader(message: &Message) -> bool {
    matches!(
        message,
        Message::AppendEntries(_) | Message::Heartbeat(_) | Message::Commit(_) | Message::InstallSnapshot(_)
    )
}

fn check_encouragement(envelope: &Envelope, heard: HeardLeader) -> Result<(), Violation> {
    let encourages = matches!(&envelope.message, Message::PreVoteResponse(answer) if answer.verdict == PreVerdict::Granted);
    let is_another = envelope.to != heard.leader && envelope.term == heard.term;
    Invariant::LeaderSheltered.require(!encourages || !is_another, || {
        format!(
            "{} granted a pre-vote to {} despite recent contact with a leader: {heard:?}",
            envelope.from, envelope.to
        )
    })
}

/// Checks that the campaigns of others did not change the node's term. Once another message has changed it, the
/// node has no leader and may listen to everything that follows.
fn check_term(after: &View, turn: &TurnInputs, heard: HeardLeader) -> Result<(), Violation> {
    let ignored = turn
        .news
        .iter()
        .take_while(|news| news.is_ignored_by_followers_of(heard.leader));
    let ignored = ignored.count();
    let terms = turn.news[ignored..].iter().map(|news| news.envelope.term);
    let allowed = terms.max().unwrap_or(heard.term);
    Invariant::LeaderSheltered.require(after.term <= allowed, || {
        let campaigns = turn.news[..ignored].iter().map(|news| news.envelope.to_string());
        let campaigns: Vec<_> = campaigns.collect();
        format!(
            "node ({after}) advanced its term in response to the messages {campaigns:?} despite recent \
             contact with a leader: {heard:?}"
        )
    })
}

#[cfg(test)]
mod tests {
    use quorate_raft::message::{Heartbeat, PreVoteResponse, RequestVote};
    use quorate_raft::{EntryId, GroupId, Index, Round};

    use super::*;

    const ME: NodeId = NodeId(1);
    const LEADER: NodeId = NodeId(2);
    const OTHER: NodeId = NodeId(3);
    const THIRD: NodeId = NodeId(4);

    fn view(term: u64, leader: Option<NodeId>) -> View {
        View {
            id: ME,
            term: Term(term),
            vote: None,
            role: RoleKind::Follower,
            leader,
            commit_index: Index::ZERO,
            applied_index: Index::ZERO,
            last: EntryId::ZERO,
        }
    }

    fn envelope(from: NodeId, to: NodeId, term: u64, message: Message) -> Envelope {
        Envelope {
            group: GroupId(1),
            from,
            to,
            term: Term(term),
            message,
        }
    }

    fn says(from: NodeId, term: u64, message: Message) -> Input {
        DriverInput::Receive(envelope(from, ME, term, message))
    }

    fn heartbeat(from: NodeId, term: u64) -> Input {
        let (commit, round) = (Index::ZERO, Round(1));
        says(from, term, Message::Heartbeat(Heartbeat { commit, round }))
    }

    fn campaign(from: NodeId, term: u64) -> Input {
        let (last, cause) = (EntryId::ZERO, Campaign::Timeout);
        says(from, term, Message::RequestVote(RequestVote { last, cause }))
    }

    /// A turn that brings `inputs` to a follower in term 1, and leaves it in `term` after `events`.
    fn turn(
        disruption: &mut DisruptionCheck,
        inputs: Vec<Input>,
        term: u64,
        events: Vec<Event>,
    ) -> Result<(), Violation> {
        for input in inputs {
            disruption.given(&view(1, Some(LEADER)), &input);
        }
        let step = StepOutputs {
            events,
            ..StepOutputs::default()
        };
        disruption.turned(&view(term, None), &step)
    }

    /// A follower that has just heard [`LEADER`] lead term 1.
    fn follower() -> DisruptionCheck {
        let mut disruption = DisruptionCheck::new(10);
        let before = view(1, Some(LEADER));
        disruption.given(&before, &heartbeat(LEADER, 1));
        disruption.turned(&before, &StepOutputs::default()).unwrap();
        disruption
    }

    fn broken(outcome: Result<(), Violation>) -> bool {
        outcome.is_err_and(|violation| violation.invariant == Invariant::LeaderSheltered)
    }

    #[test]
    fn only_a_node_that_learns_may_suspect_its_leader_and_not_too_soon() {
        let suspects = |mut disruption: DisruptionCheck, ticks| {
            let silent = Event::LeaderSilent {
                leader: LEADER,
                ticks,
            };
            let events = vec![silent, Event::BecamePreCandidate { term: Term(1) }];
            let inputs = (0..ticks).map(|_| DriverInput::Tick).collect();
            turn(&mut disruption, inputs, 1, events)
        };
        let learning = || {
            let mut disruption = follower();
            disruption.allow_suspicion(2);
            disruption
        };
        assert!(suspects(learning(), 6).is_ok());
        assert!(broken(suspects(learning(), 5)));
        assert!(broken(suspects(follower(), 6)));
    }

    #[test]
    fn a_campaign_is_listened_to_only_after_what_ended_the_leadership() {
        let bring = |inputs, term| turn(&mut follower(), inputs, term, Vec::new());
        assert!(broken(bring(vec![campaign(OTHER, 2)], 2)));
        let leads = || heartbeat(THIRD, 2);
        assert!(bring(vec![leads(), campaign(OTHER, 3)], 3).is_ok());
        assert!(broken(bring(vec![campaign(OTHER, 3), leads()], 3)));
        assert!(bring(vec![campaign(OTHER, 3), leads()], 2).is_ok());
        assert!(bring(vec![campaign(LEADER, 2), campaign(OTHER, 3)], 3).is_ok());
        assert!(broken(bring(vec![campaign(OTHER, 3), campaign(LEADER, 2)], 3)));
        let asks = says(THIRD, 5, Message::FetchLog(EntryId::ZERO));
        assert!(
            broken(bring(vec![asks, campaign(OTHER, 2)], 2)),
            "a question ends nothing"
        );
    }

    #[test]
    fn only_the_end_of_its_own_leader_makes_a_node_look_for_another() {
        let asks = || vec![Event::BecamePreCandidate { term: Term(1) }];
        let bring = |inputs, events| turn(&mut follower(), inputs, 1, events);
        assert!(bring(vec![DriverInput::PeerGone(LEADER)], asks()).is_ok());
        assert!(broken(bring(vec![DriverInput::PeerGone(OTHER)], asks())));
        let campaigns = || vec![Event::BecameCandidate { term: Term(2) }];
        let gone = || DriverInput::PeerGone(LEADER);
        assert!(
            broken(bring(vec![gone()], campaigns())),
            "a report changes no term"
        );
        assert!(bring(vec![gone()], [asks(), campaigns()].concat()).is_ok());
    }

    #[test]
    fn a_node_that_is_told_to_campaign_asks_nobody_unless_the_word_is_old() {
        let campaigns = || vec![Event::BecameCandidate { term: Term(2) }];
        let bring = |term| {
            let told = says(LEADER, term, Message::TimeoutNow);
            turn(&mut follower(), vec![told], 2, campaigns())
        };
        assert!(bring(1).is_ok());
        assert!(broken(bring(0)));
    }

    #[test]
    fn a_node_that_forgets_its_leader_shelters_it_all_the_same() {
        let mut disruption = follower();
        turn(&mut disruption, Vec::new(), 1, Vec::new()).unwrap();
        let (term, verdict) = (Term(2), PreVerdict::Granted);
        let grant = Message::PreVoteResponse(PreVoteResponse { term, verdict });
        let step = StepOutputs {
            sends: vec![envelope(ME, OTHER, 1, grant)],
            ..StepOutputs::default()
        };
        assert!(broken(disruption.turned(&view(1, None), &step)));
    }
}
