//! Finds the connections and listeners through which clients can reach etcd without passing the fence, and the
//! addresses that clients would lose when etcd moves.

mod sockets;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use quorate_migration::Proxy;
use tokio::net::lookup_host;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::server::Config;
use crate::socket::covers;
use sockets::{Snapshot, Socket};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Bypass {
    #[error(
        "{count} connection(s) to etcd's private address bypass the proxy; find their processes with `ss -tnp dst {etcd}`, and point them to etcd's original address"
    )]
    Clients { count: usize, etcd: SocketAddr },
    #[error(
        "etcd's private port is open to other machines on {0}; restart etcd with only a loopback address in --listen-client-urls"
    )]
    Exposed(SocketAddr),
    #[error(
        "another process listens on {0}, so its clients bypass the proxy; move this address from etcd's --listen-client-urls to the proxy's --listen"
    )]
    Listener(SocketAddr),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CannotCheck {
    #[error("cannot check for clients that bypass the proxy, because Linux's /proc is not readable: {0}")]
    Unreadable(#[from] io::Error),
    #[error(
        "cannot check for clients that bypass the proxy, because etcd does not listen on {0} in the proxy's network namespace"
    )]
    NoListener(SocketAddr),
    #[error(
        "cannot check for clients that bypass the proxy, because listing the machine's sockets took too long; retry when the machine is less busy"
    )]
    TimedOut,
}

/// What is known about the process that listens on etcd's address.
struct Etcd<'a> {
    listener: &'a Socket,
    /// Absent if the process belongs to another user or container.
    inodes: Option<&'a BTreeSet<u64>>,
}

pub(crate) async fn find(config: &Config, peers: &[Proxy]) -> Result<Vec<String>, CannotCheck> {
    let lookups = peers
        .iter()
        .map(|peer| timeout(LOOKUP_TIMEOUT, lookup_host(peer.address.clone())));
    let peers: Vec<SocketAddr> = join_all(lookups)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .flatten()
        .collect();
    let snapshot = match scan(SCAN_TIMEOUT, sockets::snapshot).await {
        // A retry can succeed, so this blocks a cutover as a bypass does.
        Err(error @ CannotCheck::TimedOut) => return Ok(vec![error.to_string()]),
        outcome => outcome?,
    };
    let bypasses = analyze(&snapshot, config.etcd, &config.listen, &peers)?;
    Ok(bypasses.iter().map(ToString::to_string).collect())
}

/// Returns an address on which the etcd at `current` serves clients, and which `listen` does not include.
///
/// Its clients would be cut off when etcd moves. Only the port of `current` is examined, and only on Linux.
pub async fn omitted_address(current: SocketAddr, listen: &[SocketAddr]) -> Option<SocketAddr> {
    find_omitted(
        &scan(SCAN_TIMEOUT, sockets::snapshot).await.ok()?,
        current,
        listen,
    )
}

/// A slow scan must not make the proxy appear unreachable, because that would block a rollback.
async fn scan(
    limit: Duration,
    read: impl FnOnce() -> io::Result<Snapshot> + Send + 'static,
) -> Result<Snapshot, CannotCheck> {
    let finished = timeout(limit, spawn_blocking(read))
        .await
        .map_err(|_| CannotCheck::TimedOut)?;
    Ok(finished.map_err(io::Error::other)??)
}

fn find_omitted(snapshot: &Snapshot, current: SocketAddr, listen: &[SocketAddr]) -> Option<SocketAddr> {
    let etcd = Etcd::at(snapshot, current)?;
    let belongs_to_etcd = |listener: &&Socket| {
        // The user alone is weak evidence, so it counts only for a member that has a public address and localhost.
        let is_usual_pair = is_localhost(listener.local.ip()) && !current.ip().is_loopback();
        let is_identified = etcd.inodes.is_some() || is_usual_pair || *listener == etcd.listener;
        is_identified && etcd.may_own(listener)
    };
    listeners(snapshot)
        .filter(belongs_to_etcd)
        .map(|listener| listener.local)
        .filter(|address| address.port() == current.port())
        .find(|address| !listen.iter().any(|it| covers(*it, *address)))
}

