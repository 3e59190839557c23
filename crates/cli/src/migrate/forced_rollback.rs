//! `quorate migrate rollback --force`: returns the clients to etcd without Quorate's help.
//!
//! It gets the key and the list of proxies from a proxy's state file. See [`quorate_migration::forced_rollback`].

use anyhow::{Context, bail, ensure};
use futures::StreamExt;
use quorate_ctl::{ClusterFlags, connector};
use quorate_migration::directive::{Directive, ForcedRollback, Reports};
use quorate_migration::forced_rollback::{commit, fence};
use quorate_migration::{Contact, Side};
use quorate_operations::terminal::output;
use quorate_proxy::control::{Key, Tunnel, exchange_all};
use quorate_proxy::enrollment::leads_to_etcd;
use quorate_proxy::state::State;
use quorate_replicator::{Address, staggered};
use std::path::Path;

/// Pauses no client until etcd has shown that it can serve them, and `confirm` has accepted the question.
pub(super) async fn run(
    flags: &ClusterFlags,
    data_dir: &Path,
    abandoned: &[String],
    confirm: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let state = State::read(data_dir)
        .context("a forced rollback needs the data directory of a proxy")?
        .context("this proxy has not registered; run the command next to another proxy")?;
    let key = &state.key;
    let (agreed, reports) = plan(key, &state.directive, abandoned).await?;
    let is_at_etcd =
        |report: &Contact<Directive>| matches!(report, Contact::Reached(it) if leads_to_etcd(it));
    if reports.values().all(is_at_etcd) {
        return output::print("All proxies already forward their clients to etcd. Nothing was changed.\n");
    }

    let revision = check_etcd(flags, key, &agreed).await?;
    output::print(&consequences(&agreed, revision, abandoned))?;
    confirm("Force the rollback to etcd?")?;
    // The operator may have taken a long time to answer.
    check_etcd(flags, key, &agreed).await?;
    execute(key, &state.directive, &agreed, abandoned).await?;
    output::print(
        "The proxies forward their clients to etcd.\n\
         Keep the proxies running for as long as etcd listens on its private port.\n\
         To migrate again, create a new Quorate cluster, and restart the proxies with --pair-again.\n",
    )
}

/// Returns the fence, and the reports on which it is based. It changes nothing.
async fn plan(key: &Key, local: &Directive, abandoned: &[String]) -> anyhow::Result<(Directive, Reports)> {
    let mut known = local.clone();
    loop {
        let reports = exchange_all(&known.proxies, key, None).await;
        // A later directive may list other proxies. Directives only grow, so this ends.
        match later_than(&known, &reports) {
            Some(later) if later.proxies != known.proxies => known = later.clone(),
            Some(_) | None => {
                let fence = fence(&known, abandoned, &reports)?;
                ensure!(
                    !fence.proxies.is_empty(),
                    "no proxy is registered; restart etcd with its original --listen-client-urls"
                );
                return Ok((fence, reports));
            }
        }
    }
}

async fn execute(
    key: &Key,
    local: &Directive,
    agreed: &Directive,
    abandoned: &[String],
) -> anyhow::Result<()> {
    let mut missing = Vec::new();
    for attempt in 0..ATTEMPTS {
        let planned = plan(key, local, abandoned).await;
        let (fence, _) = if attempt == 0 {
            planned?
        } else {
            planned.context(INCOMPLETE)?
        };
        ensure!(
            agreed.source() == Side::New || fence.source() == Side::Old,
            "a cutover has completed in the meantime; check `quorate status`, and repeat this command if it is still needed"
        );
        // Waiting for an abandoned proxy would only prolong the pause. `plan` has checked that it does not answer.
        let mut running = fence.proxies.clone();
        running.retain(|proxy| !abandoned.contains(&proxy.name));

        let reports = exchange_all(&running, key, Some(&fence)).await;
        missing = match commit(&fence, abandoned, &reports) {
            Ok(committed) => {
                let reports = exchange_all(&running, key, Some(&committed)).await;
                let is_done = |report: &Contact<Directive>| match report {
                    Contact::Reached(it) => !committed.supersedes(it) && leads_to_etcd(it),
                    Contact::Unreachable => false,
                };
                if reports.values().all(is_done) {
                    return Ok(());
                }
                committed.unconfirmed(&reports)
            }
            Err(_) => fence.unconfirmed(&reports),
        };
    }
    missing.retain(|name| !abandoned.contains(name));
    bail!("{INCOMPLETE}: the proxies of members {missing:?} did not confirm; check their logs")
}

