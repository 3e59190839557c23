//! Invalid and hostile input on the port for peers. The worst consequence is a closed connection, with one
//! exception: what only a node that lost data can cause, such as a second leader in a term, stops the node.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::common::line::{Line, encoded, hello, inquiry};
use crate::common::{Cluster, Journal, assert_says, logged, until, until_status};
use quorate::NodeId;
use quorate_node::codec::frame::{ClusterId, SnapshotOffer};
use quorate_node::codec::{Frame, Hello, Incarnation, StreamKind};
use quorate_raft::{Configuration, EntryId, Envelope, GroupId, Index, Message, SnapshotMeta, Term};

/// The handshake of node 2 with node 1, from the data directory that it has.
fn hello_of_member(cluster: &Cluster) -> Hello {
    Hello {
        incarnation: cluster.node(2).incarnation(),
        ..hello()
    }
}

fn connect(cluster: &Cluster) -> Line {
    Line::dial(&cluster.address(1))
}

/// A connection to node 1 from an address that no member has.
fn connect_from(cluster: &Cluster, host: Ipv4Addr) -> Line {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((host, 0)).into()).unwrap();
    let address: SocketAddr = cluster.address(1).parse().unwrap();
    socket.connect(&address.into()).unwrap();
    Line::on(socket.into())
}

#[track_caller]
fn be_welcomed(line: &mut Line, hello: Hello) {
    line.say(&Frame::Hello(hello));
    assert!(matches!(line.hear(), Some(Frame::Welcome(_))));
}

fn refusal_of(cluster: &Cluster, hello: Hello) -> String {
    let mut line = connect(cluster);
    let reason = line.refusal_of(&Frame::Hello(hello));
    assert_eq!(line.hear(), None, "and the connection is closed");
    reason
}

/// A message of the only group.
fn envelope(from: u64, to: u64, term: Term, message: Message) -> Envelope {
    Envelope {
        group: GroupId(1),
        from: NodeId(from),
        to: NodeId(to),
        term,
        message,
    }
}

/// The announcement of a snapshot far ahead of the log, whose last entry is of this term.
fn install_snapshot(term: Term) -> Message {
    Message::InstallSnapshot(SnapshotMeta {
        id: EntryId::new(Index(1_000), term),
        configuration: Arc::new(Configuration::new([1, 2, 3].map(NodeId), []).unwrap()),
    })
}

/// Sends a message in the name of the member whose directory has this incarnation. Returns why its receiver has stopped.
async fn stopped_by(cluster: &Cluster, incarnation: Incarnation, envelope: Envelope) -> String {
    let from = envelope.from;
    let to = envelope.to;
    let mut line = Line::dial(&cluster.address(to.0));
    be_welcomed(
        &mut line,
        Hello {
            from,
            to,
            incarnation,
            ..hello()
        },
    );
    line.say(&Frame::Message(envelope));
    cluster.node(to.0).closed().await.to_string()
}

/// A group of three that has committed a command. Any connection can claim to be one of its members.
async fn cluster() -> Cluster {
    let cluster = Cluster::start_written(3, |config| config).await;
    cluster.all_have_met().await;
    cluster
}

