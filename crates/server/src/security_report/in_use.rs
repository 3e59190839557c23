//! Filters the certificates that clients have presented, so that revoked, retired and replaced ones cause no warnings.

use quorate_kv::{Caller, Error, UserName};
use quorate_tls::CertificateRecord;
use tokio::time::{Instant, timeout_at};

use super::certificates::{Certificate, UsedCertificate};
use super::{READ_TIMEOUT, acceptor, now};
use crate::keyspace::query::{Answer, Query};
use crate::node::Node;

/// Returns the wanted certificates that are in use.
///
/// A certificate that cannot be checked in time is included, so `quorate secret retire` errs on the side of waiting.
pub(super) async fn certificates(
    node: &Node,
    is_wanted: impl Fn(&Certificate) -> bool,
) -> Vec<UsedCertificate> {
    // No client depends on a witness, which could not tell whether a certificate was revoked.
    let Some(acceptor) = acceptor(node).filter(|_| !node.is_witness()) else {
        return Vec::new();
    };
    let deadline = Instant::now() + READ_TIMEOUT;
    let seen = node.security_report.clients.certificates(now());

    let mut in_use = Vec::new();
    for (used, chain) in &seen {
        if !is_wanted(&used.certificate) {
            continue;
        }
        let is_obsolete = match acceptor.secret_stage() {
            Some(stage) if used.certificate.is_retired_at(stage) => true,
            Some(stage) => registered(node, &used.certificate.user, deadline)
                .await
                .is_some_and(|mut records| {
                    // A certificate from the old secret is no replacement, because it is about to be retired too.
                    records.retain(|it| {
                        it.generation >= stage.generation || it.serial == used.certificate.serial
                    });
                    used.is_revoked_or_reissued(&records, seen.iter().map(|(other, _)| other))
                }),
            None => {
                let is_replaced = seen
                    .iter()
                    .any(|(other, _)| used.is_replaced_by(&other.certificate));
                // A revocation closes the certificate's connections, so a connected one needs no signature check.
                is_replaced || (used.connections == 0 && acceptor.has_revoked(chain))
            }
        };
        if !is_obsolete {
            in_use.push(used.clone());
        }
    }
    in_use
}

/// Reads a user's registered certificates from the local state. Returns `None` if that fails.
async fn registered(node: &Node, user: &str, deadline: Instant) -> Option<Vec<CertificateRecord>> {
    if Instant::now() >= deadline {
        return None;
    }
    let query = Query::User(Caller::Member, UserName::parse(user).ok()?);
    match timeout_at(deadline, node.read_local(query)).await.ok()? {
        Ok(Answer::User(Ok(roles))) => Some(
            roles
                .iter()
                .filter_map(|role| role.as_str().parse().ok())
                .collect(),
        ),
        Ok(Answer::User(Err(Error::UserNotFound))) => Some(Vec::new()),
        Ok(_) | Err(_) => None,
    }
}
