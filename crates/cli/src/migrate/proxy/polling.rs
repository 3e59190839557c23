//! Reads the pairing from each Quorate endpoint. That delivers the directives that the replicator did not push, and shows
//! which endpoints can serve clients.

use super::registration::register_again;
use super::{Options, RETRY_INTERVAL};
use anyhow::{Context, bail};
use futures::future::select_all;
use quorate_migration::directive::{Directive, Route};
use quorate_migration::{Pairing, Phase, Side};
use quorate_proxy::control::Key;
use quorate_proxy::enrollment::leads_to_etcd;
use quorate_proxy::{Health, Server};
use quorate_replicator::{Address, Cluster, Error};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

struct Poller<'a> {
    options: &'a Options,
    server: &'a Arc<Server>,
    quorate: Cluster,
    /// `--pair-again` applies only to this pairing, so that two clusters cannot take the proxy from each other.
    first_key: Key,
    registering: Mutex<()>,
}

/// Gives the proxy a chance to learn that it was abandoned, or that an endpoint is wrong, before it serves clients.
pub(super) async fn read_before_start(options: &Options, server: &Arc<Server>) {
    if let Ok(poller) = Poller::new(options, server) {
        let read = async |(index, member)| poller.read(index, &member).await;
        let _ = timeout(
            STARTUP_TIMEOUT,
            futures::future::join_all(poller.members().map(read)),
        )
        .await;
    }
}

pub(super) async fn run(options: &Options, server: &Arc<Server>) -> Infallible {
    loop {
        match Poller::new(options, server) {
            Ok(poller) => {
                let polls = poller
                    .members()
                    .map(|(index, member)| Box::pin(poller.poll(index, member)));
                return select_all(polls).await.0;
            }
            Err(error) => server.warn(&format!(
                "cannot contact Quorate, and keeping the current route: {}",
                crate::describe(&error)
            )),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

impl<'a> Poller<'a> {
    fn new(options: &'a Options, server: &'a Arc<Server>) -> anyhow::Result<Poller<'a>> {
        Ok(Poller {
            options,
            server,
            quorate: options.quorate()?,
            first_key: server.state().key,
            registering: Mutex::default(),
        })
    }

    fn members(&self) -> impl Iterator<Item = (usize, Cluster)> {
        let endpoints = self.server.config().new_endpoints.iter();
        endpoints
            .map(|it| self.quorate.member(Address::direct(&it.url)))
            .enumerate()
    }

    async fn poll(&self, index: usize, member: Cluster) -> Infallible {
        let url = &self.server.config().new_endpoints[index].url;
        loop {
            let outcome = match self.read(index, &member).await {
                Ok(pairing) => self.check_registration(&member, pairing).await,
                Err(error) => {
                    Err(error).context("cannot read the migration state, and keeping the current route")
                }
            };
            if let Err(error) = &outcome {
                self.server
                    .warn(&format!("endpoint {url}: {}", crate::describe(error)));
            }
            sleep(
                outcome
                    .err()
                    .map_or(POLL_INTERVAL, |error| super::retry_interval(&error)),
            )
            .await;
        }
    }

    async fn read(&self, index: usize, member: &Cluster) -> Result<Pairing, Error> {
        let outcome = member.pairing().await;
        let key = self.server.state().key;
        let health = match &outcome {
            Ok(pairing) if Key::of(pairing).as_ref() == Some(&key) => Health::Serving,
            Ok(_) => Health::Foreign,
            Err(error) if error.is_unimplemented() => Health::Foreign,
            Err(_) => Health::Unknown,
        };
        self.server.set_health(index, health);
        let pairing = outcome?;
        if let Some(directive) = Directive::of(&pairing).filter(|_| health == Health::Serving) {
            self.server.adopt(&key, directive).await;
        }
        Ok(pairing)
    }

    async fn check_registration(&self, member: &Cluster, pairing: Pairing) -> anyhow::Result<()> {
        let Ok(_registering) = self.registering.try_lock() else {
            return Ok(());
        };
        let state = self.server.state();
        if Key::of(&pairing).as_ref() == Some(&state.key) {
            let accepts_proxies = pairing.phase() == Phase::Following && pairing.source() == Side::Old;
            if state.route() != Route::Unregistered || !accepts_proxies {
                return Ok(());
            }
        } else if !leads_to_etcd(&state.directive) {
            let remedy = if state.directive.phase() == Phase::Ended {
                "stop the proxy and let Quorate serve its addresses if that cluster was restored"
            } else {
                "see `quorate docs migration if-quorate-is-lost` if that cluster was lost or recovered"
            };
            bail!(
                "not forwarding clients to it, because it is not the Quorate cluster of this migration; correct --endpoints, or {remedy}"
            );
        } else if !self.options.pair_again || state.key != self.first_key {
            bail!(
                "this is not the Quorate cluster with which the proxy registered, so clients stay with etcd; correct --endpoints, or restart the proxy with --pair-again if that cluster was recreated"
            );
        }
        register_again(self.options, self.server, member, pairing)
            .await
            .context("cannot register again")
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STARTUP_TIMEOUT: Duration = Duration::from_millis(500);
