//! Parses and checks the proxy's addresses.

use super::Options;
use anyhow::{Context, bail, ensure};
use futures::future::join_all;
use quorate_ctl::endpoint::without_user;
use quorate_ctl::list;
use quorate_etcd_api::etcdserverpb::Member;
use quorate_proxy::{Backend, Config, covers};
use rustix::process::{Resource, getrlimit};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tonic::transport::Uri;

pub(super) async fn configure(options: &Options) -> anyhow::Result<Config> {
    let mut listen = Vec::new();
    for text in list::urls(&options.listen) {
        let address = resolve(&text).await.context("invalid --listen")?;
        if !listen.contains(&address) {
            listen.push(address);
        }
    }
    ensure!(
        !listen.is_empty(),
        "--listen is empty; pass the addresses on which etcd serves clients"
    );
    // Binding an address fails if a wildcard already includes it.
    let all = listen.clone();
    listen.retain(|address| {
        address.ip().is_unspecified() || !all.iter().any(|it| it != address && covers(*it, *address))
    });

    let etcd_url = without_user(options.etcd.trim());
    let Some((etcd_scheme @ ("http" | "https"), _)) = etcd_url.split_once("://") else {
        bail!("--etcd must start with http:// or https://, as in etcd's --listen-client-urls");
    };
    let etcd = resolve(&etcd_url).await.context("invalid --etcd")?;

    let mut new_endpoints = Vec::new();
    for url in options.cluster.endpoints() {
        let address = host_and_port(&url).context("invalid --endpoints")?;
        // TLS passes through, so both clusters normally have the same scheme.
        let scheme = url.split_once("://").map_or(etcd_scheme, |(scheme, _)| scheme);
        new_endpoints.push(Backend {
            url: format!("{scheme}://{address}"),
            address,
        });
    }
    ensure!(
        !new_endpoints.is_empty(),
        "--endpoints is empty; pass Quorate's client URLs"
    );
    // Quorate's names may no longer exist, and that must not keep the proxy from starting.
    let lookups = new_endpoints
        .iter()
        .map(|it| timeout(LOOKUP_TIMEOUT, resolve(&it.address)));
    let resolved: Vec<SocketAddr> = join_all(lookups).await.into_iter().flatten().flatten().collect();
    check_routes(&listen, etcd, &resolved)?;

    let limit = getrlimit(Resource::Nofile).current;
    let descriptor_limit = limit.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX);
    Ok(Config {
        listen,
        etcd,
        etcd_url,
        new_endpoints,
        descriptor_limit,
    })
}

/// Returns the `host:port` of a URL or an address.
pub(super) fn host_and_port(text: &str) -> anyhow::Result<String> {
    let text = without_user(text);
    let parse = || {
        let uri: Uri = text.parse().ok()?;
        let is_tcp = matches!(uri.scheme_str(), None | Some("http" | "https"));
        let host = uri.host().filter(|host| is_tcp && !host.is_empty())?;
        let port = uri.port_u16().filter(|port| *port != 0)?;
        Some(format!("{host}:{port}"))
    };
    parse().with_context(|| format!("{text:?} is not of the form HOST:PORT or http(s)://HOST:PORT"))
}

/// Returns the address under which the proxy of `own` registers.
pub(super) fn choose_advertised(
    config: &Config,
    given: Option<String>,
    own: &Member,
    members: &[Member],
) -> anyhow::Result<String> {
    check_advertised(config, own)?;
    let name = &own.name;
    let is_shared = |address: &String| {
        members
            .iter()
            .any(|it| it.id != own.id && advertised_by(it).contains(address))
    };
    if let Some(address) = given {
        let is_wildcard = address
            .parse::<SocketAddr>()
            .is_ok_and(|it| it.ip().is_unspecified());
        ensure!(
            !is_shared(&address) && !is_wildcard,
            "--advertise-address {address} does not identify etcd member {name:?}; pass an address that reaches only this machine or pod"
        );
        return Ok(address);
    }

    let is_served = |address: &String| match address.parse::<SocketAddr>() {
        Ok(address) => !address.ip().is_unspecified() && config.listen.iter().any(|it| covers(*it, address)),
        Err(_) => config
            .listen
            .iter()
            .any(|it| address.ends_with(&format!(":{}", it.port()))),
    };
    let is_loopback = |address: &String| {
        address.starts_with("localhost:")
            || address
                .parse::<SocketAddr>()
                .is_ok_and(|it| it.ip().is_loopback())
    };
    let candidates = advertised_by(own)
        .into_iter()
        .filter(|it| is_served(it) && !is_shared(it));
    candidates.min_by_key(is_loopback).with_context(|| {
        format!(
            "etcd member {name:?} advertises {}, and --listen includes no such address that belongs to this member alone; correct --listen and --etcd, or pass --advertise-address",
            own.client_ur_ls.join(",")
        )
    })
}

/// Refuses a member that advertises its private address.
pub(super) fn check_advertised(config: &Config, member: &Member) -> anyhow::Result<()> {
    ensure!(
        !advertised_by(member).contains(&config.etcd.to_string()),
        "etcd member {:?} advertises its private address {}, so clients would bypass the proxy; choose an unused port for --etcd, and keep etcd's original --advertise-client-urls",
        member.name,
        config.etcd
    );
    Ok(())
}

