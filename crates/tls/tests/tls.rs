//! Handshakes over real TCP with certificates of all kinds, and files that change.

use std::fs;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tls::testing::{Authority, Leaf};
use quorate_tls::{
    Acceptor, Allowed, Clients, Connector, HandshakeError, KeyPairFiles, Policy, Protocol, Stream, TlsError,
    Trust, Version, self_signed,
};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A trusted authority, an untrusted one, and a directory for their certificates.
struct World {
    ours: Authority,
    theirs: Authority,
    directory: TempDir,
}

impl World {
    fn new() -> World {
        World {
            ours: Authority::new("ours"),
            theirs: Authority::new("theirs"),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn issue(&self, name: &str, leaf: &Leaf) -> KeyPairFiles {
        self.ours.issue(self.directory.path(), name, leaf)
    }

    fn trust(&self) -> Trust {
        Trust::CertifiedBy(self.ours.write(self.directory.path(), "ca"))
    }

    /// An acceptor that requires certificates from our authority.
    fn acceptor(&self) -> Acceptor {
        self.acceptor_with(&Leaf::for_hosts(["127.0.0.1"]))
    }

    fn acceptor_with(&self, leaf: &Leaf) -> Acceptor {
        let clients = Clients::CertifiedBy(self.ours.write(self.directory.path(), "ca"));
        Acceptor::open(self.issue("server", leaf), &clients, &[]).unwrap()
    }

    fn connector(&self, leaf: &Leaf) -> Connector {
        Connector::open(Some(self.issue("client", leaf)), &self.trust(), &[]).unwrap()
    }

    /// An acceptor with these terms that trusts our authority.
    fn acceptor_on(&self, terms: Policy) -> Acceptor {
        let clients = Clients::CertifiedBy(self.ours.write(self.directory.path(), "ca"));
        let pair = self.issue("server", &Leaf::for_hosts(["127.0.0.1"]).numbered(1));
        Acceptor::open_with(pair, &clients, terms, &[]).unwrap()
    }

    fn connector_on(&self, terms: Policy) -> Connector {
        let pair = self.issue("client", &Leaf::named("alice"));
        Connector::open_with(Some(pair), &self.trust(), terms, &[]).unwrap()
    }
}

#[track_caller]
pub(crate) fn assert_says(error: impl std::fmt::Display, words: &str) {
    assert!(error.to_string().contains(words), "{error}");
}

/// The results of both ends of a connection on which the dialer speaks first.
pub(crate) struct Met {
    pub(crate) accepted: Result<Stream, HandshakeError>,
    pub(crate) dialed: Result<String, String>,
}

/// Both ends of a new TCP connection: the accepted one, and the dialed one.
async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (listener.accept().await.unwrap().0, dialed)
}

pub(crate) async fn meet(acceptor: &Acceptor, connector: &Connector) -> Met {
    let (accepted, dialed) = sockets().await;
    let accept = async {
        let mut stream = acceptor.accept(accepted, TIMEOUT).await?;
        let mut heard = [0; 5];
        stream.read_exact(&mut heard).await?;
        stream.write_all(&heard).await?;
        stream.flush().await?;
        Ok(stream)
    };
    let dial = async {
        let connected = connector.connect("127.0.0.1", dialed, TIMEOUT).await;
        let mut stream = connected.map_err(|error| error.to_string())?;
        let mut said = [0; 5];
        let exchange = async {
            stream.write_all(b"hello").await?;
            stream.flush().await?;
            stream.read_exact(&mut said).await
        };
        match exchange.await {
            Ok(_) => Ok(String::from_utf8(said.to_vec()).unwrap()),
            Err(error) => {
                Err(HandshakeError::found_in(&error).map_or_else(|| error.to_string(), |e| e.to_string()))
            }
        }
    };
    let (accepted, dialed) = tokio::join!(accept, dial);
    Met { accepted, dialed }
}

#[tokio::test]
async fn a_connection_that_ends_without_a_farewell_is_reported_in_plain_words() {
    let world = World::new();
    let (acceptor, connector) = (world.acceptor(), world.connector(&Leaf::for_hosts(["127.0.0.1"])));
    let met = meet(&acceptor, &connector).await;
    // The dialer has dropped its stream.
    let error = met.accepted.unwrap().read_u8().await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
    assert_eq!(error.to_string(), "the remote host closed the connection");
}

#[test]
fn a_file_says_for_which_hosts_its_certificate_is() {
    let world = World::new();
    let pair = world.issue("server", &Leaf::for_hosts(["a.example", "10.0.0.1"]));
    assert!(pair.is_for("a.example").unwrap() && pair.is_for("10.0.0.1").unwrap());
    assert!(!pair.is_for("b.example").unwrap());
    let cert_file = world.directory.path().join("missing.pem");
    assert!(KeyPairFiles { cert_file, ..pair }.is_for("a.example").is_err());
}

#[tokio::test]
async fn each_end_knows_the_other_by_its_certificate() {
    let world = World::new();
    let client = Leaf::for_hosts(["a.example", "10.0.0.1"]).and_named("alice");
    let met = meet(&world.acceptor(), &world.connector(&client)).await;
    assert_eq!(met.dialed.unwrap(), "hello");
    let certificate = met.accepted.unwrap().peer_certificate().unwrap();
    assert_eq!(certificate.common_name().as_deref(), Some("alice"));
    assert!(certificate.is_for("a.example") && certificate.is_for("10.0.0.1"));
    for other in ["b.example", "10.0.0.2", "", "alice", "a.example.", "*"] {
        assert_eq!(certificate.is_for(other), other == "a.example.", "{other:?}");
    }
}

#[tokio::test]
async fn a_name_that_is_missing_or_not_alone_is_none() {
    let world = World::new();
    let acceptor = world.acceptor();
    for leaf in [
        Leaf::default(),
        Leaf::named(""),
        Leaf::named("alice").and_named("root"),
    ] {
        let met = meet(&acceptor, &world.connector(&leaf)).await;
        let certificate = met.accepted.unwrap().peer_certificate().unwrap();
        assert_eq!(certificate.common_name(), None, "{leaf:?}");
    }
}

#[tokio::test]
async fn whoever_has_no_good_certificate_is_refused_and_told_so() {
    let world = World::new();
    let acceptor = world.acceptor();
    let stranger = world
        .theirs
        .issue(world.directory.path(), "stranger", &Leaf::named("alice"));
    let stranger = Connector::open(Some(stranger), &world.trust(), &[]).unwrap();
    let nobody = Connector::open(None, &world.trust(), &[]).unwrap();
    let expired = world.connector(&Leaf::named("alice").expired());
    let cases = [
        (stranger, "not signed by a trusted CA", "rejected"),
        (nobody, "did not present a TLS certificate", "CertificateRequired"),
        (expired, "the certificate has expired", "CertificateExpired"),
    ];
    for (connector, here, there) in cases {
        let met = meet(&acceptor, &connector).await;
        assert_says(met.accepted.expect_err(here), here);
        let error = met.dialed.expect_err(there);
        assert!(error.contains("rejected") && error.contains(there), "{error}");
    }
}

#[tokio::test]
async fn a_listener_that_is_not_who_was_dialed_is_left() {
    let world = World::new();
    let cases = [
        (Leaf::for_hosts(["127.0.0.2", "localhost"]), "not valid for"),
        (
            Leaf::for_hosts(["127.0.0.1"]).expired(),
            "the certificate has expired",
        ),
    ];
    for (leaf, why) in cases {
        let met = meet(&world.acceptor_with(&leaf), &world.connector(&Leaf::default())).await;
        assert_says(met.dialed.expect_err(why), why);
        let error = met.accepted.expect_err("the dialer went away");
        assert_says(error, "rejected the TLS handshake");
    }
    let distrustful = Trust::CertifiedBy(world.theirs.write(world.directory.path(), "other-ca"));
    let pair = world.issue("client", &Leaf::default());
    let met = meet(
        &world.acceptor(),
        &Connector::open(Some(pair.clone()), &distrustful, &[]).unwrap(),
    )
    .await;
    assert!(met.dialed.unwrap_err().contains("not signed by a trusted CA"));
    let trustful = Connector::open(Some(pair), &Trust::Anyone, &[]).unwrap();
    assert!(meet(&world.acceptor(), &trustful).await.dialed.is_ok());
}

#[tokio::test]
async fn who_says_nothing_or_no_tls_is_not_waited_for() {
    let acceptor = World::new().acceptor();
    let said: [(&[u8], &str); 3] = [
        (b"", "handshake timed out"),
        (b"GET / HTTP/1.1\r\n\r\n", "sent non-TLS data"),
        // The beginning of a record, without the rest.
        (&[22, 3, 1, 2, 0, 1], "handshake timed out"),
    ];
    for (bytes, expected) in said {
        let (stream, mut client) = sockets().await;
        client.write_all(bytes).await.unwrap();
        let error = acceptor
            .accept(stream, Duration::from_millis(200))
            .await
            .unwrap_err();
        assert_says(error, expected);
        let mut rest = Vec::new();
        // Closed, by whatever means.
        let _ = client.read_to_end(&mut rest).await;
    }
}

#[tokio::test]
async fn a_connector_reloads_its_ca_bundle_without_being_asked() {
    let world = World::new();
    let acceptor = world.acceptor();
    let bundle = world.theirs.write(world.directory.path(), "bundle");
    let pair = world.issue("client", &Leaf::named("alice"));
    let connector = Connector::open(Some(pair), &Trust::CertifiedBy(bundle), &[]).unwrap();
    assert!(meet(&acceptor, &connector).await.accepted.is_err());

    world.ours.write(world.directory.path(), "bundle");
    assert!(meet(&acceptor, &connector).await.accepted.is_ok());
}

#[tokio::test]
async fn a_connector_reads_a_pipe_only_once() {
    let world = World::new();
    let acceptor = world.acceptor();
    let mut pair = world.issue("client", &Leaf::named("alice"));
    let (reader, mut writer) = std::io::pipe().unwrap();
    std::io::copy(&mut fs::File::open(&pair.key_file).unwrap(), &mut writer).unwrap();
    drop(writer);
    pair.key_file = format!("/dev/fd/{}", reader.as_raw_fd()).into();
    let connector = Connector::open(Some(pair), &world.trust(), &[]).unwrap();

    // A problem would be reported at the second attempt to read it.
    for _ in 0..2 {
        assert!(meet(&acceptor, &connector).await.accepted.is_ok());
    }
    assert_eq!(connector.file_problem(), None);
}

#[tokio::test]
async fn new_files_count_and_bad_ones_do_not() {
    let world = World::new();
    let acceptor = world.acceptor();
    let connector = world.connector(&Leaf::named("old"));
    let name = async || {
        let met = meet(&acceptor, &connector).await;
        let accepted = met.accepted.map_err(|error| error.to_string())?;
        Ok::<_, String>(accepted.peer_certificate().unwrap().common_name().unwrap())
    };
    let refresh = || {
        acceptor.refresh();
        connector.refresh();
    };
    assert_eq!(name().await.unwrap(), "old");
    let pair = world.issue("client", &Leaf::named("new"));
    assert_eq!(name().await.unwrap(), "new");

    let key = fs::read(&pair.key_file).unwrap();
    world.issue("client", &Leaf::named("newest"));
    let newest = fs::read(&pair.key_file).unwrap();
    fs::write(&pair.key_file, key).unwrap();
    refresh();
    assert_eq!(name().await.unwrap(), "new", "the key is not the certificate's");
    fs::write(&pair.key_file, newest).unwrap();
    refresh();
    assert_eq!(name().await.unwrap(), "newest", "the key came later");

    fs::remove_file(&pair.cert_file).unwrap();
    fs::write(world.directory.path().join("ca.pem"), "nothing").unwrap();
    refresh();
    refresh();
    assert_eq!(name().await.unwrap(), "newest");

    // The acceptor now trusts only another authority.
    let ca = world.theirs.write(world.directory.path(), "ca");
    acceptor.refresh();
    assert!(name().await.unwrap_err().contains("not signed by a trusted CA"));
    world.ours.write(world.directory.path(), "ca");
    acceptor.refresh();
    assert_eq!(name().await.unwrap(), "newest", "{}", ca.display());
}

/// The error when a listener is opened with this pair.
pub(crate) fn refusal_to_open(cert_file: &Path, key_file: &Path, clients: &Clients) -> TlsError {
    let pair = KeyPairFiles {
        cert_file: cert_file.to_owned(),
        key_file: key_file.to_owned(),
    };
    Acceptor::open(pair, clients, &[]).err().expect("it is refused")
}

#[test]
fn what_is_wrong_with_a_file_names_it() {
    let world = World::new();
    let directory = world.directory.path();
    let good = world.issue("good", &Leaf::default());
    let other = world.issue("other", &Leaf::default());
    let empty = directory.join("empty.pem");
    fs::write(&empty, "").unwrap();
    let broken = directory.join("broken.pem");
    fs::write(
        &broken,
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    )
    .unwrap();
    // Returns the error, whose text must name all these files.
    let error = |cert: &Path, key: &Path, clients: &Clients, names: &[&str]| {
        let error = refusal_to_open(cert, key, clients);
        let text = error.to_string();
        assert!(names.iter().all(|name| text.contains(name)), "{names:?}: {text}");
        error
    };
    let (cert, key) = (good.cert_file.as_path(), good.key_file.as_path());
    let missing = directory.join("missing.pem");
    let anyone = Clients::Anyone;
    let kind = error(&missing, key, &anyone, &["missing.pem"]);
    assert!(matches!(kind, TlsError::Read { .. }), "{kind}");
    let kind = error(&empty, key, &anyone, &["empty.pem"]);
    assert!(matches!(kind, TlsError::NoCertificate(_)), "{kind}");
    let kind = error(cert, cert, &anyone, &["good.pem"]);
    assert!(matches!(kind, TlsError::NoKey(_)), "{kind}");
    let kind = error(&broken, key, &anyone, &["broken.pem"]);
    assert!(matches!(kind, TlsError::Malformed { .. }), "{kind}");
    let kind = error(cert, &other.key_file, &anyone, &["other-key.pem", "good.pem"]);
    assert!(matches!(kind, TlsError::Mismatch { .. }), "{kind}");
    let kind = error(cert, key, &Clients::CertifiedBy(broken.clone()), &["broken.pem"]);
    assert!(matches!(kind, TlsError::Malformed { .. }), "{kind}");
    let by_a_key = Clients::CertifiedBy(key.to_owned());
    let kind = error(cert, key, &by_a_key, &["good-key.pem"]);
    assert!(matches!(kind, TlsError::NoCertificate(_)), "{kind}");
}

#[tokio::test]
async fn a_self_signed_pair_is_kept_secret_and_used_again() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("tls");
    let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
    let pair = self_signed(&directory, "client", &hosts).unwrap();
    let mode = |file: &Path| fs::metadata(file).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&pair.key_file), mode(&directory)), (0o600, 0o700));
    let key = fs::read(&pair.key_file).unwrap();
    assert_eq!(self_signed(&directory, "client", &hosts[..1]).unwrap(), pair);
    assert_eq!(fs::read(&pair.key_file).unwrap(), key);

    // It is its own authority for those who are given it.
    let acceptor = Acceptor::open(pair.clone(), &Clients::Anyone, &[]).unwrap();
    let trust = Trust::CertifiedBy(pair.cert_file.clone());
    let connector = Connector::open(None, &trust, &[]).unwrap();
    assert!(meet(&acceptor, &connector).await.dialed.is_ok());

    let more = ["10.1.1.1".to_owned()];
    self_signed(&directory, "client", &more).unwrap();
    assert_ne!(fs::read(&pair.key_file).unwrap(), key, "it was not for that host");
    assert_eq!(mode(&pair.key_file), 0o600);
}

