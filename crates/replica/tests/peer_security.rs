//! Peers that share a cluster secret, and clusters that move from plaintext to TLS.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::config::Plaintext;
use quorate::managed::{Managed, Wanted};
use quorate::{ClusterSecret, Config, KeyPairFiles, NodeId, PeerDialer, PeerTls, Typed};
use quorate_tls::{Connector, PEER_NAME, Trust};

use crate::common::line::Line;
use crate::common::{Cluster, Journal, Scratch, TIMEOUT, assert_says, small_snapshots, until};

/// Gives the node its own copy of the cluster's secret. The file `original` never changes.
fn with_secret(config: Config) -> Config {
    let original = config.data_dir.with_file_name("original");
    if !original.exists() {
        ClusterSecret::create(&original).unwrap();
    }
    let copy = secret_file(&config.data_dir);
    if !copy.exists() {
        fs::copy(original, &copy).unwrap();
    }
    config.cluster_secret(copy)
}

fn transitional(config: Config) -> Config {
    with_secret(config).allow_plaintext_peers()
}

fn secret_file(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("secret")
}

fn dialer(secret_file: &Path, plaintext: Plaintext) -> PeerDialer {
    PeerDialer::open(&Some(PeerTls::from_secret(secret_file)).into(), plaintext).unwrap()
}

/// True if node 1 answers an inquiry from `dialer`.
fn is_answered(cluster: &Cluster, dialer: &PeerDialer) -> bool {
    dialer.inquire(&[cluster.address(1)], &cluster.address(1)).is_ok()
}

async fn restart(cluster: &mut Cluster, node: u64, settings: fn(Config) -> Config) {
    cluster.stop_node(node).await;
    cluster.start_from(settings(cluster.config(node)));
}

