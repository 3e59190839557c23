//! Certificates and keys as people make them: self-signed ones, files in other forms, unsupported keys.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_tls::testing::{Authority, Leaf};
use quorate_tls::{Acceptor, Clients, Connector, KeyPairFiles, Policy, TlsError, Trust};

use crate::tls::{self, Met, assert_says, refusal_to_open, revoking};

/// Connects a listener with the first pair to a dialer with the second. Both trust the certificates in `trusted`.
async fn meet(listener: &KeyPairFiles, dialer: &KeyPairFiles, trusted: &Path, terms: Policy) -> Met {
    let clients = Clients::CertifiedBy(trusted.to_owned());
    let acceptor = Acceptor::open_with(listener.clone(), &clients, terms.clone(), &[]).unwrap();
    let trust = Trust::CertifiedBy(trusted.to_owned());
    let connector = Connector::open_with(Some(dialer.clone()), &trust, terms, &[]).unwrap();
    tls::meet(&acceptor, &connector).await
}

/// A file with the contents of others.
fn bundle(directory: &Path, name: &str, files: &[&PathBuf]) -> PathBuf {
    let bundle = directory.join(name);
    let contents: Vec<u8> = files.iter().flat_map(|file| fs::read(file).unwrap()).collect();
    fs::write(&bundle, contents).unwrap();
    bundle
}

#[tokio::test]
async fn a_self_signed_certificate_is_taken_where_it_is_trusted_itself() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let own = |name: &str, leaf: Leaf| leaf.of_an_authority().sign_itself(path, name);
    let here = || Leaf::for_hosts(["127.0.0.1"]);
    let (a, b) = (own("a", here()), own("b", here().and_named("b")));
    let trusted = bundle(path, "trusted", &[&a.cert_file, &b.cert_file]);
    let met = meet(&a, &b, &trusted, Policy::default()).await;
    met.accepted.unwrap();
    met.dialed.unwrap();

    let only_a = bundle(path, "only-a", &[&a.cert_file]);
    let met = meet(&a, &b, &only_a, Policy::default()).await;
    assert_says(met.accepted.unwrap_err(), "cannot verify");
    let met = meet(&b, &a, &only_a, Policy::default()).await;
    assert_says(met.dialed.unwrap_err(), "cannot verify");

    // All else is asked of it as of any other.
    let old = own("old", here().expired());
    let elsewhere = own("elsewhere", Leaf::for_hosts(["127.0.0.2"]));
    let trusted = bundle(path, "more", &[&trusted, &old.cert_file, &elsewhere.cert_file]);
    let met = meet(&a, &old, &trusted, Policy::default()).await;
    assert_says(met.accepted.unwrap_err(), "has expired");
    let met = meet(&old, &a, &trusted, Policy::default()).await;
    assert_says(met.dialed.unwrap_err(), "has expired");
    let met = meet(&elsewhere, &a, &trusted, Policy::default()).await;
    assert_says(met.dialed.unwrap_err(), "not valid for");
}

#[tokio::test]
async fn whoever_shows_a_trusted_certificate_has_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let leaf = Leaf::for_hosts(["127.0.0.1"]).of_an_authority();
    let good = leaf.sign_itself(directory.path(), "good");
    // Of the same names, but with another key.
    let other = leaf.sign_itself(directory.path(), "other");
    let met = meet(&good, &other, &good.cert_file, Policy::default()).await;
    assert!(met.accepted.is_err());
    let stolen = refusal_to_open(&good.cert_file, &other.key_file, &Clients::Anyone);
    assert!(matches!(stolen, TlsError::Mismatch { .. }));
}

#[tokio::test]
async fn a_trusted_certificate_that_was_revoked_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let authority = Authority::new("ours");
    let leaf = || Leaf::for_hosts(["127.0.0.1"]).of_an_authority();
    let listener = authority.issue(path, "listener", &leaf().numbered(1));
    let dialer = authority.issue(path, "dialer", &leaf().numbered(7));
    let trusted = bundle(path, "trusted", &[&listener.cert_file, &dialer.cert_file]);
    let terms = |serial| revoking(authority.revoke(path, "revoked", &[serial]));
    let met = meet(&listener, &dialer, &trusted, terms(8)).await;
    met.accepted.unwrap();
    met.dialed.unwrap();
    let met = meet(&listener, &dialer, &trusted, terms(7)).await;
    assert_says(met.accepted.unwrap_err(), "has been revoked");

    // By its authority alone it is no client's.
    let ca = authority.write(path, "ca");
    let good = authority.issue(path, "good", &Leaf::for_hosts(["127.0.0.1"]));
    let met = meet(&good, &dialer, &ca, Policy::default()).await;
    assert_says(met.accepted.unwrap_err(), "CA:TRUE");
}