pub(crate) fn revoking(revoked_file: PathBuf) -> Policy {
    Policy {
        revoked_file: Some(revoked_file),
        ..Policy::default()
    }
}

#[tokio::test]
async fn whoever_was_revoked_is_refused_at_either_end_and_lists_are_read_again() {
    let world = World::new();
    let path = world.directory.path();
    let acceptor = world.acceptor_on(revoking(world.ours.revoke(path, "revoked", &[7])));
    let met = meet(&acceptor, &world.connector(&Leaf::named("alice").numbered(7))).await;
    assert_says(met.accepted.unwrap_err(), "has been revoked");
    assert_says(met.dialed.unwrap_err(), "CertificateRevoked");
    let eight = world.connector(&Leaf::named("alice").numbered(8));
    assert!(meet(&acceptor, &eight).await.accepted.is_ok());

    // From now on it is number 8.
    world.ours.revoke(path, "revoked", &[8]);
    acceptor.refresh();
    assert!(meet(&acceptor, &eight).await.accepted.is_err());

    // The one that listens is number 1.
    let dialer = world.connector_on(revoking(world.ours.revoke(path, "servers", &[1])));
    let met = meet(&world.acceptor_on(Policy::default()), &dialer).await;
    assert_says(met.dialed.unwrap_err(), "has been revoked");

    // An authority without a list revokes nothing.
    let other = world.acceptor_on(revoking(world.theirs.revoke(path, "others", &[7])));
    let seven = world.connector(&Leaf::named("alice").numbered(7));
    assert!(meet(&other, &seven).await.accepted.is_ok());
}

