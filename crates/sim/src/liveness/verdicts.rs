//! Checks a member's verdict of health against the true conditions and the true service (V1 to V3).

use std::time::Duration;

use quorate_node::health::{Cause, State, TICK, Verdict};
use quorate_raft::NodeId;

use super::{Condition, LIMIT, Liveness, ServiceRule};
use crate::invariant::Violation;
use crate::schedule::Time;

/// The latest verdicts of a member, since it last stood still.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Run {
    last: Time,
    /// The time since which all of them were "well".
    well: Option<Time>,
    /// The time since which all of them said that the member serves.
    serving: Option<Time>,
}

impl Run {
    fn add(&mut self, now: Time, verdict: &Verdict) {
        let goes_on = now.since(self.last) <= 2 * TICK;
        let since = |before: Option<Time>| before.filter(|_| goes_on).unwrap_or(now);
        *self = Self {
            last: now,
            well: (verdict.state == State::Well).then(|| since(self.well)),
            serving: verdict.serves().then(|| since(self.serving)),
        };
    }
}

impl Liveness {
    /// Checks a verdict that was made just now.
    pub(crate) fn check_verdict(&mut self, now: Time, verdict: &Verdict) -> Result<(), Violation> {
        let node = verdict.node;
        let service = self.members.entry(node).or_default();
        service.verdicts.add(now, verdict);
        let (written, Run { well, serving, .. }) = (service.written, service.verdicts);
        let shown = || {
            format!(
                "{node} incorrectly reported health status \"{verdict}\" (last completed write sent at \
                 {written}); {self}"
            )
        };
        // One trouble after another may each be too short to be named, but never allows "well".
        let claims = well
            .into_iter()
            .chain(serving.map(|since| since.max(self.changed)));
        let unproven = claims.map(|since| now.since(since.max(written))).max();
        ServiceRule::WellMeansWrites.require(unproven <= Some(LIMIT + self.time_on_links), shown)?;
        let unchanged = now.since(self.changed);
        if unchanged >= LIMIT && self.conditions.runs(node) {
            let unnamed = self
                .conditions
                .nodes
                .keys()
                .find(|other| !self.is_named(**other, verdict));
            ServiceRule::TroubleNamed.require(unnamed.is_none(), || {
                format!(
                    "the health status does not report the injected fault on node {unnamed:?}: {}",
                    shown()
                )
            })?;
        }
        let is_due = self.conditions.are_sound() && unchanged >= WELL_WITHIN;
        ServiceRule::WellAgain.require(!is_due || verdict.state == State::Well, shown)
    }

    /// True if the last verdict of each member was "well".
    pub(crate) fn all_say_well(&self) -> bool {
        self.members
            .values()
            .all(|service| service.verdicts.well.is_some())
    }

    /// False if `node` has a trouble that the author of the verdict can know, and does not name.
    fn is_named(&self, node: NodeId, verdict: &Verdict) -> bool {
        let of_node = || {
            verdict
                .findings
                .iter()
                .filter(|it| it.member == Some(node) || it.peer == Some(node))
        };
        let names = |causes: &[Cause]| of_node().any(|finding| causes.contains(&finding.cause));
        if !self.conditions.runs(node) || self.conditions.cuts.contains(&(node, verdict.node)) {
            return names(&[Cause::Silent, Cause::Down, Cause::LinkCut]);
        }
        match self.conditions.of(node) {
            Condition::DiskHangs => names(&[Cause::DiskHung]),
            Condition::DiskFull => names(&[Cause::DiskFull]),
            Condition::Healthy | Condition::DiskCrawls | Condition::Frozen | Condition::Down => true,
        }
    }
}

const WELL_WITHIN: Duration = Duration::from_secs(10);