fn analyze(
    snapshot: &Snapshot,
    private: SocketAddr,
    public: &[SocketAddr],
    peers: &[SocketAddr],
) -> Result<Vec<Bypass>, CannotCheck> {
    let etcd = Etcd::at(snapshot, private).ok_or(CannotCheck::NoListener(private))?;
    let mut bypasses = Vec::new();
    for listener in listeners(snapshot) {
        let address = listener.local;
        let is_proxy = snapshot.own.contains(&listener.inode) || peers.contains(&address);
        let has_public_port = public.iter().any(|it| it.port() == address.port());
        let is_also_private = address.port() == private.port() && !is_proxy && etcd.may_listen_with(listener);
        if listener == etcd.listener || is_also_private {
            if !address.ip().is_loopback() {
                bypasses.push(Bypass::Exposed(address));
            }
            let count = etcd.count_clients(snapshot, listener);
            if count > 0 {
                bypasses.push(Bypass::Clients { count, etcd: address });
            }
        } else if has_public_port && !is_proxy {
            // A load balancer in front of the proxies may use the same port on another address.
            let has_clients_of_etcd = is_localhost(address.ip()) || public.contains(&address);
            if has_clients_of_etcd || etcd.may_listen_with(listener) {
                bypasses.push(Bypass::Listener(address));
            }
        }
    }
    Ok(bypasses)
}

impl<'a> Etcd<'a> {
    fn at(snapshot: &'a Snapshot, address: SocketAddr) -> Option<Etcd<'a>> {
        let listener = listeners(snapshot).find(|it| covers(it.local, address))?;
        let inodes = snapshot
            .etcd_processes
            .iter()
            .find(|it| it.contains(&listener.inode));
        Some(Etcd { listener, inodes })
    }

    fn may_own(&self, socket: &Socket) -> bool {
        self.inodes.map_or(socket.user == self.listener.user, |inodes| {
            inodes.contains(&socket.inode)
        })
    }

    fn may_listen_with(&self, listener: &Socket) -> bool {
        // Several members on one machine share their user and ports, and differ in their loopback address.
        let ip = listener.local.ip();
        let may_be_other_member = self.inodes.is_none() && ip.is_loopback() && !is_localhost(ip);
        self.may_own(listener) && !may_be_other_member
    }

    /// Counts local clients. A listener that has remote ones is reported as exposed.
    fn count_clients(&self, snapshot: &Snapshot, listener: &Socket) -> usize {
        let (of_etcd, others): (Vec<&Socket>, Vec<&Socket>) = snapshot
            .sockets
            .iter()
            .filter(|socket| {
                socket
                    .remote
                    .is_some_and(|it| it.ip().is_loopback() && covers(listener.local, it))
            })
            .filter(|socket| !snapshot.own.contains(&socket.inode))
            .partition(|socket| self.may_own(socket));
        // etcd's gRPC gateway keeps one connection to each listener. Its HTTP requests have already passed the proxy.
        match self.inodes {
            Some(_) => others.len(),
            None => others.len() + of_etcd.len().saturating_sub(1),
        }
    }
}

fn listeners(snapshot: &Snapshot) -> impl Iterator<Item = &Socket> {
    snapshot.sockets.iter().filter(|socket| socket.remote.is_none())
}

fn is_localhost(ip: IpAddr) -> bool {
    ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST
}

const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// Together with the lookup, this stays below [`crate::control::INSPECTION_TIMEOUT`].
const SCAN_TIMEOUT: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use super::*;

