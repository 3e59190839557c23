//! Records which certificates and plaintext addresses clients connect with. It does no work for individual requests.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quorate_tls::{ShownChain, Stream};

use super::certificates::{Certificate, UsedCertificate};
use super::now;
use super::recent::RecentClients;
use crate::auth::CertificateCheck;

/// The clients of one member.
#[derive(Default)]
pub(crate) struct ClientTracker {
    // The tables are separate, so that unauthenticated clients cannot displace certificates.
    certificates: Mutex<RecentClients<Arc<Certificate>, Handshake>>,
    plaintext: Mutex<RecentClients<IpAddr, ()>>,
}

struct Handshake {
    address: IpAddr,
    chain: Arc<ShownChain>,
    time: Instant,
    had_replacement: bool,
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
            let certificate = Arc::new(Certificate::of(&stream.peer_certificate()?)?);
            let chain = Arc::new(stream.shown_chain()?);
            let handshake = Handshake {
                address,
                chain,
                time: Instant::now(),
                had_replacement: check.is_some_and(CertificateCheck::has_replacement),
            };
            let mut table = self.certificates.lock();
            Key::Certificate(table.connect(certificate, handshake, now()))
        };
        Some(TrackedConnection { tracker: self, key })
    }

    /// Returns the recently used certificates and their chains, sorted by user.
    pub(super) fn certificates(&self, now: i64) -> Vec<(UsedCertificate, Arc<ShownChain>)> {
        let mut table = self.certificates.lock();
        table.forget(|certificate, entry| now - entry.last_seen > certificate.retention_seconds());
        let instant = Instant::now();
        let entries = table.iter().map(|(certificate, entry)| {
            let used = UsedCertificate {
                certificate: Certificate::clone(certificate),
                address: entry.latest.address,
                connections: entry.connections,
                last_seen: entry.last_seen,
                handshake_age: (instant - entry.latest.time).as_secs_f64(),
                had_replacement: entry.latest.had_replacement,
            };
            (used, Arc::clone(&entry.latest.chain))
        });
        entries.collect()
    }

    /// True if a certificate in the table is about to expire, even one that was revoked or replaced.
    pub(super) fn has_expiring(&self, now: i64) -> bool {
        self.certificates
            .lock()
            .iter()
            .any(|(certificate, _)| certificate.is_expiring(now))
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

const PLAINTEXT_RETENTION_SECONDS: i64 = 300;
