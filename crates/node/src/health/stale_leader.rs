//! Attributes a membership change that is not applied to the leader, if the leader's members file is the cause.
//!
//! Each member compares only its own file with the membership, and only the leader changes the membership. If an edit
//! has reached all files but the leader's, the members with the correct file report a difference and the leader does
//! not. The file that a quorum shares counts as correct, as it does for membership changes.

use std::time::Duration;

use quorate_raft::{NodeId, Status};

use super::finding::{Cause, Effect, Finding};

/// Tracks for how long the leader's file has disagreed with that of a quorum.
#[derive(Debug, Default)]
pub(super) struct StaleLeader {
    since: Option<(NodeId, Duration)>,
}

impl StaleLeader {
    /// Replaces the quorum's findings with one about the leader. This waits for `timeout`, because members that
    /// received the same file do not begin to report it at the same moment.
    pub(super) fn reattribute(
        &mut self,
        findings: &mut Vec<Finding>,
        status: &Status,
        now: Duration,
        timeout: Duration,
    ) {
        let earlier = self.since.take();
        let Some(leader) = status.leader else { return };
        let Some(shared) = unknown_to_leader(findings, status, leader) else {
            return;
        };
        let since = earlier
            .filter(|(node, _)| *node == leader)
            .map_or(now, |(_, since)| since);
        self.since = Some((leader, since));
        if now.saturating_sub(since) < timeout {
            return;
        }

        findings.retain(|finding| {
            differences(finding).is_none_or(|own| own != shared && finding.member != Some(leader))
        });
        let detail = format!(
            "has a members file that differs from that of most members, so as the leader it does not apply their \
             change ({shared})"
        );
        findings.push(Finding::new(leader, Cause::ListDiffers, Effect::Warning, detail));
    }
}

/// Returns the differences that a quorum reports, unless the leader reports them too.
fn unknown_to_leader(findings: &[Finding], status: &Status, leader: NodeId) -> Option<String> {
    let shared = findings.iter().filter_map(differences).find(|text| {
        let reports = |node: NodeId| {
            findings
                .iter()
                .any(|finding| finding.member == Some(node) && differences(finding) == Some(*text))
        };
        !reports(leader) && status.configuration.has_quorum(reports)
    });
    shared.map(str::to_owned)
}

fn differences(finding: &Finding) -> Option<&str> {
    finding.detail.strip_prefix(DIFFERS_FROM_MEMBERSHIP)
}

/// Precedes the differences in a finding. Peers recognize this text, so it must not be reworded.
pub(crate) const DIFFERS_FROM_MEMBERSHIP: &str =
    "has a members file that differs from the cluster membership: ";
