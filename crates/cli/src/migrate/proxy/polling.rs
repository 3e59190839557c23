//! Reads the pairing from each Quorate endpoint. That delivers the directives that the replicator did not push, and shows
//! which endpoints can serve clients.

use super::registration::register_again;
use super::{Options, RETRY_INTERVAL, succession};
use anyhow::{Context, bail};
use futures::future::select_all;
use quorate_migration::directive::{Directive, Route};
use quorate_migration::recovery::{Origin, Standing};
use quorate_migration::{Pairing, Phase, Side};
use quorate_proxy::control::Key;
use quorate_proxy::enrollment::leads_to_etcd;
use quorate_proxy::{Health, Server};
use quorate_replicator::{Address, Cluster, Error};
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

/// An endpoint's answer.
struct Answer {
    pairing: Pairing,
    /// Present if the cluster takes no part in a migration with proxies, as after a recovery.
    origin: Option<Origin>,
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

pub(super) async fn run(options: &Options, server: &Arc<Server>) -> ! {
    loop {
        match Poller::new(options, server) {
            Ok(poller) => {
                let polls = poller
                    .members()
                    .map(|(index, member)| Box::pin(poller.poll(index, member)));
                select_all(polls).await.0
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

    async fn poll(&self, index: usize, member: Cluster) -> ! {
        let url = &self.server.config().new_endpoints[index].url;
        loop {
            let outcome = match self.read(index, &member).await {
                Ok(answer) => self.act_on(index, &member, answer).await,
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

    async fn read(&self, index: usize, member: &Cluster) -> Result<Answer, Error> {
        let pairing = member.pairing().await.inspect_err(|error| {
            let health = if error.is_unimplemented() {
                Health::Foreign
            } else {
                Health::Unknown
            };
            self.server.set_health(index, health);
        })?;
        let state = self.server.state();
        let mut origin = None;
        if let Some(directive) = Directive::of(&pairing) {
            let is_own =
                Key::of(&pairing).as_ref() == Some(&state.key) && state.directive.successor.is_none();
            if is_own {
                self.server.set_health(index, Health::Serving);
                self.server.adopt(&state.key, directive).await;
            } else {
                self.server.set_health(index, Health::Foreign);
            }
        } else {
            origin = succession::examine(self.server, index, member).await;
        }
        Ok(Answer { pairing, origin })
    }

    async fn act_on(&self, index: usize, member: &Cluster, answer: Answer) -> anyhow::Result<()> {
        if let Some(origin) = &answer.origin
            && succession::conclude(self.server, index, member, origin).await? == Standing::Forwarding
        {
            return Ok(());
        }
        self.check_registration(member, answer.pairing).await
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
            bail!(
                "not forwarding clients to it, because it is not the Quorate cluster of this migration; correct --endpoints, or see `quorate docs migration if-quorate-is-lost` if that cluster was lost"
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
