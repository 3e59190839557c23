//! Decides which health warnings a member reports about the backup.

use super::*;

impl Tracker {
    /// The reason why writes do not reach the backup, if they do not, and the text of its finding.
    pub(super) fn backup_behind(
        &self,
        verdict: &Verdict,
        leader: Option<NodeId>,
        lag: Duration,
        now: SystemTime,
    ) -> Option<(BackupProblem, String)> {
        // After a start, the saved writes may have been shipped long ago.
        let is_late = lag >= WARN_AFTER
            && verdict
                .members
                .get(&verdict.node)
                .is_some_and(|own| own.uptime >= WARN_AFTER);
        let late = is_late.then(|| {
            format!(
                "reports that writes from the last {} have not been backed up",
                Span(lag)
            )
        });
        let Some(leading) = &self.leading else {
            if let Some(error) = &self.access_error {
                let detail = format!("cannot access the backup: {error}");
                return Some((BackupProblem::NotVisible(error.clone()), detail));
            }
            let mut of_leader = verdict.findings.iter().filter(|it| it.member == leader);
            // A follower waits longer, so that the leader's report comes first.
            let is_unexplained =
                lag >= WARN_AFTER + WARN_AFTER / 2 && !of_leader.any(|it| it.cause == Cause::BackupBehind);
            let late = late.filter(|_| is_unexplained && leader.is_some())?;
            let detail = format!("{late}: check that the leader has the same backup settings as this member");
            return Some((BackupProblem::Lagging(None), detail));
        };
        let has_base = leading.check.as_ref().is_some_and(|check| check.base.is_some());
        let is_verifying = leading.head.is_some() && leading.check.as_ref().is_none_or(Check::is_verifying);
        let failure = leading
            .errors
            .iter()
            .enumerate()
            .find_map(|(task, it)| Some((task, it.as_ref()?)));
        let lagging = |detail| {
            let error = failure.map(|(_, (error, _))| error.clone());
            Some((BackupProblem::Lagging(error), detail))
        };
        match (failure, late) {
            (Some((_, (error, _))), Some(late)) => lagging(format!("{late}: {error}")),
            (Some((task, (error, since))), None)
                if error.is_lasting() || distance(now, *since) >= WARN_AFTER =>
            {
                let action = [
                    "write the backup",
                    "check the backup",
                    "create a full backup or delete expired backups",
                ][if has_base { task } else { SHIP }];
                let detail = format!("cannot {action}: {error}");
                Some((BackupProblem::Failing(error.clone()), detail))
            }
            (None, Some(late)) if is_verifying => lagging(format!(
                "{late}: the existing backup at {} is still being verified",
                self.url
            )),
            (None, Some(late)) if has_base => {
                lagging(format!("{late}: uploads to {} are too slow", self.url))
            }
            (None, Some(late)) => lagging(format!(
                "{late}: a full backup is still being written to {}",
                self.url
            )),
            (_, None) => None,
        }
    }
}
