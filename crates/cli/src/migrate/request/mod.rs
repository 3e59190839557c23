//! Stores a request in the pairing, and determines its outcome despite lost responses and leader changes.

#[cfg(test)]
mod tests;

use super::{Failure, operation_name};
use anyhow::bail;
use quorate_migration::replicator::Abort;
use quorate_migration::{Pairing, Phase, Side};
use quorate_operations::terminal::output;
use quorate_replicator::preflight::cluster_name;
use quorate_replicator::{Error, Pair};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Code;

/// Linearizable access to the pairing.
pub(super) trait PairingStore {
    async fn read(&self) -> Result<Pairing, Error>;
    async fn compare_and_swap(&self, epoch: u64, next: Pairing) -> Result<(), Error>;
}

/// The result of a compare-and-swap that can no longer be applied later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Swap {
    Applied,
    Lost,
    /// The epoch has passed, possibly because of an attempt whose response was lost.
    PossiblyApplied,
}

/// Requests that `to` becomes the source, and returns the pairing in which it is. `propose` builds the request.
pub(super) async fn switch(
    store: &impl PairingStore,
    to: Side,
    propose: impl Fn(&Pairing) -> anyhow::Result<Pairing>,
) -> anyhow::Result<Pairing> {
    let operation = operation_name(to);
    let source = cluster_name(to.other());
    let mut current = wait_until_idle(store).await?;
    for _ in 0..MAX_ATTEMPTS {
        if current.source() == to {
            break;
        }
        let swapped = swap(store, current.epoch, propose(&current)?).await?;
        let earlier_refusal = current.refusal;
        current = wait_until_idle(store).await?;

        // A refusal stays in the pairing until the next request, so an unchanged one may not be about this request.
        let was_requested = match swapped {
            Swap::Applied => true,
            Swap::Lost => false,
            Swap::PossiblyApplied => current.refusal != earlier_refusal,
        };
        if current.source() == to || !was_requested {
            continue;
        }
        match &current.refusal {
            Some(reason) if *reason == Abort::Interrupted.to_string() => {
                output::print_to_stderr("The replicator was interrupted, for example by a leader change.");
            }
            Some(reason) => {
                bail!("the {operation} was aborted, and {source} still serves the clients: {reason}")
            }
            None => bail!(
                "another command has overridden the {operation}, and {source} serves the clients; check `quorate status`"
            ),
        }
    }
    if current.source() != to {
        bail!(
            "the {operation} was interrupted {MAX_ATTEMPTS} times, and {source} still serves the clients; check \
             `quorate status` for an unstable leader, and run the command again"
        );
    }
    Ok(current)
}

/// Repeats a compare-and-swap until it gets a definite response. The epoch lets at most one attempt take effect.
pub(super) async fn swap(store: &impl PairingStore, epoch: u64, next: Pairing) -> anyhow::Result<Swap> {
    let started = Instant::now();
    let mut may_be_applied = false;
    loop {
        match store.compare_and_swap(epoch, next.clone()).await {
            Ok(()) => return Ok(Swap::Applied),
            Err(Error::Stale) if may_be_applied => return Ok(Swap::PossiblyApplied),
            Err(Error::Stale) => return Ok(Swap::Lost),
            Err(error) if is_rejection(&error) && !may_be_applied => bail!(error),
            Err(error) if started.elapsed() > SILENCE_LIMIT => bail!(Failure::Unknown(error.to_string())),
            Err(_) => may_be_applied = true,
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the pairing once no cutover or rollback is in progress, and prints the progress until then.
///
/// The replicator's tasks have their own deadlines, so this waits for as long as its heartbeats continue.
pub(super) async fn wait_until_idle(store: &impl PairingStore) -> Result<Pairing, Failure> {
    let mut last = Pairing::default();
    let mut heard_at = Instant::now();
    let mut printed_at = Instant::now();
    loop {
        let cause = match store.read().await {
            Ok(pairing) => {
                let Some(step) = current_step(&pairing) else {
                    return Ok(pairing);
                };
                if pairing.phase != last.phase || printed_at.elapsed() > PROGRESS_INTERVAL {
                    output::print_to_stderr(&step);
                    printed_at = Instant::now();
                }
                if pairing.heartbeats != last.heartbeats {
                    heard_at = Instant::now();
                }
                last = pairing;
                "the replicator has stopped sending heartbeats".to_owned()
            }
            Err(error) => error.to_string(),
        };
        if heard_at.elapsed() > SILENCE_LIMIT {
            return Err(Failure::Unknown(format!(
                "{cause} (if clients are paused and Quorate does not recover, use `quorate migrate rollback --force`)"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn current_step(pairing: &Pairing) -> Option<String> {
    let source = cluster_name(pairing.source());
    let replica = cluster_name(pairing.source().other());
    match pairing.phase() {
        Phase::Unpaired | Phase::Following | Phase::Ended => None,
        Phase::Preparing => {
            let limit = match pairing.takeover.as_ref().and_then(|it| it.write_limit) {
                None => String::new(),
                Some(0) => ", and writes are paused".to_owned(),
                Some(limit) => format!(", and writes are throttled to {limit} revisions/s"),
            };
            Some(format!(
                "Preparing: {replica} is {} behind{limit}.",
                super::revisions(pairing.lag())
            ))
        }
        Phase::Draining => Some(format!(
            "Pausing the clients, and replicating the last writes to {replica}."
        )),
        Phase::Settling => Some(format!("Routing the clients to {source}.")),
    }
}

/// Returns true if the request certainly had no effect.
fn is_rejection(error: &Error) -> bool {
    let definite = [
        Code::InvalidArgument,
        Code::FailedPrecondition,
        Code::ResourceExhausted,
    ];
    matches!(error, Error::Login { .. } | Error::Configuration(_))
        || matches!(error, Error::Request { status, .. } if definite.contains(&status.code()))
}

impl PairingStore for Pair {
    async fn read(&self) -> Result<Pairing, Error> {
        self.pairing().await
    }

    async fn compare_and_swap(&self, epoch: u64, next: Pairing) -> Result<(), Error> {
        self.new.store(epoch, next).await
    }
}

pub(super) const MAX_ATTEMPTS: usize = 5;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Long enough for an election, and for the new leader to start its replicator.
const SILENCE_LIMIT: Duration = Duration::from_secs(30);