#[tokio::test]
async fn what_was_shown_is_looked_at_again_by_what_counts_now() {
    let world = World::new();
    let path = world.directory.path();
    let acceptor = world.acceptor_on(revoking(world.ours.revoke(path, "clients", &[9])));
    let pair = world.issue("client", &Leaf::named("alice").numbered(2));
    let terms = revoking(world.ours.revoke(path, "servers", &[9]));
    let connector = Connector::open_with(Some(pair), &world.trust(), terms, &[]).unwrap();
    let (accepted, socket) = sockets().await;
    let (accepted, dialed) = tokio::join!(
        acceptor.accept(accepted, TIMEOUT),
        connector.connect("127.0.0.1", socket, TIMEOUT),
    );
    let shown = |stream: Result<Stream, HandshakeError>| stream.unwrap().shown_chain().unwrap();
    let (dialer, listener) = (shown(accepted), shown(dialed));
    assert!(acceptor.recheck(&dialer).is_ok() && !acceptor.has_revoked(&dialer));
    assert!(connector.recheck("127.0.0.1", &listener).is_ok());

    world.ours.revoke(path, "clients", &[2]);
    world.ours.revoke(path, "servers", &[1]);
    assert!(acceptor.refresh() && connector.refresh());
    for error in [
        acceptor.recheck(&dialer),
        connector.recheck("127.0.0.1", &listener),
    ] {
        assert_says(error.unwrap_err(), "has been revoked");
    }
    assert!(acceptor.has_revoked(&dialer));
}

