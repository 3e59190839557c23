//! Replaces `tls` in builds without that feature.
//!
//! All types of TLS are [`NoTls`] here, of which no value exists. So there are no settings, certificates or errors of
//! TLS, and what the transport would do with them is never reached.

use std::io;
use std::time::Duration;

use quorate_node::codec::Refusal;
use quorate_raft::NodeId;
use tokio::net::TcpStream;

use crate::config::Plaintext;
use crate::transport::roster::Roster;

/// A placeholder for the TLS types when the `tls` feature is disabled. This type cannot be constructed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NoTls {}

pub(crate) type PeerTls = NoTls;
pub(crate) type KeyPairFiles = NoTls;
pub(crate) type PortTls = NoTls;
pub(crate) type ClientTls = NoTls;
pub(crate) type PortSecurity = NoTls;
pub(crate) type ClientSecurity = NoTls;
pub(crate) type TlsError = NoTls;
pub(crate) type Security = NoTls;
pub(crate) type HandshakeError = NoTls;
pub(crate) type PeerCertificate = NoTls;
pub(crate) type CertificateWatch = NoTls;
pub(crate) type Stream = TcpStream;

/// A build without TLS has no cluster secrets.
pub(crate) fn contains_secret(_: &[u8]) -> bool {
    false
}

pub(crate) fn is_plaintext(_: &Stream) -> bool {
    true
}

/// The socket of a stream.
pub(crate) fn socket_of(stream: &Stream) -> &TcpStream {
    stream
}

/// The methods of `Security`, `PortSecurity` and `ClientSecurity`.
impl NoTls {
    pub(crate) fn of_port(tls: &Self) -> Result<Self, Self> {
        match *tls {}
    }

    pub(crate) fn of_client(tls: &Self) -> Result<Self, Self> {
        match *tls {}
    }

    pub(crate) fn open(tls: &Self, _: Option<&Self>, _: Plaintext) -> Result<Self, Self> {
        match *tls {}
    }

    pub(crate) fn open_outgoing(tls: &Self, _: Option<&Self>, _: Plaintext) -> Result<Self, Self> {
        match *tls {}
    }

    pub(crate) fn allows_plaintext(&self) -> bool {
        match *self {}
    }

    pub(crate) async fn accept(&self, _: TcpStream, _: Duration) -> Result<(Stream, Option<Self>), Self> {
        match *self {}
    }

    pub(crate) async fn connect(
        &self,
        _: &str,
        _: TcpStream,
        _: Duration,
    ) -> Result<(Stream, Option<Self>), Self> {
        match *self {}
    }

    pub(crate) fn admit(&self, _: Option<&Self>) -> Result<(), Refusal> {
        match *self {}
    }

    pub(crate) fn admit_as(&self, _: NodeId, _: Option<&Self>, _: &Roster) -> Result<(), Refusal> {
        match *self {}
    }

    pub(crate) fn validities(&self) -> Vec<(&'static str, std::ops::RangeInclusive<i64>)> {
        match *self {}
    }

    pub(crate) fn file_problem(&self) -> Option<String> {
        match *self {}
    }

    pub(crate) async fn keep_fresh(&self) {
        match *self {}
    }
}

/// The methods of `CertificateWatch` and `HandshakeError`.
impl NoTls {
    pub(crate) fn certificate(&self) -> &Self {
        match *self {}
    }

    pub(crate) fn check(&mut self) -> Result<(), Self> {
        match *self {}
    }

    pub(crate) async fn lost(&mut self) -> Self {
        match *self {}
    }

    pub(crate) fn is_closed(&self) -> bool {
        match *self {}
    }

    pub(crate) fn suggests_plaintext(&self) -> bool {
        match *self {}
    }

    pub(crate) fn found_in(_: &io::Error) -> Option<Self> {
        None
    }
}
