//! Leases: a leader that a quorum has promised to support answers reads without asking it (thesis §6.4.1).
//!
//! - A node that hears from a leader promises to help elect nobody else for a while, measured by its own
//!   clock. After a restart it assumes that it has made such a promise, and does not know to whom.
//! - A lease runs from the moment at which the leader *sent* the round of heartbeats that a quorum has
//!   answered. It is shorter than the promise, by as much as clocks may differ.
//! - The leader gives its lease up before it hands over, and when its clock is in doubt. Only a round that is
//!   sent later brings it back. Once a successor was told to campaign, no round does, since that message
//!   cannot be taken back.
//!
//! Left out: reading the clock. Its readings arrive as [`crate::Input::Now`].

use std::collections::VecDeque;
use std::time::Duration;

use crate::types::{Moment, NodeId, Round};

/// The mechanism used to prevent stale reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consistency {
    /// Confirms the read with a quorum, using the ReadIndex protocol (thesis §6.4). The result reflects every
    /// write acknowledged before the read started.
    #[default]
    Linearizable,
    /// Skips the quorum round trip if this node is the leader and holds a valid leader lease; otherwise falls
    /// back to ReadIndex. The read is linearizable provided that clock drift stays within the configured
    /// [`DriftBound`].
    Lease,
}

/// Settings for leader leases, which let the leader serve reads without contacting a quorum.
///
/// The settings must be identical on all members, because the leader uses its own settings to calculate how
/// long followers withhold their votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leases {
    /// How long a follower refuses to vote for other nodes after receiving a message from the leader. The
    /// recommended value is the election timeout; longer values delay failover.
    pub promise: Duration,
    /// The maximum clock drift to tolerate. The leader shortens its lease accordingly.
    pub drift: DriftBound,
}

/// The maximum difference between the clock rates of any two nodes, in parts per million.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DriftBound(pub u32);

impl Leases {
    /// The length of a lease by its leader's clock, in microseconds. It must end before the promise does,
    /// even if the voter's clock is the faster one.
    fn lasts(&self) -> u64 {
        let slow = MILLION + u128::from(self.drift.0);
        let shortened = self.promise.as_micros() * MILLION / slow;
        u64::try_from(shortened)
            .unwrap_or(u64::MAX)
            .saturating_sub(ROUNDING)
    }

    /// The end of a promise that is made at `now`.
    fn promised_until(&self, now: Moment) -> Moment {
        now.after(u64::try_from(self.promise.as_micros()).unwrap_or(u64::MAX))
    }
}

/// A lease promise: a follower's commitment not to vote for any node other than the leader until a deadline.
/// Leader leases depend on these promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promised {
    /// The leader whose lease the promise protects. `None` if the promise was made before a restart or before
    /// the first [`crate::Input::Now`].
    pub to: Option<NodeId>,
    /// The expiration time of the promise on the local clock. `None` until the node receives its first
    /// [`crate::Input::Now`].
    pub until: Option<Moment>,
}

/// The last reading of the clock, and the promise to a leader that is measured by it.
#[derive(Clone, Debug)]
pub(crate) struct Promise {
    leases: Option<Leases>,
    now: Option<Moment>,
    owed: PromiseState,
}

#[derive(Clone, Copy, Debug)]
enum PromiseState {
    Nothing,
    /// A promise to an unknown leader, made before a restart or before the clock was read.
    ToUnknownLeader {
        /// `None` before the clock was read.
        until: Option<Moment>,
    },
    ToLeader {
        leader: NodeId,
        until: Moment,
    },
}

/// The possibility of a promise made before the last restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EarlierPromise {
    /// The disk knows no term, so this node has never answered a leader.
    None,
    Possible,
}

impl Promise {
    pub(crate) fn new(leases: Option<Leases>, earlier: EarlierPromise) -> Self {
        let owed = match earlier {
            EarlierPromise::Possible => PromiseState::ToUnknownLeader { until: None },
            EarlierPromise::None => PromiseState::Nothing,
        };
        Self {
            leases,
            now: None,
            owed,
        }
    }

