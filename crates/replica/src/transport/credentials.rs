//! All that a node needs to secure its connections to peers.

use std::sync::Arc;

use crate::config::Config;
use crate::tls::{KeyPairFiles, PeerTls, Security, TlsError};

/// A node's settings for TLS between peers.
#[derive(Clone, Debug, Default)]
pub struct PeerCredentials {
    /// As [`Config::tls`](field@Config::tls).
    pub tls: Option<PeerTls>,
    /// As [`Config::tls_client_pair`].
    pub client_pair: Option<KeyPairFiles>,
}

impl PeerCredentials {
    pub(crate) fn of(config: &Config) -> Self {
        let tls = config.tls.clone();
        let client_pair = config.tls_client_pair.clone();
        Self { tls, client_pair }
    }

    /// Reads the files. `None` without TLS.
    pub(crate) fn open(&self) -> Result<Option<Arc<Security>>, TlsError> {
        let open = |tls| Security::open(tls, self.client_pair.as_ref()).map(Arc::new);
        self.tls.as_ref().map(open).transpose()
    }
}

impl From<Option<PeerTls>> for PeerCredentials {
    fn from(tls: Option<PeerTls>) -> Self {
        let client_pair = None;
        Self { tls, client_pair }
    }
}
