//! Reports active clients that cannot connect as a health finding.
//!
//! - Unknown and revoked clients never count, so they cannot change the health state.
//! - The finding is a warning. Failing the probes would take the member away from the remaining clients too.
//! - Findings are public, so they name no users.

use quorate::health::{Cause, Effect, Finding};
use quorate_tls::Acceptor;

use super::certificates::UsedCertificate;
use super::{acceptor, in_use, now};
use crate::node::Node;

/// Returns this member's findings about its clients, without waiting.
pub(crate) fn findings(node: &Node) -> Vec<Finding> {
    let (member, detail) = if are_all_credentials_invalid(node) {
        (
            None,
            "has no valid client credentials: all have expired or come from a retired secret".to_owned(),
        )
    } else {
        let detail = match descriptions(node).len() {
            0 => return Vec::new(),
            1 => "refuses the certificate of an active client".to_owned(),
            count => format!("refuses the certificates of {count} active clients"),
        };
        (Some(node.replica().node()), detail)
    };
    vec![Finding::new(
        member,
        Cause::ClientLockedOut,
        Effect::Warning,
        detail,
    )]
}

/// Describes each client that is locked out, with its user name and address.
pub(super) fn descriptions(node: &Node) -> Vec<String> {
    // An outdated state may lack a revocation or a renewal.
    if !node.is_current() {
        return Vec::new();
    }
    // This filter only saves the signature checks for the other certificates.
    let may_be_locked_out =
        |used: &UsedCertificate| used.was_just_refused() || used.certificate.generation.is_some();
    in_use::certificates(node, may_be_locked_out)
        .iter()
        .filter_map(|(used, standing)| Some(used.describe(used.lockout(*standing, now())?)))
        .collect()
}

/// Needs no record of connections, so it also covers a cluster that was stopped until its credentials had expired.
fn are_all_credentials_invalid(node: &Node) -> bool {
    let stage = acceptor(node).and_then(Acceptor::secret_stage);
    stage
        .zip(in_use::registered(node))
        .is_some_and(|(stage, registered)| {
            let mut records = registered.values().flatten();
            !registered.is_empty() && !records.any(|record| in_use::is_accepted(record, stage))
        })
}
