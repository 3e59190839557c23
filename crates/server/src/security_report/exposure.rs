//! Decides whether other machines can reach a member without TLS or without authentication.
//!
//! A required client certificate counts as authentication, as in a Kubernetes control plane. Metrics ports are not
//! examined, because they serve no keys.

use quorate::PeerTls;
use quorate_kv::AuthSwitch;
use quorate_tls::Clients;

use crate::config::ServerConfig;
use crate::connection::security::{ClientTls, MemberTls};
use crate::url::{Scheme, Url};

/// The weakest protection among the client listeners, and among the peer listeners.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exposure {
    clients: Protection,
    peers: Protection,
}

/// The protection of a listener, from weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Protection {
    Plaintext,
    Encrypted,
    MutualTls,
    LocalOnly,
}

impl Exposure {
    /// Examines the listen URLs. Resolves their host names, as binding them does.
    pub(super) fn of(config: &ServerConfig) -> Exposure {
        let client_tls = match &config.client_tls {
            Some(ClientTls::Certificate {
                clients: Clients::CertifiedBy(_),
                ..
            }) => Protection::MutualTls,
            _ => Protection::Encrypted,
        };
        let peer_tls = if verifies_peers(config) {
            Protection::MutualTls
        } else {
            Protection::Encrypted
        };
        Exposure {
            clients: weakest(&config.listen_client_urls, client_tls),
            peers: weakest(&config.listen_peer_urls, peer_tls),
        }
    }

    /// Describes each missing protection. `auth` is `None` if the member does not know the authentication state.
    pub(super) fn gaps(self, auth: Option<AuthSwitch>) -> Vec<&'static str> {
        let mut gaps = Vec::new();
        if self.clients == Protection::Plaintext {
            gaps.push("client TLS");
        }
        if self.clients < Protection::MutualTls && auth == Some(AuthSwitch::Off) {
            gaps.push("client authentication");
        }
        match self.peers {
            Protection::Plaintext => gaps.push("peer TLS"),
            Protection::Encrypted => gaps.push("peer authentication"),
            Protection::MutualTls | Protection::LocalOnly => {}
        }
        gaps
    }
}

/// True if a TLS connection to the peer port needs a trusted certificate.
pub(super) fn verifies_peers(config: &ServerConfig) -> bool {
    matches!(
        config.peer_tls,
        Some(MemberTls::Certificates(PeerTls::Mutual { .. }))
    )
}

fn weakest(urls: &[Url], with_tls: Protection) -> Protection {
    let protections = urls.iter().map(|url| {
        let is_loopback = url
            .resolve()
            .is_ok_and(|address| address.ip().to_canonical().is_loopback());
        if is_loopback || url.socket().is_some() {
            Protection::LocalOnly
        } else if url.scheme() == Scheme::Https {
            with_tls
        } else {
            Protection::Plaintext
        }
    });
    protections.min().unwrap_or(Protection::LocalOnly)
}

#[cfg(test)]
mod tests {
    use super::Protection::{Encrypted, LocalOnly, MutualTls, Plaintext};
    use super::*;

    #[test]
    fn weakest_listener_beyond_loopback_counts() {
        for (urls, expected) in [
            ("http://127.0.0.9:1,http://[::1]:1,unix://socket:1", LocalOnly),
            ("http://127.0.0.1:1,https://10.0.0.1:1", MutualTls),
            ("https://10.0.0.1:1,http://0.0.0.0:2", Plaintext),
            ("http://[::]:1", Plaintext),
        ] {
            let parsed: Vec<Url> = urls.split(',').map(|url| url.parse().unwrap()).collect();
            assert_eq!(weakest(&parsed, MutualTls), expected, "{urls}");
        }
    }

    #[test]
    fn each_missing_protection_is_named() {
        let gaps = |clients, peers, auth| Exposure { clients, peers }.gaps(auth);
        let off = Some(AuthSwitch::Off);
        assert_eq!(
            gaps(Plaintext, Plaintext, off),
            ["client TLS", "client authentication", "peer TLS"]
        );
        assert_eq!(
            gaps(Encrypted, Encrypted, off),
            ["client authentication", "peer authentication"]
        );
        assert!(gaps(MutualTls, MutualTls, off).is_empty());
        assert!(gaps(LocalOnly, LocalOnly, off).is_empty());
        assert!(gaps(Encrypted, MutualTls, Some(AuthSwitch::On)).is_empty());
        assert!(gaps(Encrypted, MutualTls, None).is_empty());
    }
}
