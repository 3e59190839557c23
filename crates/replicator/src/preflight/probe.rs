//! Examines individual proxies, members and URLs.

use std::fmt::Display;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quorate_migration::{Proxy, Side};
use quorate_proxy::control::{self, Key, Tunnel};
use quorate_tls::ServerProfile;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::codegen::http::Response;
use tonic::transport::Uri;

use super::facts::{
    Destination, EndpointFacts, EtcdFacts, Identity, MemberFacts, Observed, ProxyAnswer, ProxyFacts,
    Transport,
};
use super::metrics::Metrics;
use crate::{Address, Cluster, Pair, Result};

/// Returns true if one of this migration's proxies answers at the URL.
pub async fn leads_to_proxy(url: &str, key: &Key) -> bool {
    matches!(destination(url, key).await, Destination::Proxy(_))
}

pub(super) struct Prober<'a> {
    pub(super) pair: &'a Pair,
    pub(super) key: Key,
    pub(super) to: Side,
}

impl Prober<'_> {
    pub(super) async fn proxy(&self, proxy: &Proxy) -> ProxyFacts {
        ProxyFacts {
            name: proxy.name.clone(),
            address: proxy.address.clone(),
            answer: self.ask_proxy(proxy).await,
        }
    }

    pub(super) async fn client_url(&self, url: &str, proxies: &[Proxy]) -> Destination {
        // From another machine, a loopback URL would lead to an unrelated server.
        let is_remote_owner =
            |proxy: &Proxy| proxy.client_urls.iter().any(|it| it == url) && !is_local(&proxy.address);
        if is_local(url) && proxies.iter().any(is_remote_owner) {
            return Destination::Unknown("it is local to the member's machine".to_owned());
        }
        destination(url, &self.key).await
    }

    pub(super) async fn is_peer_port_open(&self, member: &MemberFacts) -> bool {
        let addresses = member.peer_urls.iter().filter_map(|url| tcp_address(url));
        let attempts = addresses.map(|address| timeout(control::TIMEOUT, TcpStream::connect(address)));
        join_all(attempts)
            .await
            .iter()
            .any(|attempt| matches!(attempt, Ok(Ok(_))))
    }

    pub(super) async fn is_quorate_member_running(&self, member: &MemberFacts) -> bool {
        // A witness publishes no client URL.
        if member.client_urls.is_empty() {
            return self.is_peer_port_open(member).await;
        }
        let attempts = member.client_urls.iter().map(async |url| {
            let status = observe(self.quorate_client(Address::direct(url)).status()).await;
            status.is_ok_and(|it| it.leader != 0 && it.header.unwrap_or_default().member_id == member.id)
        });
        join_all(attempts).await.contains(&true)
    }

    async fn ask_proxy(&self, proxy: &Proxy) -> Result<ProxyAnswer, Destination> {
        let inspection = control::inspect(&proxy.address, &self.key)
            .await
            .map_err(|error| classify(&error))?;
        if inspection.name != proxy.name {
            return Err(Destination::Proxy(inspection.name));
        }
        let urls = inspection.new_endpoints.iter().filter(|_| self.to == Side::New);
        let endpoints = urls
            .zip(0..)
            .map(|(url, index)| self.endpoint(proxy, url, Tunnel::ProbeNew(index)));
        let (etcd, endpoints) = tokio::join!(self.etcd(proxy), join_all(endpoints));
        Ok(ProxyAnswer {
            inspection,
            etcd,
            endpoints,
        })
    }

    async fn etcd(&self, proxy: &Proxy) -> Observed<EtcdFacts> {
        let old = &self.pair.old;
        let address = self.address(proxy, Tunnel::ReadOld);
        let (contact, metrics, v2_stats, transport) = tokio::join!(
            // This needs no login, which a learner would reject.
            observe(old.connector.connect(&address)),
            observe(old.page(&address, "/metrics")),
            observe(old.page(&address, "/v2/stats/self")),
            self.transport(proxy, &address.url, Tunnel::ReadOld),
        );
        if contact.is_err() && metrics.is_ok() {
            // The member is running. If it is busy, the other probes may have made it miss the short dial timeout.
            observe(old.connector.connect(&address)).await?;
        } else {
            contact?;
        }
        let parse = |page: Response<String>| {
            Metrics::parse(page.body()).ok_or_else(|| "its client port serves no metrics".to_owned())
        };
        Ok(EtcdFacts {
            serves_http: metrics.is_ok() || v2_stats.is_ok(),
            metrics: metrics.and_then(parse),
            is_v2_enabled: v2_stats.map(|page| page.status().is_success()),
            transport,
        })
    }

    async fn endpoint(&self, proxy: &Proxy, url: &str, tunnel: Tunnel) -> EndpointFacts {
        let (transport, identity) = tokio::join!(
            self.transport(proxy, url, tunnel),
            observe(self.identify(self.address(proxy, tunnel))),
        );
        EndpointFacts {
            url: url.to_owned(),
            transport,
            identity,
        }
    }

    async fn identify(&self, address: Address) -> Result<Identity> {
        let client = self.quorate_client(address);
        let header = client.status().await?.header.unwrap_or_default();
        // Two clusters with the same settings can have the same ID, but not the same key. Reading the key also proves
        // that the member has a quorum, and that it accepts etcd's root credentials.
        let key = match client.pairing().await {
            Ok(pairing) => Key::of(&pairing),
            Err(_) if header.cluster_id != self.key.cluster_id() => None,
            Err(error) => return Err(error),
        };
        Ok(Identity {
            member_id: header.member_id,
            is_paired: key.as_ref() == Some(&self.key),
        })
    }

    async fn transport(&self, proxy: &Proxy, url: &str, tunnel: Tunnel) -> Observed<Transport> {
        let stream = observe(control::tunnel(&proxy.address, &self.key, tunnel)).await?;
        if !url.starts_with("https://") {
            return Ok(Transport::Plaintext);
        }
        let host = host_of(url).unwrap_or_default();
        observe(ServerProfile::read(&host, stream, self.pair.old.connector.tls()))
            .await
            .map(Transport::Tls)
    }

    /// Returns a tunnel that uses the scheme and the TLS server name with which the replicator reaches this etcd member.
    fn address(&self, proxy: &Proxy, tunnel: Tunnel) -> Address {
        let mut address = Address::tunnel(proxy, &self.key, tunnel);
        let mut known = self.pair.old.addresses().into_iter().map(|it| it.url);
        if let Some(url) = known.find(|url| proxy.client_urls.contains(url)) {
            address.url = url;
        }
        address
    }

    /// Returns a client that approaches Quorate with etcd's TLS settings and credentials, but without etcd's token.
    fn quorate_client(&self, address: Address) -> Cluster {
        Cluster::new(Side::New, Rc::clone(&self.pair.old.connector), Vec::new()).member(address)
    }
}

