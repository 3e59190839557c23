//! The demands on a connection besides a certificate: versions, cipher suites, and lists of revoked certificates.
//!
//! - Names are those of etcd: `TLS1.2`, and cipher suites as in Go and in the standards.
//! - Unsupported names are refused when they are parsed, and the error lists the supported ones.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion};

use crate::certificate::PeerCertificate;

/// Restrictions on TLS connections: protocol versions, cipher suites and accepted certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The allowed TLS versions and cipher suites.
    pub protocol: Protocol,
    /// A file containing PEM-encoded certificate revocation lists (CRLs), or a single DER-encoded CRL. Revoked
    /// certificates are rejected. Certificates issued by a CA that has no CRL in the file are accepted.
    pub revoked_file: Option<PathBuf>,
    /// Restricts which otherwise valid client certificates a listener accepts.
    pub allowed: Allowed,
}

/// The allowed TLS versions and cipher suites. By default, all supported versions and cipher suites are allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// The minimum TLS version.
    pub min: Version,
    /// The maximum TLS version.
    pub max: Version,
    /// The allowed TLS 1.2 cipher suites. An empty list allows all supported suites. As in etcd, TLS 1.3 cipher
    /// suites are always enabled.
    pub suites: Vec<Suite>,
}

/// A TLS protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Version {
    /// TLS 1.2.
    #[display("TLS1.2")]
    Tls12,
    /// TLS 1.3.
    #[display("TLS1.3")]
    Tls13,
}

/// A supported cipher suite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suite(CipherSuite);

/// An allowlist for certificates issued by a trusted CA.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    /// Accept every certificate issued by a trusted CA.
    #[default]
    All,
    /// Accept a certificate only if it has exactly one common name (CN) and that name is in the set.
    CommonNames(BTreeSet<String>),
    /// Accept a certificate only if it is valid for a host in the set.
    Hosts(BTreeSet<String>),
}

/// An invalid TLS version or cipher suite setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PolicyError {
    /// The TLS version is unknown or unsupported.
    #[error("unsupported TLS version {0:?}: use TLS1.2 or TLS1.3")]
    Version(String),
    /// The cipher suite is unknown or unsupported.
    #[error("unsupported cipher suite {name:?}: the supported cipher suites are {}", known.join(", "))]
    Suite {
        /// The requested cipher suite name.
        name: String,
        /// The names of the supported cipher suites.
        known: Vec<String>,
    },
    /// The minimum TLS version is greater than the maximum version.
    #[error("the minimum TLS version ({0}) must not be greater than the maximum TLS version ({1})")]
    Order(Version, Version),
}

impl Default for Protocol {
    fn default() -> Protocol {
        Protocol {
            min: Version::Tls12,
            max: Version::Tls13,
            suites: Vec::new(),
        }
    }
}

impl Protocol {
    /// Checks that at least one TLS version is allowed.
    ///
    /// # Errors
    /// Returns [`PolicyError::Order`] if `min` is greater than `max`.
    pub fn check(&self) -> Result<(), PolicyError> {
        match self.min <= self.max {
            true => Ok(()),
            false => Err(PolicyError::Order(self.min, self.max)),
        }
    }

    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = ring_provider();
        if !self.suites.is_empty() {
            let is_kept = |suite: &SupportedCipherSuite| {
                suite.tls13().is_some() || self.suites.contains(&Suite(suite.suite()))
            };
            provider.cipher_suites.retain(is_kept);
        }
        Arc::new(provider)
    }

    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let all = [(Version::Tls13, &TLS13), (Version::Tls12, &TLS12)];
        let asked = all
            .into_iter()
            .filter(|(version, _)| (self.min..=self.max).contains(version));
        asked.map(|(_, version)| version).collect()
    }
}

impl Allowed {
    /// Returns `true` if the allowlist accepts `certificate`.
    #[must_use]
    pub fn allows(&self, certificate: &PeerCertificate) -> bool {
        match self {
            Allowed::All => true,
            Allowed::CommonNames(names) => certificate
                .common_name()
                .is_some_and(|name| names.contains(&name)),
            Allowed::Hosts(hosts) => hosts.iter().any(|host| certificate.is_for(host)),
        }
    }
}

impl FromStr for Version {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Version, PolicyError> {
        match text {
            "TLS1.2" => Ok(Version::Tls12),
            "TLS1.3" => Ok(Version::Tls13),
            _ => Err(PolicyError::Version(text.to_owned())),
        }
    }
}

impl FromStr for Suite {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Suite, PolicyError> {
        let spoken = ring_provider().cipher_suites;
        let spoken = spoken.iter().map(SupportedCipherSuite::suite);
        // Go has a short name for two of the cipher suites.
        let asked = match text.ends_with("_CHACHA20_POLY1305") {
            true => format!("{text}_SHA256"),
            false => text.to_owned(),
        };
        let found = spoken.clone().find(|suite| name(*suite) == asked);
        found.map(Suite).ok_or_else(|| PolicyError::Suite {
            name: text.to_owned(),
            known: spoken.map(name).collect(),
        })
    }
}

impl fmt::Display for Suite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&name(self.0))
    }
}

/// The standard name of a cipher suite. The library marks those of TLS 1.3 with a prefix of its own.
fn name(suite: CipherSuite) -> String {
    suite.as_str().unwrap_or_default().replacen("TLS13_", "TLS_", 1)
}

/// The algorithms of ring, which builds with a C compiler alone (ADR 0016).
#[allow(
    deprecated,
    reason = "rustls deprecates it from 0.23.48 on, because it has no post-quantum algorithms"
)]
pub(crate) fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suites_have_the_names_that_go_gives_them() {
        for name in [
            "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
            "TLS_AES_256_GCM_SHA384",
        ] {
            assert_eq!(name.parse::<Suite>().unwrap().to_string(), name);
        }
        let short: Suite = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305".parse().unwrap();
        assert_eq!(short.to_string(), "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256");
        let error = "TLS_RSA_WITH_AES_128_CBC_SHA".parse::<Suite>().unwrap_err();
        assert!(error.to_string().contains("TLS_AES_128_GCM_SHA256"), "{error}");
    }

    #[test]
    fn versions_are_a_range() {
        assert!("TLS1.1".parse::<Version>().is_err());
        let only = |min, max| Protocol {
            min,
            max,
            suites: Vec::new(),
        };
        assert_eq!(only(Version::Tls12, Version::Tls12).versions(), [&TLS12]);
        assert_eq!(Protocol::default().versions(), [&TLS13, &TLS12]);
        assert!(Protocol::default().check().is_ok());
        assert!(only(Version::Tls13, Version::Tls12).check().is_err());
    }

    #[test]
    fn a_list_of_suites_leaves_those_of_tls_1_3() {
        let suite: Suite = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".parse().unwrap();
        let protocol = Protocol {
            suites: vec![suite],
            ..Protocol::default()
        };
        let provider = protocol.provider();
        let (new, old): (Vec<&SupportedCipherSuite>, Vec<_>) = provider
            .cipher_suites
            .iter()
            .partition(|suite| suite.tls13().is_some());
        assert_eq!(
            old.iter().map(|suite| Suite(suite.suite())).collect::<Vec<_>>(),
            [suite]
        );
        assert_eq!(new.len(), 3);
    }
}
