//! Records which certificates and plaintext addresses clients connect with. It does no work for individual requests.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use quorate_kv::UserName;
use quorate_tls::{Acceptor, ShownChain, Stream};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::certificates::{Certificate, RETENTION_SECONDS, UsedCertificate};
use super::now;
use super::recent::RecentClients;
use crate::auth::CertificateCheck;
use crate::connection::refusals::RefusalLog;
use crate::keyspace::allowlist::Registration;
use crate::node::Node;

/// The clients of one member.
#[derive(Default)]
pub(crate) struct ClientTracker {
    // The tables are separate, so that unauthenticated clients cannot displace certificates.
    certificates: Mutex<RecentClients<Arc<Certificate>, Handshake>>,
    plaintext: Mutex<RecentClients<IpAddr, ()>>,
    /// Signals a change that must be saved without delay. A mere reconnection is not one.
    pub(super) changed: Notify,
    pub(crate) refusals: RefusalLog,
}

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Handshake {
    address: IpAddr,
    /// `None` if the handshake preceded the member's start.
    #[serde(skip)]
    chain: Option<Arc<ShownChain>>,
    /// In seconds since the Unix epoch.
    time: f64,
    had_replacement: bool,
    was_refused: bool,
}

/// What is remembered about a certificate across a restart.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SavedClient {
    certificate: Certificate,
    handshake: Handshake,
    last_seen: i64,
}

/// Counts as an open connection until it is dropped.
pub(crate) struct TrackedConnection<'a> {
    tracker: &'a ClientTracker,
    key: Key,
}

enum Key {
    Certificate(Option<Arc<Certificate>>),
    Plaintext(Option<IpAddr>),
}

