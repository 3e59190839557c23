//! The wait of a managed process until it knows how to start its node.
//!
//! In each round it asks the listed members for their status. It answers their questions on its peer port.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::LogThrottle;
use quorate_node::managed::{Blocker, Inputs, Next, PriorData, ROUND, Wait};
use quorate_node::timeouts::LOG_PERIOD;
use quorate_raft::NodeId;
use tokio::task::JoinSet;

use super::Managed;
use super::restoring::poll_backup;
use crate::config::{Config, Start};
use crate::error::StartError;
use crate::local::Answering;
use crate::startup::Severity;
use crate::threads::random;
use crate::transport::{self, Questioner, Waiting};

impl Managed {
    /// Returns `next` if it is set. Otherwise asks and answers the others until the lifecycle decides what to do: for
    /// example, to open the existing data, begin or join a cluster, or restore a backup.
    pub(super) async fn wait(
        &self,
        next: Option<Next>,
        config: Config,
        questioner: &Questioner,
    ) -> Result<Next, StartError> {
        if let Some(next) = next {
            return Ok(next);
        }
        let shared = &self.shared;
        let begun = Instant::now();
        tracing::info!(name = shared.name.as_str(), "waiting to join the cluster");
        let backup = poll_backup(&config, shared)?;
        let port = Arc::new(Waiting {
            process_status: None.into(),
            caller: None.into(),
        });
        let same = Arc::clone(&port);
        let mut answering = JoinSet::new();
        let process_status: Arc<Answering> = Arc::new(move || same.process_status.lock().clone());
        // A process on an in-memory network answers without a socket.
        match shared.local.get() {
            Some(process) => process.answer(None, &process_status),
            None => {
                answering =
                    transport::answer(transport::listen(&config)?, &port).map_err(StartError::System)?
            }
        }
        let log_throttle = LogThrottle::once_in(LOG_PERIOD);
        let next = loop {
            let inputs = Inputs {
                wanted: shared.list.refreshed().await,
                now: begun.elapsed(),
                // Node ids are also member ids in the etcd API, where 0 means "none".
                fresh_id: NodeId(random()?.max(1)),
                backup: backup.borrow().clone(),
                expects_cluster: config.start == Start::Join,
            };
            let asking = inputs.clone();
            let same = Arc::clone(&port);
            let questions = self.decide(&config.data_dir, move |it| {
                let questions = it.questions(&asking);
                *same.process_status.lock() = it.process_status(&asking.wanted);
                Ok(questions)
            });
            let answers = questioner.ask(questions.await?).await;
            let (inputs, port) = (
                Inputs {
                    // `questions` may have used the first id, and a joiner that withdraws needs a different one.
                    fresh_id: NodeId(random()?.max(1)),
                    ..inputs
                },
                Arc::clone(&port),
            );
            let decided = self.decide(&config.data_dir, move |it| {
                port.caller
                    .lock()
                    .take()
                    .inspect(|cluster| it.note_call(*cluster));
                let next = it.decide(&inputs, &answers)?;
                *port.process_status.lock() = it.process_status(&inputs.wanted);
                let severity = severity_of(it.blocker(&inputs.wanted), inputs.now);
                Ok((next, it.waiting(&inputs.wanted).map(|text| (severity, text))))
            });
            match decided.await? {
                (Some(next), _) => break next,
                (None, Some((severity, text))) => {
                    log_wait(&log_throttle, severity, &text, begun.elapsed());
                    *shared.waiting.lock() = Some(text.into());
                }
                (None, None) => {}
            }
            tokio::time::sleep(ROUND).await;
        };
        answering.shutdown().await;
        *shared.waiting.lock() = None;
        Ok(next)
    }
}

/// Waiting for other members is normal when a member without data starts. Any other blocker is a warning.
fn severity_of(blocker: Option<Blocker<'_>>, waited: Duration) -> Severity {
    let is_expected = matches!(
        blocker,
        Some(Blocker::Joining(
            PriorData::Nothing | PriorData::Declared,
            Wait::ForAnswers(_) | Wait::ForAgreement | Wait::ForMajority(_) | Wait::ForLeader
        ))
    );
    if is_expected {
        Severity::after(waited)
    } else {
        Severity::Warning
    }
}

fn log_wait(throttle: &LogThrottle<(Severity, String)>, severity: Severity, text: &str, waited: Duration) {
    if waited >= QUIET && throttle.is_due((severity, text.to_owned()), Instant::now()) {
        match severity {
            Severity::Info => tracing::info!("{text}"),
            Severity::Warning => tracing::warn!("{text}"),
        }
    }
}

/// The time for which a wait is not worth a line in the log.
const QUIET: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::startup::GRACE_PERIOD;

    #[test]
    fn waiting_for_members_becomes_a_warning_after_the_grace_period() {
        for wait in [Wait::ForAnswers(vec!["b".to_owned()]), Wait::ForAgreement] {
            let blocker = Some(Blocker::Joining(PriorData::Nothing, &wait));
            assert_eq!(severity_of(blocker, QUIET), Severity::Info);
            assert_eq!(severity_of(blocker, GRACE_PERIOD), Severity::Warning);
        }
    }

    #[test]
    fn misconfiguration_and_data_loss_have_no_grace_period() {
        for (data, wait) in [
            (PriorData::Nothing, Wait::OtherList(vec!["b".to_owned()])),
            (PriorData::Nothing, Wait::Lost(vec!["b".to_owned()])),
            (PriorData::Unknown, Wait::ForLeader),
        ] {
            let blocker = Some(Blocker::Joining(data, &wait));
            assert_eq!(severity_of(blocker, QUIET), Severity::Warning, "{wait:?}");
        }
    }
}
