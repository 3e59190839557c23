//! Finds endpoints in the SRV records of a domain (RFC 2782), like etcdctl's `--discovery-srv`.
//!
//! - `_etcd-client-ssl._tcp` lists the endpoints with TLS, and `_etcd-client._tcp` those without.
//! - The name servers, search domains and timeout are the system's.

use super::failure::Failure;
use futures::future::join_all;
use hickory_resolver::Resolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{Name, RecordData};
use hickory_resolver::system_conf::read_system_conf;
use std::net::{IpAddr, Ipv4Addr};
use tokio::time::timeout;

/// Returns the URLs of a domain's endpoints. A non-empty `suffix` is appended to the service names.
///
/// # Errors
///
/// If no endpoint is found.
pub(super) async fn endpoints(domain: &str, suffix: &str) -> Result<Vec<String>, Failure> {
    let separator = if suffix.is_empty() { "" } else { "-" };
    let mut services =
        [("https", "etcd-client-ssl"), ("http", "etcd-client")].map(|(scheme, service)| Service {
            scheme,
            name: format!("_{service}{separator}{suffix}._tcp.{domain}"),
            urls: Err(LookupError::NotFound),
        });

    // The library's own failover ends at a server that refuses the query, so each server gets its own resolver.
    let (config, options) = system_settings();
    for server in config.name_servers() {
        let missing = services.iter_mut().filter(|service| service.urls.is_err());
        join_all(missing.map(async |service| {
            service.urls = service.look_up(server, &config, &options).await;
        }))
        .await;
        let has_endpoints = services.iter().any(|service| service.urls.is_ok());
        let has_failed = |service: &Service| matches!(service.urls, Err(LookupError::Server(..)));
        if has_endpoints && !services.iter().any(has_failed) {
            break;
        }
    }

    let mut found = Vec::new();
    let mut problems = Vec::new();
    for service in services {
        match service.urls {
            Ok(urls) => found.extend(urls),
            Err(error) => problems.push(format!("{}: {error}", service.name)),
        }
    }
    if found.is_empty() {
        return Err(Failure::error(format!(
            "dns lookup errors: {}",
            problems.join(" and ")
        )));
    }
    Ok(found)
}

struct Service {
    scheme: &'static str,
    name: String,
    /// The result of the latest lookup.
    urls: Result<Vec<String>, LookupError>,
}

#[derive(Debug, thiserror::Error)]
enum LookupError {
    #[error("invalid domain name")]
    InvalidName,
    #[error("no such host")]
    NotFound,
    #[error("query to DNS server {0} failed: {1}")]
    Server(IpAddr, Box<NetError>),
}

impl Service {
    /// Returns at least one URL, in order of priority.
    async fn look_up(
        &self,
        server: &NameServerConfig,
        system: &ResolverConfig,
        options: &ResolverOpts,
    ) -> Result<Vec<String>, LookupError> {
        let mut name = Name::from_str_relaxed(&self.name).map_err(|_| LookupError::InvalidName)?;
        // As in resolv.conf(5), a search list replaces the domain of the host name.
        let domain = system.domain().filter(|_| system.search().is_empty());
        let config =
            ResolverConfig::from_parts(domain.cloned(), system.search().to_vec(), vec![server.clone()]);
        let builder = Resolver::builder_with_config(config, TokioRuntimeProvider::default());
        let resolver = builder.with_options(options.clone()).build();
        let resolver = resolver.map_err(|error| LookupError::Server(server.ip, Box::new(error)))?;
        // Without this limit, a dead server would cost a timeout for each search domain and each retry.
        let mut answer = timeout(options.timeout, resolver.srv_lookup(name.clone())).await;
        // The server may be unresponsive for only one search domain.
        if answer.is_err() && !name.is_fqdn() {
            name.set_fqdn(true);
            if let found @ Ok(Ok(_)) = timeout(options.timeout, resolver.srv_lookup(name)).await {
                answer = found;
            }
        }
        let lookup = match answer.unwrap_or(Err(NetError::Timeout)) {
            Ok(lookup) => lookup,
            Err(error) if error.is_no_records_found() => return Err(LookupError::NotFound),
            Err(error) => return Err(LookupError::Server(server.ip, Box::new(error))),
        };

        let records = lookup
            .answers()
            .iter()
            .filter_map(|record| SRV::try_borrow(&record.data));
        // The target "." means that the service is not offered.
        let mut records: Vec<&SRV> = records.filter(|record| !record.target.is_root()).collect();
        if records.is_empty() {
            return Err(LookupError::NotFound);
        }
        records.sort_by_key(|record| record.priority);
        Ok(records.into_iter().map(|record| self.url(record)).collect())
    }

    fn url(&self, record: &SRV) -> String {
        let host = record.target.to_ascii();
        format!("{}://{}:{}", self.scheme, host.trim_end_matches('.'), record.port)
    }
}

/// Like the C library, this falls back to a name server on the local machine.
fn system_settings() -> (ResolverConfig, ResolverOpts) {
    read_system_conf().unwrap_or_else(|_| {
        let local = NameServerConfig::udp_and_tcp(Ipv4Addr::LOCALHOST.into());
        (
            ResolverConfig::from_name_servers(vec![local]),
            ResolverOpts::default(),
        )
    })
}
