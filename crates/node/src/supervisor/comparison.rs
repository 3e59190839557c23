//! The comparison of the members' states, through the log.
//!
//! ```text
//! Check     the leader's: each member hashes its state when it applies this entry
//! Found     each member's: its digest
//! Verdict   the leader's: the digest of the majority. A member that has another one stops
//! ```
//!
//! - Without a majority the verdict waits for all members, and is then the first of the most frequent digests. So
//!   one member is always left, from which a backup can be made.
//! - Digests of different layouts are not compared. An upgrade is followed by a check.
//! - Checks come only after the state has changed, and the larger it is, the less often.
//! - The verdict is in the log and the member's digest in its snapshot, so a restart does not hide a difference.

use std::time::Duration;

use quorate_raft::{Index, NodeId};

use super::entries::{Check, Found, Own};
use super::{Tick, list};
use crate::encoding::Digest;

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct StateDigest {
    /// A hash of the names and types in the state.
    #[prost(fixed64, tag = "1")]
    pub(super) layout: u64,
    #[prost(message, required, tag = "2")]
    pub(super) digest: Digest,
    /// True if the member runs a later version than the one in effect, and the digest may cover its new fields.
    #[prost(bool, tag = "3")]
    pub(super) awaits_migration: bool,
}

impl StateDigest {
    fn equals(&self, other: &Self) -> bool {
        self.layout == other.layout && self.digest.agrees_with(&other.digest)
    }

    /// True if the two cannot be compared, although no upgrade explains that.
    fn is_apart_from(&self, other: &Self) -> bool {
        self.layout != other.layout && !self.awaits_migration && !other.awaits_migration
    }

    fn contradicts(&self, other: &Self) -> bool {
        // What each has put into a new field since its own upgrade is for the migration to set right.
        let is_too_early = self.awaits_migration && other.awaits_migration;
        !is_too_early && self.layout == other.layout && !self.digest.agrees_with(&other.digest)
    }
}

/// What a snapshot keeps of the comparison.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Memory {
    /// The index of the last check.
    #[prost(uint64, tag = "1")]
    check: u64,
    /// The digest of this state at that check, until its verdict.
    #[prost(message, optional, tag = "2")]
    own: Option<StateDigest>,
    /// The index of the last check at which this state was right.
    #[prost(uint64, tag = "3")]
    agreed: u64,
}

#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) memory: Memory,
    /// The digests of the last check, while it has no verdict.
    round: Option<Round>,
    /// True if the state has changed since the last check, or that check has settled nothing.
    pub(super) is_changed: bool,
    /// True if this member has left out a check or could not be compared, and so asks for the next one itself.
    wants_check: bool,
    /// The work that hashing may take from now on. It bounds the cost of replaying a log with many checks.
    credit: u64,
    /// The time until the next check may be proposed.
    pause: Duration,
    /// The time until this member proposes again what may have been lost.
    patience: Duration,
    /// Set while members differ, and no majority says who is right.
    pub(super) dispute: Option<String>,
}

#[derive(Debug, Default)]
struct Round {
    found: Vec<(NodeId, StateDigest)>,
    age: Duration,
}

impl Comparison {
    pub(super) fn new(memory: Memory) -> Self {
        Self {
            memory,
            round: None,
            is_changed: true,
            wants_check: false,
            credit: FULL_CREDIT,
            pause: Duration::ZERO,
            patience: Duration::ZERO,
            dispute: None,
        }
    }

    pub(super) fn on_check(&mut self, index: Index, hash: impl FnOnce() -> StateDigest) {
        let own = (self.credit > 0).then(hash);
        let work = own.map_or(0, |own| own.digest.work);
        (self.memory.check, self.memory.own) = (index.0, own);
        self.credit = self.credit.saturating_sub(work);
        self.pause = LEAST_PAUSE.max(Duration::from_micros(work.saturating_mul(PAUSE_MICROS)));
        self.patience = Duration::ZERO;
        (self.is_changed, self.wants_check) = (false, own.is_none());
        self.round = Some(Round::default());
    }

    pub(super) fn on_found(&mut self, found: &Found) {
        let Some(round) = self.round.as_mut().filter(|_| found.check == self.memory.check) else {
            return;
        };
        if let Some(member) = found.members.first().map(|id| NodeId(*id))
            && !round.has(member)
        {
            round.found.push((member, found.digest));
            self.patience = self.patience.min(SOON);
        }
    }

