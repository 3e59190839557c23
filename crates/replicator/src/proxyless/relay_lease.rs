//! A relay's time-limited permission to pass traffic to and from the old cluster.
//!
//! An etcd that has become the copy still accepts writes from root, so a relay that misses a cutover would acknowledge
//! writes that the new cluster never gets. The replicator cannot wait for every relay to confirm a cutover: it does not
//! know the relays, and cannot tell a dead one from a partitioned one. A lease covers both:
//!
//! - A relay renews its lease with a linearizable read that shows the old cluster to be the source. The lease counts
//!   from the start of that read, so every lease starts before the cutover is decided.
//! - After that decision, etcd stays frozen until all those leases have expired.
//! - A relay checks its lease after it has received bytes, and before it passes them on. So etcd has sent every
//!   acknowledgment that reaches a client before the freeze was lifted, however long the relay was paused.
//!
//! This assumes that monotonic clocks run at about the same rate. They need not be synchronized.

use crate::Pair;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The lease of one relay, shared by its connections.
#[derive(Clone)]
pub(crate) struct RelayLease {
    expiry: watch::Sender<Instant>,
}

impl RelayLease {
    pub(crate) fn expired() -> RelayLease {
        RelayLease {
            expiry: watch::Sender::new(Instant::now()),
        }
    }

    /// Records that a read which started at `read_start` has shown the old cluster to be the source.
    pub(crate) fn renew(&self, read_start: Instant) {
        self.expiry
            .send_modify(|expiry| *expiry = (*expiry).max(read_start + DURATION));
    }

    /// Renews the lease at the old cluster whenever the pairing has not renewed it, so that clients do not depend on the
    /// new cluster. Returns once the old cluster is fenced. This is only the fallback, because it costs etcd two proposals.
    pub(crate) async fn renew_until_fenced(&self, pair: &Pair) {
        let mut logged = String::new();
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let read_start = Instant::now();
            let is_fresh = *self.expiry.borrow() + RENEWAL_INTERVAL > read_start + DURATION;
            if is_fresh {
                continue;
            }
            match pair.old.is_open().await {
                Ok(true) => self.renew(read_start),
                Ok(false) => return,
                // The lease expires unless a later attempt succeeds.
                Err(error) if error.to_string() != logged => {
                    logged = error.to_string();
                    pair.warn(&format!(
                        "holding client traffic until the old cluster confirms that it still accepts \
                         writes: {logged}"
                    ));
                }
                Err(_) => {}
            }
        }
    }

    /// Copies one direction of a connection to its end, and holds the bytes back while the lease is expired.
    pub(crate) async fn copy(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut expiry = self.expiry.subscribe();
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = from.read(&mut buffer).await?;
            if length == 0 {
                return to.shutdown().await;
            }
            let valid = expiry.wait_for(|expiry| Instant::now() < *expiry);
            timeout(MAX_HOLD, valid).await?.map_err(io::Error::other)?;
            to.write_all(&buffer[..length]).await?;
        }
    }
}

/// Waits until every lease that started before this call has expired.
pub(crate) async fn wait_for_expiry() {
    sleep(DURATION + CLOCK_DRIFT_MARGIN).await;
}

/// Relays and replicators must agree on this, also if they run different releases.
const DURATION: Duration = Duration::from_secs(2);
const CLOCK_DRIFT_MARGIN: Duration = Duration::from_millis(200);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(400);
/// A connection is closed after waiting this long for a renewal, so that abandoned ones do not pile up.
const MAX_HOLD: Duration = Duration::from_secs(10);
const BUFFER_BYTES: usize = 8 << 10;
