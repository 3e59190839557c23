//! Classifies the health findings about the backup for the checkers.

use std::collections::BTreeMap;

use quorate_archive::{ArchiveError, BackupProblem};
use quorate_node::health::{Cause, Finding};
use quorate_raft::NodeId;

/// A summary of the backup findings in one health status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Problems {
    /// A finding warns that writes are not safe. A gap does not count, because it may be an hour old. Neither does a
    /// follower that cannot see the backup.
    pub(super) warns: bool,
    /// A member cannot access the backup or its own files, or cannot decode a backup object. Other errors that only
    /// explain a lag do not count.
    pub(super) is_failing: bool,
    /// A finding asks the operator to fix the backup location or the key file.
    pub(super) needs_operator: bool,
    /// A finding reports that the bucket ignores conditional writes.
    pub(super) bucket_overwrites: bool,
}

impl Problems {
    /// Summarizes `findings`. A member's `reported` problem counts only if its finding is among them.
    pub(super) fn of(findings: &[Finding], reported: &BTreeMap<NodeId, Option<BackupProblem>>) -> Self {
        let mut summary = Self::default();
        let concerns_backup = |it: &&Finding| matches!(it.cause, Cause::BackupBehind | Cause::RolledBack);
        for finding in findings.iter().filter(concerns_backup) {
            let problem = finding.member.and_then(|member| reported.get(&member)?.as_ref());
            summary.warns |= !matches!(problem, Some(BackupProblem::NotVisible(_)));
            let error = match problem {
                Some(BackupProblem::NotVisible(error) | BackupProblem::Failing(error)) => {
                    summary.is_failing = true;
                    error
                }
                Some(BackupProblem::Lagging(Some(error))) => {
                    summary.is_failing |= matches!(
                        error,
                        ArchiveError::Local(_) | ArchiveError::Damaged(_) | ArchiveError::Broken { .. }
                    );
                    error
                }
                Some(BackupProblem::Lagging(None)) | None => continue,
            };
            let is_unmounted = matches!(problem, Some(BackupProblem::NotVisible(ArchiveError::Setting(_))));
            summary.needs_operator |= is_unmounted || needs_operator(error);
            summary.bucket_overwrites |= *error == ArchiveError::Overwrites;
        }
        summary
    }
}

fn needs_operator(error: &ArchiveError) -> bool {
    matches!(
        error,
        ArchiveError::WrongKey
            | ArchiveError::NeedsKey
            | ArchiveError::NotEncrypted
            | ArchiveError::Vanished
            | ArchiveError::OtherCluster(_)
            | ArchiveError::Diverged
            | ArchiveError::Damaged(_)
            | ArchiveError::Broken { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summarize(cause: Cause, problem: BackupProblem) -> Problems {
        let finding = Finding::new(NodeId(1), cause, quorate_node::health::Effect::Warning, "");
        Problems::of(&[finding], &BTreeMap::from([(NodeId(1), Some(problem))]))
    }

    #[test]
    fn an_unmounted_follower_does_not_excuse_unsafe_writes() {
        let problem = BackupProblem::NotVisible(ArchiveError::Setting(String::new()));
        let summary = summarize(Cause::BackupBehind, problem);
        assert!(summary.is_failing && summary.needs_operator && !summary.warns);
    }

    #[test]
    fn a_lag_needs_an_operator_only_if_its_error_does() {
        let lag = |error| summarize(Cause::BackupBehind, BackupProblem::Lagging(error));
        assert!(lag(None).warns && !lag(None).is_failing);
        assert!(!lag(Some(ArchiveError::Stopped)).needs_operator);
        assert!(lag(Some(ArchiveError::Diverged)).needs_operator);
        assert!(lag(Some(ArchiveError::Overwrites)).bucket_overwrites);
    }

    #[test]
    fn a_problem_without_its_finding_does_not_count() {
        let problem = BackupProblem::Failing(ArchiveError::Vanished);
        assert_eq!(summarize(Cause::BackupGap, problem), Problems::default());
    }
}
