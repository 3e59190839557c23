//! Checks the certificates of peers, if they use TLS.
//!
//! - The dialer checks that the certificate is for the host that it dialed. The listening end checks that it is
//!   for the host of the member that the dialer claims to be. A list of allowed names can replace the latter
//!   check, and then applies to both ends.
//! - The handshake checks that an authority issued the certificate, before any frame is exchanged.
//! - When files change, each open connection is checked again, and closed if it would be refused now.
//! - Certificates from a cluster secret all have one name, which replaces both checks of the host.

use std::time::Duration;

use quorate_node::codec::Refusal;
use quorate_raft::NodeId;
use quorate_tls::{
    Acceptor, Allowed, CertificateWatch, Clients, Connector, HandshakeError, PeerCertificate, Stream,
    TlsError, Trust, starts_with_tls,
};
use tokio::net::TcpStream;

use super::{AllowedPeers, KeyPairFiles, PeerTls, TlsPolicy};
use crate::config::Plaintext;
use crate::transport::roster::{Roster, host_of};

/// The TLS settings for both ends of a node's connections, with the certificates that it allows.
pub(crate) struct Security {
    /// `None` if the process only makes connections, and has no certificate.
    acceptor: Option<Acceptor>,
    connector: Connector,
    /// `None` if no certificates are required.
    allowed: Option<AllowedPeers>,
    plaintext: Plaintext,
}

impl Security {
    pub(crate) fn open(
        tls: &PeerTls,
        client_pair: Option<&KeyPairFiles>,
        plaintext: Plaintext,
    ) -> Result<Self, TlsError> {
        let (pair, authority, allowed, terms) = match tls {
            PeerTls::Mutual {
                pair,
                trusted_ca_file,
                allowed,
                terms,
            } => {
                // The names are checked later, when it is known which node the other end claims to be.
                let terms = TlsPolicy {
                    allowed: Allowed::All,
                    ..terms.clone()
                };
                (pair, Some(trusted_ca_file.clone()), Some(allowed.clone()), terms)
            }
            PeerTls::EncryptedOnly { pair, protocol } => {
                let terms = TlsPolicy {
                    protocol: protocol.clone(),
                    ..TlsPolicy::default()
                };
                (pair, None, None, terms)
            }
        };
        if let Some(file) = tls.secret_file() {
            return Ok(Self {
                acceptor: Some(Acceptor::for_peers(file, terms.clone(), &[])?),
                connector: Connector::for_peers(file, terms, &[])?,
                allowed,
                plaintext,
            });
        }
        let clients = authority.clone().map_or(Clients::Anyone, Clients::CertifiedBy);
        let trust = authority.map_or(Trust::Anyone, Trust::CertifiedBy);
        Ok(Self {
            acceptor: Some(Acceptor::open_with(pair.clone(), &clients, terms.clone(), &[])?),
            connector: Connector::open_with(Some(client_pair.unwrap_or(pair).clone()), &trust, terms, &[])?,
            allowed,
            plaintext,
        })
    }

    /// Like [`Self::open`], for a process that accepts no connections. It needs no certificate unless peers verify it.
    pub(crate) fn open_outgoing(
        tls: &PeerTls,
        client_pair: Option<&KeyPairFiles>,
        plaintext: Plaintext,
    ) -> Result<Self, TlsError> {
        let PeerTls::EncryptedOnly { protocol, .. } = tls else {
            return Self::open(tls, client_pair, plaintext);
        };
        let terms = TlsPolicy {
            protocol: protocol.clone(),
            ..TlsPolicy::default()
        };
        Ok(Self {
            acceptor: None,
            connector: Connector::open_with(None, &Trust::Anyone, terms, &[])?,
            allowed: None,
            plaintext,
        })
    }

    pub(crate) fn allows_plaintext(&self) -> bool {
        self.plaintext == Plaintext::Allowed
    }

    pub(crate) fn acceptor(&self) -> Option<&Acceptor> {
        self.acceptor.as_ref()
    }

    /// Makes the handshake on an accepted connection, unless the dialer uses plaintext and that is allowed.
    pub(crate) async fn accept(
        &self,
        socket: TcpStream,
        timeout: Duration,
    ) -> Result<(Stream, Option<CertificateWatch>), HandshakeError> {
        if self.allows_plaintext() && !starts_with_tls(&socket, timeout).await? {
            return Ok((Stream::from(socket), None));
        }
        let acceptor = self.acceptor.as_ref().expect("a listener uses `Security::open`");
        acceptor.accept_watched(socket, timeout).await
    }

