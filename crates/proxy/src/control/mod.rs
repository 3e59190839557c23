//! Requests to a proxy. They use its client port, so a migration needs no additional firewall rule.
//!
//! Each connection carries one request and one response, which are authenticated with the pairing's [`Key`] but not
//! encrypted. Every function except [`inspect`] returns within [`TIMEOUT`].

pub(crate) mod wire;

use std::io;
use std::time::Duration;

use futures::future::join_all;
use prost::{Enumeration, Message};
use quorate_migration::directive::{Directive, Reports};
use quorate_migration::{Contact, Pairing, Proxy, ProxySecret};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use crate::socket;
use wire::{Request, Response, Session};

/// Identifies one pairing, and authenticates its messages. A recreated cluster has another key, even with the same ID.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Key {
    #[prost(uint64, tag = "1")]
    cluster_id: u64,
    #[prost(message, required, tag = "2")]
    secret: ProxySecret,
}

/// A proxy's confirmation that it has stored a directive, and closed the connections that the directive forbids.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Report {
    /// The name of the etcd member behind the proxy.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The address with which the proxy registered.
    #[prost(string, tag = "2")]
    pub address: String,
    /// The directive in effect.
    #[prost(message, required, tag = "3")]
    pub directive: Directive,
    /// How well the proxy is placed to renew etcd's leases.
    #[prost(enumeration = "Renewer", tag = "4")]
    pub renewer: i32,
    /// True if the Quorate cluster of the directive has answered the proxy's last linearizable read.
    #[prost(bool, tag = "5")]
    pub has_serving_endpoint: bool,
}

/// A proxy's ability to renew etcd's leases, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum Renewer {
    /// Its etcd member is unavailable or a learner, or rejects its credentials.
    Unable = 0,
    /// Its member would forward each renewal to the leader.
    AtFollower = 1,
    /// Its member is the leader.
    AtLeader = 2,
}

/// What a preflight check needs to know about a proxy and its machine.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Inspection {
    /// The name of the etcd member behind the proxy.
    #[prost(string, tag = "1")]
    pub name: String,
    /// That member's ID. It is zero only if there is a `lease_problem`.
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
    /// That member's private URL.
    #[prost(string, tag = "3")]
    pub etcd_url: String,
    /// The Quorate URLs to which the proxy forwards after a cutover, in order of preference.
    #[prost(string, repeated, tag = "4")]
    pub new_endpoints: Vec<String>,
    /// The connections and listeners that bypass the proxy. Each message includes the fix.
    #[prost(string, repeated, tag = "5")]
    pub bypasses: Vec<String>,
    /// The reason why the proxy could not look for bypasses.
    #[prost(string, optional, tag = "6")]
    pub cannot_check: Option<String>,
    /// The reason why the proxy cannot renew etcd's leases.
    #[prost(string, optional, tag = "7")]
    pub lease_problem: Option<String>,
    /// The reason why the proxy cannot store a directive.
    #[prost(string, optional, tag = "8")]
    pub storage_problem: Option<String>,
}

/// A connection through a proxy that does not follow the clients' route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tunnel {
    /// Leads to etcd, and is never fenced. The caller must not change keys, leases or users through it.
    ReadOld,
    /// Leads to etcd for as long as the proxy [admits](Directive::admits_writer) the epoch.
    WriteOld {
        /// The epoch that the replicator stored.
        epoch: u64,
    },
    /// Leads to the entry of [`Inspection::new_endpoints`] with this index.
    ProbeNew(u32),
}

/// The reason why a request failed. The message does not include the proxy's address.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// No response arrived in time.
    #[error("the proxy did not answer in time")]
    TimedOut,
    /// Another server has the address.
    #[error("the server at this address is not a proxy; if it is etcd, restart it on its private port")]
    NotAProxy,
    /// The other side speaks this version of the protocol.
    #[error("the proxy uses protocol version {0}; run the same Quorate release on all machines")]
    Version(u8),
    /// The other side has a different [`Key`].
    #[error(
        "the proxy is paired with another Quorate cluster; if that cluster was replaced, restart the proxy with --pair-again"
    )]
    WrongKey,
    /// A message is too large, or cannot be decoded.
    #[error("a control message is malformed or too large; run the same Quorate release on all machines")]
    Malformed,
    /// The proxy's directive does not admit the writer's epoch.
    #[error("the proxy does not admit writes to etcd in this epoch")]
    WriterRefused,
    /// The proxy could not carry out the request.
    #[error("{0}")]
    Failed(String),
}