    const PRIVATE: &str = "127.0.0.1:2389";
    const ETCD_USER: u32 = 100;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn listener(local: &str, user: u32, inode: u64) -> Socket {
        Socket {
            local: address(local),
            remote: None,
            user,
            inode,
        }
    }

    fn client(user: u32, inode: u64) -> Socket {
        Socket {
            remote: Some(address(PRIVATE)),
            ..listener("127.0.0.1:40000", user, inode)
        }
    }

    /// Analyzes a machine with etcd, its gateway, the proxy, one forwarded client, and `extra`.
    fn check(extra: &[Socket], etcd_inodes: &[u64]) -> Vec<Bypass> {
        let usual = [
            listener(PRIVATE, ETCD_USER, 1),
            client(ETCD_USER, 2),
            listener("192.0.2.1:2379", ETCD_USER, 3),
            client(ETCD_USER, 4),
        ];
        let snapshot = Snapshot {
            sockets: [&usual, extra].concat(),
            own: [3, 4].into(),
            etcd_processes: vec![etcd_inodes.iter().copied().collect()],
        };
        analyze(
            &snapshot,
            address(PRIVATE),
            &[address("192.0.2.1:2379")],
            &[address("192.0.2.2:2379")],
        )
        .unwrap()
    }

    #[test]
    fn gateway_peers_and_load_balancers_are_not_reported() {
        let others = [
            listener("192.0.2.2:2379", ETCD_USER, 5),
            listener("192.0.2.9:2379", 7, 6),
        ];
        assert_eq!(check(&others, &[]), []);
        assert_eq!(check(&others, &[1, 2]), []);
    }

    #[test]
    fn addresses_that_the_proxy_would_not_take_over_are_found() {
        let public = listener("192.0.2.1:2379", ETCD_USER, 1);
        let local = listener("127.0.0.1:2379", ETCD_USER, 2);
        let wildcard = listener("[::]:2379", ETCD_USER, 3);
        let omitted = |sockets: &[Socket], listen: &str| {
            let snapshot = Snapshot {
                sockets: sockets.to_vec(),
                own: BTreeSet::new(),
                etcd_processes: Vec::new(),
            };
            find_omitted(&snapshot, public.local, &[address(listen)])
        };
        assert_eq!(omitted(&[public, local], "192.0.2.1:2379"), Some(local.local));
        assert_eq!(omitted(&[wildcard], "192.0.2.1:2379"), Some(wildcard.local));
        assert_eq!(omitted(&[wildcard], "0.0.0.0:2379"), None);
        for unrelated in [
            listener("127.0.0.1:2379", 7, 4),
            listener("127.0.0.1:2381", ETCD_USER, 4),
            listener("192.0.2.2:2379", ETCD_USER, 4),
        ] {
            assert_eq!(omitted(&[public, unrelated], "192.0.2.1:2379"), None);
        }
    }

    #[tokio::test]
    async fn hanging_scan_times_out() {
        let (_sender, receiver) = std::sync::mpsc::channel();
        let outcome = scan(Duration::ZERO, move || receiver.recv().map_err(io::Error::other)).await;
        assert!(matches!(outcome, Err(CannotCheck::TimedOut)));
    }

    #[test]
    fn direct_clients_are_reported() {
        let expected = [Bypass::Clients {
            count: 1,
            etcd: address(PRIVATE),
        }];
        assert_eq!(check(&[client(7, 5)], &[]), expected);
        assert_eq!(check(&[client(ETCD_USER, 5)], &[]), expected);
        assert_eq!(check(&[], &[1]), expected);
    }

    #[test]
    fn exposed_and_forgotten_listeners_are_reported() {
        let exposed = listener("192.0.2.1:2389", ETCD_USER, 5);
        let forgotten = listener("127.0.0.1:2379", 7, 6);
        assert_eq!(
            check(&[exposed, forgotten], &[]),
            [Bypass::Exposed(exposed.local), Bypass::Listener(forgotten.local)]
        );
    }
}
