//! All that a node needs to secure its connections to peers.

use std::sync::Arc;

use crate::config::{Config, Plaintext};
use crate::machine::Machine;
use crate::replica::Replica;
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
}

impl From<Option<PeerTls>> for PeerCredentials {
    fn from(tls: Option<PeerTls>) -> Self {
        let client_pair = None;
        Self { tls, client_pair }
    }
}

/// Sends questions to peer ports, with certificates that are already loaded. The default uses no TLS.
///
/// This is for `quorate-server`, and may change in any release.
#[derive(Clone, Default)]
pub struct PeerDialer {
    pub(crate) security: Option<Arc<Security>>,
}

impl PeerDialer {
    /// Reads the files in `credentials` once.
    ///
    /// # Errors
    /// If the certificates or the cluster secret cannot be used.
    pub fn open(credentials: &PeerCredentials, plaintext: Plaintext) -> Result<Self, TlsError> {
        let open = |tls| Security::open(tls, credentials.client_pair.as_ref(), plaintext).map(Arc::new);
        let security = credentials.tls.as_ref().map(open).transpose()?;
        Ok(Self { security })
    }

    pub(crate) fn of(config: &Config) -> Result<Self, TlsError> {
        Self::open(&PeerCredentials::of(config), config.plaintext_peers)
    }

    /// True if TLS is enabled, but not required.
    #[must_use]
    pub fn allows_plaintext(&self) -> bool {
        self.security.as_deref().is_some_and(Security::allows_plaintext)
    }

    /// Returns the TLS settings for incoming peer connections.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn acceptor(&self) -> Option<&quorate_tls::Acceptor> {
        self.security.as_ref()?.acceptor()
    }
}

impl<M: Machine> Replica<M> {
    /// Returns the stage of the cluster secret that this node has loaded, or `None` if it does not use one. During a
    /// rotation, check it on every member before you retire the old secret.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn secret_stage(&self) -> Option<crate::tls::SecretStage> {
        self.peer_dialer().acceptor()?.secret_stage()
    }

    /// Returns a dialer that shares this node's certificates, which are reloaded while the node runs.
    #[doc(hidden)]
    #[must_use]
    pub fn peer_dialer(&self) -> PeerDialer {
        let requests = self.shared.requests.as_ref();
        requests.map(|it| it.dialer.clone()).unwrap_or_default()
    }
}
