//! Detects members whose states have diverged, by comparing hashes (digests) through three kinds of log entries.
//!
//! ```text
//! Check     the leader's: each member hashes its state when it applies this entry
//! Found     each member's: its digest
//! Verdict   the leader's: the digest of the majority. A member that has another one stops or heals
//! ```
//!
//! - Without a majority the verdict waits for all members, and is then the first of the most frequent digests. So
//!   one member is always left.
//! - The first verdict after a change of the store's row format needs a majority. The new format may cover data that
//!   has long differed without harm, and an upgrade must not stop most members because of it.
//! - Each check exempts ("spares") one member, in turn. It skips hashing if the state is large, and so keeps serving.
//!   Nobody is spared if the members differ, or if there are fewer than three.
//! - Checks come only after the state has changed, and the larger it is, the less often.
//! - The verdict is in the log and the member's digest in its snapshot, so a restart does not hide a difference.

use std::time::Duration;

use quorate_raft::{Index, NodeId};

use super::doubts::Doubts;
use super::entries::{Check, Found, Own};
use super::state_digest::{ROWS_WORK_A_TICK, RowsDigest, StateDigest};
use super::{LONGEST_PAUSE, QUICK_WORK, list};
use crate::clock::micros;
use crate::contract::{Difference, Effect, Tick};

/// What a snapshot keeps of the comparison.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Memory {
    /// The index of the last check.
    #[prost(uint64, tag = "1")]
    check: u64,
    /// The digest of this state at that check, until its verdict.
    #[prost(message, optional, tag = "2")]
    own: Option<StateDigest>,
    /// The index of the last check at which this state was right. The message about a difference names it.
    #[prost(uint64, tag = "3")]
    agreed: u64,
    /// The store's row format in the last verdict.
    #[prost(uint64, tag = "4")]
    row_format: u64,
}

impl Memory {
    /// True if the members have agreed before, but their last verdict was in another row format than `digest`.
    fn is_new_format(&self, digest: &StateDigest) -> bool {
        self.agreed != 0 && self.row_format != digest.row_format
    }
}

#[derive(Debug, Default)]
pub(super) struct Comparison {
    pub(super) memory: Memory,
    /// The digests of the last check, while it has no verdict.
    round: Option<Round>,
    /// This member's digest at the last check, also after the verdict.
    last: Option<OwnDigest>,
    /// That digest, while the rows of the store are still being hashed.
    unfinished: Option<OwnDigest>,
    /// The member that the last check has spared.
    spared: Option<NodeId>,
    /// True if the state has changed since the last check, or that check has settled nothing.
    is_changed: bool,
    /// True if the state has changed since this member has last hashed it.
    is_unhashed: bool,
    /// True if this member has left out a check that it needs, and so asks for the next one itself.
    wants_check: bool,
    /// True if the last attempt of any member to hash the state has taken more than [`QUICK_WORK`].
    pub(super) is_large: bool,
    /// The work that hashing has taken lately. It bounds the cost of replaying a log with many checks.
    debt: u64,
    /// The time until the next check may be proposed.
    pause: Duration,
    /// The time until this member proposes again what may have been lost.
    timeout: Duration,
    /// Set while members differ, and no majority says who is right. It is the text that health shows.
    pub(super) dispute: Option<String>,
    pub(super) doubts: Doubts,
}

/// This member's digest at a check.
#[derive(Debug)]
struct OwnDigest {
    digest: StateDigest,
    /// The index of the check before. The digest covers the outputs of the entries since then.
    previous_check: u64,
}

#[derive(Debug, Default)]
struct Round {
    found: Vec<(NodeId, StateDigest)>,
    spared: Vec<u64>,
    /// True if the members need several ticks for their stores, and so finish at different times.
    has_many_rows: bool,
    /// The time since the check, or since the last digest of a large state.
    age: Duration,
}

impl Comparison {
    pub(super) fn new(memory: Memory) -> Self {
        Self {
            memory,
            is_changed: true,
            ..Self::default()
        }
    }

    #[inline]
    pub(super) fn note_change(&mut self) {
        self.is_changed = true;
        self.is_unhashed = true;
    }

    /// True while other members may be hashing their states.
    pub(super) fn is_under_way(&self) -> bool {
        self.round.is_some()
    }

