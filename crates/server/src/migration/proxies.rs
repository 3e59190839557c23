//! Keeps clients behind the proxies, keeps the limits per address from treating them as one client, and reports if they
//! cannot connect.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::RwLock;
use quorate::health::{Cause, Effect, Finding};
use quorate_etcd_api::OWN_MEMBER_URLS;
use quorate_etcd_api::etcdserverpb::Member;
use quorate_kv::follow::{Proxy, Side};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::{Request, Status};

use super::state::Stage;
use crate::node::Node;

/// Replaces the members' client URLs with those of the proxies, while this cluster is the source.
///
/// A client that discovered the members' own URLs would be left behind by a rollback, and again when the members move
/// to the original port.
pub(crate) async fn advertise<T>(
    node: &Node,
    request: &Request<T>,
    members: &mut [Member],
) -> Result<(), Status> {
    let migration = &node.shared().migration;
    let wants_own_urls =
        request.metadata().contains_key(OWN_MEMBER_URLS) || node.is_from_replicator(request.extensions());
    let mut state = migration.state();
    if wants_own_urls || state.proxies().is_empty() {
        return Ok(());
    }
    if state.source() == Side::Old {
        // A proxy can learn of a cutover before this member has applied it.
        node.confirm_current().await?;
        state = migration.state();
    }
    if state.source() == Side::New {
        assign_urls(members, state.proxies());
    }
    Ok(())
}

/// Gives each member that serves clients at least one proxy. Clients skip learners, so the voters list all proxies.
fn assign_urls(members: &mut [Member], proxies: &[Proxy]) {
    let mut members = Vec::from_iter(members.iter_mut().filter(|it| !it.client_ur_ls.is_empty()));
    members.sort_by_key(|member| (member.is_learner, member.name.clone()));
    let mut proxies = Vec::from_iter(proxies);
    proxies.sort_by_key(|proxy| &proxy.name);

    for (member, proxy) in members.iter_mut().zip(proxies.iter().cycle()) {
        member.client_ur_ls.clone_from(&proxy.client_urls);
    }
    let voters = members.iter().filter(|member| !member.is_learner).count();
    for (voter, proxy) in (0..voters).cycle().zip(proxies.iter().skip(voters)) {
        members[voter].client_ur_ls.extend_from_slice(&proxy.client_urls);
    }
}

/// The addresses from which the proxies connect.
#[derive(Clone, Default)]
pub(crate) struct ProxyAddresses(Arc<RwLock<BTreeSet<IpAddr>>>);

impl ProxyAddresses {
    /// Returns the address under which a connection counts toward the limits per address.
    ///
    /// TLS passes through a proxy, so its clients' addresses are unknown, and each connection counts as a client. It gets
    /// an IPv6 network of its own in the multicast range, from which no real client can connect.
    pub(crate) fn client_of(&self, peer: SocketAddr) -> SocketAddr {
        let address = peer.ip().to_canonical();
        if !self.0.read().contains(&address) {
            return peer;
        }
        let [.., high, low] = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().segments(),
            IpAddr::V6(address) => address.segments(),
        };
        let network = Ipv6Addr::new(0xff00, high, low, peer.port(), 0, 0, 0, 0);
        SocketAddr::new(network.into(), peer.port())
    }
}

/// Keeps the addresses of the registered proxies resolved. Never returns.
pub(crate) async fn resolve_addresses(node: Arc<Node>) {
    let migration = &node.shared().migration;
    let mut resolved: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    loop {
        let proxies = migration.state().proxies().to_vec();
        // A failed lookup keeps the previous result.
        resolved.retain(|address, _| proxies.iter().any(|proxy| proxy.address == *address));
        resolved.extend(join_all(proxies.iter().map(resolve)).await.into_iter().flatten());
        let mut addresses = BTreeSet::from_iter(resolved.values().flatten().copied());
        if !proxies.is_empty() {
            addresses.extend(LOOPBACK);
        }
        *migration.proxy_addresses.0.write() = addresses;

        tokio::select! {
            () = migration.wait_for(|state| state.proxies() != proxies) => {}
            () = tokio::time::sleep(RESOLVE_EVERY), if !proxies.is_empty() => {}
        }
    }
}

