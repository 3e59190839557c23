//! The contents of issued certificates.

use quorate_tls::{CertificateRecord, PeerCertificate, SecretError};
use x509_parser::oid_registry::{OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, OID_X509_EXT_SUBJECT_KEY_IDENTIFIER};
use x509_parser::pem::Pem;

use super::*;

#[tokio::test]
async fn server_sees_the_user_and_record_that_were_issued() {
    let [_, secret, ..] = stages();
    let member = Member::new(&secret);
    let (issued, record) = secret.issue_client("zoë", YEAR).unwrap();
    let stream = handshake(&client(&issued), HOST, &member.client_port)
        .await
        .unwrap();
    let certificate = stream.peer_certificate().unwrap();
    assert_eq!(certificate.common_name().unwrap(), "zoë");
    assert_eq!(certificate.record().unwrap(), record);
    assert_eq!(record.generation, 2);
    assert_eq!(
        record.expires - certificate.validity().unwrap().start(),
        (365 + 7) * 24 * 3600
    );
    assert_ne!(secret.issue_client("zoë", YEAR).unwrap().1.serial, record.serial);
}

#[test]
fn no_user_name_makes_an_operator_certificate() {
    let secret = ClusterSecret::generate().unwrap();
    let is_operator = |issued: PemCredentials| {
        PeerCertificate::from_pem(&issued.certificate)
            .unwrap()
            .is_operator()
    };
    assert!(is_operator(secret.issue_operator().unwrap()));
    for user in ["root", "Quorate operator", "root, O=Quorate operator"] {
        assert!(!is_operator(secret.issue_client(user, YEAR).unwrap().0));
    }
}

#[test]
fn invalid_user_names_and_lifetimes_are_rejected() {
    let secret = ClusterSecret::generate().unwrap();
    for user in ["", "root\0", &"a".repeat(65)] {
        assert_eq!(secret.issue_client(user, YEAR), Err(SecretError::UserName));
    }
    for lifetime in [Duration::ZERO, YEAR * 101, Duration::MAX] {
        assert_eq!(secret.issue_client("app", lifetime), Err(SecretError::Lifetime));
    }
    secret.issue_client(&"a".repeat(64), YEAR * 100).unwrap();
}

#[test]
fn record_has_exactly_one_text_form() {
    let record = CertificateRecord {
        serial: "4f".to_owned(),
        expires: 17,
        generation: 2,
    };
    assert_eq!("certificate:4f:17:2".parse(), Ok(record));
    for fields in ["", ":17:2", "4F:17:2", "4f:+17:2", "4f:17", "4f:17:2:"] {
        format!("certificate:{fields}")
            .parse::<CertificateRecord>()
            .unwrap_err();
    }
}

#[test]
fn certificates_have_the_extensions_that_strict_verifiers_require() {
    let [_, rotating, ..] = stages();
    let issued = rotating.issue_operator().unwrap();
    let text = issued.certificate + &issued.authority;
    let blocks: Vec<Pem> = Pem::iter_from_buffer(text.as_bytes())
        .map(Result::unwrap)
        .collect();
    assert_eq!(blocks.len(), 4);
    for (index, block) in blocks.iter().enumerate() {
        let certificate = block.parse_x509().unwrap();
        for oid in [
            OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
            OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
        ] {
            assert!(
                certificate.get_extension_unique(&oid).unwrap().is_some(),
                "{index}: {oid}"
            );
        }
        assert!(certificate.basic_constraints().unwrap().unwrap().critical);
        assert_eq!(certificate.is_ca(), index > 0);
        assert_eq!(
            certificate.key_usage().unwrap().unwrap().value.key_cert_sign(),
            index > 0
        );
    }
}