    /// True if a comparison is under way and the state is so large that members pause to hash it.
    pub(super) fn pauses_members(&self) -> bool {
        self.is_under_way() && self.is_large
    }

    /// Holds the digest of the last check back until [`Self::on_rows_hashed`].
    pub(super) fn await_rows(&mut self) {
        self.unfinished = self.last.take();
        self.memory.own = None;
    }

    pub(super) fn on_rows_hashed(&mut self, rows: RowsDigest) {
        let Some(mut own) = self.unfinished.take() else {
            return;
        };
        own.digest = own.digest.with_rows(rows);
        for (member, other) in self.round.iter().flat_map(|round| &round.found) {
            let checks = own.previous_check..self.memory.check;
            self.doubts.compare(&own.digest, *member, other, checks);
        }
        self.memory.own = Some(own.digest.clone());
        self.last = Some(own);
    }

    /// False if this member has hashed so much lately that it leaves the next check out.
    pub(super) fn may_hash(&self) -> bool {
        self.debt < MOST_DEBT
    }

    /// Applies a check, at which this member has found the digest `own`, or has hashed nothing.
    pub(super) fn on_check(&mut self, index: Index, check: Check, own: Option<StateDigest>) {
        let work = own.as_ref().map_or(0, |own| own.digest.work);
        self.debt = self.debt.saturating_add(work);
        self.pause = pause_after(work);
        self.timeout = Duration::ZERO;

        self.is_unhashed &= own.is_none();
        self.is_changed = false;
        self.wants_check = self.is_unhashed;

        self.last = own.clone().map(|digest| OwnDigest {
            digest,
            previous_check: self.memory.check,
        });
        self.memory.check = index.0;
        self.memory.own = own;
        self.unfinished = None;

        self.spared = check.spared.first().copied().map(NodeId);
        self.round = Some(Round {
            spared: check.spared,
            ..Round::default()
        });
    }

    /// Ends the check at once, because no member hashes a state of this size now.
    pub(super) fn call_off(&mut self) {
        self.round = None;
    }

    pub(super) fn on_found(&mut self, found: Found) {
        if found.check != self.memory.check {
            return;
        }
        let Some(member) = found.members.first().copied().map(NodeId) else {
            return;
        };
        if let Some(own) = &self.last {
            let checks = own.previous_check..found.check;
            self.doubts.compare(&own.digest, member, &found.digest, checks);
        }

        let Some(round) = self.round.as_mut().filter(|round| !round.has(member)) else {
            return;
        };
        let work = found.digest.digest.work;
        self.is_large = work > QUICK_WORK;
        round.has_many_rows |= found.digest.rows_work > ROWS_WORK_A_TICK;
        if self.is_large || round.has_many_rows {
            let work = work.saturating_add(found.digest.rows_work);
            round.age = Duration::ZERO;
            self.pause = pause_after(work);
        }
        round.found.push((member, found.digest));
        self.timeout = self.timeout.min(SOON);
    }

    pub(super) fn on_verdict(&mut self, verdict: &Found) -> Effect {
        let Memory { check, agreed, .. } = self.memory;
        if verdict.check != check {
            return Effect::None;
        }
        self.round = None;
        self.dispute = None;
        self.memory.row_format = verdict.digest.row_format;
        if self.unfinished.take().is_some() {
            self.is_unhashed = true;
            self.wants_check = true;
            self.doubts.is_too_slow = true;
        }

        let Some(own) = self.memory.own.take() else {
            return Effect::None;
        };
        self.doubts.overdue = Duration::ZERO;
        self.doubts.is_too_slow = false;
        if let Some(in_field) = own.difference(&verdict.digest) {
            let since = match agreed {
                0 => "no earlier comparison matched".to_owned(),
                _ => format!("the states last matched at entry {agreed}"),
            };
            let members = Vec::from_iter(verdict.members.iter().copied().map(NodeId));
            let others = list(members.iter().copied());
            let text = format!(
                "this member's state at entry {check} differs{in_field} from the state of {others}; {since}"
            );
            // A member that goes on needs the next verdict soon.
            self.pause = LEAST_PAUSE;
            return Effect::Differs(Difference {
                text,
                members,
                has_program_in_effect: false,
            });
        }

        if !own.supports(&verdict.digest) {
            return Effect::None;
        }
        self.memory.agreed = check;
        self.doubts.is_reconciling = false;
        Effect::Agrees(Index(check))
    }

