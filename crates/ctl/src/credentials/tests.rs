use super::*;
use crate::endpoint::TlsFlags;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const GOLDEN: &str = include_str!("../../tests/golden/credentials-1.conf");
const FILES: [&str; 4] = ["ca.pem", "client.pem", "client-key.pem", FILE_NAME];

fn issue(secret: &ClusterSecret, user: &str) -> Credentials {
    Credentials {
        endpoints: vec!["https://127.0.0.1:1".to_owned()],
        pem: secret.issue_client(user, Duration::from_secs(3600)).unwrap().0,
    }
}

#[test]
fn format_1_round_trips_also_from_windows_text() {
    for text in [
        GOLDEN.to_owned(),
        format!("\u{feff}{}", GOLDEN.replace('\n', "\r\n")),
    ] {
        let parsed = Credentials::parse(text.as_bytes()).unwrap();
        assert_eq!(parsed.endpoints, ["https://127.0.0.1:2379", "https://[::1]:2379"]);
        assert_eq!(parsed.to_text(), GOLDEN);
    }
}

#[test]
fn invalid_files_are_rejected_without_quoting_the_key() {
    let truncated = (0..GOLDEN.len() - 1).map(|length| GOLDEN[..length].to_owned());
    let edited = [
        GOLDEN.replace("= 1", "= 2"),
        GOLDEN.replace("https", "http"),
        GOLDEN.replace("-----BEGIN PRIVATE KEY-----", ""),
        GOLDEN.repeat(2),
    ];
    for text in truncated.chain(edited) {
        let error = Credentials::parse(text.as_bytes()).unwrap_err();
        assert!(!format!("{error:#}").contains("a2V5"));
    }
}

#[test]
fn a_running_client_follows_its_credentials_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = &directory.path().join("admin");
    let secret = ClusterSecret::generate().unwrap();
    issue(&secret, "first").write_directory(path).unwrap();
    let connector = Source::from(path.as_os_str().to_owned())
        .connector(b"h2")
        .unwrap();
    assert!(!connector.refresh());

    fs::write(path.join(FILE_NAME), "truncated").unwrap();
    assert!(!connector.refresh());

    fs::write(path.join(FILE_NAME), issue(&secret, "second").to_text()).unwrap();
    assert!(connector.refresh());
    assert!(!connector.refresh());
}

#[test]
fn renewal_works_after_a_rotation_and_an_interrupted_write() {
    let directory = tempfile::tempdir().unwrap();
    let path = &directory.path().join("admin");
    let secret = ClusterSecret::generate().unwrap();
    issue(&secret, "root").write_directory(path).unwrap();
    let secret = secret.rotate().unwrap().retire();
    issue(&secret, "root").write_directory(path).unwrap();

    let interrupted = issue(&secret, "root").pem;
    fs::write(path.join("client.pem"), interrupted.certificate).unwrap();
    fs::write(path.join("client-key.pem"), interrupted.key).unwrap();
    let renewed = issue(&secret, "root");
    renewed.write_directory(path).unwrap();

    assert_eq!(Credentials::read(path).unwrap(), renewed);
    for name in FILES {
        assert_eq!(
            fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }
}

#[test]
fn credentials_of_another_user_or_cluster_are_kept() {
    let directory = tempfile::tempdir().unwrap();
    let secret = ClusterSecret::generate().unwrap();
    let admin = issue(&secret, "root");
    admin.write_directory(directory.path()).unwrap();
    for other in [
        issue(&secret, "admin"),
        issue(&ClusterSecret::generate().unwrap(), "root"),
    ] {
        assert!(other.write_directory(directory.path()).is_err());
        assert_eq!(Credentials::read(directory.path()).unwrap(), admin);
    }
}

#[test]
fn unrelated_files_are_kept() {
    let credentials = issue(&ClusterSecret::generate().unwrap(), "app");
    for name in FILES {
        let empty = tempfile::tempdir().unwrap();
        let used = tempfile::tempdir().unwrap();
        credentials.write_directory(used.path()).unwrap();
        for path in [empty.path(), used.path()] {
            fs::write(path.join(name), "unrelated").unwrap();
            let error = credentials.write_directory(path).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
            assert_eq!(fs::read_to_string(path.join(name)).unwrap(), "unrelated");
        }
    }
}

#[test]
fn expired_credentials_name_the_command_that_renews_them() {
    let source = Source::loaded(
        Path::new("app"),
        issue(&ClusterSecret::generate().unwrap(), "app"),
    );
    source.check_expiry(unix_now()).unwrap();
    let error = source.check_expiry(unix_now() + 7200).unwrap_err();
    assert!(error.to_string().contains("quorate credentials issue app"));
}

#[test]
fn endpoints_can_be_overridden_but_certificates_cannot() {
    let credentials = issue(&ClusterSecret::generate().unwrap(), "app");
    let mut flags = TlsFlags::default();
    assert_eq!(flags.endpoints(&[]), ["127.0.0.1:2379"]);

    flags.credentials = Some(Source::loaded(Path::new("app"), credentials));
    assert_eq!(flags.endpoints(&[]), ["https://127.0.0.1:1"]);
    assert_eq!(
        flags.endpoints(&["127.0.0.1:2379".to_owned()]),
        ["127.0.0.1:2379"]
    );
    assert!(flags.settings().unwrap().is_default);

    flags.cert = Some("root.pem".into());
    assert!(
        flags
            .settings()
            .err()
            .unwrap()
            .to_string()
            .contains("cannot be combined")
    );
}

#[test]
fn hand_edited_files_are_read_as_meant() {
    let blocks = &GOLDEN[GOLDEN.find("-----BEGIN").unwrap()..];
    let urls = ["https://127.0.0.2:2379", "https://127.0.0.3:2379"];
    for (name, count) in [("quoted", 1), ("comments", 1), ("two-lines", 2)] {
        let head = fs::read_to_string(format!("tests/edited/credentials-{name}.head")).unwrap();
        let parsed = Credentials::parse((head + blocks).as_bytes()).unwrap();
        assert_eq!(parsed.endpoints, urls[..count], "{name}");
    }
    let error = Credentials::parse(GOLDEN.replace("endpoints =", "endpoint =").as_bytes()).unwrap_err();
    assert!(format!("{error:#}").starts_with("line 3: unknown setting"));
}
