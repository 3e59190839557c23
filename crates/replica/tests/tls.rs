//! Peers with TLS: accepted and refused certificates, their log lines, and certificates that change.

#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

mod common;

use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use common::line::{Line, hello, inquiry};
use common::{Cluster, TIMEOUT, assert_says, count_in_log, logged, small_snapshots, until};
use quorate::config::Plaintext;
use quorate::config::{AllowedPeers, TlsPolicy, TlsProtocol};
use quorate::health::Cause;
use quorate::{Config, InquiryError, KeyPairFiles, NodeId, PeerDialer, PeerTls, StartError};
use quorate_node::codec::Frame;
use quorate_tls::testing::{Authority, Leaf};
use quorate_tls::{Connector, Trust};

static OURS: LazyLock<Authority> = LazyLock::new(|| Authority::new("ours"));
static THEIRS: LazyLock<Authority> = LazyLock::new(|| Authority::new("theirs"));

/// Where a cluster's certificates are, which is beside the nodes' directories.
fn certificates(config: &Config) -> PathBuf {
    config.data_dir.parent().unwrap().to_owned()
}

/// A certificate for the host of all members.
fn for_members() -> Leaf {
    Leaf::for_hosts(["127.0.0.1"])
}

/// The node's certificate; issued unless a test has put one there.
fn pair(config: &Config) -> KeyPairFiles {
    let (directory, name) = (certificates(config), format!("node{}", config.node.0));
    let pair = KeyPairFiles {
        cert_file: directory.join(format!("{name}.pem")),
        key_file: directory.join(format!("{name}-key.pem")),
    };
    if pair.cert_file.exists() {
        pair
    } else {
        OURS.issue(&directory, &name, &for_members().and_named("peer"))
    }
}

fn authority_file(config: &Config) -> PathBuf {
    let file = certificates(config).join("ca.pem");
    match file.exists() {
        true => file,
        false => OURS.write(&certificates(config), "ca"),
    }
}

fn mutual(config: Config) -> Config {
    let tls = PeerTls::mutual(pair(&config), authority_file(&config));
    config.tls(tls)
}

/// A node with this certificate, and a list of those that were revoked.
fn knowing_revoked(config: Config, leaf: &Leaf, revoked_file: Option<PathBuf>) -> Config {
    let name = format!("node{}", config.node.0);
    let tls = PeerTls::Mutual {
        pair: OURS.issue(&certificates(&config), &name, leaf),
        trusted_ca_file: authority_file(&config),
        allowed: AllowedPeers::MemberHost,
        terms: TlsPolicy {
            revoked_file,
            ..TlsPolicy::default()
        },
    };
    config.tls(tls)
}

fn allowing(config: Config, allowed: AllowedPeers) -> Config {
    let tls = PeerTls::Mutual {
        pair: pair(&config),
        trusted_ca_file: authority_file(&config),
        allowed,
        terms: TlsPolicy::default(),
    };
    config.tls(tls)
}

/// The reason why node 1 refuses this frame from a client that speaks TLS, with such a certificate.
fn refusal(cluster: &Cluster, leaf: &Leaf, frame: &Frame) -> String {
    let directory = tempfile::tempdir().unwrap();
    let pair = OURS.issue(directory.path(), "hostile", leaf);
    let trust = Trust::CertifiedBy(OURS.write(directory.path(), "ca"));
    let connector = Connector::open(Some(pair), &trust, &[]).unwrap();
    let stream = connector.connect_blocking("127.0.0.1", Line::dial(&cluster.address(1)).stream);
    Line::over(stream.unwrap()).refusal_of(frame)
}

/// True if a node knows a leader.
async fn takes_part(cluster: &Cluster, node: u64) -> bool {
    cluster.status(node).await.leader.is_some()
}

/// Changes TLS files, and waits until these nodes have reloaded them for incoming and for outgoing connections.
async fn reload(directory: &Path, nodes: &[u64], change: impl FnOnce()) {
    let reloads = |node: u64| {
        let certificate = directory.join(format!("node{node}.pem")).display().to_string();
        count_in_log(&["reloaded TLS certificates", &certificate])
    };
    let before = Vec::from_iter(nodes.iter().map(|&node| (node, reloads(node))));
    change();
    for (node, count) in before {
        until("the node has reloaded its files", async || {
            reloads(node) >= count + 2
        })
        .await;
    }
}