    /// The last reading of the clock.
    pub(crate) fn now(&self) -> Option<Moment> {
        self.now
    }

    pub(crate) fn leases(&self) -> Option<&Leases> {
        self.leases.as_ref()
    }

    /// Takes a reading of the clock. One that goes back is ignored.
    pub(crate) fn on_now(&mut self, moment: Moment) {
        let now = self.now.map_or(moment, |now| now.max(moment));
        self.now = Some(now);
        if let (PromiseState::ToUnknownLeader { until: until @ None }, Some(leases)) =
            (&mut self.owed, &self.leases)
        {
            *until = Some(leases.promised_until(now));
        }
    }

    /// Promises to support `leader`, whose lease may rely on it from now on.
    pub(crate) fn make(&mut self, leader: NodeId) {
        self.owed = match (&self.leases, self.now) {
            (None, _) => return,
            (Some(leases), Some(now)) => PromiseState::ToLeader {
                leader,
                until: leases.promised_until(now),
            },
            // The promise begins with the first reading of the clock, so it ends late rather than early.
            (Some(_), None) => PromiseState::ToUnknownLeader { until: None },
        };
    }

    /// The last promise, even if it has ended; `None` without leases.
    pub(crate) fn made(&self) -> Option<Promised> {
        self.leases.as_ref()?;
        match self.owed {
            PromiseState::Nothing => None,
            PromiseState::ToUnknownLeader { until } => Some(Promised { to: None, until }),
            PromiseState::ToLeader { leader, until } => Some(Promised {
                to: Some(leader),
                until: Some(until),
            }),
        }
    }

    /// True if this node has promised not to help `candidate`, which may be itself.
    pub(crate) fn forbids(&self, candidate: NodeId) -> bool {
        // Before the first reading of the clock nobody can tell that a promise has ended, so it holds.
        let holds = |until: Option<Moment>| until.is_none_or(|until| self.now.is_none_or(|now| now < until));
        match self.owed {
            _ if self.leases.is_none() => false,
            PromiseState::Nothing => false,
            PromiseState::ToUnknownLeader { until } => holds(until),
            // A leader that asks for votes has stopped leading and has no lease.
            PromiseState::ToLeader { leader, until } => leader != candidate && holds(Some(until)),
        }
    }
}

/// A leader's lease, measured by its own clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lease {
    /// The rounds that no quorum has answered yet, with the moments at which they were sent, in order.
    sent: VecDeque<(Round, Moment)>,
    /// The moment at which the latest round that a quorum has answered was sent.
    earned: Option<Moment>,
    /// True once a successor was told to campaign: voters ignore their promises for it.
    forfeited: bool,
}

impl Lease {
    /// A round of heartbeats is about to be sent.
    pub(crate) fn on_round(&mut self, round: Round, now: Option<Moment>) {
        if let Some(now) = now {
            self.sent.push_back((round, now));
        }
        if self.sent.len() > MAX_UNANSWERED_ROUNDS {
            self.sent.pop_front();
        }
    }

    /// A quorum has answered all rounds up to `acked`, which extends the lease.
    pub(crate) fn on_acked(&mut self, acked: Round) {
        while let Some((_, sent)) = self.sent.pop_front_if(|(round, _)| *round <= acked) {
            // Thesis §6.4.1: the voters' promises may be as old as the sending of the round.
            self.earned = Some(sent);
        }
    }

    /// Ends the lease. Only rounds that are sent later bring it back.
    pub(crate) fn give_up(&mut self) {
        self.sent.clear();
        self.earned = None;
    }

    /// Ends the lease for the rest of the term.
    pub(crate) fn forfeit(&mut self) {
        self.give_up();
        self.forfeited = true;
    }

    /// The end of the lease; `None` if there is no lease or it has ended.
    pub(crate) fn until(&self, promise: &Promise) -> Option<Moment> {
        let (leases, now) = (promise.leases()?, promise.now()?);
        let until = self.earned.filter(|_| !self.forfeited)?.after(leases.lasts());
        (now < until).then_some(until)
    }
}