/// Replaces a node's secret, and waits until the node has loaded it.
async fn install(cluster: &Cluster, node: u64, secret: &ClusterSecret) {
    secret.replace_in(&secret_file(&cluster.data_dir(node))).unwrap();
    until("the node uses the secret", async || {
        cluster.node(node).secret_stage() == Some(secret.stage())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_keeps_the_leader_and_locks_out_the_retired_secret() {
    let cluster = Cluster::start_led(3, with_secret).await;
    let term = cluster.status(1).await.term;
    let original = cluster.data_dir(1).with_file_name("original");
    let old = dialer(&original, Plaintext::Refused);
    let rotating = ClusterSecret::read(&original).unwrap().rotate().unwrap();

    for node in 1..=3 {
        install(&cluster, node, &rotating).await;
        cluster.write(node, node).await;
    }
    assert!(is_answered(&cluster, &old));

    for node in 1..=3 {
        install(&cluster, node, &rotating.retire()).await;
        cluster.write(node, 3 + node).await;
    }
    cluster.all_hold(&[1, 2, 3, 4, 5, 6]).await;
    until("the retired secret is rejected", async || {
        !is_answered(&cluster, &old)
    })
    .await;
    assert!(is_answered(&cluster, &cluster.node(2).peer_dialer()));
    assert_eq!(cluster.status(1).await.term, term);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_port_rejects_a_client_certificate_and_a_missing_certificate() {
    let cluster = Cluster::start_written(1, with_secret).await;
    let secret = ClusterSecret::read(&secret_file(&cluster.data_dir(1))).unwrap();
    let (client, _) = secret.issue_client(PEER_NAME, Duration::from_secs(3600)).unwrap();
    let directory = Scratch::new();
    let pair = KeyPairFiles {
        cert_file: directory.path().join("client.pem"),
        key_file: directory.path().join("client-key.pem"),
    };
    fs::write(&pair.cert_file, &client.certificate).unwrap();
    fs::write(&pair.key_file, &client.key).unwrap();

    for pair in [Some(pair), None] {
        // The dialer trusts any server, so only the node can reject the connection.
        let connector = Connector::open(pair, &Trust::Anyone, &[]).unwrap();
        let socket = Line::dial(&cluster.address(1)).stream;
        let error = match connector.connect_blocking(PEER_NAME, socket) {
            // In TLS 1.3, the rejection can arrive after the dialer has finished its handshake.
            Ok(mut stream) => std::io::Read::read(&mut stream, &mut [0]).unwrap_err().into(),
            Err(error) => error,
        };
        assert_says(error, &["rejected the TLS handshake"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_rolling_restarts_move_a_cluster_to_tls() {
    let mut cluster = Cluster::start_written(3, |config| config).await;
    cluster.all_hold(&[1]).await;
    for node in 1..=3 {
        restart(&mut cluster, node, transitional).await;
        cluster.write(node, 1 + node).await;
        let remaining = Vec::from_iter((node + 1..=3).map(NodeId));
        until("only members without TLS use plaintext", async || {
            cluster.node(1).plaintext_peers() == remaining
        })
        .await;
    }
    assert!(is_answered(&cluster, &PeerDialer::default()));

    for node in 1..=3 {
        restart(&mut cluster, node, with_secret).await;
        cluster.write(node, 4 + node).await;
    }
    cluster.all_hold(&[1, 2, 3, 4, 5, 6, 7]).await;
    assert!(!is_answered(&cluster, &PeerDialer::default()));
}

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_member_receives_a_snapshot_during_the_transition() {
    let mut cluster = Cluster::start_written(3, small_snapshots).await;
    cluster.all_hold(&[1]).await;
    cluster.stop_node(3).await;
    for node in 1..=2 {
        restart(&mut cluster, node, transitional).await;
    }
    cluster.write_all(1, 2..100).await;
    cluster.start_node(3);
    cluster.all_hold(&Vec::from_iter(1..100)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dialer_falls_back_only_if_allowed_and_the_peer_lacks_tls() {
    let mut cluster = Cluster::start_written(1, |config| config).await;
    let foreign = cluster.data_dir(1).with_file_name("foreign");
    ClusterSecret::create(&foreign).unwrap();
    let strict = dialer(&foreign, Plaintext::Refused);
    let lenient = dialer(&foreign, Plaintext::Allowed);
    let addresses = [cluster.address(1)];
    assert!(!is_answered(&cluster, &strict));
    assert!(is_answered(&cluster, &lenient));
    assert_eq!(strict.plaintext_only(&addresses), addresses);

    restart(&mut cluster, 1, transitional).await;
    assert!(is_answered(&cluster, &PeerDialer::default()));
    assert!(!is_answered(&cluster, &lenient), "a certificate error is final");
    assert!(strict.plaintext_only(&addresses).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn managed_members_find_each_other_during_the_transition() {
    let mut cluster = Cluster::prepare(3, 3, |config| config);
    let [a, b, c] = [1, 2, 3].map(|node| cluster.address(node));
    let list = format!("a={a}\nb={b}\nc={c}");
    let start = async |name: &str, config: Config| {
        let managed = Managed::new(name, list.parse().unwrap());
        let started = tokio::time::timeout(TIMEOUT, managed.start(&config, Typed::<Journal>::default));
        started.await.unwrap().unwrap()
    };
    let (a, b, c) = tokio::join!(
        start("a", transitional(cluster.config(1))),
        start("b", cluster.config(2)),
        start("c", cluster.config(3))
    );
    cluster.nodes.extend([(1, a), (2, b), (3, c)]);
    cluster.write(1, 1).await;
    cluster.all_hold(&[1]).await;
}

#[test]
fn combined_pem_file_is_not_mistaken_for_a_secret() {
    let file = Path::new("all.pem");
    let pair = KeyPairFiles {
        cert_file: file.into(),
        key_file: file.into(),
    };
    assert_eq!(PeerTls::mutual(pair, file).secret_file(), None);
    assert_eq!(PeerTls::from_secret(file).secret_file(), Some(file));
}

#[test]
fn file_with_a_secret_needs_an_extractor_and_is_never_quoted() {
    let directory = Scratch::new();
    let file = directory.path().join("cluster.conf");
    let secret = ClusterSecret::generate().unwrap().to_text();
    fs::write(&file, format!("a=127.0.0.1:7100\n{secret}")).unwrap();

    let error = Managed::from_file("a", &file).err().unwrap().to_string();
    assert_says(&error, &["cluster.conf", "contains a cluster secret"]);
    assert!(!secret.lines().any(|line| error.contains(line)));

    let first_line = |text: &str| Ok(text.lines().next().unwrap().parse::<Wanted>().unwrap());
    let managed = Managed::from_file_with("a", &file, first_line).unwrap();
    assert_eq!(managed.wanted().named("a").unwrap().address, "127.0.0.1:7100");
}
