//! Runs a managed process that has no node yet, until its `Lifecycle` decides how to start one.
//!
//! In each *round*, the process asks the listed members for their status and passes the answers to the lifecycle. It
//! publishes its own status on its peer port, which is how a leader learns its new member ID and how empty members
//! agree to bootstrap. See docs/internals/design/membership.md.
//!
//! - The wait has no timeout. An unreachable member may hold the cluster's data, so bootstrapping without it could
//!   create a second cluster.
//! - The published status is updated under the lifecycle's lock, in the same step that may have changed it.
//! - The peer port is released before the decision is returned, because the node binds it next.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::LogThrottle;
use quorate_node::managed::{Answers, Blocker, Inputs, Lifecycle, Next, PriorData, ROUND, Wait};
use quorate_node::recovery::Duty;
use quorate_node::timeouts::LOG_PERIOD;
use tokio::task::JoinSet;

use super::restoring::poll_backup;
use super::{Managed, random_member_id};
use crate::config::{Config, Start};
use crate::error::StartError;
use crate::local::Answering;
use crate::startup::Severity;
use crate::storage::StorageError;
use crate::transport::{self, Questioner, Waiting};

/// The result of one round.
enum RoundOutcome {
    Decided(Next),
    /// The process cannot start, for a reason that the operator should see.
    Blocked {
        severity: Severity,
        message: String,
    },
    /// Another round is needed, and there is nothing to report.
    Undecided,
}

impl Managed {
    /// Returns `next` if it is set. Otherwise asks and answers the others until the lifecycle decides what to do: for
    /// example, to open the existing data, bootstrap or join a cluster, or restore a backup.
    pub(super) async fn wait(
        &self,
        next: Option<Next>,
        config: Config,
        questioner: &Questioner,
        duty: &Duty,
    ) -> Result<Next, StartError> {
        if let Some(next) = next {
            return Ok(next);
        }

        let shared = &self.shared;
        let begun = Instant::now();
        tracing::info!(name = shared.name.as_str(), "waiting to join the cluster");
        let backup = poll_backup(&config, shared)?;
        let port = Arc::new(Waiting::new(shared.gate.clone()));
        let process_status: Arc<Answering> = {
            let port = Arc::clone(&port);
            Arc::new(move || port.process_status.lock().clone())
        };
        let mut answering = if let Some(process) = shared.local.get() {
            // A process on an in-memory network answers without a socket.
            process.answer(None, &process_status);
            JoinSet::new()
        } else {
            transport::answer(transport::listen(&config)?, &port).map_err(StartError::System)?
        };

        let log_throttle = LogThrottle::once_in(LOG_PERIOD);
        let next = loop {
            let inputs = Inputs {
                wanted: shared.list.refreshed().await,
                now: begun.elapsed(),
                fresh_id: random_member_id()?,
                backup: backup.current(),
                expects_cluster: config.start == Start::Join,
            };
            match self
                .wait_round(&config.data_dir, inputs, &port, questioner, duty)
                .await?
            {
                RoundOutcome::Decided(next) => break next,
                RoundOutcome::Blocked { severity, message } => {
                    let message = config.host.specialize(&message);
                    log_wait(&log_throttle, severity, &message, begun.elapsed());
                    *shared.waiting.lock() = Some(message.into());
                }
                RoundOutcome::Undecided => {}
            }
            if tokio::time::timeout(ROUND, shared.gate.duty_changed(duty))
                .await
                .is_ok()
            {
                break Next::Retry;
            }
        };

        if let Some(gate) = self.active_gate() {
            gate.begin_transition().await?;
        }
        answering.shutdown().await;
        *shared.waiting.lock() = None;
        Ok(next)
    }

    async fn wait_round(
        &self,
        data_dir: &Path,
        mut inputs: Inputs,
        port: &Arc<Waiting>,
        questioner: &Questioner,
        duty: &Duty,
    ) -> Result<RoundOutcome, StartError> {
        let addresses = self.decide(data_dir, {
            let inputs = inputs.clone();
            let port = Arc::clone(port);
            move |lifecycle| {
                let addresses = lifecycle.addresses_to_poll(&inputs);
                *port.replaced.lock() = lifecycle.replaced_cluster();
                *port.process_status.lock() = lifecycle.process_status(&inputs.wanted);
                Ok(addresses)
            }
        });
        let addresses = addresses.await?;
        if let Some(gate) = self.active_gate() {
            // A rejoin can be canceled, and the participant reports its retired ID itself.
            let needs_new_id = port.process_status.lock().is_some();
            if needs_new_id && *duty == Duty::Run {
                gate.note_retired().await?;
            }
            gate.note_idle(duty).await?;
        }
        let answers = tokio::select! {
            biased;
            // A fenced member must neither join nor bootstrap a cluster.
            () = self.gate().duty_changed(duty) => return Ok(RoundOutcome::Decided(Next::Retry)),
            answers = questioner.ask(addresses) => answers,
        };

        // `questions` may have used the first ID. A process that withdraws that ID must continue with a different one.
        inputs.fresh_id = random_member_id()?;
        let port = Arc::clone(port);
        self.decide(data_dir, move |lifecycle| {
            finish_round(lifecycle, &inputs, &answers, &port)
        })
        .await
    }
}

/// Passes the answers to the lifecycle, and publishes the resulting status.
fn finish_round(
    lifecycle: &mut Lifecycle,
    inputs: &Inputs,
    answers: &Answers,
    port: &Waiting,
) -> Result<RoundOutcome, StorageError> {
    // A node that dialed this address as a peer proves that a cluster exists, even if that node is not listed. The
    // lifecycle must know this before it decides, or it could bootstrap a second cluster.
    if let Some(cluster) = port.caller.lock().take() {
        lifecycle.on_peer_connection(cluster);
    }
    if let Some(address) = port.last_inquirer.lock().take() {
        lifecycle.on_inquiry(address);
    }
    let next = lifecycle.decide(inputs, answers)?;
    *port.process_status.lock() = lifecycle.process_status(&inputs.wanted);

    let severity = severity_of(lifecycle.blocker(), inputs.now);
    let message = lifecycle.waiting();
    if let Some(next) = next {
        return Ok(RoundOutcome::Decided(next));
    }
    Ok(match message {
        Some(message) => RoundOutcome::Blocked { severity, message },
        None => RoundOutcome::Undecided,
    })
}

/// Waiting for other members is normal when a member without data starts. Any other blocker is a warning.
fn severity_of(blocker: Option<Blocker<'_>>, waited: Duration) -> Severity {
    let is_expected = matches!(
        blocker,
        Some(Blocker::Joining(
            PriorData::Nothing | PriorData::Declared,
            Wait::ForAnswers(_) | Wait::ForAgreement | Wait::ForQuorum(_) | Wait::ForLeader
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

/// Shorter waits are part of a normal startup, and their reason is not logged.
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
