//! Logs rejected clients at a bounded rate.
//!
//! Each class of clients has its own throttle, so that unknown clients can neither fill the log nor hide a known one.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate::timeouts::LOG_PERIOD;
use quorate_connections::LogThrottle;
use quorate_tls::Refusal;

/// Decides which rejections are logged as warnings. The others are logged at the debug level.
pub(crate) struct RefusalLog {
    /// By serial number.
    locked_out: LogThrottle<String>,
    /// By serial number. Only certificates that were issued from the cluster secret get this far.
    unregistered: LogThrottle<String>,
    /// By [`Refusal::kind`].
    unknown: LogThrottle<&'static str>,
}

impl Default for RefusalLog {
    fn default() -> Self {
        Self {
            locked_out: LogThrottle::once_in(LOG_PERIOD),
            unregistered: LogThrottle::once_in(UNAUTHORIZED_PERIOD),
            unknown: LogThrottle::once_in(UNAUTHORIZED_PERIOD),
        }
    }
}

impl RefusalLog {
    /// Logs a failed handshake. `known` has the user and the serial number, if the client is a known one.
    pub(crate) fn handshake(&self, peer: SocketAddr, refusal: &Refusal, known: Option<(String, String)>) {
        let is_due = match &known {
            Some((_, serial)) => self.locked_out.is_due(serial.clone(), Instant::now()),
            None => self.unknown.is_due(refusal.kind(), Instant::now()),
        };
        let (user, serial) = known.unzip();
        let error = &refusal.error;
        if is_due {
            tracing::warn!(%peer, user, serial, %error, "rejected client connection: TLS handshake failed");
        } else {
            tracing::debug!(%peer, user, serial, %error, "rejected client connection: TLS handshake failed");
        }
    }

    /// Logs a request whose certificate is not in the allowlist.
    pub(crate) fn unregistered(&self, peer: SocketAddr, user: &str, serial: &str) {
        if self.unregistered.is_due(serial.to_owned(), Instant::now()) {
            tracing::warn!(%peer, user, serial, "rejected a client certificate that was revoked or never registered");
        }
    }
}

const UNAUTHORIZED_PERIOD: Duration = Duration::from_secs(600);