fn later_than<'a>(known: &Directive, reports: &'a Reports) -> Option<&'a Directive> {
    reports.values().fold(None, |latest, report| match report {
        Contact::Reached(it) if it.supersedes(latest.unwrap_or(known)) => Some(it),
        Contact::Reached(_) | Contact::Unreachable => latest,
    })
}

/// Returns etcd's revision, if it has a quorum and accepts writes.
async fn check_etcd(flags: &ClusterFlags, key: &Key, fence: &Directive) -> anyhow::Result<i64> {
    // A member's certificate need not be valid for all of its URLs.
    let mut routes = Vec::new();
    for proxy in &fence.proxies {
        let tunnel = Address::tunnel(proxy, key, Tunnel::ReadOld);
        routes.extend(proxy.client_urls.iter().cloned().map(|url| Address {
            url,
            ..tunnel.clone()
        }));
    }
    let urls: Vec<String> = routes.iter().map(|it| it.url.clone()).collect();
    let etcd = connector::cluster(Side::Old, &flags.at(&urls))?;
    let probe = async |address| {
        let member = etcd.member(address);
        anyhow::Ok((member.revision().await?, member.alarms().await?))
    };

    let mut failures = Vec::new();
    let mut probes = staggered(routes.into_iter().map(probe));
    while let Some(outcome) = probes.next().await {
        match outcome {
            Ok((revision, alarms)) => {
                ensure!(
                    alarms.is_empty(),
                    "etcd has an active alarm and would refuse writes, so nothing was changed; resolve it with `etcdctl alarm` on etcd's private port, and retry"
                );
                return Ok(revision);
            }
            Err(error) => failures.push(error.to_string()),
        }
    }
    failures.dedup();
    bail!(
        "cannot confirm that etcd can serve clients, so nothing was changed; start a quorum of its members, and pass its root credentials and TLS flags: {}",
        failures.join("; ")
    )
}

fn consequences(fence: &Directive, revision: i64, abandoned: &[String]) -> String {
    let mut text = format!("etcd is available at revision {revision}.\n");
    if fence.forced_rollback() == ForcedRollback::Committed {
        text += "An earlier forced rollback has not reached all proxies. This command completes it.\n";
    } else if fence.source() == Side::Old {
        text += "No running proxy has forwarded clients to Quorate since etcd became the source, so etcd has their writes.\n";
    } else {
        text += "Every write that Quorate has not replicated to etcd WILL BE LOST, even if it was acknowledged. That includes\n\
                 leases, locks and changes to users. The amount is unknown without Quorate. Revisions may go backward, so\n\
                 restart clients that cache or watch keys, such as kube-apiserver, afterward.\n";
    }
    text += "Clients that connect to Quorate's own addresses are not fenced. Stop them.\n\
             If Quorate still has a quorum, use `quorate migrate rollback` without --force, which loses nothing.\n";
    if !abandoned.is_empty() {
        text += &format!(
            "The proxies of members {abandoned:?} must be down, not just unreachable, until this command succeeds. When they\n\
             restart, they must be able to reach another proxy. Otherwise, their clients can keep writing to Quorate.\n"
        );
    }
    text
}

/// An attempt fails if a proxy has adopted a later directive in the meantime.
const ATTEMPTS: usize = 3;
const INCOMPLETE: &str =
    "the forced rollback is incomplete, and clients may stay paused until you repeat this command";
