//! `quorate migrate finish`.

use super::request::{self, MAX_ATTEMPTS, Swap};
use super::{Consent, Flags, confirmations, recovered, revisions, session, switch, without_proxies};
use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use quorate_ctl::connector;
use quorate_migration::{Pairing, Phase, Side, requests};
use quorate_operations::terminal::output;
use quorate_replicator::preflight::{cluster_name, name_clusters};
use quorate_replicator::{Audit, Error, Pair};

/// The operator's expectations.
#[derive(Args)]
pub(super) struct Choice {
    /// The cluster that you expect to keep. If the other one serves the clients, nothing is changed
    #[arg(long, value_enum, value_name = "CLUSTER")]
    pub(super) keep: Option<ClusterName>,
    /// Finish even if this cluster, which is not kept, has writes that the other one lacks
    #[arg(long, value_enum, value_name = "CLUSTER")]
    pub(super) discard_writes: Option<ClusterName>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum ClusterName {
    Quorate,
    Etcd,
}

pub(super) async fn run(flags: &Flags, choice: &Choice, consent: &Consent) -> anyhow::Result<()> {
    let quorate = connector::cluster(Side::New, &flags.cluster)?;
    let pairing = quorate.pairing().await.map_err(session::explain)?;
    if pairing.lacks_takeover() {
        return without_proxies::finish(&quorate, &pairing, choice, consent).await;
    }
    let kept = match recovered::kept_cluster(&flags.cluster, &quorate, &pairing).await? {
        Some(kept) => {
            choice.check(kept, Phase::Ended)?;
            kept
        }
        None => finish(flags, choice, consent).await?,
    };
    output::print(&format!("{}\n", summary(kept)))
}

async fn finish(flags: &Flags, choice: &Choice, consent: &Consent) -> anyhow::Result<Side> {
    let (pair, _) = session::connect(&flags.cluster).await?;
    let pairing = request::wait_until_idle(&pair).await?;
    let kept = pairing.source();
    choice.check(kept, pairing.phase())?;
    if pairing.phase() == Phase::Ended {
        confirmations::recheck(&pairing).await?;
        return Ok(kept);
    }
    // A request that would be refused is not worth a question.
    propose(&pairing, &flags.abandon).await?;
    check_replica(&pair, &pairing, choice).await?;
    confirm(kept, &flags.abandon, consent)?;
    if !consent.yes && choice.discard_writes.is_none() {
        // The operator may have taken a long time to answer.
        check_replica(&pair, &pairing, choice).await?;
    }
    let ended = end(&pair, kept, &flags.abandon).await?;
    confirmations::wait(&ended, &flags.abandon).await?;
    Ok(kept)
}

impl Choice {
    /// Fails if a flag expects the other cluster to be kept.
    fn check(&self, kept: Side, phase: Phase) -> anyhow::Result<()> {
        let keeps_other = self.keep.is_some_and(|name| name.side() != kept);
        let discards_kept = self.discard_writes.is_some_and(|name| name.side() == kept);
        let remedy = match (phase, kept) {
            (Phase::Ended, Side::Old) => {
                "the migration has ended, so see `quorate docs migration canceling-a-live-migration`"
            }
            (Phase::Ended, Side::New) => {
                "the migration has ended, so see `quorate docs migration from-quorate-to-etcd`"
            }
            (_, Side::Old) => "to keep Quorate, run `quorate migrate cutover` first",
            (_, Side::New) => "to keep etcd, run `quorate migrate rollback` first",
        };
        ensure!(
            !keeps_other && !discards_kept,
            "{} serves the clients, but this command expects to keep {}, so nothing was changed; {remedy}",
            cluster_name(kept),
            cluster_name(kept.other())
        );
        Ok(())
    }
}

impl ClusterName {
    fn side(self) -> Side {
        match self {
            ClusterName::Quorate => Side::New,
            ClusterName::Etcd => Side::Old,
        }
    }
}

/// Fails if finishing would drop writes that only the replica has, unless the operator has chosen to discard them.
async fn check_replica(pair: &Pair, pairing: &Pairing, choice: &Choice) -> anyhow::Result<()> {
    let source = cluster_name(pairing.source());
    let replica = cluster_name(pairing.source().other());
    output::print_to_stderr(&format!("Checking that {source} has all writes of {replica}."));
    let unchecked =
        |error: &Error| format!("{replica} could not be checked for writes that {source} lacks ({error})");
    let warning = match pair.audit_replica(pairing).await {
        Audit::Contained => return Ok(()),
        Audit::Unreachable(error) => format!("{}; keep its data directories", unchecked(&error)),
        Audit::Failed(error) => {
            ensure!(
                choice.discard_writes.is_some(),
                "{}. Nothing was changed. Fix that and retry, or run this command with --discard-writes {}",
                name_clusters(&unchecked(&error)),
                replica.to_lowercase()
            );
            unchecked(&error)
        }
        Audit::Diverged { revision, difference } => {
            let extent = revision.map_or_else(String::new, |it| extent(pairing.equal_revision, it));
            let writes = format!("writes that {source} lacks{extent}: {difference}");
            ensure!(
                choice.discard_writes.is_some(),
                "{replica} has {writes}. Nothing was changed. Stop any client that still writes to {replica}, and copy \
                 the keys that you need to {source}. Then run this command with --discard-writes {}",
                replica.to_lowercase()
            );
            format!("finishing discards {replica}'s {writes}")
        }
    };
    output::print_to_stderr(&format!("warning: {}", name_clusters(&warning)));
    Ok(())
}

fn extent(verified: i64, latest: i64) -> String {
    if latest <= verified {
        return String::new();
    }
    format!(
        " (up to {}, after revision {verified})",
        revisions(latest - verified)
    )
}

/// Describes a migration that has ended, and the next step.
pub(super) fn summary(kept: Side) -> &'static str {
    match kept {
        Side::New => {
            "The migration has ended, and Quorate stays in service.\n\
             Next, follow the steps for your setup:\n\
             - Debian package: run `quorate-migrate-host finish` on one machine, and copy cluster.conf to the\n  \
             others. Then run `quorate-migrate-host keep-quorate cluster.conf` on one machine at a time.\n\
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
