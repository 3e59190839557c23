//! Filters the certificates that clients have presented, so that revoked and replaced ones cause no warnings.

use std::collections::BTreeMap;

use quorate_tls::{Acceptor, CertificateRecord, SecretStage, ShownChain};

use super::certificates::{Standing, UsedCertificate, is_retired};
use super::{acceptor, now};
use crate::node::Node;

/// The registered certificates, by user.
pub(super) type Registered = BTreeMap<String, Vec<CertificateRecord>>;

/// Returns the wanted certificates that are in use.
///
/// Until the member has caught up, it cannot tell which were revoked. It includes all of them, so
/// `quorate secret retire` errs on the side of waiting.
pub(super) fn certificates(
    node: &Node,
    is_wanted: impl Fn(&UsedCertificate) -> bool,
) -> Vec<(UsedCertificate, Standing)> {
    // No client depends on a witness, which could not tell whether a certificate was revoked.
    let Some(acceptor) = acceptor(node).filter(|_| !node.is_witness()) else {
        return Vec::new();
    };
    let (seen, chains): (Vec<_>, Vec<_>) = node
        .security_report
        .clients
        .certificates(now())
        .into_iter()
        .unzip();
    let registered = registered(node);

    let mut in_use = Vec::new();
    for (used, chain) in seen.iter().zip(chains).filter(|(used, _)| is_wanted(used)) {
        let standing = match (acceptor.secret_stage(), &registered) {
            (Some(stage), Some(registered)) => of_issued(used, &seen, registered, stage),
            (Some(_), None) => Some(Standing::default()),
            (None, _) => of_other_authority(used, &seen, chain.as_deref(), acceptor),
        };
        in_use.extend(standing.map(|standing| (used.clone(), standing)));
    }
    in_use
}

/// Returns `None` on a witness, and on a member that has not caught up since its start.
pub(super) fn registered(node: &Node) -> Option<Registered> {
    if !node.is_current() || node.is_witness() {
        return None;
    }
    let mut registered = Registered::new();
    for (user, record) in node.shared().allowlist.borrow().iter() {
        registered
            .entry(user.as_str().to_owned())
            .or_default()
            .push(record.clone());
    }
    Some(registered)
}

/// True if a handshake with the certificate would succeed.
pub(super) fn is_accepted(record: &CertificateRecord, stage: SecretStage) -> bool {
    record.expires >= now() && !is_retired(record.generation, stage)
}

fn of_issued(
    used: &UsedCertificate,
    seen: &[UsedCertificate],
    registered: &Registered,
    stage: SecretStage,
) -> Option<Standing> {
    let own = &used.certificate;
    let mut records = registered.get(&own.user)?.clone();
    records.retain(|record| record.serial == own.serial || is_accepted(record, stage));
    let standing = Standing {
        is_untrusted: own.is_retired_at(stage),
        is_renewed: records.iter().any(|record| record.serial != own.serial),
    };
    // A certificate from the old secret is no replacement, because it is about to be retired too.
    records.retain(|record| record.serial == own.serial || record.generation >= stage.generation);
    (!used.is_revoked_or_reissued(&records, seen)).then_some(standing)
}

fn of_other_authority(
    used: &UsedCertificate,
    seen: &[UsedCertificate],
    chain: Option<&ShownChain>,
    acceptor: &Acceptor,
) -> Option<Standing> {
    let is_replacement = |other: &UsedCertificate| {
        if used.was_refused {
            other.certificate.user == used.certificate.user && other.handshake_age < used.handshake_age
        } else {
            used.is_replaced_by(&other.certificate)
        }
    };
    if seen.iter().any(is_replacement) {
        return None;
    }
    // A revocation closes the certificate's connections, so an accepted and connected one needs no signature check.
    let chain = chain.filter(|_| used.connections == 0 || used.was_refused);
    match chain.and_then(|chain| acceptor.recheck_apart_from_dates(chain).err()) {
        Some(error) if error.is_revoked() => None,
        error => Some(Standing {
            is_untrusted: error.is_some(),
            is_renewed: false,
        }),
    }
}
