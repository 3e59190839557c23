//! The routes to a cluster's members.
//!
//! Once proxies own the old cluster's client addresses, those addresses lead to whichever cluster is the source, and
//! to neither during a cutover. The replicator therefore uses tunnels, which always lead to the old cluster.

use super::Cluster;
use super::connection::Admission;
use crate::{Address, Result, staggered};
use futures::StreamExt;
use quorate_etcd_api::etcdserverpb::StatusResponse;
use quorate_migration::{Pairing, Phase, Proxy, Side};
use quorate_proxy::control::{Key, Tunnel};
use std::cell::Cell;
use std::rc::Rc;

/// The part of a pairing that determines the routes to the old cluster.
#[derive(PartialEq)]
pub(super) struct Tunnels {
    proxies: Vec<Proxy>,
    key: Key,
    allows_direct: bool,
}

impl Cluster {
    /// Returns the routes for reading, in the order of preference.
    pub fn addresses(&self) -> Vec<Address> {
        let mut addresses = self.through_proxies(Tunnel::ReadOld);
        if self.tunnels.borrow().as_ref().is_none_or(|it| it.allows_direct) {
            addresses.extend_from_slice(&self.endpoints);
        }
        addresses
    }

    /// Returns a client for one member, which may be a learner or lack a quorum.
    #[must_use]
    pub fn member(&self, address: Address) -> Cluster {
        Cluster {
            admission: Admission::Responding,
            // An etcd learner cannot log a user in, so etcd is tried anonymously first. Quorate would audit that attempt.
            needs_login: Cell::new(self.side == Side::New),
            ..self.at(vec![address])
        }
    }

    /// Returns a client for the leader, or for any member if no route leads to the leader.
    ///
    /// # Errors
    /// If the cluster is unreachable.
    pub async fn leader(&self) -> Result<Rc<Cluster>> {
        let leader_id = self.status().await?.leader;
        if let Some((_, leader)) = self.leader.borrow().as_ref().filter(|(id, _)| *id == leader_id) {
            return Ok(Rc::clone(leader));
        }
        let is_leader = |status: StatusResponse| status.header.unwrap_or_default().member_id == leader_id;
        let addresses = self.addresses();
        let probes = addresses
            .iter()
            .cloned()
            .enumerate()
            .map(async |(index, address)| {
                let status = self.member(address).status().await;
                status.is_ok_and(is_leader).then_some(index)
            });
        let index = staggered(probes).filter_map(std::future::ready).next().await;
        let leader = Rc::new(self.at(addresses));
        leader.first_member.set(index.unwrap_or(0));
        self.leader.replace(Some((leader_id, Rc::clone(&leader))));
        Ok(leader)
    }

    /// Uses the proxies of a committed pairing from now on.
    pub(crate) fn route_by(&self, pairing: &Pairing) {
        let is_cutting_over = matches!(pairing.phase(), Phase::Preparing | Phase::Draining);
        let serves_clients = pairing.source() == Side::Old && !is_cutting_over;
        let tunnels = pairing
            .takeover
            .as_ref()
            .zip(Key::of(pairing))
            .map(|(takeover, key)| Tunnels {
                proxies: takeover.proxies.clone(),
                key,
                allows_direct: serves_clients || takeover.proxies.is_empty(),
            });
        if *self.tunnels.borrow() != tunnels {
            self.tunnels.replace(tunnels);
            self.reconnect();
        }
    }

    /// Makes the next request open a new connection.
    pub(super) fn reconnect(&self) {
        self.route_changes.update(|count| count + 1);
        self.first_member.set(0);
        self.leader.take();
        self.writer.take();
    }

    /// Returns the client whose connections the proxies close when `epoch` ends, or `None` without a takeover.
    pub(crate) fn writer(&self, epoch: u64) -> Option<Rc<Cluster>> {
        self.tunnels.borrow().as_ref()?;
        let mut cached = self.writer.borrow_mut();
        cached.take_if(|(known, _)| *known != epoch);
        let (_, writer) = cached.get_or_insert_with(|| {
            let writer = self.at(self.through_proxies(Tunnel::WriteOld { epoch }));
            writer.first_member.set(self.first_member.get());
            (epoch, Rc::new(writer))
        });
        Some(Rc::clone(writer))
    }

    /// Returns a client for the same cluster that uses only these routes.
    pub(crate) fn at(&self, endpoints: Vec<Address>) -> Cluster {
        Cluster {
            token: Rc::clone(&self.token),
            id: self.id.clone(),
            ..Cluster::new(self.side, Rc::clone(&self.connector), endpoints)
        }
    }

    fn through_proxies(&self, tunnel: Tunnel) -> Vec<Address> {
        let Some(Tunnels { proxies, key, .. }) = &*self.tunnels.borrow() else {
            return Vec::new();
        };
        let through = |proxy: &Proxy| {
            let mut address = Address::tunnel(proxy, key, tunnel);
            // A member's certificate need not be valid for all of its URLs, but it is for the configured one.
            if let Some(configured) = self
                .endpoints
                .iter()
                .find(|it| proxy.client_urls.contains(&it.url))
            {
                address.url.clone_from(&configured.url);
            }
            address
        };
        proxies.iter().map(through).collect()
    }
}
