//! The settings of a member that are not part of [`ServerConfig`].

use quorate::archive::ArchiveConfig;
use quorate::config::Plaintext;
use quorate_tls::{CertificateRecord, SecretStage};

use crate::config::{ConfigError, ServerConfig};
use crate::connection::security::SecurityError;
use crate::dashboard::DashboardMode;
use crate::keyspace::allowlist::Authentication;

/// The settings of a member beside its [`ServerConfig`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StartOptions {
    /// The setting of the dashboard.
    pub dashboard: DashboardMode,
    /// The continuous backup, if there is one.
    pub backup: Option<ArchiveConfig>,
    /// Whether the member learns from the heartbeats how long its leader may be silent: 0.3 s on a quiet network, and up to
    /// the election timeout on a busy one. Unless this is set, it learns if both timeouts have their defaults.
    pub learn_patience: Option<bool>,
    /// The certificate that the member shows when it connects to another, if that is not its peer certificate.
    pub peer_client_pair: Option<quorate::KeyPairFiles>,
    /// The leadership moves to the voter with the highest priority that can lead.
    pub leader_priority: u32,
    /// True if the caller runs a replicator through [`crate::Server::replicator_host`]. An empty cluster then serves no data
    /// until that replicator has loaded it.
    #[doc(hidden)]
    pub hosts_replicator: bool,
    /// Accepts plaintext in addition to TLS on the peer port, while a cluster moves to TLS. A member with a cluster
    /// secret also accepts it on the client port, and does not enable authentication. Any other member serves both
    /// protocols only on a client port that is listed with both schemes.
    pub allow_plaintext: bool,
    /// Additional host names for the server certificate that is issued from a cluster secret.
    pub client_hosts: Vec<String>,
    /// The certificate that a member with a cluster secret registers for `root`, once in the life of the cluster.
    pub admin_certificate: Option<CertificateRecord>,
    /// The cluster secret of a member that issues no certificates from it. The member reports it, so that a peer with
    /// another backup key is noticed although it can connect.
    pub external_tls_secret: Option<SecretStage>,
}

impl StartOptions {
    /// Refuses options that contradict `config`.
    pub(crate) fn check(&self, config: &ServerConfig) -> Result<(), ConfigError> {
        if self.allow_plaintext && config.client_tls.is_none() && config.peer_tls.is_none() {
            return Err(SecurityError::TransitionWithoutTls.into());
        }
        if self.hosts_replicator && config.cluster_secret().is_some() {
            return Err(SecurityError::ReplicatorWithSecret.into());
        }
        Ok(())
    }

    pub(crate) fn plaintext_peers(&self) -> Plaintext {
        if self.allow_plaintext {
            Plaintext::Allowed
        } else {
            Plaintext::Refused
        }
    }

    /// Returns `None` if the member has no cluster secret.
    pub(crate) fn authentication(&self, config: &ServerConfig) -> Option<Authentication> {
        config.cluster_secret()?;
        Some(if self.allow_plaintext {
            Authentication::Optional
        } else {
            Authentication::Required
        })
    }
}
