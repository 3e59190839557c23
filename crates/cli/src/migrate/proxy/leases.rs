//! Keeps etcd's leases alive while their owners cannot reach etcd. Renewals do not depend on Quorate.
//!
//! An expiry would delete keys, and make etcd diverge. One proxy renews, preferably the one next to etcd's leader, because
//! a follower forwards renewals one by one. Two proxies that renew at the same time do no harm.

use super::discovery::connect_member;
use super::registration::{has_left, update_client_urls};
use super::{Options, retry_interval};
use futures::future::join_all;
use quorate_migration::directive::Route;
use quorate_migration::{Phase, Side};
use quorate_proxy::Server;
use quorate_proxy::control::{self, Renewer, Report, Tunnel};
use quorate_proxy::state::State;
use quorate_replicator::{Address, Cluster, Renewals};
use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// Checks that renewing would work, for the preflight check, and that the registered client URLs are current.
    Check,
    Renew,
    /// Gives the returning clients a full TTL to reconnect.
    RenewOnce,
    /// The migration has finished, and etcd is no longer needed.
    None,
}

struct Keeper<'a> {
    options: &'a Options,
    server: &'a Server,
    member: Option<Rc<Cluster>>,
}

pub(super) async fn run(options: &Options, server: &Server) -> ! {
    let mut keeper = Keeper {
        options,
        server,
        member: None,
    };
    let mut changes = server.subscribe();
    let mut previous = Duty::Check;
    loop {
        let state = server.state();
        let duty = duty_of(&state);
        let has_returned = previous == Duty::Renew && state.route() == Route::To(Side::Old);
        // A takeover ends the wait for the next attempt, so that a preflight check right after it finds no stale problem.
        let has_changed = |next: &State| duty_of(next) != duty || next.has_taken_over != state.has_taken_over;
        tokio::select! {
            never = keeper.work(if has_returned { Duty::RenewOnce } else { duty }) => return never,
            _ = changes.wait_for(has_changed) => previous = duty,
        }
    }
}

fn duty_of(state: &State) -> Duty {
    match state.route() {
        Route::To(Side::Old) | Route::Unregistered => Duty::Check,
        Route::To(Side::New) if state.directive.phase() == Phase::Ended => Duty::None,
        Route::To(Side::New) | Route::Paused => Duty::Renew,
    }
}

