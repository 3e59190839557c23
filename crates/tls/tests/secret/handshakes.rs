//! Which certificates each port accepts.

use quorate_tls::{KeyPairFiles, PEER_NAME, Trust, starts_with_tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

/// A client that does not verify the server, so that any rejection is the acceptor's.
fn trusting_client(credentials: &PemCredentials) -> Connector {
    let directory = TempDir::new().unwrap();
    let pair = KeyPairFiles {
        cert_file: directory.path().join("client.pem"),
        key_file: directory.path().join("client-key.pem"),
    };
    fs::write(&pair.cert_file, &credentials.certificate).unwrap();
    fs::write(&pair.key_file, &credentials.key).unwrap();
    Connector::open(Some(pair), &Trust::Anyone, &[]).unwrap()
}

#[tokio::test]
async fn peers_and_operators_connect_only_if_their_stages_share_a_generation() {
    let stages = stages();
    let members = stages.each_ref().map(Member::new);
    let compatible = [0..=1, 0..=3, 1..=3, 1..=4, 3..=4];
    for (from, secret) in stages.iter().enumerate() {
        let operator = client(&secret.issue_operator().unwrap());
        for (to, member) in members.iter().enumerate() {
            let expected = compatible[from].contains(&to);
            let peer = handshake(&members[from].dialer, "any host", &member.peer_port).await;
            assert_eq!(peer.is_ok(), expected, "peer {from} to {to}: {peer:?}");
            let result = handshake(&operator, HOST, &member.client_port).await;
            assert_eq!(result.is_ok(), expected, "operator {from} to {to}: {result:?}");
        }
    }
}

#[tokio::test]
async fn client_credentials_work_while_their_generation_is_trusted() {
    let stages = stages();
    let members = stages.each_ref().map(Member::new);
    let compatible = [0..=1, 1..=3, 1..=3, 3..=4, 3..=4];
    for (from, secret) in stages.iter().enumerate() {
        let connector = client(&credentials(secret));
        for (to, member) in members.iter().enumerate() {
            let result = handshake(&connector, HOST, &member.client_port).await;
            assert_eq!(
                result.is_ok(),
                compatible[from].contains(&to),
                "{from} to {to}: {result:?}"
            );
        }
    }
}

#[tokio::test]
async fn foreign_retired_and_diverged_secrets_are_rejected_by_name() {
    let [first, _, second, ..] = stages();
    let member = Member::new(&second);
    for (secret, expected) in [
        (ClusterSecret::generate().unwrap(), "another cluster"),
        (first.rotate().unwrap(), "rotated separately"),
        (first, "retired"),
    ] {
        let other = Member::new(&secret);
        assert_fails(handshake(&other.dialer, HOST, &member.peer_port).await, expected);
        assert_fails(handshake(&member.dialer, HOST, &other.peer_port).await, expected);
        let operator = trusting_client(&secret.issue_operator().unwrap());
        assert_fails(handshake(&operator, HOST, &member.client_port).await, expected);
    }
}

#[tokio::test]
async fn client_and_server_certificates_cannot_act_as_peers() {
    for secret in &stages()[..2] {
        let member = Member::new(secret);
        let connector = trusting_client(&secret.issue_client(PEER_NAME, YEAR).unwrap().0);
        handshake(&connector, HOST, &member.client_port).await.unwrap();
        assert_fails(
            handshake(&connector, HOST, &member.peer_port).await,
            "not valid on this port",
        );

        let hosts = [PEER_NAME.to_owned()];
        let server = Acceptor::for_clients(&member.file, &hosts, Policy::default(), &[]).unwrap();
        assert_fails(
            handshake(&member.dialer, HOST, &server).await,
            "not valid on this port",
        );
    }
}

#[tokio::test]
async fn both_ports_require_a_certificate() {
    let member = Member::new(&ClusterSecret::generate().unwrap());
    let anonymous = Connector::open(None, &Trust::Anyone, &[]).unwrap();
    for port in [&member.peer_port, &member.client_port] {
        assert_fails(handshake(&anonymous, HOST, port).await, "did not present");
    }
}

#[tokio::test]
async fn server_certificate_covers_only_its_hosts_and_loopback() {
    let secret = ClusterSecret::generate().unwrap();
    let member = Member::new(&secret);
    let connector = client(&credentials(&secret));
    for host in [HOST, "2001:db8::1", "localhost", "127.0.0.1", "::1"] {
        handshake(&connector, host, &member.client_port).await.unwrap();
    }
    let error = handshake(&connector, "other.example", &member.client_port)
        .await
        .unwrap_err();
    assert!(matches!(error, HandshakeError::Certificate(_)), "{error}");
    assert!(!error.suggests_plaintext());
}

#[tokio::test]
async fn tls_is_detected_without_consuming_the_handshake() {
    let member = Member::new(&ClusterSecret::generate().unwrap());
    let (dialed, accepted) = socket_pair().await;
    let accepting = async {
        assert!(starts_with_tls(&accepted, TIMEOUT).await.unwrap());
        member.peer_port.accept(accepted, TIMEOUT).await
    };
    tokio::try_join!(member.dialer.connect(HOST, dialed, TIMEOUT), accepting).unwrap();
}

#[tokio::test]
async fn detection_distinguishes_idle_plaintext_and_closed_connections() {
    let (mut dialed, mut accepted) = socket_pair().await;
    assert_fails(starts_with_tls(&accepted, Duration::ZERO).await, "timed out");
    dialed.write_all(b"G").await.unwrap();
    assert!(!starts_with_tls(&accepted, TIMEOUT).await.unwrap());
    assert_eq!(accepted.read_u8().await.unwrap(), b'G');
    drop(dialed);
    assert_fails(starts_with_tls(&accepted, TIMEOUT).await, "closed");
}

#[tokio::test]
async fn listener_that_hangs_up_suggests_plaintext() {
    let member = Member::new(&ClusterSecret::generate().unwrap());
    let (dialed, mut accepted) = socket_pair().await;
    let listener = tokio::spawn(async move { accepted.read_u8().await.unwrap() });
    let error = member.dialer.connect(HOST, dialed, TIMEOUT).await.unwrap_err();
    assert!(error.suggests_plaintext(), "{error}");
    listener.await.unwrap();
}
