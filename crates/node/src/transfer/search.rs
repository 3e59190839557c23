//! The search among the other members for something that is damaged here: a record, or a snapshot.
//!
//! The members with data are asked one after the other, in rounds. Any of them can answer, so a search needs no leader.
//! Those that cannot be reached are asked again for a while, because after a power failure all members start at about
//! the same time.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_raft::{MemberKind, NodeId};

use crate::tuning::{COPY_LAG, COPY_TIMEOUT, FIRST_COPY_PAUSE, SNAPSHOT_SEARCH_PAUSE};

/// Decides which member is asked next, and when to give up. Its owner carries the requests.
#[derive(Debug)]
pub struct Search {
    goal: Goal,
    /// `None` between two rounds.
    round: Option<Round>,
    /// The number of rounds that have ended.
    rounds: u32,
    is_found: bool,
}

/// The thing that a [`Search`] is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Copies of damaged records. A read may be waiting for them.
    Copies,
    /// A snapshot for a node that cannot start from its own.
    Start {
        /// The time after which one last round begins.
        timeout: Duration,
    },
    /// A snapshot for a machine that cannot apply its next command. There is one round and one pause, after which the
    /// applier looks whether a leader has sent a snapshot meanwhile.
    Rescue,
}

#[derive(Debug)]
struct Round {
    began: Duration,
    unasked: VecDeque<NodeId>,
    has_silent_member: bool,
}

/// What the owner of a [`Search`] does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// It asks this member, and calls [`Search::on_answer`].
    Ask(NodeId),
    /// It waits for this long.
    Wait(Duration),
    /// Nothing: the search is over.
    End(Outcome),
}

/// The result of asking one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It has sent what was wanted.
    Sent,
    /// It has answered without that.
    Lacks,
    /// It could not be reached, or its stream broke.
    Silent,
}

/// The end of a [`Search`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A member has sent what was wanted.
    Found,
    /// No member has sent it so far.
    NotFound,
    /// No other member keeps data, so another search is of no use.
    Alone,
}

impl Search {
    /// Begins a search.
    #[must_use]
    pub fn new(goal: Goal) -> Self {
        Self {
            goal,
            round: None,
            rounds: 0,
            is_found: false,
        }
    }

    /// The next thing to do, `elapsed` after the search began. `peers` are the other members at present.
    pub fn next(&mut self, elapsed: Duration, peers: impl IntoIterator<Item = (NodeId, MemberKind)>) -> Next {
        if self.is_found {
            return Next::End(Outcome::Found);
        }
        let Some(round) = &mut self.round else {
            return self.begin_round(elapsed, peers);
        };
        if let Some(peer) = round.unasked.pop_front() {
            return Next::Ask(peer);
        }
        let pause = match self.goal {
            // All have answered, and none can still be about to apply the record.
            Goal::Copies if !round.has_silent_member && elapsed >= COPY_LAG => None,
            Goal::Copies => {
                let pause = FIRST_COPY_PAUSE.saturating_mul(2_u32.saturating_pow(self.rounds));
                Some(pause.min(COPY_LAG)).filter(|pause| elapsed + *pause < COPY_TIMEOUT)
            }
            Goal::Start { timeout } => (round.began < timeout).then_some(SNAPSHOT_SEARCH_PAUSE),
            Goal::Rescue => Some(SNAPSHOT_SEARCH_PAUSE),
        };
        (self.round, self.rounds) = (None, self.rounds + 1);
        pause.map_or(Next::End(Outcome::NotFound), Next::Wait)
    }

    /// Takes the answer of the member that was asked last.
    pub fn on_answer(&mut self, answer: Answer) {
        let round = self.round.as_mut().expect("a member was asked");
        round.has_silent_member |= answer == Answer::Silent;
        self.is_found = answer == Answer::Sent;
    }

    /// Runs the whole search among members in this process. Their answers take no time, and the pauses are skipped.
    pub fn run_at_once(
        mut self,
        peers: &[(NodeId, MemberKind)],
        mut ask: impl FnMut(NodeId) -> Answer,
    ) -> Outcome {
        let mut elapsed = Duration::ZERO;
        loop {
            match self.next(elapsed, peers.iter().copied()) {
                Next::Ask(peer) => self.on_answer(ask(peer)),
                Next::Wait(pause) => elapsed += pause,
                Next::End(outcome) => return outcome,
            }
        }
    }

    fn begin_round(
        &mut self,
        began: Duration,
        peers: impl IntoIterator<Item = (NodeId, MemberKind)>,
    ) -> Next {
        if self.goal == Goal::Rescue && self.rounds > 0 {
            return Next::End(Outcome::NotFound);
        }
        let with_data = peers.into_iter().filter(|(_, kind)| *kind == MemberKind::Full);
        let mut unasked: VecDeque<NodeId> = with_data.map(|(peer, _)| peer).collect();
        let Some(first) = unasked.pop_front() else {
            return Next::End(Outcome::Alone);
        };
        self.round = Some(Round {
            began,
            unasked,
            has_silent_member: false,
        });
        Next::Ask(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEERS: [(NodeId, MemberKind); 3] = [
        (NodeId(2), MemberKind::Full),
        (NodeId(3), MemberKind::Witness),
        (NodeId(4), MemberKind::Full),
    ];

    /// The end of a search in which n4 sends from the given round on, and gives the answer `before` until then.
    fn outcome(goal: Goal, before: Answer, sends_in_round: u32) -> Outcome {
        let mut round = 0;
        Search::new(goal).run_at_once(&PEERS, |peer| {
            assert_ne!(peer, NodeId(3), "a witness has nothing to send");
            round += u32::from(peer == NodeId(2));
            match peer {
                NodeId(4) if round >= sends_in_round => Answer::Sent,
                NodeId(4) => before,
                _ => Answer::Lacks,
            }
        })
    }

    #[test]
    fn a_read_waits_longer_for_a_member_that_is_down_than_for_one_that_lags() {
        assert_eq!(outcome(Goal::Copies, Answer::Lacks, 3), Outcome::Found);
        assert_eq!(outcome(Goal::Copies, Answer::Lacks, 9), Outcome::NotFound);
        assert_eq!(outcome(Goal::Copies, Answer::Silent, 9), Outcome::Found);
        assert_eq!(outcome(Goal::Copies, Answer::Silent, 99), Outcome::NotFound);
    }

    #[test]
    fn a_start_waits_for_a_snapshot_to_be_made_and_a_rescue_comes_back_after_one_round() {
        let timeout = Duration::from_secs(5);
        assert_eq!(outcome(Goal::Start { timeout }, Answer::Lacks, 9), Outcome::Found);
        assert_eq!(
            outcome(Goal::Start { timeout }, Answer::Lacks, 99),
            Outcome::NotFound
        );
        assert_eq!(outcome(Goal::Rescue, Answer::Lacks, 1), Outcome::Found);
        assert_eq!(outcome(Goal::Rescue, Answer::Lacks, 2), Outcome::NotFound);
        let beside_a_witness = Search::new(Goal::Rescue).run_at_once(&PEERS[1..2], |_| Answer::Sent);
        assert_eq!(beside_a_witness, Outcome::Alone);
    }
}