impl Keeper<'_> {
    async fn work(&mut self, mut duty: Duty) -> ! {
        if duty == Duty::None {
            tracing::info!(
                "the migration has finished; on one machine at a time, stop etcd and its proxy, and let Quorate serve etcd's addresses"
            );
            std::future::pending::<!>().await;
        }
        let mut renewals = Renewals::default();
        loop {
            let pause = match self.round(duty, &mut renewals).await {
                Ok(()) if duty == Duty::Renew => RENEW_INTERVAL,
                Ok(()) => {
                    duty = Duty::Check;
                    CHECK_INTERVAL
                }
                Err(error) => {
                    // etcd may return with another certificate or, after a restore, with another cluster ID.
                    self.member = None;
                    let problem = crate::describe(&error);
                    if self.server.state().has_taken_over {
                        self.server
                            .warn(&format!("cannot use etcd to renew leases: {problem}"));
                    }
                    self.server.set_member(Err(problem));
                    retry_interval(&error)
                }
            };
            sleep(pause).await;
        }
    }

    async fn round(&mut self, duty: Duty, renewals: &mut Renewals) -> anyhow::Result<()> {
        let member = self.member().await?;
        let status = member.status().await?;
        let id = status.header.unwrap_or_default().member_id;
        if status.is_learner {
            self.server.set_member(Ok((id, Renewer::Unable)));
            return Ok(());
        }
        let renewer = if status.leader == id {
            Renewer::AtLeader
        } else {
            Renewer::AtFollower
        };
        let (is_responsible, is_stale) = tokio::join!(
            async { duty != Duty::Check && self.is_responsible(renewer).await },
            async { duty == Duty::Renew && self.is_stale().await },
        );
        if is_stale {
            self.server.warn(
                "not renewing etcd's leases, because Quorate does not confirm this migration and another machine has left it; if the migration is over, disable this proxy",
            );
        }
        if is_responsible && !is_stale {
            renewals.renew(&member).await?;
        } else {
            // Listing the leases starts with the same read, which needs a quorum and valid credentials.
            member.revision().await?;
        }
        self.server.set_member(Ok((id, renewer)));
        if duty == Duty::Check
            && let Err(error) = self.check_client_urls(&member, id).await
        {
            self.server.warn(&format!(
                "cannot update etcd's registered client URLs: {}",
                crate::describe(&error)
            ));
        }
        Ok(())
    }

    async fn check_client_urls(&self, member: &Cluster, id: u64) -> anyhow::Result<()> {
        match member.members().await?.iter().find(|it| it.id == id) {
            Some(own) => update_client_urls(self.options, self.server, own).await,
            None => Ok(()),
        }
    }

    async fn member(&mut self) -> anyhow::Result<Rc<Cluster>> {
        if let Some(member) = &self.member {
            return Ok(Rc::clone(member));
        }
        let state = self.server.state();
        let config = self.server.config();
        let etcd = self.options.etcd()?;
        let mut names = state.identity.client_urls.clone();
        names.push(state.identity.address.clone());
        let mut outcome = connect_member(&etcd, config, config.etcd, &names).await;
        if outcome.is_err() && quorate_proxy::connect(config.etcd).await.is_ok() {
            // A learner cannot authenticate a user, but accepts the token that another member has issued.
            let log_in = async |peer| {
                etcd.member(Address::tunnel(&peer, &state.key, Tunnel::ReadOld))
                    .status()
                    .await
            };
            join_all(state.peers().into_iter().map(log_in)).await;
            outcome = connect_member(&etcd, config, config.etcd, &names).await;
        }
        Ok(Rc::clone(self.member.insert(Rc::new(outcome?))))
    }

    /// Returns true if the migration seems to have ended without this proxy. etcd may then have clients again, and the
    /// locks of those that crash must expire.
    ///
    /// Silence is no evidence, because a rollback needs the leases after an outage of any length. The result is not
    /// remembered, so a peer that drops a connection costs only one round.
    async fn is_stale(&self) -> bool {
        if self.server.has_serving_endpoint() {
            return false;
        }
        let state = self.server.state();
        let peers = state.peers();
        let answers = peers
            .iter()
            .map(|peer| timeout(PEER_TIMEOUT, has_left(peer, &state)));
        join_all(answers).await.contains(&Ok(true))
    }

    async fn is_responsible(&self, renewer: Renewer) -> bool {
        if renewer == Renewer::AtLeader {
            return true;
        }
        let state = self.server.state();
        let peers = state.peers();
        let answers = peers
            .iter()
            .map(|peer| timeout(PEER_TIMEOUT, control::exchange(&peer.address, &state.key, None)));
        let reports: Vec<Report> = join_all(answers).await.into_iter().flatten().flatten().collect();
        is_best(renewer, &state.identity.name, &reports)
    }
}

fn is_best(renewer: Renewer, name: &str, peers: &[Report]) -> bool {
    peers
        .iter()
        .all(|peer| (peer.renewer(), Reverse(peer.name.as_str())) <= (renewer, Reverse(name)))
}

/// With etcd's default timing, the shortest TTL is 2 seconds.
const RENEW_INTERVAL: Duration = Duration::from_millis(400);
const PEER_TIMEOUT: Duration = Duration::from_millis(400);
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_follower_renews_unless_the_leaders_proxy_can() {
        let b_renews = |name: &str, renewer: Renewer| {
            let peer = Report {
                name: name.to_owned(),
                renewer: renewer.into(),
                ..Report::default()
            };
            is_best(Renewer::AtFollower, "b", &[peer])
        };
        assert!(!b_renews("c", Renewer::AtLeader));
        assert!(!b_renews("a", Renewer::AtFollower));
        assert!(b_renews("c", Renewer::AtFollower));
        assert!(b_renews("a", Renewer::Unable));
    }
}
