//! Registers the proxy with a pairing, or recovers the state of one that is already registered.

use super::discovery::discover;
use super::{Options, RETRY_INTERVAL, addresses};
use anyhow::{Context, bail, ensure};
use quorate_etcd_api::etcdserverpb::Member;
use quorate_migration::directive::Route;
use quorate_migration::requests::{self, Refusal};
use quorate_migration::{Contact, Pairing, Phase, Proxy, Side};
use quorate_proxy::state::State;
use quorate_proxy::{Config, Server, control, enrollment};
use quorate_replicator::{Cluster, Error};
use std::sync::Arc;
use tokio::time::sleep;

/// A reason to wait instead of exiting.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotReady(pub(super) String);

/// Returns the state for a proxy that has none. It waits for both clusters, so they may start in any order.
pub(super) async fn first_state(options: &Options, config: &Config) -> anyhow::Result<State> {
    for address in &config.listen {
        ensure!(
            addresses::is_local(address.ip()),
            "--listen {address} is not an address of this machine; run the proxy next to its etcd member"
        );
    }
    let mut last_reason = String::new();
    loop {
        let reason = match try_first_state(options, config).await {
            Err(error) if is_transient(&error) => crate::describe(&error),
            outcome => return outcome,
        };
        if reason != last_reason {
            tracing::warn!("waiting to register, and not serving clients yet: {reason}");
            if quorate_proxy::connect(config.etcd).await.is_ok() {
                tracing::warn!(
                    "etcd's clients cannot connect until this proxy has registered; if there has been no cutover, you can restart etcd with its original --listen-client-urls meanwhile"
                );
            }
            last_reason = reason;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Registers a running proxy that was abandoned, or that leaves its pairing for this one.
pub(super) async fn register_again(
    options: &Options,
    server: &Arc<Server>,
    quorate: &Cluster,
    pairing: Pairing,
) -> anyhow::Result<()> {
    let current = server.state();
    check_started(&pairing)?;
    let (identity, members) = discover(options, server.config(), &pairing).await?;
    let offered = state_of(&pairing, identity.clone())?;
    if offered.key != current.key {
        let mut reports = control::exchange_all(&current.peers(), &current.key, None).await;
        for peer in current.peers() {
            let is_removed = members.iter().all(|it| it.name != peer.name);
            let is_silent = reports.get(&peer.name) == Some(&Contact::Unreachable);
            if is_silent && (is_removed || has_left(&peer, &current).await) {
                reports.remove(&peer.name);
            }
        }
        enrollment::check_leaving(&current, &reports)?;
    }
    let next = enroll(options, quorate, pairing, identity).await?;
    server.replace(current, next.clone()).await;
    if server.state().key == next.key {
        tracing::info!(
            "registered again with Quorate cluster {:x}",
            next.key.cluster_id()
        );
    }
    Ok(())
}

/// Updates the registration if the member advertises other client URLs, because Quorate lists them after a cutover.
pub(super) async fn update_client_urls(
    options: &Options,
    server: &Server,
    member: &Member,
) -> anyhow::Result<()> {
    let state = server.state();
    let identity = Proxy {
        client_urls: member.client_ur_ls.clone(),
        ..state.identity.clone()
    };
    let is_outdated = |it: &State| {
        let is_idle = it.directive.phase() == Phase::Following && it.directive.source() == Side::Old;
        is_idle && it.route() == Route::To(Side::Old) && !it.directive.proxies.contains(&identity)
    };
    if identity.client_urls.is_empty() || !is_outdated(&state) {
        return Ok(());
    }
    addresses::check_advertised(server.config(), member)?;

    let quorate = options.quorate()?;
    let pairing = quorate.pairing().await?;
    let latest = state_of(&pairing, identity.clone())?;
    if latest.key == state.key && is_outdated(&latest) {
        quorate
            .store(pairing.epoch, requests::register(&pairing, identity)?)
            .await?;
        tracing::info!(
            "registered etcd's new client URLs {}",
            member.client_ur_ls.join(",")
        );
    }
    Ok(())
}

async fn try_first_state(options: &Options, config: &Config) -> anyhow::Result<State> {
    let quorate = options.quorate()?;
    let pairing = quorate.pairing().await?;
    check_started(&pairing)?;
    let (identity, _) = discover(options, config, &pairing).await?;
    let key = state_of(&pairing, identity.clone())?.key;
    if let Ok(_) | Err(control::Error::WrongKey) = control::exchange(&identity.address, &key, None).await {
        bail!(
            "another proxy is already running at {}; stop it, and use its --data-dir",
            identity.address
        );
    }
    enroll(options, &quorate, pairing, identity).await
}

async fn enroll(
    options: &Options,
    quorate: &Cluster,
    mut pairing: Pairing,
    identity: Proxy,
) -> anyhow::Result<State> {
    let key = state_of(&pairing, identity.clone())?.key;
    loop {
        let state = state_of(&pairing, identity.clone())?;
        ensure!(
            state.key == key,
            NotReady("the Quorate cluster was replaced".to_owned())
        );
        if state.route() != Route::Unregistered {
            return recover(options, state).await;
        }
        let next = match requests::register(&pairing, identity.clone()) {
            Err(Refusal::AlreadySource(Side::New)) => bail!(NotReady(
                "a proxy cannot register after a cutover; run `quorate migrate rollback` first".to_owned()
            )),
            outcome => outcome.map_err(Error::Refused)?,
        };
        if !options.assume_no_forced_rollback {
            let reports = control::exchange_all(&state.peers(), &state.key, None).await;
            requests::check_source_is_known(&pairing, &reports).map_err(Error::Refused)?;
        }
        match quorate.store(pairing.epoch, next.clone()).await {
            Ok(()) => return state_of(&next, identity),
            Err(Error::Stale) => pairing = quorate.pairing().await?,
            Err(error) => return Err(error.into()),
        }
    }
}

async fn recover(options: &Options, mut state: State) -> anyhow::Result<State> {
    let reports = control::exchange_all(&state.peers(), &state.key, None).await;
    match enrollment::recover(&state.directive, &reports) {
        Ok(directive) => state.directive = directive,
        Err(_) if options.assume_no_forced_rollback => {}
        Err(refusal) => bail!(NotReady(refusal.to_string())),
    }
    tracing::warn!(
        "recovered the state of a proxy that was already registered; make sure that --data-dir persists across restarts"
    );
    Ok(state)
}

/// Returns true if the peer's address is served by a proxy of another pairing, or by a cluster itself.
pub(super) async fn has_left(peer: &Proxy, state: &State) -> bool {
    let answer = control::exchange(&peer.address, &state.key, None).await;
    matches!(answer, Err(control::Error::WrongKey | control::Error::NotAProxy))
}

fn check_started(pairing: &Pairing) -> anyhow::Result<()> {
    ensure!(pairing.takeover.is_some(), NO_TAKEOVER);
    ensure!(
        pairing.phase() != Phase::Unpaired,
        Error::Refused(Refusal::NotStarted)
    );
    Ok(())
}

fn state_of(pairing: &Pairing, identity: Proxy) -> anyhow::Result<State> {
    State::new(pairing, identity).context(NO_TAKEOVER)
}

fn is_transient(error: &anyhow::Error) -> bool {
    error.is::<NotReady>()
        || matches!(
            error.downcast_ref(),
            Some(
                Error::Unreachable { .. }
                    | Error::Request { .. }
                    | Error::Failed(_)
                    | Error::Refused(Refusal::Busy | Refusal::NotStarted | Refusal::NoProxyConfirms)
            )
        )
}

const NO_TAKEOVER: &str = "the Quorate cluster was not started with --replicate-from, or a recovery has ended its \
    migration; check --endpoints, or let the cluster that you keep listen on etcd's original addresses";
