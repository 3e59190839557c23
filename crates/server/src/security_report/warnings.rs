//! Turns the facts about a member's security into warnings. Performs no I/O.

use std::net::IpAddr;
use std::time::Duration;

use quorate::health::Span;

use super::certificates::UsedCertificate;
use crate::view::Warning;

/// What a member knows about its own security.
#[derive(Default)]
pub(super) struct Facts {
    /// The protections that its listeners lack.
    pub(super) gaps: Vec<&'static str>,
    pub(super) allows_plaintext: bool,
    pub(super) plaintext_peers: Vec<String>,
    /// Each address with its number of open connections.
    pub(super) plaintext_clients: Vec<(IpAddr, usize)>,
    pub(super) is_rotating: bool,
    /// The reason why it ignores its cluster file.
    pub(super) secret_problem: Option<String>,
    pub(super) expiring: Vec<UsedCertificate>,
}

impl Facts {
    /// Returns the warnings, the most urgent first. `now` is in seconds since the Unix epoch.
    pub(super) fn warnings(&self, now: i64) -> Vec<Warning> {
        let warnings = [
            self.expiry(now),
            self.secret_problem.clone().map(ignored_secret),
            insecure(&self.gaps),
            self.allows_plaintext.then(|| self.plaintext()),
            self.is_rotating.then(unfinished_rotation),
        ];
        warnings.into_iter().flatten().collect()
    }

    fn expiry(&self, now: i64) -> Option<Warning> {
        let mut expiring = Vec::from_iter(&self.expiring);
        expiring.sort_by_key(|used| used.certificate.expires);
        let advice = if expiring.first()?.certificate.generation.is_some() {
            "Run `quorate credentials issue USER`, and restart the client with the new credentials. If the \
             certificate is no longer needed, run `quorate credentials revoke USER --serial SERIAL`."
        } else {
            "Renew the certificate, and make sure that the client reconnects with the new one."
        };
        Some(Warning {
            cause: CLIENT_CERTIFICATE_EXPIRING.to_owned(),
            text: "a client certificate that is in use expires soon or has expired".to_owned(),
            advice: advice.to_owned(),
            details: abridged(expiring.into_iter().map(|used| describe_expiry(used, now))),
        })
    }

    pub(super) fn plaintext(&self) -> Warning {
        let peers = self
            .plaintext_peers
            .iter()
            .map(|name| format!("member {name:?} is connected in plaintext"));
        let clients = self
            .plaintext_clients
            .iter()
            .map(|(address, connections)| match connections {
                0 => format!("a client at {address} recently connected in plaintext"),
                _ => format!("a client at {address} is connected in plaintext"),
            });
        Warning {
            cause: PLAINTEXT_ALLOWED.to_owned(),
            text: "the move to TLS is unfinished, so plaintext connections are still accepted".to_owned(),
            advice: "Move all members and clients to TLS first. Then restart the members one at a time without \
                     --allow-plaintext. With a cluster file, the first such restart enables authentication on \
                     all members.".to_owned(),
            details: abridged(peers.chain(clients)),
        }
    }
}

pub(super) fn insecure(gaps: &[&str]) -> Option<Warning> {
    let missing = match gaps.split_last()? {
        (only, []) => (*only).to_owned(),
        (last, others) => format!("{} or {last}", others.join(", ")),
    };
    Some(Warning {
        cause: INSECURE.to_owned(),
        text: format!("other machines can connect without {missing}"),
        advice: "Secure the cluster with a cluster file from `quorate init`, or with your own certificates \
                 (see `quorate docs etcd-flags`)."
            .to_owned(),
        details: Vec::new(),
    })
}

fn ignored_secret(problem: String) -> Warning {
    Warning {
        cause: SECRET_IGNORED.to_owned(),
        text: "the cluster file was rejected, so the previously loaded secret remains in use".to_owned(),
        advice: "Copy the correct cluster file to the member's machine before the member restarts."
            .to_owned(),
        details: vec![problem],
    }
}

fn unfinished_rotation() -> Warning {
    Warning {
        cause: ROTATION_UNFINISHED.to_owned(),
        text: "the rotation of the cluster secret is unfinished, so the old secret is still valid".to_owned(),
        advice: "Copy the cluster file to all machines and reissue the clients' credentials. Then run \
                 `quorate secret retire`, and copy the file again."
            .to_owned(),
        details: Vec::new(),
    }
}

fn describe_expiry(used: &UsedCertificate, now: i64) -> String {
    let certificate = &used.certificate;
    let distance = Span(Duration::from_secs(certificate.expires.abs_diff(now)));
    let when = if certificate.expires < now {
        format!("expired {distance} ago")
    } else {
        format!("expires in {distance}")
    };
    used.describe(&when)
}

pub(super) fn abridged(mut lines: impl Iterator<Item = String>) -> Vec<String> {
    let mut shown = Vec::from_iter(lines.by_ref().take(MAX_DETAILS));
    let omitted = lines.count();
    if omitted > 0 {
        shown.push(format!("and {omitted} more"));
    }
    shown
}

/// The names of all causes. They appear in JSON and metrics, and are stable across releases.
pub(crate) const CAUSES: [&str; 5] = [
    CLIENT_CERTIFICATE_EXPIRING,
    SECRET_IGNORED,
    INSECURE,
    PLAINTEXT_ALLOWED,
    ROTATION_UNFINISHED,
];
const CLIENT_CERTIFICATE_EXPIRING: &str = "client_certificate_expiring";
const SECRET_IGNORED: &str = "secret_ignored";
const INSECURE: &str = "insecure";
const PLAINTEXT_ALLOWED: &str = "plaintext_allowed";
const ROTATION_UNFINISHED: &str = "rotation_unfinished";
const MAX_DETAILS: usize = 10;

#[cfg(test)]
mod tests {
    use super::super::certificates::tests::used;
    use super::*;

    #[test]
    fn secure_member_has_no_warnings() {
        assert!(Facts::default().warnings(0).is_empty());
    }

    #[test]
    fn users_addresses_and_paths_appear_only_in_details() {
        let facts = Facts {
            gaps: vec!["peer TLS"],
            allows_plaintext: true,
            plaintext_peers: vec!["b".to_owned()],
            plaintext_clients: vec![([10, 0, 0, 8].into(), 1)],
            is_rotating: true,
            secret_problem: Some("/etc/cluster.conf is truncated".to_owned()),
            expiring: vec![used(3, Some(1))],
        };
        let warnings = facts.warnings(0);
        assert_eq!(
            Vec::from_iter(warnings.iter().map(|warning| warning.cause.as_str())),
            CAUSES
        );
        for private in ["alice", "10.0.0.7", "10.0.0.8", "/etc"] {
            assert!(
                warnings
                    .iter()
                    .any(|warning| warning.details.concat().contains(private))
            );
            assert!(warnings.iter().all(|warning| !warning.text.contains(private)));
        }
    }

    #[test]
    fn long_list_keeps_the_earliest_expiries() {
        let facts = Facts {
            expiring: (3..15).rev().map(|days| used(days, None)).collect(),
            ..Facts::default()
        };
        let details = facts.expiry(0).unwrap().details;
        assert!(details[0].contains("expires in 3 days"), "{details:?}");
        assert_eq!(details[MAX_DETAILS..], ["and 2 more"]);
    }
}