/// Checks that a command is committed, and that node 2 hears nothing of it.
async fn check_goes_on_without_the_second(cluster: &Cluster) {
    cluster.write(1, 2).await;
    let status = cluster.status(2).await;
    assert_eq!(
        (status.leader, status.commit_index.0),
        (None, 0),
        "it takes no part"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_does_not_belong_is_refused_with_a_reason() {
    let cluster = cluster().await;
    let refusal = |change: fn(&mut Hello)| {
        let mut hello = hello();
        change(&mut hello);
        refusal_of(&cluster, hello)
    };
    let foreign = refusal(|hello| hello.cluster = ClusterId(9));
    assert_says(foreign, &["cluster 0000000000000009"]);
    let misled = refusal(|hello| hello.to = NodeId(3));
    assert_says(
        misled,
        &["intended for node 0000000000000003, but reached node 0000000000000001"],
    );
    let stranger = refusal(|hello| hello.from = NodeId(8));
    assert_says(stranger, &["node 0000000000000008 is not a member"]);
    let old = refusal(|hello| hello.release = Some(quorate_node::codec::Release::new(0, 2, 2)));
    assert_says(old, &["Quorate 0.2.2", "Stop all members"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_another_directory_than_before_is_refused() {
    let mut cluster = cluster().await;
    cluster.all_hold(&[1]).await;
    let known = cluster.node(2).incarnation();
    cluster.stop_node(2).await;
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    let forgetful = refusal_of(&cluster, hello());
    assert!(forgetful.contains(&known.to_string()), "{forgetful}");

    let refusal = cluster.config(2).start::<Journal>().unwrap_err();
    assert_says(
        refusal,
        &["has already been part of the cluster", "Replica::replace"],
    );
    assert!(!cluster.data_dir(2).exists());
    cluster.write(1, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_lost_its_directory_is_refused_by_peers_that_restarted() {
    let mut cluster = cluster().await;
    cluster.all_hold(&[1]).await;
    let known = cluster.node(2).incarnation();
    for node in 1..=3 {
        cluster.stop_node(node).await;
    }
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    // Alone with the forgetful one, node 1 must not find a quorum.
    cluster.start_node(2);
    cluster.start_node(1);
    let forgetful = hello_of_member(&cluster);
    let refusal = refusal_of(&cluster, forgetful);
    assert!(refusal.contains(&known.to_string()), "{refusal}");

    cluster.start_node(3);
    check_goes_on_without_the_second(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_knowledge_of_its_peers_is_damaged_does_not_start() {
    let mut cluster = cluster().await;
    cluster.all_hold(&[1]).await;
    cluster.stop_node(1).await;
    let file = cluster.data_dir(1).join("PEERS");
    std::fs::write(&file, "quorate peers\nformat 1\ncrc32c 00000000\n").unwrap();
    let error = cluster.config(1).start::<Journal>().unwrap_err();
    assert!(error.to_string().contains("PEERS is not usable"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_that_are_no_frames_close_their_connection_and_nothing_else() {
    let cluster = cluster().await;
    let mut garbage = Vec::new();
    let mut state = 0x9e37_79b9_u32;
    garbage.resize_with(100_000, || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state.to_be_bytes()[0]
    });
    let mut oversized = encoded(&Frame::SnapshotDone);
    oversized[8..12].fill(0xff);
    let mut cut = encoded(&Frame::Hello(hello()));
    cut.truncate(30);

    for bytes in [&garbage[..], &oversized] {
        let mut line = connect(&cluster);
        // It may be closed before all is written.
        let _ = line.stream.write_all(bytes);
        assert_eq!(line.hear(), None);
    }
    let mut line = connect(&cluster);
    line.stream.write_all(&cut).unwrap();
    line.stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(line.hear(), None);
    // A client that took this port for its own is told so in its own protocol.
    let mut line = connect(&cluster);
    line.stream.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let mut answer = String::new();
    line.stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 421 "), "{answer}");

    cluster.write(1, 2).await;
    cluster.all_hold(&[1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_breaks_the_protocol_is_cut_off_and_nothing_else() {
    let cluster = cluster().await;
    let as_peer = hello_of_member(&cluster);
    let for_another = envelope(3, 1, Term(1_000_000), Message::TimeoutNow);
    // Its data never came: a core that believed it would throw its log away for nothing.
    let without_data = envelope(2, 1, Term(1_000_000), install_snapshot(Term(1_000)));
    let breaches = [
        Frame::Message(without_data),
        Frame::Message(for_another),
        Frame::SnapshotDone,
        Frame::Hello(as_peer),
    ];
    for breach in breaches {
        let mut line = connect(&cluster);
        be_welcomed(&mut line, as_peer);
        line.say(&breach);
        assert_eq!(line.hear(), None, "{}", breach.name());
    }
    let mut bulk = connect(&cluster);
    let stream = StreamKind::Bulk;
    be_welcomed(&mut bulk, Hello { stream, ..as_peer });
    bulk.say(&Frame::SnapshotResume { next: 7 });
    assert_eq!(bulk.hear(), None);

    cluster.write(1, 2).await;
    cluster.all_hold(&[1, 2]).await;
    until_status(cluster.node(1), "the term is still a small one", |status| {
        status.term < Term(1_000_000)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_take_no_room_from_the_log_lines_about_members() {
    let cluster = cluster().await;
    // Each begins with other bytes, which the log would repeat.
    for stranger in 0..300_u32 {
        let mut line = connect(&cluster);
        let _ = line
            .stream
            .write_all(&[&stranger.to_be_bytes()[..], &[0xff; 20]].concat());
        assert_eq!(line.hear(), None);
    }
    let mut member = connect(&cluster);
    let address = member.stream.local_addr().unwrap().to_string();
    be_welcomed(&mut member, hello_of_member(&cluster));
    member.say(&Frame::SnapshotDone);
    logged(&["closed incoming peer connection", &address]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chunk_that_no_snapshot_may_hold_is_not_stored() {
    let cluster = cluster().await;
    let hello = Hello {
        stream: StreamKind::Bulk,
        ..hello_of_member(&cluster)
    };
    let announcement = envelope(2, 1, Term(1), install_snapshot(Term(1)));
    let offer = SnapshotOffer {
        announcement,
        chunks: 1,
        life: 7,
    };
    let mut bulk = connect(&cluster);
    be_welcomed(&mut bulk, hello);
    bulk.say(&Frame::SnapshotOffer(offer));
    assert_eq!(bulk.hear(), Some(Frame::SnapshotResume { next: 0 }));
    let data = vec![7; 17 << 20].into();
    bulk.say(&Frame::SnapshotChunk { number: 0, data });
    assert_eq!(bulk.hear(), None);

    let files = std::fs::read_dir(cluster.data_dir(1).join("snapshots")).unwrap();
    let names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
    assert!(
        names.iter().all(|name| !name.to_string_lossy().ends_with(".tmp")),
        "{names:?}"
    );
    cluster.write(1, 2).await;
    cluster.all_hold(&[1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_sees_another_in_its_term_stops() {
    let mut cluster = Cluster::start_led(3, |config| config).await;
    let follower = cluster.follower().await;
    let incarnation = cluster.node(follower).incarnation();
    cluster.stop_node(follower).await;
    let leader = cluster.leader().await;
    let term = cluster.status(leader).await.term;
    let claim = envelope(follower, leader, term, Message::Commit(Index(1)));
    let stopped = stopped_by(&cluster, incarnation, claim).await;
    assert_says(
        stopped,
        &[&format!("a second leader, {}, at term {term}", NodeId(follower))],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_lost_what_its_leader_counts_on_ends_for_good() {
    let mut cluster = Cluster::start_led(3, |config| config).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let term = cluster.status(leader).await.term;
    let counted_on = envelope(leader, follower, term, Message::Commit(Index(1_000)));
    let stopped = stopped_by(&cluster, cluster.node(leader).incarnation(), counted_on).await;
    assert_says(
        stopped,
        &["has lost Raft log entries: its log ends at", "`Replica::replace`"],
    );

    cluster.stop_node(follower).await;
    let again = cluster.config(follower).start::<Journal>().unwrap_err();
    assert!(again.to_string().contains("has lost Raft log entries"), "{again}");
    cluster.write(leader, 2).await;
}

const STRANGER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const OTHER_STRANGER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);
const CLOSED_AT_ONCE: &str = "rejected peer connection";

/// A connection that is let in gets an answer to its handshake, if only a refusal.
fn is_closed_at_once(mut line: Line) -> bool {
    // It may be closed already.
    let _ = line.try_say(&Frame::Hello(hello()));
    line.hear().is_none()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_has_few_connections_that_have_not_said_whose_they_are() {
    let mut cluster = Cluster::start_with(3, |mut config| {
        config.max_pending_peer_connections = 8;
        config
    });
    cluster.write(1, 1).await;
    cluster.all_have_met().await;
    let silent: Vec<Line> = (0..2).map(|_| connect_from(&cluster, STRANGER)).collect();
    assert!(is_closed_at_once(connect_from(&cluster, STRANGER)));
    logged(&[CLOSED_AT_ONCE, "127.0.0.2", "already has 2 pending handshakes"]).await;
    // The line about one address does not hide another.
    let third = [127, 0, 0, 4].into();
    let crowd: Vec<Line> = (0..2).map(|_| connect_from(&cluster, third)).collect();
    assert!(is_closed_at_once(connect_from(&cluster, third)));
    logged(&[CLOSED_AT_ONCE, "127.0.0.4"]).await;
    drop(crowd);
    // Another address is heard, and a member comes back.
    let mut other = connect_from(&cluster, OTHER_STRANGER);
    other.refusal_of(&Frame::Hello(hello()));
    cluster.stop_node(2).await;
    cluster.start_node(2);
    cluster.write(2, 2).await;
    cluster.all_hold(&[1, 2]).await;
    for mut silent in silent {
        assert_eq!(silent.hear(), None, "it has had its time");
    }
    let mut again = connect_from(&cluster, STRANGER);
    again.refusal_of(&Frame::Hello(hello()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_has_so_many_connections_in_all() {
    let cluster = Cluster::start_with(3, |mut config| {
        config.max_peer_connections_per_address = 5;
        config.max_pending_peer_connections = 8;
        config
    });
    cluster.write(1, 1).await;
    cluster.all_have_met().await;
    let mut welcomed = Vec::new();
    for _ in 0..5 {
        let mut line = connect_from(&cluster, STRANGER);
        be_welcomed(&mut line, hello_of_member(&cluster));
        welcomed.push(line);
    }
    assert!(is_closed_at_once(connect_from(&cluster, STRANGER)));
    logged(&[
        CLOSED_AT_ONCE,
        "127.0.0.2",
        "already has 5 connections (limit: `Config::max_peer",
    ])
    .await;
    cluster.write(3, 2).await;
    cluster.all_hold(&[1, 2]).await;
    welcomed.pop();
    until("there is room for another one", async || {
        let mut line = connect_from(&cluster, STRANGER);
        line.say(&Frame::Hello(hello_of_member(&cluster)));
        matches!(line.hear(), Some(Frame::Welcome(_)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_only_asks_is_cut_off_in_the_end() {
    let cluster = cluster().await;
    let mut line = connect_from(&cluster, STRANGER);
    let begun = Instant::now();
    loop {
        let asked = line.try_say(&inquiry());
        match line.hear() {
            Some(answer) => assert!(matches!(answer, Frame::Introduction(_))),
            None => break,
        }
        assert!(asked.is_ok() && begun.elapsed() < Duration::from_secs(20));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(begun.elapsed() > Duration::from_secs(5), "questions are allowed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_told_that_the_port_is_another() {
    let cluster = cluster().await;
    for begun in [
        "GET /health HTTP/1.1\r\nHost: a\r\n\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ] {
        let mut line = connect(&cluster);
        line.stream.write_all(begun.as_bytes()).unwrap();
        let mut answer = Vec::new();
        // The connection may be reset behind the answer, as bytes of ours are left unread.
        let _ = line.stream.read_to_end(&mut answer);
        let answer = String::from_utf8_lossy(&answer);
        assert!(answer.starts_with("HTTP/1.1 421 "), "{begun:?}: {answer}");
        assert!(answer.contains("must connect to the client port"), "{answer}");
    }
}