impl Key {
    /// Returns the key of a pairing that uses proxies.
    #[must_use]
    pub fn of(pairing: &Pairing) -> Option<Key> {
        let secret = &pairing.takeover.as_ref()?.secret;
        (!secret.key.is_empty()).then(|| Key {
            cluster_id: pairing.new_id,
            secret: secret.clone(),
        })
    }

    /// Returns the ID of the new cluster.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }
}

/// Offers a committed directive to a proxy, if one is given, and returns the proxy's report.
///
/// # Errors
/// If no proxy with this key answers. A proxy that cannot store the directive reports its earlier one.
pub async fn exchange(address: &str, key: &Key, push: Option<&Directive>) -> Result<Report, Error> {
    let request = push.cloned().map_or(Request::Report(()), Request::Push);
    let (Response::Report(report), _) = call(address, key, request).await? else {
        return Err(Error::Malformed);
    };
    Ok(report)
}

/// Runs [`exchange`] with all proxies in parallel.
pub async fn exchange_all(proxies: &[Proxy], key: &Key, push: Option<&Directive>) -> Reports {
    let contacts = join_all(proxies.iter().map(|proxy| contact(proxy, key, push))).await;
    proxies
        .iter()
        .map(|proxy| proxy.name.clone())
        .zip(contacts)
        .collect()
}

/// Sends the directive of a committed pairing to its proxies, if it has any, and returns their reports.
pub async fn publish(pairing: &Pairing) -> Reports {
    match Directive::of(pairing).zip(Key::of(pairing)) {
        Some((directive, key)) => exchange_all(&directive.proxies, &key, Some(&directive)).await,
        None => Reports::new(),
    }
}

/// Asks a proxy to inspect its machine.
///
/// # Errors
/// If no proxy with this key answers.
pub async fn inspect(address: &str, key: &Key) -> Result<Inspection, Error> {
    let (Response::Inspection(inspection), _) = call(address, key, Request::Inspect(())).await? else {
        return Err(Error::Malformed);
    };
    Ok(inspection)
}

/// Opens a tunnel. The caller then uses it like a direct connection, starting with the TLS handshake if there is one.
///
/// # Errors
/// If no proxy with this key answers, it refuses the writer, or it cannot reach the destination.
pub async fn tunnel(address: &str, key: &Key, tunnel: Tunnel) -> Result<TcpStream, Error> {
    let request = match tunnel {
        Tunnel::ReadOld => Request::ReadOld(()),
        Tunnel::WriteOld { epoch } => Request::WriteOld(epoch),
        Tunnel::ProbeNew(index) => Request::ProbeNew(index),
    };
    match call(address, key, request).await? {
        (Response::Connected(()), stream) => Ok(stream),
        (Response::WriterRefused(()), _) => Err(Error::WriterRefused),
        _ => Err(Error::Malformed),
    }
}

async fn contact(proxy: &Proxy, key: &Key, push: Option<&Directive>) -> Contact<Directive> {
    let report = report_of(proxy, key, push).await;
    report.map_or(Contact::Unreachable, |it| Contact::Reached(it.directive))
}

pub(crate) async fn report_of(proxy: &Proxy, key: &Key, push: Option<&Directive>) -> Option<Report> {
    let report = exchange(&proxy.address, key, push).await.ok()?;
    // Behind a load balancer, one proxy could otherwise confirm a fence for another.
    (report.name == proxy.name && report.address == proxy.address).then_some(report)
}

async fn call(address: &str, key: &Key, request: Request) -> Result<(Response, TcpStream), Error> {
    let started = Instant::now();
    let is_inspection = matches!(request, Request::Inspect(()));
    let limit = if is_inspection {
        INSPECTION_TIMEOUT
    } else {
        TIMEOUT
    };
    let send = async {
        let mut stream = socket::connect(address).await?;
        let session = Session::initiate(&mut stream, key).await?;
        session.send_request(&mut stream, request).await?;
        Ok::<_, Error>((session, stream))
    };
    let (session, mut stream) = timeout_at(started + TIMEOUT, send)
        .await
        .map_err(|_| Error::TimedOut)??;
    let response = timeout_at(started + limit, session.receive_response(&mut stream))
        .await
        .map_err(|_| Error::TimedOut)??;
    if let Response::Failed(reason) = response {
        return Err(Error::Failed(reason));
    }
    Ok((response, stream))
}

/// The longest time that a request takes. A proxy also ignores a request that was delayed for longer.
pub const TIMEOUT: Duration = Duration::from_secs(3);
/// An inspection lists all sockets of a machine that may be busy. It never runs while clients are paused.
pub(crate) const INSPECTION_TIMEOUT: Duration = Duration::from_secs(10);