#[test]
fn what_is_not_spoken_is_refused_at_the_start_by_name() {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    let file = |name: &str| data.join(name);
    for (name, at_fault, reason) in [
        ("p521", "p521.pem", "ECDSA P-521"),
        ("rsa1024", "rsa1024.pem", "1024-bit RSA"),
        ("rsa8192", "rsa8192.key", "RSA (2048 to 4096 bits)"),
        ("version1", "version1.pem", "X.509 version 1"),
    ] {
        let (certificate, key) = (file(&format!("{name}.pem")), file(&format!("{name}.key")));
        let text = refusal_to_open(&certificate, &key, &Clients::Anyone).to_string();
        assert!(text.contains(at_fault) && text.contains(reason), "{name}: {text}");
        assert!(
            text.contains(" supported"),
            "{name} does not say what is supported: {text}"
        );
    }
    let directory = tempfile::tempdir().unwrap();
    let good = Leaf::for_hosts(["a"]).sign_itself(directory.path(), "good");
    for (name, reason) in [("p521.pem", "P-521"), ("rsa1024.pem", "1024-bit")] {
        let clients = Clients::CertifiedBy(file(name));
        let text = refusal_to_open(&good.cert_file, &good.key_file, &clients).to_string();
        assert!(text.contains(name) && text.contains(reason), "{text}");
        // Beside one that can be used, it is left out.
        let both = bundle(directory.path(), "both", &[&good.cert_file, &file(name)]);
        assert!(Acceptor::open(good.clone(), &Clients::CertifiedBy(both), &[]).is_ok());
    }
    // Who signs others may have a certificate of any version, and a long key.
    for name in ["version1.pem", "rsa8192.pem"] {
        assert!(Acceptor::open(good.clone(), &Clients::CertifiedBy(file(name)), &[]).is_ok());
    }
}

/// Any text without its first line, by which somebody could know it.
fn body(pem: &str) -> &str {
    pem.lines().nth(1).unwrap()
}

#[test]
fn a_file_in_another_form_is_read_or_refused_with_the_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let good = Leaf::for_hosts(["a"]).sign_itself(directory.path(), "good");
    let other = Leaf::for_hosts(["b"]).sign_itself(directory.path(), "other");
    let reversed = bundle(directory.path(), "reversed", &[&other.cert_file, &good.cert_file]);
    let text = refusal_to_open(&reversed, &good.key_file, &Clients::Anyone).to_string();
    assert!(
        text.contains("reversed") && text.contains("must be first"),
        "{text}"
    );
    let key = fs::read_to_string(&good.key_file).unwrap();
    let file = |contents: &[u8]| {
        let file = directory.path().join("made-by-hand.key");
        fs::write(&file, contents).unwrap();
        file
    };
    let with_mark = format!("\u{feff}{key}");
    let with_text = format!("Here is the key:\r\n{}", key.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(with_mark.encode_utf16().flat_map(u16::to_le_bytes));
    for contents in [
        with_mark.as_bytes(),
        with_text.as_bytes(),
        key.trim_end().as_bytes(),
        &utf16,
    ] {
        let pair = KeyPairFiles {
            key_file: file(contents),
            ..good.clone()
        };
        Acceptor::open(pair, &Clients::Anyone, &[]).unwrap();
    }
    let certificate = fs::read_to_string(&good.cert_file).unwrap();
    for (contents, trouble) in [
        (key.replace('\n', "").as_bytes(), "missing line breaks"),
        (key.replace('\n', " ").as_bytes(), "missing line breaks"),
        (key.replace('\n', "\n ").as_bytes(), "indented"),
        (key.replace('\n', "\\n").as_bytes(), "literal \\n"),
        (&key.as_bytes()[..key.len() - 30], "is incomplete"),
        (key.replace("\nM", "\n?M").as_bytes(), "malformed"),
        (
            key.replace("PRIVATE", "ENCRYPTED PRIVATE").as_bytes(),
            "openssl pkey",
        ),
        (&[0x30, 0x82, 1, 1, 2, 1, 0, 0x30], "-inform der"),
        (&[0x30, 0x82, 1, 1, 2, 1, 3, 0x30], "openssl pkcs12"),
        (b"", "no PEM-encoded private key"),
        (certificate.as_bytes(), "no PEM-encoded private key"),
    ] {
        let text = refusal_to_open(&good.cert_file, &file(contents), &Clients::Anyone).to_string();
        assert!(
            text.contains("made-by-hand.key") && text.contains(trouble),
            "{trouble}: {text}"
        );
        assert!(!text.contains(&body(&key)[..12]), "{text}");
    }
}
