//! The text form of a secret.

use quorate_tls::{SecretError, SecretStage, without_secrets};

use super::*;

const GOLDEN: &str = include_str!("../golden/secret-v1");

fn parse(text: &str) -> Result<ClusterSecret, SecretError> {
    ClusterSecret::parse(text.as_bytes())
}

#[tokio::test]
async fn golden_secret_is_stable_and_issues_certificates_that_its_stored_cas_verify() {
    let secret = parse(GOLDEN).unwrap();
    let stage: SecretStage = "0123456789abcdef-3-00000003-rotating".parse().unwrap();
    assert_eq!(secret.stage(), stage);
    assert_eq!(secret.backup_keys(), [[2; 32], [3; 32], [1; 32]]);
    assert_eq!(secret.to_text(), GOLDEN);

    let member = Member::new(&secret);
    handshake(&member.dialer, HOST, &member.peer_port).await.unwrap();
    handshake(&client(&credentials(&secret)), HOST, &member.client_port)
        .await
        .unwrap();
}

#[test]
fn every_stage_round_trips_within_other_text() {
    for secret in stages() {
        assert_eq!(secret.stage().to_string().parse(), Ok(secret.stage()));
        let text = format!("before\n{}after", secret.to_text());
        assert_eq!(ClusterSecret::split(&text), Ok(("before\n", secret, "after")));
    }
}

#[test]
fn every_truncation_is_reported() {
    let text = GOLDEN.trim_end();
    parse(text).unwrap();
    for length in 0..text.len() {
        assert_fails(parse(&text[..length]), "truncated");
        assert_fails(parse(&text[length + 1..]), "truncated");
    }
}

#[test]
fn every_changed_byte_and_missing_line_is_detected() {
    for position in 0..GOLDEN.len() {
        let mut bytes = GOLDEN.as_bytes().to_vec();
        bytes[position] = if bytes[position] == b'A' { b'B' } else { b'A' };
        assert!(ClusterSecret::parse(&bytes).is_err(), "byte {position}");
    }
    for line in GOLDEN.lines() {
        parse(&GOLDEN.replacen(line, "", 1)).unwrap_err();
    }
}

#[test]
fn crlf_indentation_byte_order_marks_and_utf16_are_accepted() {
    let secret = parse(GOLDEN).unwrap();
    let crlf = GOLDEN.replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    for bytes in [
        crlf.into_bytes(),
        GOLDEN.replace('\n', " \n\t").into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked.into_bytes(),
    ] {
        assert_eq!(ClusterSecret::parse(&bytes).unwrap(), secret);
        assert_fails(ClusterSecret::parse(&bytes[..501]), "truncated");
        assert!(ClusterSecret::is_in(&bytes[200..501]));
    }
}

#[test]
fn second_secret_or_stray_line_is_rejected() {
    let line = GOLDEN.lines().nth(1).unwrap();
    for text in [GOLDEN.repeat(2), format!("{line}\n{GOLDEN}")] {
        assert_eq!(parse(&text), Err(SecretError::Duplicate));
    }
}

#[test]
fn messages_and_debug_output_contain_no_keys() {
    for line in GOLDEN.lines().filter(|line| !line.starts_with('-')) {
        let message = format!("invalid member {line:?}");
        assert_eq!(
            without_secrets(&message),
            "invalid member \"(redacted key or certificate)\""
        );
    }
    let error = ClusterSecret::read(Path::new(GOLDEN)).unwrap_err();
    assert!(!error.to_string().contains("QSECRET"));

    let secret = parse(GOLDEN).unwrap();
    assert_eq!(
        format!("{secret:?}"),
        format!("ClusterSecret({})", secret.stage())
    );
    assert_eq!(format!("{:?}", credentials(&secret)), "PemCredentials(..)");
}
