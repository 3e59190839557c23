//! Decides when a member's lack of disk space or memory must stop the growth of the whole cluster
//! (docs/internals/design/storage.md).
//!
//! - While the other voters form a quorum that has space, the member raises no alarm. It falls behind once its log's
//!   reserve is used up, and catches up when space returns.
//! - Otherwise every write uses up that reserve, after which not even a deletion could be committed. So the member
//!   raises an alarm, and the cluster accepts only requests that do not grow the state.
//! - A member that cannot store entries does not see the current alarms, so the leader clears its alarm for it.
//!
//! A wrong decision affects only availability: no member acknowledges an entry that it has not stored.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_raft::{Configuration, NodeId};

use super::finding::{Cause, Effect, Finding};
use super::verdict::Verdict;
use crate::codec::standby::is_standby;

/// What a member should do with its own space alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmDecision {
    /// Raise the alarm, unless it is raised already.
    Raise,
    /// Clear the alarm if it is raised.
    Clear,
    /// Change nothing, because this member lacks the information to decide.
    Keep,
}

/// The members that report a full disk or full memory.
#[must_use]
pub fn members_without_space(verdict: &Verdict) -> BTreeSet<NodeId> {
    let shortages = verdict.findings.iter().filter(|finding| is_shortage(finding));
    shortages.filter_map(|finding| finding.member).collect()
}

/// The decision of the member that made `verdict`.
#[must_use]
pub fn decide(verdict: &Verdict, members: &Configuration) -> AlarmDecision {
    if !verdict.members.contains_key(&verdict.node) {
        // Nothing has been measured yet, or the measurements are out of date.
        AlarmDecision::Keep
    } else if members_without_space(verdict).contains(&verdict.node) {
        decide_in_shortage(verdict, members)
    } else {
        AlarmDecision::Clear
    }
}

/// The decision of the member that made `verdict`, given that it has no space.
#[must_use]
pub fn decide_in_shortage(verdict: &Verdict, members: &Configuration) -> AlarmDecision {
    let own = verdict.node;
    if !members.is_voter(own) {
        return AlarmDecision::Clear;
    }
    if !is_storing(verdict, own) {
        return AlarmDecision::Keep;
    }
    let others_may_have_space = members.has_quorum(|node| node != own && !is_unusable(verdict, node));
    if !others_may_have_space {
        AlarmDecision::Raise
    } else if others_have_space(verdict, members, own) {
        AlarmDecision::Clear
    } else {
        AlarmDecision::Keep
    }
}

/// True if the leader, which made `verdict`, should clear the alarm that `member` raised for its disk or memory.
#[must_use]
pub fn should_clear_for(verdict: &Verdict, members: &Configuration, member: NodeId) -> bool {
    // A standby's alarm dates from before a switchover.
    let is_irrelevant = is_standby(members, member) || !is_storing(verdict, member);
    is_irrelevant && others_have_space(verdict, members, member)
}

/// True if the voters other than `member` are known to form a quorum with space.
fn others_have_space(verdict: &Verdict, members: &Configuration, member: NodeId) -> bool {
    // Just after a start, a peer may have no findings only because nothing has been heard from it. Without this
    // check, restarting a cluster whose disks are all full would clear its alarms.
    let health_of = |node| verdict.members.get(&node);
    let is_starting = health_of(verdict.node).is_none_or(|own| own.uptime < STARTUP);
    let is_known = |node| !is_starting || health_of(node).is_some_and(|health| health.has_report);
    members.has_quorum(|node| node != member && is_known(node) && !is_unusable(verdict, node))
}

/// True if `node` cannot be part of a quorum that stores new data.
fn is_unusable(verdict: &Verdict, node: NodeId) -> bool {
    findings_of(verdict, node).any(|finding| {
        // A member that lags, or that only the current leader cannot reach, will store entries without a repair.
        let is_temporary = matches!(finding.cause, Cause::Behind | Cause::LinkCut);
        is_shortage(finding) || (finding.effect == Effect::NotStoring && !is_temporary)
    })
}

fn is_storing(verdict: &Verdict, node: NodeId) -> bool {
    findings_of(verdict, node).all(|finding| finding.effect != Effect::NotStoring)
}

fn is_shortage(finding: &Finding) -> bool {
    matches!(finding.cause, Cause::DiskFull | Cause::MemoryFull)
}

fn findings_of(verdict: &Verdict, node: NodeId) -> impl Iterator<Item = &Finding> {
    verdict
        .findings
        .iter()
        .filter(move |finding| finding.member == Some(node))
}

/// The time after a start by which each peer has either sent a report or been found unreachable.
const STARTUP: Duration = Duration::from_secs(3);