impl ClientTracker {
    /// Records a connection. Ignores a TLS client that has no certificate, or an operator certificate.
    pub(crate) fn track(
        &self,
        stream: &Stream,
        peer: SocketAddr,
        check: Option<&CertificateCheck>,
    ) -> Option<TrackedConnection<'_>> {
        let address = peer.ip().to_canonical();
        let key = if matches!(stream, Stream::Plain(_)) {
            Key::Plaintext(self.plaintext.lock().connect(address, (), now()))
        } else {
            let chain = stream.shown_chain()?;
            let certificate = Arc::new(Certificate::of(&chain)?);
            let handshake = Handshake {
                address,
                chain: Some(Arc::new(chain)),
                time: precise_now(),
                had_replacement: check.is_some_and(CertificateCheck::has_replacement),
                was_refused: false,
            };
            let mut table = self.certificates.lock();
            self.signal_change(table.get(&certificate).map(|entry| &entry.latest), &handshake);
            Key::Certificate(table.connect(certificate, handshake, now()))
        };
        Some(TrackedConnection { tracker: self, key })
    }

    /// Records a refused handshake, unless the client is unknown or revoked. Returns the user and the serial number if
    /// it does. `issuer` is the member, if it has a cluster secret.
    ///
    /// A client is known if its certificate has been accepted before, or if only the certificate's dates are wrong.
    /// Without a cluster secret there is no allowlist, so a certificate that is first seen long after its expiry counts
    /// as unknown.
    pub(crate) fn track_refusal(
        &self,
        chain: &ShownChain,
        peer: SocketAddr,
        acceptor: &Acceptor,
        issuer: Option<&Node>,
    ) -> Option<(String, String)> {
        let certificate = Arc::new(Certificate::of(chain)?);
        let mut had_replacement = false;
        if let Some(node) = issuer {
            let registration: Registration = (
                UserName::parse(&certificate.user).ok()?,
                chain.certificate().record()?,
            );
            let allowlist = node.shared().allowlist.borrow();
            if !allowlist.contains(&registration) {
                return None;
            }
            had_replacement = allowlist.has_replacement(&registration);
        }
        let is_trusted = match acceptor.recheck_apart_from_dates(chain) {
            Err(error) if error.is_revoked() => return None,
            checked => checked.is_ok(),
        };

        let handshake = Handshake {
            address: peer.ip().to_canonical(),
            chain: Some(Arc::new(chain.clone())),
            time: precise_now(),
            had_replacement,
            was_refused: true,
        };
        let mut table = self.certificates.lock();
        let known = table.get(&certificate);
        let is_long_expired = now().saturating_sub(certificate.expires) > RETENTION_SECONDS;
        if issuer.is_none() && known.is_none() && is_long_expired {
            return None;
        }
        // Trust may have been withdrawn on purpose, so retries must not keep such a client known forever.
        let last_seen = if is_trusted { now() } else { known?.last_seen };
        self.signal_change(known.map(|entry| &entry.latest), &handshake);
        table.note(Arc::clone(&certificate), handshake, last_seen);
        Some((certificate.user.clone(), certificate.serial.clone()))
    }

    fn signal_change(&self, previous: Option<&Handshake>, latest: &Handshake) {
        let outcome = |handshake: &Handshake| (handshake.had_replacement, handshake.was_refused);
        if previous.map(outcome) != Some(outcome(latest)) {
            self.changed.notify_one();
        }
    }

    pub(super) fn to_saved(&self, now: i64) -> Vec<SavedClient> {
        let table = self.certificates.lock();
        let saved = table.iter().map(|(certificate, entry)| SavedClient {
            certificate: Certificate::clone(certificate),
            handshake: entry.latest.clone(),
            last_seen: if entry.connections > 0 {
                now
            } else {
                entry.last_seen
            },
        });
        saved.collect()
    }

    /// Adds the clients of the previous process run. Call this before accepting connections.
    pub(super) fn restore(&self, saved: Vec<SavedClient>) {
        let mut table = self.certificates.lock();
        for client in saved {
            table.note(Arc::new(client.certificate), client.handshake, client.last_seen);
        }
    }

    /// Returns the recently used certificates and their chains, sorted by user.
    pub(super) fn certificates(&self, now: i64) -> Vec<(UsedCertificate, Option<Arc<ShownChain>>)> {
        let mut table = self.certificates.lock();
        table.forget(|certificate, entry| {
            let retention = if entry.latest.was_refused {
                RETENTION_SECONDS
            } else {
                certificate.retention_seconds()
            };
            now.saturating_sub(entry.last_seen) > retention
        });
        let time = precise_now();
        let entries = table.iter().map(|(certificate, entry)| {
            let used = UsedCertificate {
                certificate: Certificate::clone(certificate),
                address: entry.latest.address,
                connections: entry.connections,
                last_seen: entry.last_seen,
                handshake_age: time - entry.latest.time,
                was_refused: entry.latest.was_refused,
                had_replacement: entry.latest.had_replacement,
            };
            (used, entry.latest.chain.clone())
        });
        entries.collect()
    }

    /// Returns the addresses of recent plaintext clients, each with its number of open connections.
    pub(super) fn plaintext(&self, now: i64) -> Vec<(IpAddr, usize)> {
        let mut table = self.plaintext.lock();
        table.forget(|_, entry| now - entry.last_seen > PLAINTEXT_RETENTION_SECONDS);
        table
            .iter()
            .map(|(address, entry)| (*address, entry.connections))
            .collect()
    }

    /// True if more certificates are in use than the table can hold.
    pub(super) fn is_truncated(&self) -> bool {
        self.certificates.lock().is_truncated()
    }
}

impl Drop for TrackedConnection<'_> {
    fn drop(&mut self) {
        match &self.key {
            Key::Certificate(key) => self.tracker.certificates.lock().disconnect(key.as_ref(), now()),
            Key::Plaintext(key) => self.tracker.plaintext.lock().disconnect(key.as_ref(), now()),
        }
    }
}

fn precise_now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

const PLAINTEXT_RETENTION_SECONDS: i64 = 300;
