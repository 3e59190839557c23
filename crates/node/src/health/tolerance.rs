//! Computes how many more members can fail before writes stop.

use std::collections::BTreeSet;

use quorate_raft::{Configuration, MemberKind, NodeId};

use super::{Effect, Finding, Verdict};

impl Verdict {
    /// Returns how many more of the voters in `members` can fail, whichever they are, without stopping writes.
    #[must_use]
    pub fn failures_tolerated(&self, members: &Configuration) -> usize {
        let has_failed = |node: NodeId| {
            let is_failure =
                |finding: &Finding| finding.member == Some(node) && finding.effect == Effect::NotStoring;
            self.findings.iter().any(is_failure)
        };
        let margin = |voters: &BTreeSet<NodeId>| {
            let working = voters.iter().filter(|node| !has_failed(**node));
            let beyond_majority = working.clone().count().saturating_sub(voters.len() / 2 + 1);
            // A witness cannot lead, so one full member must remain.
            let full_members = working
                .filter(|node| members.kind(**node) == MemberKind::Full)
                .count();
            beyond_majority.min(full_members.saturating_sub(1))
        };
        // A joint configuration needs a majority of each set.
        let sets = [members.voters(), members.outgoing()];
        sets.into_iter()
            .filter(|voters| !voters.is_empty())
            .map(margin)
            .min()
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Cause;

    #[test]
    fn only_failed_voters_reduce_the_tolerance() {
        for (voters, failed, expected) in [
            (1, 9, 0),
            (3, 9, 1),
            (3, 2, 0),
            (4, 9, 1),
            (5, 9, 2),
            (5, 2, 1),
            (2, 2, 0),
        ] {
            let members = Configuration::new((1..=voters).map(NodeId), [NodeId(9)]).unwrap();
            let verdict = Verdict::of(
                NodeId(1),
                Finding::new(NodeId(failed), Cause::Down, Effect::NotStoring, ""),
            );
            assert_eq!(
                verdict.failures_tolerated(&members),
                expected,
                "{voters} voters without {failed}"
            );
        }
    }
}