async fn resolve(proxy: &Proxy) -> Option<(String, Vec<IpAddr>)> {
    let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(proxy.address.clone())).await;
    let addresses = found.ok()?.ok()?.map(|address| address.ip().to_canonical());
    Some((proxy.address.clone(), addresses.collect()))
}

/// Reports if no proxy's address accepts connections after the migration has finished. Never returns.
///
/// Until then, the replicator reports the proxies. Afterward, members take over their addresses one at a time.
pub(crate) async fn probe_addresses(node: Arc<Node>) {
    let migration = &node.shared().migration;
    loop {
        migration.wait_for(|state| state.stage() == Stage::Finished).await;
        let proxies = migration.state().proxies().to_vec();
        let is_down = !proxies.is_empty() && !accepts_connections(&proxies).await;
        let detail = "cannot be reached at etcd's original client addresses, because no proxy is running";
        let finding =
            is_down.then(|| Finding::new(None, Cause::MigrationProxiesDown, Effect::Warning, detail));
        node.replica().set_findings(PROBE_TOPIC, Vec::from_iter(finding));

        tokio::select! {
            () = migration.wait_for(|state| state.stage() != Stage::Finished) => {
                node.replica().set_findings(PROBE_TOPIC, Vec::new());
            }
            () = tokio::time::sleep(PROBE_EVERY) => {}
        }
    }
}

async fn accepts_connections(proxies: &[Proxy]) -> bool {
    for proxy in proxies {
        if let Ok(Ok(_)) = timeout(LOOKUP_TIMEOUT, TcpStream::connect(&proxy.address)).await {
            return true;
        }
    }
    false
}

/// A proxy on the member's machine may connect from these addresses instead of its registered one.
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
const PROBE_TOPIC: &str = "migration proxies";
const PROBE_EVERY: Duration = Duration::from_secs(2);
const RESOLVE_EVERY: Duration = Duration::from_secs(10);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use quorate_connections::network_of;

    use super::*;

    #[test]
    fn voters_list_every_proxy_and_no_member_lists_its_own_url() {
        for (voters, proxies) in [(1, 1), (1, 3), (3, 1), (3, 3), (3, 5), (5, 3)] {
            let urls = BTreeSet::from_iter((0..proxies).map(|index| format!("proxy{index}")));
            let proxies = Vec::from_iter(urls.iter().map(|url| Proxy {
                client_urls: vec![url.clone()],
                ..Proxy::default()
            }));
            let mut members = Vec::from_iter((0..=voters).map(|index| Member {
                is_learner: index == 0,
                client_ur_ls: vec!["own".to_owned()],
                ..Member::default()
            }));
            members.push(Member::default());
            assign_urls(&mut members, &proxies);

            assert_eq!(members.pop(), Some(Member::default()));
            assert!(
                members
                    .iter()
                    .all(|member| urls.contains(&member.client_ur_ls[0]))
            );
            let listed = members[1..].iter().flat_map(|member| member.client_ur_ls.clone());
            assert_eq!(BTreeSet::from_iter(listed), urls);
        }
    }

    #[test]
    fn only_connections_of_a_proxy_count_separately() {
        let proxies = ProxyAddresses::default();
        proxies.0.write().insert([10, 0, 0, 1].into());
        let counted = |peer: &str| network_of(proxies.client_of(peer.parse().unwrap()).ip());
        assert_ne!(counted("10.0.0.1:1"), counted("10.0.0.1:2"));
        assert_eq!(counted("10.0.0.1:1"), counted("[::ffff:10.0.0.1]:1"));
        assert_eq!(counted("10.0.0.2:1"), counted("10.0.0.2:2"));
    }
}
