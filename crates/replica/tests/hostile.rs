//! Invalid and hostile input on the port for peers. The worst consequence is a closed connection, with one
//! exception: what only a node that lost data can cause, such as a second leader in a term, stops the node.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use crate::common::{Cluster, LOG, PATIENCE, eventually, hello, logged};
use bytes::BytesMut;
use quorate::NodeId;
use quorate::codec::frame::{self, ClusterId, MAX_BODY_BYTES, SnapshotOffer};
use quorate::codec::{Frame, Hello, Inquiry, StreamKind};
use quorate_raft::{Configuration, EntryId, Envelope, GroupId, Index, Message, SnapshotMeta, Term};

/// The handshake of node 2 with node 1, from the data directory that it has.
fn hello_of_member(cluster: &Cluster) -> Hello {
    Hello {
        incarnation: cluster.node(2).incarnation(),
        ..hello()
    }
}

fn connect(cluster: &Cluster) -> TcpStream {
    let stream = TcpStream::connect(cluster.address(1)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// A connection to node 1 from an address that no member has.
fn connect_from(cluster: &Cluster, host: Ipv4Addr) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((host, 0)).into()).unwrap();
    let address: SocketAddr = cluster.address(1).parse().unwrap();
    socket.connect(&address.into()).unwrap();
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

fn say(stream: &mut TcpStream, frame: &Frame) {
    let mut bytes = BytesMut::new();
    frame::encode(frame, &mut bytes);
    stream.write_all(&bytes).unwrap();
}

/// The next frame, or `None` if the node has closed the connection.
fn hear(stream: &mut TcpStream) -> Option<Frame> {
    let mut bytes = BytesMut::new();
    loop {
        match frame::decode(&mut bytes, MAX_BODY_BYTES).unwrap() {
            // The node sends these when a frame is slow in arriving.
            Some(Frame::Receipt { .. }) => continue,
            Some(frame) => return Some(frame),
            None => {}
        }
        let mut buffer = [0; 1024];
        match stream.read(&mut buffer) {
            // A reset is a close with bytes of ours left unread.
            Ok(0) | Err(_) => return None,
            Ok(length) => bytes.extend_from_slice(&buffer[..length]),
        }
    }
}

#[track_caller]
fn be_welcomed(stream: &mut TcpStream, hello: Hello) {
    say(stream, &Frame::Hello(hello));
    assert!(matches!(hear(stream), Some(Frame::Welcome(_))));
}

fn refusal_of(cluster: &Cluster, hello: Hello) -> String {
    let mut stream = connect(cluster);
    say(&mut stream, &Frame::Hello(hello));
    let Some(Frame::Refusal(refusal)) = hear(&mut stream) else {
        panic!("no refusal of {hello:?}");
    };
    assert_eq!(hear(&mut stream), None, "and the connection is closed");
    refusal.reason
}

/// A group of three that has committed a command. Any connection can claim to be one of its members.
async fn cluster() -> Cluster {
    let cluster = Cluster::start(3);
    cluster.write(1, 1).await;
    cluster.all_have_met().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_does_not_belong_is_refused_with_a_reason() {
    let cluster = cluster().await;
    let foreign = refusal_of(
        &cluster,
        Hello {
            cluster: ClusterId(9),
            ..hello()
        },
    );
    assert!(foreign.contains("cluster 0000000000000009"), "{foreign}");
    let misled = refusal_of(
        &cluster,
        Hello {
            to: NodeId(3),
            ..hello()
        },
    );
    assert!(
        misled.contains("you want node 0000000000000003, this is node 0000000000000001"),
        "{misled}"
    );
    let stranger = refusal_of(
        &cluster,
        Hello {
            from: NodeId(8),
            ..hello()
        },
    );
    assert!(
        stranger.contains("node 0000000000000008 is not a member"),
        "{stranger}"
    );
    let newer = Hello {
        version: 900,
        oldest_version: 800,
        ..hello()
    };
    let newer = refusal_of(&cluster, newer);
    assert!(newer.contains("versions 800 to 900"), "{newer}");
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

    cluster.start_node(2);
    cluster.write(1, 2).await;
    let status = cluster.node(2).status().await.unwrap();
    assert_eq!(
        (status.leader, status.commit_index.0),
        (None, 0),
        "it takes no part"
    );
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
    cluster.write(1, 2).await;
    let status = cluster.node(2).status().await.unwrap();
    assert_eq!(
        (status.leader, status.commit_index.0),
        (None, 0),
        "it takes no part"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_knowledge_of_its_peers_is_damaged_does_not_start() {
    let mut cluster = cluster().await;
    cluster.all_hold(&[1]).await;
    cluster.stop_node(1).await;
    let file = cluster.data_dir(1).join("PEERS");
    std::fs::write(&file, "quorate peers\nformat 1\ncrc32c 00000000\n").unwrap();
    let error = cluster.config(1).start::<crate::common::Journal>().err().unwrap();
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
    let mut oversized = BytesMut::new();
    frame::encode(&Frame::SnapshotDone, &mut oversized);
    oversized[8..12].fill(0xff);
    let mut cut = BytesMut::new();
    frame::encode(&Frame::Hello(hello()), &mut cut);
    cut.truncate(30);

    for bytes in [&garbage[..], &oversized] {
        let mut stream = connect(&cluster);
        // It may be closed before all is written.
        let _ = stream.write_all(bytes);
        assert_eq!(hear(&mut stream), None);
    }
    let mut stream = connect(&cluster);
    stream.write_all(&cut).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(hear(&mut stream), None);
    // A client that took this port for its own is told so in its own protocol.
    let mut stream = connect(&cluster);
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 421 "), "{answer}");

    cluster.write(1, 2).await;
    cluster.all_hold(&[1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_breaks_the_protocol_is_cut_off_and_nothing_else() {
    let cluster = cluster().await;
    let as_peer = hello_of_member(&cluster);
    let for_another = Envelope {
        group: GroupId(1),
        from: NodeId(3),
        to: NodeId(1),
        term: Term(1_000_000),
        message: Message::TimeoutNow,
    };
    // Its data never came: a core that believed it would throw its log away for nothing.
    let without_data = Envelope {
        group: GroupId(1),
        from: NodeId(2),
        to: NodeId(1),
        term: Term(1_000_000),
        message: Message::InstallSnapshot(SnapshotMeta {
            id: EntryId::new(Index(1_000), Term(1_000)),
            configuration: Arc::new(Configuration::new([1, 2, 3].map(NodeId), []).unwrap()),
        }),
    };
    let breaches = [
        Frame::Message(without_data),
        Frame::Message(for_another),
        Frame::SnapshotDone,
        Frame::Hello(as_peer),
    ];
    for breach in breaches {
        let mut stream = connect(&cluster);
        be_welcomed(&mut stream, as_peer);
        say(&mut stream, &breach);
        assert_eq!(hear(&mut stream), None, "{}", breach.name());
    }
    let mut bulk = connect(&cluster);
    let stream = StreamKind::Bulk;
    be_welcomed(&mut bulk, Hello { stream, ..as_peer });
    say(&mut bulk, &Frame::SnapshotResume { next: 7 });
    assert_eq!(hear(&mut bulk), None);

    cluster.write(1, 2).await;
    cluster.all_hold(&[1, 2]).await;
    eventually("the term is still a small one", || async {
        (cluster.node(1).status().await.unwrap().term < Term(1_000_000)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_take_no_room_from_the_log_lines_about_members() {
    LazyLock::force(&LOG);
    let cluster = cluster().await;
    // Each begins with other bytes, which the log would repeat.
    for stranger in 0..300_u32 {
        let mut stream = connect(&cluster);
        let _ = stream.write_all(&[&stranger.to_be_bytes()[..], &[0xff; 20]].concat());
        assert_eq!(hear(&mut stream), None);
    }
    let mut member = connect(&cluster);
    let address = member.local_addr().unwrap().to_string();
    be_welcomed(&mut member, hello_of_member(&cluster));
    say(&mut member, &Frame::SnapshotDone);
    logged(&["a connection was closed", &address]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chunk_that_no_snapshot_may_hold_is_not_stored() {
    let cluster = cluster().await;
    let hello = Hello {
        stream: StreamKind::Bulk,
        ..hello_of_member(&cluster)
    };
    let announcement = Envelope {
        group: GroupId(1),
        from: NodeId(2),
        to: NodeId(1),
        term: Term(1),
        message: Message::InstallSnapshot(SnapshotMeta {
            id: EntryId::new(Index(1_000), Term(1)),
            configuration: Arc::new(Configuration::new([1, 2, 3].map(NodeId), []).unwrap()),
        }),
    };
    let offer = SnapshotOffer {
        announcement,
        chunks: 1,
        life: 7,
    };
    let mut bulk = connect(&cluster);
    be_welcomed(&mut bulk, hello);
    say(&mut bulk, &Frame::SnapshotOffer(offer));
    assert_eq!(hear(&mut bulk), Some(Frame::SnapshotResume { next: 0 }));
    let data = vec![7; 17 << 20].into();
    say(&mut bulk, &Frame::SnapshotChunk { number: 0, data });
    assert_eq!(hear(&mut bulk), None);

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
    let term = cluster.node(leader).status().await.unwrap().term;
    let (from, to) = (NodeId(follower), NodeId(leader));
    let hello = Hello {
        from,
        to,
        incarnation,
        ..hello()
    };
    let group = GroupId(1);
    let message = Message::Commit(Index(1));
    let claim = Envelope {
        group,
        from,
        to,
        term,
        message,
    };

    let mut stream = TcpStream::connect(cluster.address(leader)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    be_welcomed(&mut stream, hello);
    say(&mut stream, &Frame::Message(claim));
    let stopped = cluster.node(leader).closed().await.to_string();
    assert!(
        stopped.contains(&format!("sees {from} lead term {term} too")),
        "{stopped}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_lost_what_its_leader_counts_on_ends_for_good() {
    let mut cluster = Cluster::start_led(3, |config| config).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (from, to) = (NodeId(leader), NodeId(follower));
    let hello = Hello {
        from,
        to,
        incarnation: cluster.node(leader).incarnation(),
        ..hello()
    };
    let counted_on = Envelope {
        group: GroupId(1),
        from,
        to,
        term: cluster.node(leader).status().await.unwrap().term,
        message: Message::Commit(Index(1_000)),
    };

    let mut stream = TcpStream::connect(cluster.address(follower)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    be_welcomed(&mut stream, hello);
    say(&mut stream, &Frame::Message(counted_on));
    let stopped = cluster.node(follower).closed().await.to_string();
    assert!(stopped.contains("has lost entries: its log ends at"), "{stopped}");
    assert!(stopped.contains("`Replica::replace`"), "{stopped}");

    cluster.stop_node(follower).await;
    let again = cluster
        .config(follower)
        .start::<crate::common::Journal>()
        .err()
        .unwrap();
    assert!(again.to_string().contains("has lost entries"), "{again}");
    cluster.write(leader, 2).await;
}

const STRANGER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const OTHER_STRANGER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);

/// A connection that is let in gets an answer to its handshake, if only a refusal.
fn is_closed_at_once(mut stream: TcpStream) -> bool {
    let mut bytes = BytesMut::new();
    frame::encode(&Frame::Hello(hello()), &mut bytes);
    // It may be closed already.
    let _ = stream.write_all(&bytes);
    hear(&mut stream).is_none()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_has_few_connections_that_have_not_said_whose_they_are() {
    LazyLock::force(&LOG);
    let mut cluster = Cluster::start_with(3, |mut config| {
        config.max_pending_peer_connections = 8;
        config
    });
    cluster.write(1, 1).await;
    cluster.all_have_met().await;
    let silent: Vec<TcpStream> = (0..2).map(|_| connect_from(&cluster, STRANGER)).collect();
    assert!(is_closed_at_once(connect_from(&cluster, STRANGER)));
    logged(&[
        "a connection was closed at once",
        "127.0.0.2",
        "2 unidentified connections already",
    ])
    .await;
    // Another address is heard, and a member comes back.
    let mut other = connect_from(&cluster, OTHER_STRANGER);
    say(&mut other, &Frame::Hello(hello()));
    assert!(matches!(hear(&mut other), Some(Frame::Refusal(_))));
    cluster.stop_node(2).await;
    cluster.start_node(2);
    cluster.write(2, 2).await;
    cluster.all_hold(&[1, 2]).await;
    for mut silent in silent {
        assert_eq!(hear(&mut silent), None, "it has had its time");
    }
    let mut again = connect_from(&cluster, STRANGER);
    say(&mut again, &Frame::Hello(hello()));
    assert!(matches!(hear(&mut again), Some(Frame::Refusal(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_has_so_many_connections_in_all() {
    LazyLock::force(&LOG);
    let cluster = Cluster::start_with(3, |mut config| {
        config.max_peer_connections_per_address = 5;
        config.max_pending_peer_connections = 8;
        config
    });
    cluster.write(1, 1).await;
    cluster.all_have_met().await;
    let mut welcomed = Vec::new();
    for _ in 0..5 {
        let mut stream = connect_from(&cluster, STRANGER);
        be_welcomed(&mut stream, hello_of_member(&cluster));
        welcomed.push(stream);
    }
    assert!(is_closed_at_once(connect_from(&cluster, STRANGER)));
    logged(&[
        "a connection was closed at once",
        "127.0.0.2",
        "5 connections already (`Config::max_peer",
    ])
    .await;
    cluster.write(3, 2).await;
    cluster.all_hold(&[1, 2]).await;
    welcomed.pop();
    eventually("there is room for another one", || async {
        let mut stream = connect_from(&cluster, STRANGER);
        say(&mut stream, &Frame::Hello(hello_of_member(&cluster)));
        matches!(hear(&mut stream), Some(Frame::Welcome(_))).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_only_asks_is_cut_off_in_the_end() {
    let cluster = cluster().await;
    let mut stream = connect_from(&cluster, STRANGER);
    let inquiry = Frame::Inquiry(Inquiry {
        version: frame::VERSION,
        oldest_version: frame::OLDEST_VERSION,
        address: String::new(),
    });
    let mut bytes = BytesMut::new();
    frame::encode(&inquiry, &mut bytes);
    let begun = Instant::now();
    loop {
        let asked = stream.write_all(&bytes);
        match hear(&mut stream) {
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
        let mut stream = connect(&cluster);
        stream.write_all(begun.as_bytes()).unwrap();
        let mut answer = Vec::new();
        // The connection may be reset behind the answer, as bytes of ours are left unread.
        let _ = stream.read_to_end(&mut answer);
        let answer = String::from_utf8_lossy(&answer);
        assert!(answer.starts_with("HTTP/1.1 421 "), "{begun:?}: {answer}");
        assert!(answer.contains("served at another port"), "{answer}");
    }
}
