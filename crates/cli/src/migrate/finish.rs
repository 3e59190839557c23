//! `quorate migrate finish`.

use super::request::{self, MAX_ATTEMPTS, Swap};
use super::{Consent, Flags, confirmations, session, switch};
use anyhow::{bail, ensure};
use quorate_ctl::output;
use quorate_migration::{Pairing, Phase, Side, requests};
use quorate_replicator::Pair;
use quorate_replicator::preflight::cluster_name;

pub(super) async fn run(flags: &Flags, consent: &Consent) -> anyhow::Result<()> {
    let (pair, _) = session::connect(&flags.cluster).await?;
    let pairing = request::wait_until_idle(&pair).await?;
    let kept = pairing.source();
    if pairing.phase() == Phase::Ended {
        confirmations::recheck(&pairing).await?;
    } else {
        // A request that would be refused is not worth a question.
        propose(&pairing, &flags.abandon).await?;
        confirm(kept, &flags.abandon, consent)?;
        let ended = end(&pair, kept, &flags.abandon).await?;
        confirmations::wait(&ended, &flags.abandon).await?;
    }
    output::print_if_read(&format!("{}\n", summary(kept)))
}

/// Describes a migration that has ended, and the next step.
pub(super) fn summary(kept: Side) -> &'static str {
    match kept {
        Side::New => {
            "The migration has ended, and Quorate stays in service.\n\
             Next, follow the steps for your setup:\n\
             - Debian package: run `quorate-migrate-host keep-quorate` on one machine at a time.\n\
             - Other machines: see keep-quorate in `quorate docs migration manual-setup`.\n\
             - Helm: see the last steps of `quorate docs migration-helm live-migration`.\n\
             - kubeadm: see the last steps of `quorate docs kubernetes-control-plane live-migration`."
        }
        Side::Old => {
            "The migration has ended, and etcd stays in service. You can stop the Quorate cluster.\n\
             Next, follow the steps for your setup:\n\
             - Debian package: run `quorate-migrate-host keep-etcd` on one machine at a time.\n\
             - Other machines: see keep-etcd in `quorate docs migration manual-setup`.\n\
             - Helm: see `quorate docs migration-helm canceling-a-live-migration`.\n\
             - kubeadm: see `quorate docs kubernetes-control-plane canceling-a-live-migration`."
        }
    }
}

fn confirm(kept: Side, abandoned: &[String], consent: &Consent) -> anyhow::Result<()> {
    let source = cluster_name(kept);
    let replica = cluster_name(kept.other());
    output::print_to_stderr(&format!(
        "Finishing keeps {source} in service, and permanently stops replication to {replica}. This cannot be undone."
    ));
    if !abandoned.is_empty() {
        output::print_to_stderr(&format!(
            "The proxies of members {abandoned:?} must be down rather than partitioned. Restart them only when they \
             can reach another proxy."
        ));
    }
    consent.ask(&format!("End the migration and keep {source}?"))
}

async fn end(pair: &Pair, kept: Side, abandoned: &[String]) -> anyhow::Result<Pairing> {
    let mut attempts = 0..MAX_ATTEMPTS;
    loop {
        let current = request::wait_until_idle(pair).await?;
        // The operator has agreed to keep this particular cluster.
        ensure!(
            current.source() == kept,
            "another command has moved the clients to {}, so this one changed nothing; check `quorate status`",
            cluster_name(current.source())
        );
        if current.phase() == Phase::Ended {
            return Ok(current);
        }
        if attempts.next().is_none() {
            bail!(
                "the migration state keeps changing, so the migration was not ended; check `quorate status`, and retry"
            );
        }
        let next = match propose(&current, abandoned).await {
            // The proxies cannot confirm an epoch that has passed in the meantime.
            Err(_) if request::wait_until_idle(pair).await?.epoch != current.epoch => continue,
            proposed => proposed?,
        };
        if request::swap(pair, current.epoch, next.clone()).await? == Swap::Applied {
            return Ok(next);
        }
    }
}

async fn propose(current: &Pairing, abandoned: &[String]) -> anyhow::Result<Pairing> {
    let reports = quorate_proxy::control::publish(current).await;
    confirmations::check_not_overridden(current, &reports)?;
    Ok(requests::finish(
        current,
        &switch::registered(current, abandoned),
        &reports,
    )?)
}
