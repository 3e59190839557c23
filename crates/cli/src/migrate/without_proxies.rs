//! Ends a migration without proxies, which releases up to 0.2.3 could start, and which this one cannot continue.
//!
//! Only the cluster at `--endpoints` is changed, and it is kept. If it is the replica, it may lack the other cluster's
//! last writes, so the operator must choose to discard them.

use super::Consent;
use anyhow::ensure;
use quorate_migration::{Pairing, requests};
use quorate_operations::terminal::output;
use quorate_replicator::Cluster;

/// Makes the cluster writable, and ends its pairing.
pub(super) async fn finish(
    cluster: &Cluster,
    pairing: &Pairing,
    discards_writes: bool,
    consent: &Consent,
) -> anyhow::Result<()> {
    if pairing.is_closed {
        ensure!(
            discards_writes,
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
        .store(pairing.epoch, requests::finish_without_proxies(pairing))
        .await?;
    output::print(
        "The migration has ended, and this cluster accepts writes. Point all clients directly to it.\n",
    )
}
