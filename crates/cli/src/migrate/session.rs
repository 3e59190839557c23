//! Connects a command to both clusters, starting from `--endpoints`.

use anyhow::{anyhow, bail};
use futures::future::join_all;
use quorate_ctl::{ClusterFlags, connector};
use quorate_migration::requests::Refusal;
use quorate_migration::{Pairing, Phase, Side};
use quorate_operations::terminal::output;
use quorate_proxy::control::Key;
use quorate_replicator::preflight::leads_to_proxy;
use quorate_replicator::{Cluster, Error, Pair};

/// Returns clients for both clusters of a migration that has started, and its pairing.
pub(super) async fn connect(flags: &ClusterFlags) -> anyhow::Result<(Pair, Pairing)> {
    let first = connector::cluster(Side::New, flags)?;
    let pairing = first.pairing().await.map_err(explain)?;
    let takeover = match (&pairing.takeover, pairing.phase()) {
        (None, _) if pairing.lacks_takeover() => bail!(Refusal::NoTakeover),
        (None, _) => bail!(
            "this Quorate cluster is not replicating from etcd; start a new cluster with --replicate-from, or run \
             `quorate status` if you already have. After a recovery, `quorate migrate finish` prints the remaining steps"
        ),
        (Some(_), Phase::Unpaired) => bail!(Refusal::NotStarted),
        (Some(takeover), _) => takeover,
    };

    let endpoints = quorate_endpoints(flags, &first, &pairing).await?;
    let old = connector::cluster(Side::Old, &flags.at(&takeover.old_endpoints))?;
    let new = connector::cluster(Side::New, &flags.at(&endpoints))?;
    let pair = Pair::new(old, new);
    let latest = pair.pairing().await.map_err(explain)?;
    if Key::of(&latest) != Key::of(&pairing) {
        bail!(
            "the endpoints lead to different Quorate clusters; check --endpoints and the members' advertised client URLs"
        );
    }
    Ok((pair, latest))
}

/// Adds the members' own URLs, so that the command survives the loss of a member. Removes the proxies, which stop
/// leading to Quorate during a rollback.
async fn quorate_endpoints(
    flags: &ClusterFlags,
    new: &Cluster,
    pairing: &Pairing,
) -> anyhow::Result<Vec<String>> {
    let members = new.members().await.map_err(explain)?;
    let voters = members.into_iter().filter(|member| !member.is_learner);
    let mut advertised: Vec<String> = voters.flat_map(|member| member.client_ur_ls).collect();

    let key = Key::of(pairing).unwrap_or_default();
    let given = flags.endpoints().into_iter().map(async |url| {
        let is_proxy = !advertised.contains(&url) && leads_to_proxy(&url, &key).await;
        (!is_proxy).then_some(url)
    });
    let mut endpoints: Vec<String> = join_all(given).await.into_iter().flatten().collect();
    if endpoints.is_empty() {
        output::print_to_stderr(&format!(
            "--endpoints leads to a proxy. Using Quorate's own URLs instead: {}",
            advertised.join(",")
        ));
    }

    // A member can also advertise URLs for which this command has no TLS settings.
    advertised.retain(|url| {
        let is_usable = flags
            .at(std::slice::from_ref(url))
            .targets(|endpoint| endpoint)
            .is_ok();
        is_usable && !endpoints.contains(url)
    });
    endpoints.extend(advertised);
    Ok(endpoints)
}

pub(super) fn explain(error: Error) -> anyhow::Error {
    if let Error::Unreachable { reason, .. } = &error {
        anyhow!(
            "Quorate is unavailable ({reason}); check that --endpoints lists its client URLs, and run `quorate status` \
             for the cause. If it has lost its quorum, see `quorate docs migration if-quorate-is-lost`"
        )
    } else if let Error::Configuration(_) = &error {
        anyhow!(
            "--endpoints does not lead to the Quorate cluster of a migration; pass Quorate's own client URLs, not \
             those of etcd or of a proxy"
        )
    } else {
        error.into()
    }
}