/// Waits for a request until the deadline.
pub(super) async fn observe<T>(request: impl Future<Output = Result<T, impl Display>>) -> Observed<T> {
    match timeout(DEADLINE, request).await {
        Ok(outcome) => outcome.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no response within {DEADLINE:?}")),
    }
}

async fn destination(url: &str, key: &Key) -> Destination {
    let Some(address) = tcp_address(url) else {
        return Destination::OtherServer("a proxy can only take over a TCP address".to_owned());
    };
    match control::exchange(&address, key, None).await {
        Ok(report) => Destination::Proxy(report.name),
        Err(error) => classify(&error),
    }
}

fn classify(error: &control::Error) -> Destination {
    if matches!(error, control::Error::Io(cause) if cause.kind() == ErrorKind::ConnectionRefused) {
        Destination::Refused
    } else if matches!(error, control::Error::Io(_) | control::Error::TimedOut) {
        Destination::Unknown(error.to_string())
    } else if matches!(error, control::Error::NotAProxy) {
        Destination::OtherServer("another server answers there".to_owned())
    } else {
        Destination::UnusableProxy(error.to_string())
    }
}

fn tcp_address(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let default_port = match uri.scheme_str() {
        Some("https") => 443,
        Some("http") | None => 80,
        Some(_) => return None,
    };
    Some(format!(
        "{}:{}",
        uri.host()?,
        uri.port_u16().unwrap_or(default_port)
    ))
}

fn host_of(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    Some(uri.host()?.trim_matches(['[', ']']).to_owned())
}

fn is_local(url: &str) -> bool {
    let host = host_of(url).unwrap_or_default();
    host == "localhost"
        || host
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified())
}

/// The time limit of each step. It allows for two request timeouts, so that their more specific errors are reported.
pub(super) const DEADLINE: Duration = Duration::from_secs(11);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_reduced_to_tcp_addresses() {
        assert_eq!(tcp_address("https://[::1]:2379/").unwrap(), "[::1]:2379");
        assert_eq!(tcp_address("https://etcd").unwrap(), "etcd:443");
        assert_eq!(tcp_address("etcd:2379").unwrap(), "etcd:2379");
        assert_eq!(tcp_address("unix://localhost:2379"), None);
        assert_eq!(tcp_address(""), None);
        assert!(is_local("https://[::1]:2379"));
        assert!(!is_local("10.0.0.1:2379"));
    }
}
