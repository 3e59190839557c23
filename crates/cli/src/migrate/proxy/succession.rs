//! Ends the migration when an endpoint leads to a recovered cluster. [`quorate_migration::recovery`] decides how.

use crate::migrate::recovered;
use anyhow::ensure;
use quorate_migration::recovery::{self, Evidence, Notice, Origin, Standing};
use quorate_proxy::{Health, Server};
use quorate_replicator::Cluster;
use std::sync::Arc;

/// Returns the origin of an endpoint's cluster, which has no pairing, and records whether clients may use the endpoint.
pub(super) async fn examine(server: &Server, index: usize, member: &Cluster) -> Option<Origin> {
    let outcome = recovered::exchange(member, &Notice::default()).await;
    let directive = server.state().directive;
    let health = match &outcome {
        Ok(origin) if directive.names_successor(origin.cluster_id) => Health::Serving,
        Err(error) if directive.successor.is_some() && !error.is_unimplemented() => Health::Unknown,
        Ok(_) | Err(_) => Health::Foreign,
    };
    server.set_health(index, health);
    outcome.ok()
}

/// Decides where the clients go, and tells the member, which reports it in `quorate status`.
///
/// # Errors
/// With the reason why the proxy serves no clients.
pub(super) async fn conclude(
    server: &Arc<Server>,
    index: usize,
    member: &Cluster,
    origin: &Origin,
) -> anyhow::Result<Standing> {
    let standing = match settled(server, origin) {
        Some(standing) => standing,
        None => decide(server, origin).await,
    };
    if standing == Standing::Forwarding {
        server.set_health(index, Health::Serving);
    }
    let state = server.state();
    let notice = Notice {
        name: state.identity.name,
        standing: standing.into(),
        proxies: state.directive.proxies,
    };
    // The next poll repeats it.
    let _ = recovered::exchange(member, &notice).await;
    ensure!(
        matches!(standing, Standing::Forwarding | Standing::KeepsOld),
        notice.describe()
    );
    Ok(standing)
}

async fn decide(server: &Arc<Server>, origin: &Origin) -> Standing {
    let state = server.state();
    let (reports, is_original_running) = server.survey(&state).await;
    let evidence = Evidence {
        paired_cluster: state.key.cluster_id(),
        origin,
        is_original_running,
        reports: &reports,
    };
    match recovery::conclude(&state.directive, &state.identity, &evidence) {
        Ok(directive) => {
            server.adopt(&state.key, directive).await;
            settled(server, origin).unwrap_or(Standing::Unstored)
        }
        Err(standing) => standing,
    }
}

fn settled(server: &Server, origin: &Origin) -> Option<Standing> {
    let state = server.state();
    recovery::settled(&state.directive, &state.identity, origin.cluster_id)
}