/// Refuses the member's peer port. etcd also answers gRPC requests there, so a response does not prove a client port.
pub(super) fn check_client_port(address: SocketAddr, member: &Member) -> anyhow::Result<()> {
    let is_same_port = |url: &String| {
        url.parse::<Uri>()
            .is_ok_and(|it| it.port_u16() == Some(address.port()))
    };
    ensure!(
        !member.peer_ur_ls.iter().any(is_same_port),
        "{address} is etcd's peer port; pass its client addresses to --listen, and an unused port to --etcd"
    );
    Ok(())
}

/// Returns an address at which this machine reaches a listener.
pub(super) fn reachable(listener: SocketAddr) -> SocketAddr {
    match listener.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listener.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listener.port()).into(),
        IpAddr::V4(_) | IpAddr::V6(_) => listener,
    }
}

pub(super) fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Prefers IPv4, as etcd does for its listeners.
async fn resolve(text: &str) -> anyhow::Result<SocketAddr> {
    let address = host_and_port(text)?;
    let found = lookup_host(&address)
        .await
        .with_context(|| format!("cannot resolve {address}"))?;
    found
        .min_by_key(SocketAddr::is_ipv6)
        .with_context(|| format!("{address} has no IP address"))
}

fn check_routes(listen: &[SocketAddr], etcd: SocketAddr, endpoints: &[SocketAddr]) -> anyhow::Result<()> {
    let is_own = |address: SocketAddr| listen.iter().any(|it| covers(*it, address)) && is_local(address.ip());
    ensure!(
        etcd.ip().is_loopback(),
        "--etcd {etcd} is not a loopback address, so clients could bypass the proxy; use an address such as 127.0.0.1:2389"
    );
    ensure!(
        !is_own(etcd),
        "--listen includes --etcd {etcd}, so the proxy would forward to itself; move etcd to an unused port such as 2389"
    );
    if let Some(address) = endpoints.iter().find(|it| **it == etcd || is_own(**it)) {
        bail!(
            "--endpoints includes {address}, which is the address of etcd or of this proxy; pass Quorate's own client URLs"
        );
    }
    Ok(())
}

fn advertised_by(member: &Member) -> Vec<String> {
    member
        .client_ur_ls
        .iter()
        .filter_map(|url| host_and_port(url).ok())
        .collect()
}

const LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(listen: &str, given: Option<&str>, urls: &str) -> Option<String> {
        let member = |id, urls: &str| Member {
            id,
            client_ur_ls: urls.split(',').map(str::to_owned).collect(),
            ..Member::default()
        };
        let members = [
            member(1, urls),
            member(2, "https://etcd:2379,https://etcd-1.etcd:2379"),
        ];
        let config = Config {
            listen: vec![listen.parse().unwrap()],
            etcd: "127.0.0.1:2389".parse().unwrap(),
            etcd_url: String::new(),
            new_endpoints: Vec::new(),
            descriptor_limit: 0,
        };
        choose_advertised(&config, given.map(str::to_owned), &members[0], &members).ok()
    }

    #[test]
    fn peer_port_is_refused() {
        let member = Member {
            peer_ur_ls: vec!["https://a:2380".to_owned()],
            ..Member::default()
        };
        assert!(check_client_port("127.0.0.1:2389".parse().unwrap(), &member).is_ok());
        assert!(check_client_port("127.0.0.1:2380".parse().unwrap(), &member).is_err());
    }

    #[test]
    fn advertised_address_reaches_only_this_proxy() {
        let pod = "https://etcd:2379,https://localhost:2379,https://etcd-0.etcd:2379";
        assert_eq!(choose("0.0.0.0:2379", None, pod).unwrap(), "etcd-0.etcd:2379");
        assert_eq!(choose("0.0.0.0:2379", Some("nat:1"), pod).unwrap(), "nat:1");
        assert_eq!(choose("0.0.0.0:2379", Some("etcd:2379"), pod), None);
        assert_eq!(choose("0.0.0.0:2380", None, pod), None);
        assert_eq!(choose("0.0.0.0:2379", None, "http://0.0.0.0:2379"), None);
        assert_eq!(choose("127.0.0.1:2379", None, "http://192.0.2.1:2379"), None);
        assert_eq!(
            choose("0.0.0.0:2379", Some("a:2379"), "http://127.0.0.1:2389"),
            None
        );
    }

    #[test]
    fn loops_and_public_etcd_addresses_are_refused() {
        let is_valid = |etcd: &str, endpoint: &str| {
            check_routes(
                &["0.0.0.0:2379".parse().unwrap()],
                etcd.parse().unwrap(),
                &[endpoint.parse().unwrap()],
            )
            .is_ok()
        };
        assert!(is_valid("127.0.0.1:2389", "127.0.0.1:2479"));
        assert!(!is_valid("127.0.0.1:2379", "127.0.0.1:2479"));
        assert!(!is_valid("192.0.2.1:2389", "127.0.0.1:2479"));
        assert!(!is_valid("127.0.0.1:2389", "127.0.0.1:2379"));
        assert!(!is_valid("127.0.0.1:2389", "127.0.0.1:2389"));
    }

    #[test]
    fn addresses_need_a_host_and_a_port() {
        assert_eq!(
            host_and_port("https://root:secret@[::1]:2379/").unwrap(),
            "[::1]:2379"
        );
        for invalid in ["", "a", ":2379", "a:0", "a:99999", "unix://a:1"] {
            assert!(host_and_port(invalid).is_err(), "{invalid}");
        }
    }
}