    /// Fails if this member's state is not the one of the verdict, and says since when.
    pub(super) fn on_verdict(&mut self, verdict: &Found) -> Result<(), String> {
        let Memory { check, own, agreed } = self.memory;
        if verdict.check != check {
            return Ok(());
        }
        if own.is_some_and(|own| own.contradicts(&verdict.digest)) {
            let since = match agreed {
                0 => "and was never found equal".to_owned(),
                _ => format!("and was equal at entry {agreed}"),
            };
            let others = list(verdict.members.iter().map(|id| NodeId(*id)));
            return Err(format!(
                "this member's state at entry {check} differs from the one that {others} had there, {since}. \
                 {CAUSES}"
            ));
        }
        if own.is_some_and(|own| own.equals(&verdict.digest)) {
            self.memory.agreed = check;
        }
        // A type that hides its fields has another layout when its value differs, and not only in another program.
        let is_apart = own.is_some_and(|own| own.is_apart_from(&verdict.digest));
        self.wants_check |= is_apart;
        self.dispute = is_apart.then(|| {
            "has other fields in its state than the other members. If it runs the same program, its state differs"
                .to_owned()
        });
        (self.memory.own, self.round) = (None, None);
        Ok(())
    }

    pub(super) fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Option<Own> {
        let earned = super::micros(tick.passed) / CREDIT_MICROS;
        self.credit = FULL_CREDIT.min(self.credit.saturating_add(earned));
        self.pause = self.pause.saturating_sub(tick.passed);
        self.patience = self.patience.saturating_sub(tick.passed);
        self.age_round(tick.passed, members);
        if !self.patience.is_zero() {
            return None;
        }
        let own = self.next_entry(tick, members)?;
        self.patience = REPEAT_AFTER;
        Some(own)
    }

    /// Gives up a round that has no verdict in time.
    fn age_round(&mut self, passed: Duration, members: &[NodeId]) {
        let Some(round) = &mut self.round else { return };
        round.age += passed;
        if round.age < ROUND_LIMIT {
            return;
        }
        let mut pairs = round
            .found
            .iter()
            .flat_map(|one| round.found.iter().map(move |other| (one, other)));
        self.dispute = pairs.find(|(one, other)| one.1.contradicts(&other.1)).map(|(one, other)| {
            format!(
                "sees that the states of {} and {} differ at entry {}; the members that are missing must decide",
                one.0, other.0, self.memory.check
            )
        });
        // An idle cluster that lacks a member is compared again only if there is something to decide.
        self.is_changed |= self.dispute.is_some() || round.found.len() * 2 <= members.len();
        self.round = None;
    }

    fn next_entry(&self, tick: &Tick<'_>, members: &[NodeId]) -> Option<Own> {
        let Some(round) = &self.round else {
            let is_wanted = self.wants_check || tick.is_leader && self.is_changed;
            return (is_wanted && self.pause.is_zero()).then_some(Own::Check(Check {}));
        };
        let check = self.memory.check;
        if let Some(digest) = self.memory.own.filter(|_| !round.has(tick.node)) {
            let members = vec![tick.node.0];
            return Some(Own::Found(Found {
                check,
                members,
                digest,
            }));
        }
        let (digest, members) = round.verdict(members).filter(|_| tick.is_leader)?;
        Some(Own::Verdict(Found {
            check,
            members,
            digest,
        }))
    }
}

impl Round {
    fn has(&self, member: NodeId) -> bool {
        self.found.iter().any(|(node, _)| *node == member)
    }

    /// The digest that is right and the members that have it, if that can be decided yet.
    fn verdict(&self, members: &[NodeId]) -> Option<(StateDigest, Vec<u64>)> {
        let supported = self.found.iter().map(|(_, digest)| {
            let equal = self.found.iter().filter(|(_, other)| other.equals(digest));
            (*digest, equal.map(|(node, _)| node.0).collect::<Vec<_>>())
        });
        // `max_by_key` takes the last of equals.
        let (digest, supporters) = supported.rev().max_by_key(|(_, supporters)| supporters.len())?;
        let is_complete = members.iter().all(|member| self.has(*member));
        (is_complete || supporters.len() * 2 > members.len()).then_some((digest, supporters))
    }
}

const CAUSES: &str = "If the program is new, a rule has changed without a new `VERSION` and a test of \
    `context.version()`: start the earlier program again. Otherwise `apply` depends on a clock, on chance or on the \
    order of a hash map, or the first states differ: correct that, and replace this member with a new one. If no \
    majority is left, shut the remaining member down, back up its directory, and restore the cluster from that";

const LEAST_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a check for each value in the state. Hashing one takes about a thousandth of this.
const PAUSE_MICROS: u64 = 10;
/// The time in which the credit for one value is earned. It is shorter than the pause, so a running member skips nothing.
const CREDIT_MICROS: u64 = 2;
/// The values that a member hashes at once, in about a second.
const FULL_CREDIT: u64 = 50_000_000;
const REPEAT_AFTER: Duration = Duration::from_millis(500);
const SOON: Duration = Duration::from_millis(50);
const ROUND_LIMIT: Duration = Duration::from_secs(5);