    /// Lets the time pass. Call it at each tick, also before the comparisons have begun.
    pub(super) fn pass(&mut self, tick: &Tick<'_>, members: &[NodeId]) {
        self.debt = self.debt.saturating_sub(micros(tick.passed) / DEBT_MICROS);
        self.pause = self.pause.saturating_sub(tick.passed);
        self.timeout = self.timeout.saturating_sub(tick.passed);
        self.is_changed |= self.doubts.tick(tick, members);

        // The tick after a pause of this member has the length of that pause.
        let passed = tick.passed.min(LEAST_PAUSE);
        let is_due = self.is_unhashed && self.pause.is_zero() && self.round.is_none();
        let own = self.memory.own.as_ref();
        let is_quick = !self.is_large && own.is_some_and(|it| it.rows_work <= ROWS_WORK_A_TICK);
        let awaits_verdict = is_quick && self.dispute.is_none() && self.is_unhashed;
        if is_due || awaits_verdict {
            self.doubts.overdue += passed;
        }
        self.age_round(passed, tick, members);
    }

    /// Returns the entry to propose.
    pub(super) fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Option<Own> {
        if !self.timeout.is_zero() {
            return None;
        }
        let own = self.next_entry(tick, members)?;
        self.timeout = REPEAT_AFTER;
        Some(own)
    }

    /// Gives up a round that has no verdict in time, or cannot have one.
    fn age_round(&mut self, passed: Duration, tick: &Tick<'_>, members: &[NodeId]) {
        if self.unfinished.is_some() {
            return;
        }
        let Some(round) = &mut self.round else {
            return;
        };
        round.age += passed;
        let is_hashing =
            |node: &NodeId| tick.hears(*node) && !round.has(*node) && !round.spared.contains(&node.0);
        let is_slow = round.has_many_rows || (self.is_large && members.iter().any(is_hashing));
        let limit = if is_slow { LONGEST_PAUSE } else { ROUND_LIMIT };
        let is_undecidable = round.is_undecidable(members, &self.memory);
        if round.age < limit && !is_undecidable {
            return;
        }

        let next_step = if is_undecidable {
            NEW_FORMAT_ADVICE
        } else {
            "waiting for state hashes from the other members"
        };
        self.dispute = round.differing_pair().map(|[one, other]| {
            format!(
                "detected that the states of {one} and {other} differ at entry {}; {next_step}",
                self.memory.check
            )
        });
        // An idle cluster that lacks a member is compared again only if there is something to decide.
        let lacks_majority = round.found.len() * 2 <= members.len();
        self.is_changed |= self.dispute.is_some() || lacks_majority;
        self.round = None;
    }

    fn next_entry(&self, tick: &Tick<'_>, members: &[NodeId]) -> Option<Own> {
        let Some(round) = &self.round else {
            return self.due_check(tick, members).map(Own::Check);
        };

        let check = self.memory.check;
        if let Some(own) = &self.memory.own
            && !round.has(tick.node)
        {
            return Some(Own::Found(Found {
                check,
                members: vec![tick.node.0],
                digest: own.clone().without_names(),
            }));
        }

        // A verdict judges only the members that have finished.
        let awaits_rows = round.has_many_rows
            && round.age < LONGEST_PAUSE / 2
            && tick.heard(members).iter().any(|node| !round.has(*node));
        if !tick.is_leader || awaits_rows {
            return None;
        }
        let (mut digest, members) = round.verdict(members, &self.memory)?;
        digest.outputs.clear();
        Some(Own::Verdict(Found {
            check,
            members,
            digest,
        }))
    }

    /// The check that this member is to propose, while no comparison is under way.
    fn due_check(&self, tick: &Tick<'_>, members: &[NodeId]) -> Option<Check> {
        let is_requested = self.wants_check || self.doubts.is_reconciling;
        let is_needed = is_requested || (tick.is_leader && self.is_changed);
        if !is_needed || !self.pause.is_zero() {
            return None;
        }

        let spared = self.to_spare(&tick.heard(members), members.len());
        let spares_all = spared.len() > 1;
        if self.is_large && spares_all {
            return None;
        }
        Some(Check { spared })
    }

