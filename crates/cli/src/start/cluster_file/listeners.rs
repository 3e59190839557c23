//! Decides which addresses a member listens on, unless flags name them.
//!
//! - A member listens on its listed address and on loopback.
//! - A port is opened on all interfaces only if its addresses cannot be known in advance. Both ports require a
//!   certificate, and the log tells the operator.
//! - Only the listed address is required. If another process has a port on the others, the member does without them.

use super::addresses::{Location, is_local};
use crate::start::join;
use quorate_operations::cluster_file::is_loopback_host;
use quorate_server::{ServerConfig, Url};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};

/// The addresses of a member's ports. An empty list means that a flag sets them.
#[derive(Clone, Debug)]
pub(super) struct Listeners {
    pub(super) peer: Vec<IpAddr>,
    pub(super) client: Vec<IpAddr>,
    /// The addresses without which the other members cannot reach this one.
    required: Vec<IpAddr>,
}

impl Listeners {
    /// Chooses the addresses of the member that is listed at `host`.
    pub(super) fn choose(host: &str, location: Location, client_hosts: &[String]) -> Self {
        let Location::Local(listed) = location else {
            return Self::only(vec![ALL_INTERFACES]);
        };
        if is_loopback_host(host) {
            let mut listeners = Self::only(listed);
            let aliases = client_hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok());
            for alias in aliases.filter(|alias| alias.is_loopback() && is_local(*alias)) {
                if !listeners.client.contains(&alias) {
                    listeners.client.push(alias);
                }
            }
            return listeners;
        }
        // Debian maps the machine's own name to 127.0.1.1, whereas other machines resolve it to a network address.
        if listed.iter().any(IpAddr::is_loopback) {
            return Self::only(vec![ALL_INTERFACES]);
        }

        // A name can get a new address at any time, and a client host can be an address that moves between machines.
        let peer = if host.parse::<IpAddr>().is_ok() {
            let loopback = LOOPBACK.into_iter().filter(|address| is_local(*address));
            listed.iter().copied().chain(loopback).collect()
        } else {
            vec![ALL_INTERFACES]
        };
        let client = if client_hosts.iter().all(|host| is_loopback_host(host)) {
            peer.clone()
        } else {
            vec![ALL_INTERFACES]
        };
        Self {
            peer,
            client,
            required: listed,
        }
    }

    pub(super) fn only(addresses: Vec<IpAddr>) -> Self {
        Self {
            peer: addresses.clone(),
            client: addresses.clone(),
            required: addresses,
        }
    }

    /// Narrows `config` to the required addresses if another process uses the others, and logs what is exposed.
    pub(super) fn claim(&self, config: &mut ServerConfig) {
        // A waiting member of another cluster holds only its peer port, but will need its client port too.
        let mut conflict = None;
        for (flag, addresses, urls) in [
            ("--listen-peer-urls", &self.peer, &mut config.listen_peer_urls),
            (
                "--listen-client-urls",
                &self.client,
                &mut config.listen_client_urls,
            ),
        ] {
            if addresses.is_empty() || *addresses == self.required {
                continue;
            }
            // The URLs of --listen-client-http-urls follow the chosen ones.
            let chosen = ..addresses.len();
            let port = urls[0].port();
            let required = to_urls(&self.required, &urls[0]);
            conflict = conflict.or_else(|| urls[chosen].iter().find(|url| is_taken(url)).cloned());
            if let Some(taken) = &conflict {
                tracing::warn!(
                    "listening only on {}, because another process uses {}; set {flag} to choose the addresses",
                    join(&required),
                    taken.authority()
                );
                urls.splice(chosen, required);
            } else if addresses.contains(&ALL_INTERFACES) {
                tracing::warn!(
                    "port {port} is open on all interfaces, because the cluster file has host names or client-hosts, \
                     whose addresses can change; connections require a certificate. To restrict the port, set \
                     {flag}, for example to {}",
                    join(&required)
                );
            }
        }
    }
}

/// Returns a URL for each address, with the scheme and port of `like`.
pub(super) fn to_urls(addresses: &[IpAddr], like: &Url) -> Vec<Url> {
    addresses
        .iter()
        .map(|address| Url::new(address.to_string(), like.port()).with_scheme(like.scheme()))
        .collect()
}

fn is_taken(url: &Url) -> bool {
    let is_in_use =
        |host| TcpListener::bind((host, url.port())).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    is_in_use(url.host()) || (url.host().parse() == Ok(ALL_INTERFACES) && is_in_use("::"))
}

/// A listener on this address accepts IPv6 too, if the machine supports it.
const ALL_INTERFACES: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
