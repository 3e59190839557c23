//! Ends a migration without proxies, which releases up to 0.2.3 could start, and which this one cannot continue.
//!
//! Only the cluster at `--endpoints` is changed, and it is kept. If it is the replica, it may lack the other cluster's
//! last writes, so the operator must choose to discard them.

use super::Consent;
use super::finish::{Choice, ClusterName};
use anyhow::ensure;
use quorate_migration::{Pairing, Side, requests};
use quorate_operations::terminal::output;
use quorate_replicator::Cluster;

/// Makes the cluster writable, and ends its pairing.
pub(super) async fn finish(
    cluster: &Cluster,
    pairing: &Pairing,
    choice: &Choice,
    consent: &Consent,
) -> anyhow::Result<()> {
    ensure!(
        choice.keep != Some(ClusterName::Etcd) && choice.discard_writes != Some(ClusterName::Quorate),
        "`quorate ctl follow` started this migration, so this release can keep only the cluster at --endpoints. \
         Nothing was changed. To keep etcd, end the migration with Quorate 0.2.3"
    );
    let header = cluster.status().await?.header.unwrap_or_default();
    let kept = if header.cluster_id == pairing.old_id {
        Side::Old
    } else {
        Side::New
    };
    // A source is also fenced while it drains, but it has every write.
    if pairing.is_closed && pairing.source() != kept {
        ensure!(
            choice.discard_writes.is_some(),
            "this cluster is the read-only replica of a migration that `quorate ctl follow` started, so it may lack \
             the other cluster's writes. Nothing was changed. To keep this cluster anyway, stop the other one, and run \
             this command with --discard-writes etcd"
        );
        output::print_to_stderr(
            "Finishing makes this replica writable. The other cluster must stay stopped, or both will accept writes.",
        );
    } else {
        output::print_to_stderr(
            "Finishing keeps this cluster in service, and permanently stops replication.",
        );
    }
    consent.ask("End the migration and keep this cluster?")?;
    cluster
        .store(pairing.epoch, requests::finish_without_proxies(pairing, kept))
        .await?;
    output::print(
        "The migration has ended, and this cluster accepts writes. Point all clients directly to it.\n",
    )
}