#[tokio::test]
async fn a_watch_tells_which_change_ends_a_connection() {
    let world = World::new();
    let path = world.directory.path();
    let acceptor = world.acceptor_on(revoking(world.ours.revoke(path, "clients", &[9])));
    let connector = world.connector(&Leaf::named("alice").numbered(2));
    let (accepted, socket) = sockets().await;
    let (accepted, dialed) = tokio::join!(
        acceptor.accept_watched(accepted, TIMEOUT),
        connector.connect_watched("127.0.0.1", socket, TIMEOUT),
    );
    let ((_accepted, client), (_dialed, server)) = (accepted.unwrap(), dialed.unwrap());
    let (mut client, mut server) = (client.unwrap(), server.unwrap());
    assert_eq!(client.certificate().common_name().as_deref(), Some("alice"));
    assert!(client.check().is_ok() && server.check().is_ok());

    world.theirs.write(path, "ca");
    assert!(acceptor.refresh() && connector.refresh());
    for error in [client.lost().await, server.check().unwrap_err()] {
        assert!(error.is_of_unknown_authority(), "{error}");
    }
    assert!(client.check().is_ok(), "each change is reported once");

    world.ours.write(path, "ca");
    assert!(acceptor.refresh());
    let revoked = tokio::spawn(async move { client.revoked().await });
    tokio::task::yield_now().await;
    assert!(!revoked.is_finished());
    world.ours.revoke(path, "clients", &[2]);
    assert!(acceptor.refresh());
    tokio::time::timeout(TIMEOUT, revoked).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_list_in_der_form_is_read_and_what_is_none_is_named() {
    let world = World::new();
    let path = world.directory.path();
    let list = world.ours.revoke(path, "revoked", &[7]);
    let text = fs::read_to_string(&list).unwrap();
    let pem = CertificateRevocationListDer::from_pem_slice(text.as_bytes()).unwrap();
    fs::write(&list, &pem).unwrap();
    let met = meet(
        &world.acceptor_on(revoking(list)),
        &world.connector(&Leaf::named("alice").numbered(7)),
    )
    .await;
    assert!(met.accepted.is_err());

    let clients = Clients::CertifiedBy(world.ours.write(path, "ca"));
    for (name, contents) in [("empty.pem", ""), ("cut.pem", "0 but no DER")] {
        let file = path.join(name);
        fs::write(&file, contents).unwrap();
        let pair = world.issue("server", &Leaf::for_hosts(["127.0.0.1"]));
        let opened = Acceptor::open_with(pair, &clients, revoking(file), &[]);
        assert_says(opened.err().expect(name), name);
    }
}

#[tokio::test]
async fn only_allowed_names_and_hosts_are_let_in() {
    let world = World::new();
    let allowing = |allowed| Policy {
        allowed,
        ..Policy::default()
    };
    let names = Allowed::CommonNames(["alice".to_owned()].into());
    let hosts = Allowed::Hosts(["a.example".to_owned()].into());
    for (allowed, good, bad) in [
        (names, Leaf::named("alice"), Leaf::named("bob")),
        (hosts, Leaf::for_hosts(["a.example"]), Leaf::named("a.example")),
    ] {
        let acceptor = world.acceptor_on(allowing(allowed));
        assert!(meet(&acceptor, &world.connector(&good)).await.accepted.is_ok());
        let met = meet(&acceptor, &world.connector(&bad)).await;
        assert_says(met.accepted.unwrap_err(), "not in the allowed list");
        assert!(met.dialed.unwrap_err().contains("AccessDenied"));
    }
}

#[tokio::test]
async fn versions_and_suites_are_those_asked_for() {
    let world = World::new();
    let speaking = |min, max, suites: &[&str]| Policy {
        protocol: Protocol {
            min,
            max,
            suites: suites.iter().map(|suite| suite.parse().unwrap()).collect(),
        },
        ..Policy::default()
    };
    let (old, new) = (Version::Tls12, Version::Tls13);
    let aes = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    let chacha = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256";
    for (listening, dialing, meets) in [
        (speaking(new, new, &[]), speaking(old, old, &[]), false),
        (speaking(old, old, &[]), speaking(old, new, &[]), true),
        (speaking(old, old, &[aes]), speaking(old, old, &[chacha]), false),
        (
            speaking(old, old, &[aes]),
            speaking(old, old, &[aes, chacha]),
            true,
        ),
        (speaking(old, new, &[aes]), speaking(old, new, &[chacha]), true),
    ] {
        let what = format!("{listening:?} and {dialing:?}");
        let met = meet(&world.acceptor_on(listening), &world.connector_on(dialing)).await;
        assert_eq!(met.accepted.is_ok(), meets, "{what}");
        assert_eq!(met.dialed.is_ok(), meets, "{what}");
    }
}