    /// Makes the handshake on a connection to `host`.
    pub(crate) async fn connect(
        &self,
        host: &str,
        socket: TcpStream,
        timeout: Duration,
    ) -> Result<(Stream, Option<CertificateWatch>), HandshakeError> {
        self.connector.connect_watched(host, socket, timeout).await
    }

    /// Checks whether this certificate can be a peer's, before it is known which peer it is.
    pub(crate) fn admit(&self, certificate: Option<&PeerCertificate>) -> Result<(), Refusal> {
        let Some(allowed) = &self.allowed else {
            return Ok(());
        };
        // A TLS handshake fails without a certificate, so only a plaintext connection can lack one here.
        if certificate.is_none() && self.allows_plaintext() {
            return Ok(());
        }
        let certificate =
            certificate.ok_or_else(|| Refusal::because("no peer certificate was presented".to_owned()))?;
        match allowed {
            // The host that the certificate must name is known only with the node: see `admit_as`.
            AllowedPeers::MemberHost => Ok(()),
            AllowedPeers::CommonNames(names) => {
                let name = certificate.common_name();
                match name.as_ref().is_some_and(|name| names.contains(name)) {
                    true => Ok(()),
                    false => Err(Refusal::because(format!(
                        "peer certificate common name {:?} is not in the list of allowed names",
                        name.unwrap_or_default()
                    ))),
                }
            }
            AllowedPeers::Hosts(hosts) => match hosts.iter().any(|host| certificate.is_for(host)) {
                true => Ok(()),
                false => Err(Refusal::because(
                    "peer certificate is not valid for any of the allowed hosts".to_owned(),
                )),
            },
        }
    }

    /// As [`Self::admit`], for a peer that claims to be `node`.
    pub(crate) fn admit_as(
        &self,
        node: NodeId,
        certificate: Option<&PeerCertificate>,
        roster: &Roster,
    ) -> Result<(), Refusal> {
        self.admit(certificate)?;
        let (Some(AllowedPeers::MemberHost), Some(certificate)) = (&self.allowed, certificate) else {
            return Ok(());
        };
        match roster.contacts().get(&node) {
            Some(contact) if certificate.is_for(host_of(&contact.address)) => Ok(()),
            Some(contact) => Err(Refusal::because(format!(
                "peer certificate is not valid for {}, the host of member {:016x}",
                host_of(&contact.address),
                node.0
            ))),
            // Until this node knows the members, it can only rely on the certificate authority.
            None if roster.configuration().is_unknown() => Ok(()),
            // The peer will be refused later because it is not a member, which is the more helpful error.
            None if !roster.admits(node) => Ok(()),
            None => Err(Refusal::because(format!(
                "cannot verify the peer certificate because the address of member {:016x} is unknown",
                node.0
            ))),
        }
    }

    /// The certificates in use, each with its name and its dates in seconds since 1970. Health warns of their expiry.
    pub(crate) fn validities(&self) -> Vec<(&'static str, std::ops::RangeInclusive<i64>)> {
        // Certificates from a cluster secret are renewed automatically.
        let acceptor = self.acceptor().filter(|it| it.secret_stage().is_none());
        let Some(validity) = acceptor.and_then(Acceptor::validity) else {
            return Vec::new();
        };
        let authority = validity.authority.map(|dates| ("peer CA certificate", dates));
        let client = self
            .connector
            .validity()
            .map(|it| it.certificate)
            .filter(|it| *it != validity.certificate);
        [("peer certificate", validity.certificate)]
            .into_iter()
            .chain(client.map(|dates| ("peer client certificate", dates)))
            .chain(authority)
            .collect()
    }

    /// The reason why the TLS files could not be loaded again.
    pub(crate) fn file_problem(&self) -> Option<String> {
        self.acceptor()
            .and_then(Acceptor::file_problem)
            .or_else(|| self.connector.file_problem())
    }

    /// Reads changed certificates again. Never returns.
    pub(crate) async fn keep_fresh(&self) {
        let Some(acceptor) = &self.acceptor else {
            return self.connector.keep_fresh().await;
        };
        tokio::join!(acceptor.keep_fresh(), self.connector.keep_fresh());
    }
}