/// Waits until a node has logged that a connection to it was closed for this reason.
async fn logged_as_closed(reason: &str) {
    logged(&["closed incoming peer connection", reason]).await;
}

/// Waits until a node has logged that it cannot connect to this one for this reason.
async fn logged_as_unreached(cluster: &Cluster, node: u64, reason: &str) {
    logged(&["failed to connect to peer", &cluster.address(node), reason]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_works_and_a_node_that_was_away_catches_up_by_a_snapshot() {
    let mut cluster = Cluster::start_with(3, |config| small_snapshots(mutual(config)));
    cluster.write(1, 0).await;
    cluster.stop_node(3).await;
    cluster.write_all(1, 1..100).await;
    cluster.start_node(3);
    cluster.all_hold(&Vec::from_iter(0..100)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_speaks_for_the_member_at_its_host_only() {
    let cluster = Cluster::start_written(3, mutual).await;
    cluster.all_have_met().await;
    let hello = Frame::Hello(hello());
    // It is by the right authority, for another host.
    let other = refusal(&cluster, &Leaf::for_hosts(["127.0.0.9"]), &hello);
    assert_says(
        &other,
        &["not valid for 127.0.0.1, the host of member 0000000000000002"],
    );
    let nobody = refusal(&cluster, &Leaf::named("127.0.0.1"), &hello);
    assert!(nobody.contains("not valid for 127.0.0.1"), "{nobody}");
    // The host is right, so the refusal is for a reason that is checked later.
    let right = refusal(&cluster, &for_members(), &hello);
    assert!(right.contains("data directory"), "{right}");
}

/// A removed node has no address in the configuration, so no certificate fits. It must still learn that it was
/// removed.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_removed_while_it_was_down_is_told_so() {
    let mut cluster = Cluster::start_with(3, mutual);
    cluster.write(3, 1).await;
    cluster.all_hold(&[1]).await;
    cluster.all_have_met().await;
    cluster.stop_node(3).await;
    cluster.node(1).remove(NodeId(3)).await.unwrap();
    cluster.start_node(3);
    let ended = tokio::time::timeout(TIMEOUT, cluster.node(3).closed()).await;
    let stopped = ended.expect("it dials on, although it was removed");
    assert_says(stopped, &["removed from the cluster"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_names_or_hosts_says_who_is_a_peer() {
    let names = |config| allowing(config, AllowedPeers::CommonNames(["peer".to_owned()].into()));
    let hosts = |config| allowing(config, AllowedPeers::Hosts(["127.0.0.1".to_owned()].into()));
    let client = Leaf::for_hosts(["127.0.0.8"]).and_named("client");
    for (settings, why) in [
        (
            names as fn(Config) -> Config,
            "certificate common name \"client\"",
        ),
        (hosts, "not valid for any of the allowed hosts"),
    ] {
        let cluster = Cluster::start_written(3, settings).await;
        cluster.all_hold(&[1]).await;
        for frame in [&Frame::Hello(hello()), &inquiry()] {
            let refused = refusal(&cluster, &client, frame);
            assert!(refused.contains(why), "{refused}");
        }
    }
    let cluster = Cluster::start_with(3, names);
    // Otherwise node 1 would take the first directory that it is shown for that of node 2.
    cluster.all_have_met().await;
    let elsewhere = Leaf::for_hosts(["127.0.0.8"]).and_named("peer");
    let allowed = refusal(&cluster, &elsewhere, &Frame::Hello(hello()));
    assert!(!allowed.contains("certificate"), "{allowed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_another_authority_is_left_out_until_the_files_say_otherwise() {
    let mut cluster = Cluster::start_written(3, mutual).await;
    cluster.all_hold(&[1]).await;
    cluster.stop_node(3).await;
    let directory = certificates(&cluster.config(3));
    THEIRS.issue(&directory, "node3", &for_members());
    cluster.start_node(3);
    cluster.write(1, 2).await;
    // Its own connections are refused, and the others close theirs to it. Both sides log the reason.
    logged_as_closed("not signed by a trusted CA").await;
    logged_as_unreached(&cluster, 3, "not signed by a trusted CA").await;
    logged_as_unreached(&cluster, 1, "rejected the TLS handshake: UnknownCA").await;
    assert!(!takes_part(&cluster, 3).await);

    let ca = directory.join("ca.pem");
    let both = fs::read_to_string(&ca).unwrap() + &read(&THEIRS.write(&directory, "theirs"));
    fs::write(&ca, "no certificate").unwrap();
    logged(&[
        "continuing to use the previous certificates",
        "ca.pem: no PEM-encoded certificate found",
    ])
    .await;
    fs::write(&ca, both).unwrap();
    cluster.all_hold(&[1, 2]).await;
    cluster.write(3, 3).await;
    cluster.all_hold(&[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_no_peers() {
    let mut cluster = Cluster::start_written(3, mutual).await;
    cluster.stop_node(2).await;
    let config = cluster.config(2);
    OURS.issue(&certificates(&config), "node2", &for_members().expired());
    cluster.start_node(2);
    cluster.write(1, 2).await;
    logged(&[
        "local TLS certificate has expired or is not yet valid",
        "node2.pem",
    ])
    .await;
    logged_as_closed("the certificate has expired").await;
    logged_as_unreached(&cluster, 2, "the certificate has expired").await;
    logged_as_unreached(&cluster, 1, "rejected the TLS handshake: CertificateExpired").await;
    assert!(!takes_part(&cluster, 2).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_text_and_tls_refuse_each_other_and_say_so() {
    let cluster = Cluster::start_with(3, |config| match config.node {
        NodeId(3) => config,
        _ => mutual(config),
    });
    cluster.write(1, 1).await;
    let ours = "the peer uses TLS, but this member does not";
    logged_as_closed(ours).await;
    logged_as_unreached(&cluster, 1, ours).await;
    logged_as_closed("expected a TLS handshake, but the remote host sent non-TLS data").await;
    assert!(!takes_part(&cluster, 3).await);
    // During the startup grace period, a peer that closes the connection is assumed to be starting.
    logged(&[
        "waiting for peer to become reachable",
        &cluster.address(3),
        "check that it is configured to use TLS",
    ])
    .await;

    // What is no TLS at all gets no answer in the peers' protocol.
    let mut stream = Line::dial(&cluster.address(1)).stream;
    let mut answer = Vec::new();
    stream.write_all(b"quorate? quorate? quorate?").unwrap();
    let _ = stream.read_to_end(&mut answer);
    assert_eq!(answer.first(), Some(&21), "an alert: {answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_certificate_was_revoked_is_refused_at_either_end() {
    let cluster = Cluster::start_with(3, |config| {
        let directory = certificates(&config);
        let leaf = for_members();
        let (leaf, revoked_file) = match config.node {
            NodeId(3) => (leaf.numbered(77), None),
            _ => (leaf, Some(OURS.revoke(&directory, "revoked", &[77]))),
        };
        knowing_revoked(config, &leaf, revoked_file)
    });
    cluster.write(1, 1).await;
    logged_as_closed("the certificate has been revoked").await;
    logged(&["failed to connect to peer", "the certificate has been revoked"]).await;
}

/// Writes a value once both others have shut node 3 out, which each does when it reads its files again.
async fn write_without_the_third(cluster: &Cluster, value: u64) {
    until("node 3 hears neither of the others", async || {
        let health = cluster.node(3).health();
        let is_silent = |node| {
            let mut findings = health.findings.iter();
            findings.any(|finding| (finding.member, finding.cause) == (Some(NodeId(node)), Cause::Silent))
        };
        is_silent(1) && is_silent(2)
    })
    .await;
    cluster.write(1, value).await;
    let holds = async |node| cluster.node(node).read_local(()).await.unwrap().contains(&value);
    until("nodes 1 and 2 have applied the write", async || {
        holds(1).await && holds(2).await
    })
    .await;
    tokio::time::sleep(TIME_TO_REPLICATE).await;
    assert!(!holds(3).await, "node 3 still hears of what is written");
}

/// Longer than a connected node lags behind the others. A slow machine can hide such a bug, but cannot fail a test.
const TIME_TO_REPLICATE: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn connections_end_when_the_certificate_is_revoked_that_they_began_with() {
    let cluster = Cluster::start_with(3, |config| {
        let directory = certificates(&config);
        let leaf = for_members().numbered(100 + config.node.0);
        let revoked_file = match config.node {
            NodeId(3) => None,
            _ => Some(OURS.revoke(&directory, "revoked", &[99])),
        };
        knowing_revoked(config, &leaf, revoked_file)
    });
    cluster.write(1, 1).await;
    cluster.all_hold(&[1]).await;
    // A list without any of the connected certificates closes no connection.
    let directory = certificates(&cluster.config(1));
    reload(&directory, &[1, 2], || {
        OURS.revoke(&directory, "revoked", &[98, 99]);
    })
    .await;
    cluster.write(3, 2).await;
    cluster.all_hold(&[1, 2]).await;
    assert!(!common::log_contains(&["no longer trusted", "revoked"]));

    OURS.revoke(&directory, "revoked", &[99, 103]);
    let third = cluster.address(3);
    for what in ["closed incoming peer connection", "lost connection to peer"] {
        logged(&[
            what,
            &third,
            "no longer trusted",
            "the certificate has been revoked",
        ])
        .await;
    }
    write_without_the_third(&cluster, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_end_when_the_authority_of_their_certificate_is_trusted_no_more() {
    let cluster = Cluster::start_with(3, |config| {
        let directory = certificates(&config);
        let authorities = OURS.write(&directory, &format!("ca{}", config.node.0));
        let tls = PeerTls::mutual(pair(&config), authorities);
        config.tls(tls)
    });
    cluster.write(1, 1).await;
    cluster.all_hold(&[1]).await;

    // All trust both. Two get certificates by the new one, and trust it alone from then on.
    let directory = certificates(&cluster.config(1));
    let theirs = read(&THEIRS.write(&directory, "theirs"));
    reload(&directory, &[1, 2, 3], || {
        for node in 1..=3 {
            let file = directory.join(format!("ca{node}.pem"));
            let both = read(&file) + &theirs;
            fs::write(file, both).unwrap();
        }
    })
    .await;
    let leaf = for_members();
    reload(&directory, &[1, 2], || {
        for node in 1..=2 {
            THEIRS.issue(&directory, &format!("node{node}"), &leaf);
        }
    })
    .await;
    cluster.write(3, 2).await;
    cluster.all_hold(&[1, 2]).await;
    for node in 1..=2 {
        fs::write(directory.join(format!("ca{node}.pem")), &theirs).unwrap();
    }
    // The two end their connections to each other too, but which of them says so depends on who looks first.
    let third = cluster.address(3);
    let why = ["no longer trusted", "not signed by a trusted CA"];
    for what in ["closed incoming peer connection", "lost connection to peer"] {
        logged(&[what, &third, why[0], why[1]]).await;
    }
    // The two find each other again; the third is out until it has a certificate by the new authority.
    write_without_the_third(&cluster, 3).await;
    THEIRS.issue(&directory, "node3", &leaf);
    cluster.all_hold(&[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn encryption_alone_needs_no_authority() {
    let cluster = Cluster::start_with(3, |config| {
        let hosts = ["nowhere.example".to_owned()];
        let pair = quorate_tls::self_signed(&config.data_dir.with_extension("tls"), "peer", &hosts);
        config.tls(PeerTls::EncryptedOnly {
            pair: pair.unwrap(),
            protocol: TlsProtocol::default(),
        })
    });
    cluster.write(1, 1).await;
    cluster.all_hold(&[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_joins_asks_by_tls() {
    let cluster = Cluster::start_written(2, mutual).await;
    let config = cluster.config(1);
    let (members, own) = ([cluster.address(1)], cluster.address(2));
    let tls = config.tls.clone().unwrap();
    let inquire = |tls: Option<PeerTls>| {
        PeerDialer::open(&tls.into(), Plaintext::Refused)
            .unwrap()
            .inquire(&members, &own)
    };
    assert_eq!(inquire(Some(tls)).unwrap().node, NodeId(2));
    let plain = inquire(None).unwrap_err();
    assert!(matches!(plain, InquiryError::Unreachable { .. }), "{plain}");
    let directory = tempfile::tempdir().unwrap();
    let strange = THEIRS.issue(directory.path(), "strange", &for_members());
    let strange = PeerTls::mutual(strange, authority_file(&config));
    let refused = inquire(Some(strange)).unwrap_err();
    assert_says(refused, &["UnknownCA"]);
}

#[tokio::test]
async fn a_node_without_good_certificates_does_not_start() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config::new(1)
        .peers([(1, "127.0.0.1:0")])
        .data_dir(directory.path().join("1"));
    let pair = pair(&config);
    let config = config.tls(PeerTls::mutual(pair, directory.path().join("missing.pem")));
    let data_dir = config.data_dir.clone();
    match config.start::<common::Journal>() {
        Err(error @ StartError::Tls(_)) => assert!(error.to_string().contains("missing.pem"), "{error}"),
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("it started"),
    }
    assert!(!data_dir.exists(), "nothing was made on the disk");
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap()
}
