//! Dials peers while a cluster moves from plaintext to TLS.
//!
//! - Every connection tries TLS first, so a peer is reached with TLS as soon as it has restarted with it.
//! - A peer without TLS closes the connection when it receives a TLS handshake. The fallback therefore costs one more
//!   connection, and waits for no timeout.
//! - A certificate error never causes a fallback. Otherwise a wrong certificate would go unnoticed until plaintext
//!   is refused.

use quorate_node::timeouts::{HANDSHAKE, QUESTION_TIMEOUT};
use quorate_raft::NodeId;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connection::ConnectionError;
use super::inquiry;
use super::off_loop::block_on;
use super::reach::{Hosts, connect_to};
use super::roster::host_of;
use crate::PeerDialer;
use crate::machine::Machine;
use crate::replica::Replica;
use crate::tls::{CertificateWatch, Security, Stream};

impl<M: Machine> Replica<M> {
    /// Returns the members to which this node's most recent connection was unencrypted. Members that it has not reached
    /// since it started are not included.
    #[must_use]
    pub fn plaintext_peers(&self) -> Vec<NodeId> {
        let links = self.shared.requests.iter().flat_map(|it| it.links.all());
        links
            .filter_map(|(peer, link)| link.is_plaintext.then_some(peer))
            .collect()
    }
}

impl PeerDialer {
    /// Returns the `addresses` at which a member without TLS is running, in sorted order. Blocks for at most 3 s.
    /// The result is empty if this dialer has no TLS itself.
    #[must_use]
    pub fn plaintext_only(&self, addresses: &[String]) -> Vec<String> {
        let probing = async {
            let mut probes = JoinSet::new();
            for address in addresses {
                let address = address.clone();
                let security = self.security.clone();
                probes.spawn(async move {
                    let probe = timeout(
                        QUESTION_TIMEOUT,
                        is_plaintext_only(&address, security.as_deref()?),
                    );
                    probe.await.ok()?.then_some(address)
                });
            }
            probes.join_all().await
        };
        // Without a runtime, no member can be reached.
        let mut found = Vec::from_iter(block_on(probing).unwrap_or_default().into_iter().flatten());
        found.sort();
        found
    }
}

/// Makes the TLS handshake on `socket`. If the peer lacks TLS and that is allowed, returns a new plaintext connection.
pub(super) async fn handshake_or_fall_back(
    socket: TcpStream,
    address: &str,
    security: &Security,
) -> Result<(Stream, Option<CertificateWatch>), ConnectionError> {
    let fallback = socket.peer_addr().ok().filter(|_| security.allows_plaintext());
    let handshake = security.connect(host_of(address), socket, HANDSHAKE).await;
    match fallback {
        Some(peer) if handshake.as_ref().is_err_and(|error| error.suggests_plaintext()) => {
            Ok((Stream::from(connect_to(peer, HANDSHAKE).await?), None))
        }
        _ => Ok(handshake?),
    }
}

async fn is_plaintext_only(address: &str, security: &Security) -> bool {
    let Ok(socket) = Hosts::default().connect(address, HANDSHAKE).await else {
        return false;
    };
    let handshake = security.connect(host_of(address), socket, HANDSHAKE).await;
    if !handshake.is_err_and(|error| error.suggests_plaintext()) {
        return false;
    }
    // A member with TLS also closes connections, for example when it stops. Only a plaintext response is proof.
    let answer = inquiry::ask(address, "", None).await;
    matches!(answer, Ok(_) | Err(ConnectionError::Refused(_)))
}