    /// The members that the next check is to spare: none, one, or all if the others would be no majority.
    fn to_spare(&self, heard: &[NodeId], members: usize) -> Vec<u64> {
        let can_settle_dispute = self.dispute.is_some() && heard.len() == members;
        if members < 3 || can_settle_dispute {
            return Vec::new();
        }
        let next = heard
            .iter()
            .find(|node| Some(**node) > self.spared)
            .or(heard.first());
        let others_are_majority = heard.len().saturating_sub(1) * 2 > members;
        if others_are_majority {
            Vec::from_iter(next.map(|node| node.0))
        } else {
            Vec::from_iter(heard.iter().map(|node| node.0))
        }
    }
}

impl Round {
    fn has(&self, member: NodeId) -> bool {
        self.found.iter().any(|(node, _)| *node == member)
    }

    fn is_complete(&self, members: &[NodeId]) -> bool {
        members.iter().all(|member| self.has(*member))
    }

    /// True if all members have reported in a new row format, and no majority agrees.
    fn is_undecidable(&self, members: &[NodeId], memory: &Memory) -> bool {
        let have_all_moved = self.found.iter().all(|(_, digest)| memory.is_new_format(digest));
        have_all_moved && self.is_complete(members) && self.verdict(members, memory).is_none()
    }

    /// The first two members whose digests differ.
    fn differing_pair(&self) -> Option<[NodeId; 2]> {
        for (one, digest) in &self.found {
            for (other, other_digest) in &self.found {
                if digest.difference(other_digest).is_some() {
                    return Some([*one, *other]);
                }
            }
        }
        None
    }

    /// The digest that is right and the members that have it, if that can be decided yet.
    fn verdict(&self, members: &[NodeId], memory: &Memory) -> Option<(StateDigest, Vec<u64>)> {
        let mut digests = self.found.iter().map(|(_, digest)| digest);
        let in_effect = digests.find(|it| !it.awaits_migration && !it.fields.is_empty());
        let supported = self.found.iter().map(|(_, digest)| {
            let may_have_new_fields = digest.awaits_migration && !digest.fields.is_empty();
            let digest = match in_effect {
                Some(in_effect) if may_have_new_fields => digest.within(in_effect),
                _ => digest.clone(),
            };
            let equal = self.found.iter().filter(|(_, other)| other.supports(&digest));
            let supporters = Vec::from_iter(equal.map(|(node, _)| node.0));
            (digest, supporters)
        });
        // `max_by_key` takes the last of equals.
        let (digest, supporters) = supported.rev().max_by_key(|(_, supporters)| supporters.len())?;
        let is_majority = supporters.len() * 2 > members.len();
        // A member with another row format has abstained. It can break a tie once it has been upgraded.
        let has_abstentions = self
            .found
            .iter()
            .any(|(_, other)| other.row_format != digest.row_format);
        let is_plurality_enough =
            self.is_complete(members) && !has_abstentions && !memory.is_new_format(&digest);
        (is_majority || is_plurality_enough).then_some((digest, supporters))
    }
}

fn pause_after(work: u64) -> Duration {
    LEAST_PAUSE.max(Duration::from_micros(work.saturating_mul(PAUSE_MICROS)))
}

const NEW_FORMAT_ADVICE: &str = "no majority has agreed since the embedded store's implementation changed, so \
                                 all members keep serving. To resolve this, run a command that sets the data \
                                 that the previous implementation did not replicate. For SQLite, use the \
                                 statements in step 3 of \"Moving the cluster\" in the changelog";

const LEAST_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a check, per value in the state. Hashing a value takes about a thousandth of this.
const PAUSE_MICROS: u64 = 10;
/// The time in which `debt` falls by one. It is shorter than the pause per value, so a running member skips no check.
const DEBT_MICROS: u64 = 2;
/// The `debt` at which a member skips checks: the number of values that it hashes in about a second.
const MOST_DEBT: u64 = 50_000_000;
const REPEAT_AFTER: Duration = Duration::from_millis(500);
const SOON: Duration = Duration::from_millis(50);
const ROUND_LIMIT: Duration = Duration::from_secs(5);
