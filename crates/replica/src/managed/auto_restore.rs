//! Carries out an automatic restore, which is a recovery that the operator has allowed in advance.
//!
//! ```text
//! claim the location ──> restore to a scratch directory ──> ask the members again ──> take over ──> install
//! ```
//!
//! The claim comes first, so a running owner refuses the restore before anything is downloaded. The takeover precedes
//! the installation, so members that restart on late volumes learn of the new cluster before it acknowledges a write.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::managed::{Answers, Directory, ROUND};
use quorate_node::recovery::{Duty, Successor, TakeoverFailure, TakeoverTerms};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Launcher, Managed, Origin, blocking};
use crate::StartError;
use crate::archive::{ArchiveConfig, Claimed};
use crate::threads::random;
use crate::transport::Questioner;

impl Managed {
    /// Builds the data of a new cluster, which the next attempt starts if the lifecycle has installed it.
    pub(super) async fn restore<L: Launcher>(
        &self,
        data_dir: &Path,
        launcher: &mut L,
        archive: ArchiveConfig,
        questioner: &Questioner,
    ) -> Result<(), L::Error> {
        tracing::warn!("no member has any data; restoring the cluster from the continuous backup");
        // If this member looked unreachable in the meantime, an operator could build a second cluster without it.
        let mut port = match self.active_gate() {
            Some(gate) => gate.answer_on(&launcher.prepare().await?)?,
            None => JoinSet::new(),
        };

        *self.shared.waiting.lock() = Some(AWAITING_OBJECTION.into());
        let claimed = match archive.claim(TakeoverTerms::unattended(), random()?).await {
            Ok(claimed) => self
                .download(data_dir, launcher, archive)
                .await?
                .map(|()| claimed),
            Err(failure) => Err(failure),
        };
        let result = self.end_restore(data_dir, claimed, questioner).await;
        *self.shared.waiting.lock() = None;
        port.shutdown().await;
        Ok(result?)
    }

    async fn download<L: Launcher>(
        &self,
        data_dir: &Path,
        launcher: &mut L,
        archive: ArchiveConfig,
    ) -> Result<Result<(), TakeoverFailure>, L::Error> {
        // If this future is dropped, so is this value, which cancels the restore on its blocking thread.
        let cancel_on_drop = Arc::new(());
        let origin = Origin::Backup(Box::new(archive), self.shared.progress(&cancel_on_drop));
        let job = launcher.job(origin, &data_dir.join(Directory::NEW_DATA))?;
        let result = blocking(job).await;
        Ok(result.map_err(|error| TakeoverFailure::Unavailable(error.to_string())))
    }

    /// Lets the lifecycle install or discard the scratch directory of a restore.
    ///
    /// The installation commits with one rename. After a crash before that rename, the member's data is unchanged and
    /// the scratch directory is never used. After a crash that follows it, the next start completes the move.
    async fn end_restore(
        &self,
        data_dir: &Path,
        claimed: Result<Claimed, TakeoverFailure>,
        questioner: &Questioner,
    ) -> Result<(), StartError> {
        let mut answers = Answers::default();
        let mut taken = Ok(false);
        match claimed {
            Ok(claimed) => {
                answers = self.ask_again(questioner).await;
                if self.gate().duty() == Duty::Run {
                    taken = self.take_over(data_dir, claimed, answers.clone()).await?;
                }
            }
            Err(failure) => taken = Err(failure),
        }

        let outcome = taken.clone();
        let is_installed = self
            .decide(data_dir, move |lifecycle| {
                if let Err(TakeoverFailure::Objection(owner)) = outcome {
                    lifecycle.on_objection(owner);
                }
                lifecycle.end_restore(outcome == Ok(true), &answers)
            })
            .await?;
        match taken {
            Ok(_) if is_installed => {
                tracing::info!("recovered the data for the new cluster; the other members can now join");
            }
            Ok(_) | Err(TakeoverFailure::Empty | TakeoverFailure::OtherOwner) => tracing::warn!(
                "discarding the recovered data because another member now has data, or because the members file, \
                 data directory or backup location changed during recovery"
            ),
            // The backup location may become available again, so the restore is retried after a pause.
            Err(TakeoverFailure::Unavailable(problem)) => self.shared.note_failed_restore(&problem),
            // The lifecycle reports this for as long as it waits.
            Err(TakeoverFailure::Objection(_)) => {}
        }
        Ok(())
    }

    /// The restore can take minutes. If a member has returned with its data in the meantime, acting on the earlier
    /// answers would create a second cluster.
    async fn ask_again(&self, questioner: &Questioner) -> Answers {
        let deadline = Instant::now() + BUSY_PEER_TIMEOUT;
        loop {
            let wanted = self.shared.list.refreshed().await;
            let answers = questioner.ask(wanted.others(&self.shared.name)).await;
            // A peer that is still reading its log would make the lifecycle discard the result.
            if !answers.has_busy_peer() || self.gate().duty() != Duty::Run || Instant::now() >= deadline {
                return answers;
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    /// Gives the location to the restored cluster. The inner result is `false` if the lifecycle does not allow that.
    async fn take_over(
        &self,
        data_dir: &Path,
        claimed: Claimed,
        answers: Answers,
    ) -> Result<Result<bool, TakeoverFailure>, StartError> {
        let wanted = self.wanted();
        let adopted = self.decide(data_dir, move |lifecycle| {
            lifecycle.adopt_restored(&wanted, &answers)
        });
        let Some((cluster, revision)) = adopted.await? else {
            return Ok(Ok(false));
        };
        let completed = claimed.complete(Successor::Cluster(cluster), revision).await;
        Ok(completed.map(|()| true))
    }
}

const AWAITING_OBJECTION: &str = "no member has data; the backup will be restored unless its cluster is still running \
                                  and objects. If a data volume is not mounted, mount it now";

/// Long enough to read a large log. Two members that both build a cluster wait for each other this long.
const BUSY_PEER_TIMEOUT: Duration = Duration::from_secs(120);
