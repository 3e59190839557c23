//! Tests that need control of the clock, or a member's own credentials.

use std::fs;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use tempfile::TempDir;

use super::*;
use crate::files::certificates;
use crate::{Acceptor, Connector, HandshakeError, Policy, ShownChain};

struct Member {
    renewal: Renewal,
    acceptor: Acceptor,
    connector: Connector,
    _directory: TempDir,
}

impl Member {
    /// Uses a rotation in progress, so that chains include a cross-signed certificate.
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let file = directory.path().join("secret");
        let secret = ClusterSecret::create(&file).unwrap();
        secret.rotate().unwrap().replace_in(&file).unwrap();
        Self {
            renewal: Renewal::open(&file, MemberRole::Peer).unwrap(),
            acceptor: Acceptor::for_peers(&file, Policy::default(), &[]).unwrap(),
            connector: Connector::for_peers(&file, Policy::default(), &[]).unwrap(),
            _directory: directory,
        }
    }

    /// Verifies a peer's certificate at both ends of a connection, which must agree.
    fn verify(&self, credentials: &PemCredentials, now: SystemTime) -> Result<(), HandshakeError> {
        let chain = shown(credentials, now);
        let result = self.acceptor.recheck(&chain);
        assert_eq!(self.connector.recheck("b", &chain).is_ok(), result.is_ok());
        result
    }
}

fn shown(credentials: &PemCredentials, now: SystemTime) -> ShownChain {
    let chain = certificates(Path::new("chain"), credentials.certificate.as_bytes()).unwrap();
    ShownChain {
        at: UnixTime::since_unix_epoch(since_epoch(now)),
        ..ShownChain::of(Some(&chain)).unwrap()
    }
}

#[test]
fn clocks_may_differ_by_an_hour_or_by_days() {
    let member = Member::new();
    let now = SystemTime::now();
    let credentials = member.renewal.credentials(now).unwrap();
    for skew in [Duration::from_secs(3600), days(6)] {
        member.verify(&credentials, now - skew).unwrap();
        member.verify(&credentials, now + skew).unwrap();
    }
    let error = member.verify(&credentials, now - days(8)).unwrap_err();
    assert!(error.to_string().contains("not yet valid"), "{error}");
}

#[test]
fn secret_issues_valid_certificates_five_years_later() {
    let member = Member::new();
    let now = SystemTime::now();
    let later = now + days(5 * 366);
    let old = member.renewal.credentials(now).unwrap();
    let error = member.verify(&old, later).unwrap_err();
    assert!(error.to_string().contains("expired"), "{error}");
    member
        .verify(&member.renewal.credentials(later).unwrap(), later)
        .unwrap();
}

#[test]
fn certificate_is_renewed_once_a_day_even_without_the_file() {
    let member = Member::new();
    fs::remove_file(member.renewal.file.path()).unwrap();
    let midnight = SystemTime::UNIX_EPOCH + days(20_000);
    let at = |time| member.renewal.credentials(time).unwrap();
    let first = at(midnight);
    assert_eq!(at(midnight + days(1) - Duration::from_secs(1)), first);
    assert_ne!(at(midnight + days(1)).key, first.key);
}

#[test]
fn certificate_is_renewed_after_the_clock_is_corrected() {
    let member = Member::new();
    let now = SystemTime::now();
    for wrong in [SystemTime::UNIX_EPOCH - days(1), now + days(20_000 * 365)] {
        member
            .verify(&member.renewal.credentials(wrong).unwrap(), now)
            .unwrap_err();
        member
            .verify(&member.renewal.credentials(now).unwrap(), now)
            .unwrap();
    }
}

#[test]
fn member_certificates_are_valid_only_for_their_purpose() {
    let member = Member::new();
    let now = SystemTime::now();
    let file = &member.renewal.file;
    let role = MemberRole::Server(vec![crate::PEER_NAME.to_owned()]);
    let server = file.current().issue_member(&role, now).unwrap();
    let peer = member.renewal.credentials(now).unwrap();
    let operator = file.current().issue_operator().unwrap();
    member.verify(&server, now).unwrap_err();
    member.verify(&operator, now).unwrap_err();

    let client_port = Acceptor::for_clients(file.path(), &[], Policy::default(), &[]).unwrap();
    client_port.recheck(&shown(&operator, now)).unwrap();
    client_port.recheck(&shown(&server, now)).unwrap_err();
    client_port.recheck(&shown(&peer, now)).unwrap_err();
}