const MILLION: u128 = 1_000_000;
/// Microseconds by which a lease is shortened, since each reading of a clock is rounded down.
const ROUNDING: u64 = 2;
/// More rounds than are ever sent within one lease. An older one could only earn a lease that has ended.
const MAX_UNANSWERED_ROUNDS: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    const LEASES: Leases = Leases {
        promise: Duration::from_micros(1_000),
        drift: DriftBound(250_000),
    };
    const LEADER: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn at(moment: u64) -> Promise {
        let mut promise = Promise::new(Some(LEASES), EarlierPromise::None);
        promise.on_now(Moment(moment));
        promise
    }

    #[test]
    fn a_lease_is_shorter_than_the_promise_by_the_drift() {
        assert_eq!(LEASES.lasts(), 798);
        let endless = Leases {
            promise: Duration::MAX,
            ..LEASES
        };
        assert_eq!(endless.promised_until(Moment(7)), Moment(u64::MAX));
        assert!(endless.lasts() > u64::MAX - 10);
    }

    #[test]
    fn a_lease_runs_from_the_sending_and_ends() {
        let mut lease = Lease::default();
        lease.on_round(Round(1), Some(Moment(100)));
        lease.on_round(Round(2), Some(Moment(200)));
        assert_eq!(lease.until(&at(250)), None, "nobody has answered");
        lease.on_acked(Round(1));
        assert_eq!(lease.until(&at(250)), Some(Moment(898)));
        assert_eq!(lease.until(&at(897)), Some(Moment(898)));
        assert_eq!(lease.until(&at(898)), None);
    }

    #[test]
    fn a_lease_that_was_given_up_is_earned_by_later_rounds_only() {
        let mut lease = Lease::default();
        lease.on_round(Round(1), Some(Moment(100)));
        lease.give_up();
        lease.on_acked(Round(1));
        assert_eq!(lease.until(&at(150)), None);
        lease.on_round(Round(2), Some(Moment(200)));
        lease.on_acked(Round(2));
        assert_eq!(lease.until(&at(250)), Some(Moment(998)));
        lease.forfeit();
        lease.on_round(Round(3), Some(Moment(300)));
        lease.on_acked(Round(3));
        assert_eq!(
            lease.until(&at(350)),
            None,
            "a successor may campaign at any time"
        );
    }

    #[test]
    fn a_promise_binds_against_all_but_its_leader_until_it_ends() {
        let mut promise = at(100);
        assert!(!promise.forbids(OTHER));
        promise.make(LEADER);
        promise.on_now(Moment(1_099));
        assert!(promise.forbids(OTHER) && !promise.forbids(LEADER));
        promise.on_now(Moment(5));
        assert!(promise.forbids(OTHER), "a clock that goes back ends nothing");
        promise.on_now(Moment(1_100));
        assert!(!promise.forbids(OTHER));
    }

    #[test]
    fn a_leader_that_is_heard_before_the_clock_is_read_is_promised_something() {
        let mut promise = Promise::new(Some(LEASES), EarlierPromise::None);
        promise.make(LEADER);
        assert!(promise.forbids(OTHER), "the answer counts for the leader's lease");
        promise.on_now(Moment(500));
        promise.on_now(Moment(1_499));
        assert!(promise.forbids(OTHER));
        promise.on_now(Moment(1_500));
        assert!(!promise.forbids(OTHER));
        let mut without = Promise::new(None, EarlierPromise::None);
        without.make(LEADER);
        assert!(!without.forbids(OTHER));
    }

    #[test]
    fn an_earlier_life_is_bound_against_all_from_when_the_clock_is_read() {
        let mut promise = Promise::new(Some(LEASES), EarlierPromise::Possible);
        assert!(promise.forbids(LEADER) && promise.forbids(OTHER));
        promise.on_now(Moment(500));
        promise.on_now(Moment(1_499));
        assert!(promise.forbids(LEADER));
        promise.on_now(Moment(1_500));
        assert!(!promise.forbids(LEADER));
        let without = Promise::new(None, EarlierPromise::Possible);
        assert!(!without.forbids(OTHER));
    }
}
