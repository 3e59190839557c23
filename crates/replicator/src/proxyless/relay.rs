//! One address for clients, which leads to the cluster that accepts writes.
//!
//! - It forwards bytes without parsing them, so TLS and authentication stay between the client and the member.
//! - During a cutover it closes its connections and lets new ones wait. To clients, this looks like a member restart.
//! - If it misses a cutover, a Quorate refuses the writes. An etcd would accept those of root, so traffic to and from the
//!   old cluster needs a `RelayLease`.

use super::relay_lease::RelayLease;
use crate::error::{Error, Result};
use crate::pair::Pair;
use crate::staggered;
use futures::StreamExt;
use futures::future::{BoxFuture, LocalBoxFuture};
use quorate_kv::follow::{Phase, Side};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio::{select, try_join};

/// Runs a relay until the process is stopped.
///
/// # Errors
/// If it cannot listen on the address, or the clusters are not those of the pairing.
pub fn run(pair: &Pair, address: SocketAddr) -> LocalBoxFuture<'_, Result<String>> {
    // Boxed, so that the loop is compiled with this crate's optimization level instead of the caller's.
    Box::pin(relay(pair, address))
}

async fn relay(pair: &Pair, address: SocketAddr) -> Result<String> {
    let listener = listen(address).map_err(|error| {
        Error::Configuration(format!(
            "cannot listen on {address}: {error}; choose another address with --listen"
        ))
    })?;
    pair.warn(
        "relay started; client connections are queued until the new cluster is set up for replication and \
         exactly one cluster accepts writes",
    );
    let mut route = None;
    let mut last = None;
    let lease = RelayLease::expired();
    loop {
        last = route.or(last);
        route = select! {
            next = next_route(pair, &lease, route, last) => next?,
            () = serve(pair, &lease, route, &listener) => route,
            () = lease.renew_until_fenced(pair), if route == Some(Side::Old) => None,
        };
        pair.warn(&route.map_or(
            "paused forwarding; client connections are queued until a cluster accepts writes".to_owned(),
            |side| format!("forwarding client connections to the {side} cluster"),
        ));
    }
}

/// Gives the relays time to see a drain, so that their clients wait instead of being rejected. Relays do not register,
/// so they cannot confirm. Safety does not depend on this delay: a relay that misses it is stopped by its lease.
pub(crate) async fn allow_time_to_pause() {
    sleep(4 * POLL).await;
}

fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.set_reuseaddr(true)?;
    // The connections inherit both.
    socket.set_keepalive(true)?;
    socket.set_nodelay(true)?;
    socket.bind(address)?;
    socket.listen(MAX_WAITING)
}

/// Waits until clients must go elsewhere. `None` means that they must wait. `last` is where they went last.
async fn next_route(
    pair: &Pair,
    lease: &RelayLease,
    current: Option<Side>,
    last: Option<Side>,
) -> Result<Option<Side>> {
    let mut logged = String::new();
    loop {
        let route = match route_by_pairing(pair, lease, current, last).await {
            Ok(route) => route,
            // A relay that has clients outlives every error.
            Err(error) if error.needs_operator() && current.is_none() => return Err(error),
            Err(error) => {
                if error.to_string() != logged {
                    logged = error.to_string();
                    pair.warn(&logged);
                }
                sleep(RETRY_PAUSE).await;
                // The old cluster's clients must not depend on the new one. But only the pairing leads back from that.
                match pair.old.is_open().await {
                    Ok(is_open) if current != Some(Side::New) => is_open.then_some(Side::Old),
                    // A fenced etcd accepts the writes of root, so a relay that is locked out must not stay there.
                    Err(error) if matches!(error, Error::Login { .. }) && current == Some(Side::Old) => None,
                    Ok(_) | Err(_) => current,
                }
            }
        };
        if route != current {
            return Ok(route);
        }
        sleep(POLL).await;
    }
}

async fn route_by_pairing(
    pair: &Pair,
    lease: &RelayLease,
    current: Option<Side>,
    last: Option<Side>,
) -> Result<Option<Side>> {
    let read_start = Instant::now();
    let pairing = pair.proxyless_pairing().await?;
    if pairing.is_active() && pairing.source() == Side::Old {
        lease.renew(read_start);
    }
    let is_switching = current.is_none() && last.is_some();
    Ok(match (pairing.phase(), pairing.source()) {
        // A cluster that was lost during a cutover returns with it, after the old one was opened by force.
        (Phase::Draining, Side::New) if current == Some(Side::Old) && pair.old.is_open().await? => current,
        (Phase::Draining, _) => None,
        (_, source) if current == Some(source) => current,
        (Phase::Unpaired, _) if !pairing.is_closed => current,
        (_, Side::Old) => pair.old.is_open().await?.then_some(Side::Old),
        (Phase::Ended, Side::New) => Some(Side::New),
        // Clients that wait for a cutover must not wait for the old cluster too.
        (_, Side::New) if is_switching => Some(Side::New),
        // The old cluster may have been opened by force, while the new one was taken for lost.
        (_, Side::New) => match pair.old.is_open().await {
            Ok(true) => current,
            Err(error) if current.is_some() => return Err(error),
            Ok(false) | Err(_) => Some(Side::New),
        },
    })
}

/// Passes connections on. They all end when the future is dropped.
async fn serve(pair: &Pair, lease: &RelayLease, route: Option<Side>, listener: &TcpListener) {
    let Some(side) = route else {
        return std::future::pending().await;
    };
    let cluster = pair.source_and_replica(side).0;
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                let lease = (side == Side::Old).then(|| lease.clone());
                let members = cluster
                    .endpoints
                    .iter()
                    .map(|it| cluster.connector.open_tcp(&it.url));
                connections.spawn(forward(client, members.collect(), lease));
            }
            Err(error) => {
                pair.warn(&format!("failed to accept a client connection: {error}"));
                sleep(RETRY_PAUSE).await;
            }
        }
        while connections.try_join_next().is_some() {}
    }
}

/// Connects a client to the first member that accepts. If anything fails, the client sees its connection end.
async fn forward(
    mut client: TcpStream,
    members: Vec<BoxFuture<'static, std::io::Result<TcpStream>>>,
    lease: Option<RelayLease>,
) -> Option<()> {
    let mut attempts = staggered(members.into_iter());
    let mut member = loop {
        if let Ok(member) = attempts.next().await? {
            break member;
        }
    };
    drop(attempts);
    let Some(lease) = lease else {
        return copy_bidirectional(&mut client, &mut member).await.ok().map(drop);
    };
    let (from_client, to_client) = client.split();
    let (from_member, to_member) = member.split();
    let requests = lease.copy(from_client, to_member);
    let responses = lease.copy(from_member, to_client);
    try_join!(requests, responses).ok().map(drop)
}

/// The pause between two reads of the pairing.
pub(crate) const POLL: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The most connections that the kernel keeps waiting.
const MAX_WAITING: u32 = 4096;
