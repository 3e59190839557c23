//! The TLS settings of a member that issues its certificates from a cluster secret.

use std::path::{Path, PathBuf};

use quorate::config::{TlsPolicy, TlsProtocol};
use quorate::{KeyPairFiles, PeerTls};
use quorate_tls::Clients;

use super::ServerConfig;
use crate::connection::security::{ClientTls, CommonNames, MemberTls};

impl ServerConfig {
    /// Secures both ports with the cluster secret in `file`, replacing `client_tls` and `peer_tls`. The member then
    /// enables authentication, and accepts only registered client certificates. Its client and peer URLs must use TLS.
    pub fn use_cluster_secret(&mut self, file: impl Into<PathBuf>, protocol: TlsProtocol) {
        let file = file.into();
        let policy = TlsPolicy {
            protocol,
            ..TlsPolicy::default()
        };
        let mut peers = PeerTls::from_secret(&file);
        if let PeerTls::Mutual { terms, .. } = &mut peers {
            terms.clone_from(&policy);
        }
        self.peer_tls = Some(MemberTls::Certificates(peers));
        self.client_tls = Some(ClientTls::Certificate {
            pair: KeyPairFiles {
                cert_file: file.clone(),
                key_file: file.clone(),
            },
            clients: Clients::CertifiedBy(file),
            terms: policy,
            names: CommonNames::Users,
        });
    }

    /// Returns the file that was passed to [`Self::use_cluster_secret`].
    pub fn cluster_secret(&self) -> Option<&Path> {
        let Some(ClientTls::Certificate { pair, .. }) = &self.client_tls else {
            return None;
        };
        self.peer_secret().filter(|file| *file == pair.cert_file)
    }

    /// Returns the file of the cluster secret that secures the peer port.
    pub(crate) fn peer_secret(&self) -> Option<&Path> {
        match self.peer_tls.as_ref()? {
            MemberTls::Certificates(tls) => tls.secret_file(),
            MemberTls::Automatic(_) => None,
        }
    }
}
