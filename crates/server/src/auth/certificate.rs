//! Checks a connection's client certificate against the allowlist of a member with a cluster secret.
//!
//! - The check precedes routing, so it covers every path and protocol, whatever token or password a request carries.
//! - A connection is admitted once, and is closed when its certificate leaves the allowlist. That also ends its streams.
//! - A connection that is not admitted stays open, so that the client receives the reason. Each of its requests is
//!   checked again.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_kv::UserName;
use quorate_tls::{PeerCertificate, Stream};
use tonic::Status;

use super::bootstrap;
use crate::keyspace::allowlist::{Allowlist, Registration};
use crate::node::Node;

/// The allowlist check of one connection.
pub(crate) struct CertificateCheck {
    node: Arc<Node>,
    /// `None` if the certificate has no user or serial number. Such a connection is never admitted.
    registration: Option<Registration>,
    is_admitted: AtomicBool,
}

impl CertificateCheck {
    /// Returns `None` for an operator certificate, which proves possession of the secret.
    pub(crate) fn of(node: &Arc<Node>, stream: &Stream) -> Option<Arc<Self>> {
        let certificate = stream.peer_certificate();
        if certificate.as_ref().is_some_and(PeerCertificate::is_operator) {
            return None;
        }
        let registration = certificate.and_then(|certificate| {
            let user = UserName::parse(certificate.common_name()?).ok()?;
            Some((user, certificate.record()?))
        });
        Some(Arc::new(Self {
            node: Arc::clone(node),
            registration,
            is_admitted: AtomicBool::new(false),
        }))
    }

    /// Admits the connection if the local state lists its certificate. Returns true if it is admitted.
    pub(crate) fn try_admit(&self) -> bool {
        if self.is_admitted.load(Ordering::Acquire) {
            return true;
        }
        // The flag is set while the allowlist is borrowed, so `revoked` sees it after every later change.
        let allowlist = self.node.shared().allowlist.borrow();
        let is_listed = self.is_listed(&allowlist);
        self.is_admitted.fetch_or(is_listed, Ordering::AcqRel);
        is_listed
    }

    /// Catches up with the cluster before deciding, because another member may have just registered the certificate.
    ///
    /// # Errors
    /// `PermissionDenied` if the certificate is certainly not registered, and `Unavailable` if a retry may succeed.
    pub(crate) async fn admit(&self, peer: SocketAddr) -> Result<(), Status> {
        if self.node.is_witness() {
            return Err(Status::failed_precondition(WITNESS));
        }
        let barrier = async {
            self.node.until_ready().await?;
            self.node.confirm_current().await?;
            bootstrap::check_enabled(&self.node)
        };
        let confirmed = tokio::time::timeout(BARRIER_TIMEOUT, barrier).await;
        if self.try_admit() {
            return Ok(());
        }
        match confirmed {
            Ok(Ok(())) => {
                if let Some((user, record)) = &self.registration {
                    let log = &self.node.security_report.clients.refusals;
                    log.unregistered(peer, user.as_str(), &record.serial);
                }
                Err(Status::permission_denied(REVOKED))
            }
            Ok(Err(status)) => Err(status),
            Err(_elapsed) => Err(Status::unavailable(UNCONFIRMED)),
        }
    }

    /// Waits until the certificate of an admitted connection has left the allowlist.
    pub(crate) async fn revoked(&self) {
        let mut allowlist = self.node.shared().allowlist.subscribe();
        // This cannot fail, because the node owns the sender.
        let _ = allowlist
            .wait_for(|allowlist| self.is_admitted.load(Ordering::Acquire) && !self.is_listed(allowlist))
            .await;
    }

    /// True if the local state lists a newer certificate of the same user.
    pub(crate) fn has_replacement(&self) -> bool {
        let allowlist = self.node.shared().allowlist.borrow();
        self.registration
            .as_ref()
            .is_some_and(|registration| allowlist.has_replacement(registration))
    }

    fn is_listed(&self, allowlist: &Allowlist) -> bool {
        self.registration
            .as_ref()
            .is_some_and(|registration| allowlist.contains(registration))
    }
}

/// Shorter than etcdctl's default timeout of 5 seconds, so that the client receives the reason.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(3);

const REVOKED: &str = "quorate: the client certificate has been revoked or was never registered; issue new \
    credentials with `quorate credentials issue`";
const UNCONFIRMED: &str = "quorate: cannot verify the client certificate because this member is still starting or \
    cannot reach a quorum; try again, or run `quorate status` on a member's machine";
const WITNESS: &str = "quorate: cannot verify the client certificate because this member is a witness and stores no \
    users; send the request to another member, or use --listen-metrics-urls for monitoring";
