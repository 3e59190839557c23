//! The reports to an observer about the connections to peers: round trips, lost messages and snapshots.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use crate::common::line::{Line, encoded, hello};
use crate::common::{Cluster, eventually, small_snapshots, until};
use quorate::config::SnapshotDirection;
use quorate::raft::Delivery;
use quorate::{NodeId, Observer};
use quorate_node::codec::{Frame, Incarnation, Release, StreamKind, Welcome};

/// A report to the observer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    Connected(NodeId),
    Disconnected(NodeId),
    RoundTrip(NodeId, Duration),
    NotSent(NodeId),
    NotReceived(NodeId),
    SnapshotBegan(SnapshotDirection),
    SnapshotEnded(SnapshotDirection, Delivery),
}

#[derive(Default)]
struct Recorder(Mutex<Vec<Seen>>);

impl Recorder {
    fn add(&self, seen: Seen) {
        self.0.lock().unwrap().push(seen);
    }

    fn count(&self, expected: impl Fn(&Seen) -> bool) -> usize {
        let seen = self.0.lock().unwrap();
        seen.iter().filter(|seen| expected(seen)).count()
    }

    fn times(&self, expected: Seen) -> usize {
        self.count(|seen| *seen == expected)
    }

    fn round_trips(&self, peer: NodeId) -> Vec<Duration> {
        let mut all = Vec::new();
        for seen in self.0.lock().unwrap().iter() {
            if let Seen::RoundTrip(to, taken) = seen
                && *to == peer
            {
                all.push(*taken);
            }
        }
        all
    }

    async fn has(&self, expected: Seen) {
        until(&format!("{expected:?}"), async || self.times(expected) > 0).await;
    }
}

impl Observer for Recorder {
    fn connected(&self, to: NodeId) {
        self.add(Seen::Connected(to));
    }

    fn disconnected(&self, to: NodeId) {
        self.add(Seen::Disconnected(to));
    }

    fn round_trip(&self, to: NodeId, duration: Duration) {
        self.add(Seen::RoundTrip(to, duration));
    }

    fn not_sent(&self, to: NodeId, _messages: usize) {
        self.add(Seen::NotSent(to));
    }

    fn not_received(&self, from: NodeId, _messages: usize) {
        self.add(Seen::NotReceived(from));
    }

    fn snapshot_began(&self, way: SnapshotDirection) {
        self.add(Seen::SnapshotBegan(way));
    }

    fn snapshot_ended(&self, way: SnapshotDirection, outcome: Delivery, _duration: Duration) {
        self.add(Seen::SnapshotEnded(way, outcome));
    }
}

/// Node 1 of two. The test plays node 2.
struct Pair {
    seen: Arc<Recorder>,
    cluster: Cluster,
}

const OTHER: NodeId = NodeId(2);
const INCARNATION: Incarnation = Incarnation(2);
/// The least time between two pings of a node.
const PING_EVERY: Duration = Duration::from_secs(4);

impl Pair {
    fn start() -> Pair {
        let mut cluster = Cluster::prepare(2, 2, |config| config);
        let seen = Arc::new(Recorder::default());
        let mut config = cluster.config(1);
        config.learn_patience = None;
        config.observer = Some(Arc::clone(&seen) as Arc<dyn Observer>);
        cluster.start_from(config);
        Pair { seen, cluster }
    }

    /// The stream on which node 1 speaks, welcomed by a peer with this release.
    fn welcome(&self, release: Release) -> Line {
        let listener = self.cluster.config(2).listener.unwrap();
        let (mut line, hello) = loop {
            let mut line = Line::on(listener.accept().unwrap().0);
            match line.hear() {
                Some(Frame::Hello(hello)) if hello.stream == StreamKind::Messages => break (line, hello),
                // An empty node asks its peers before it starts.
                Some(Frame::Inquiry(_) | Frame::Hello(_)) => {}
                other => panic!("expected a hello, but got {other:?}"),
            }
        };
        assert_eq!(hello.release, Some(Release::OWN));
        line.say(&Frame::Welcome(Welcome {
            release: Some(release),
            incarnation: INCARNATION,
            start: None,
            origin: quorate_node::codec::Origin::Unrecorded,
        }));
        line
    }

    /// A stream on which the test speaks to node 1.
    fn dial(&self) -> Line {
        let mut line = Line::dial(&self.cluster.address(1));
        line.say(&Frame::Hello(hello()));
        match line.hear() {
            Some(Frame::Welcome(welcome)) => assert_eq!(welcome.release, Some(Release::OWN)),
            other => panic!("{other:?}"),
        }
        line
    }
}

impl Line {
    /// The number of the next ping. Acknowledges the messages before it, and counts their bytes in `received`.
    fn ping(&mut self, received: &mut u64) -> u64 {
        loop {
            let frame = self.hear().unwrap();
            *received += encoded(&frame).len() as u64;
            self.say(&Frame::Receipt { bytes: *received });
            if let Frame::Ping { number } = frame {
                return number;
            }
            assert!(matches!(frame, Frame::Message(_)), "{frame:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_round_trip_is_as_long_as_the_other_end_takes_to_answer() {
    let pair = Pair::start();
    let begun = Instant::now();
    let mut line = pair.welcome(Release::OWN);
    let pause = Duration::from_millis(300);
    let mut received = 0;
    for round in 0..2_u32 {
        let number = line.ping(&mut received);
        tokio::time::sleep(pause).await;
        line.say(&Frame::Pong { number });
        let taken = eventually("the round trip is measured", || async {
            pair.seen.round_trips(OTHER).get(round as usize).copied()
        })
        .await;
        // This ping was sent no earlier than that many intervals after the welcome.
        let longest = begun.elapsed() - PING_EVERY * round;
        assert!((pause..=longest).contains(&taken), "{taken:?} of {longest:?}");
    }
    assert_eq!(pair.seen.times(Seen::Connected(OTHER)), 1);
    assert_eq!(pair.seen.times(Seen::Disconnected(OTHER)), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn welcome_from_a_release_that_is_too_old_opens_no_stream() {
    let pair = Pair::start();
    let mut line = pair.welcome(Release::new(0, 2, 2));
    assert_eq!(line.hear(), None);
    assert_eq!(pair.seen.times(Seen::Connected(OTHER)), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_to_no_ping_ends_the_stream() {
    let pair = Pair::start();
    let mut line = pair.welcome(Release::OWN);
    let number = line.ping(&mut 0) + 1;
    line.say(&Frame::Pong { number });
    pair.seen.has(Seen::Disconnected(OTHER)).await;
    while line.hear().is_some() {}
}

#[tokio::test(flavor = "multi_thread")]
async fn pings_are_answered_and_unexpected_frames_end_the_stream() {
    let pair = Pair::start();
    let mut line = pair.dial();
    for number in [7, u64::MAX] {
        line.say(&Frame::Ping { number });
        assert_eq!(line.hear(), Some(Frame::Pong { number }));
    }
    line.say(&Frame::SnapshotDone);
    assert_eq!(line.hear(), None);
    pair.seen.has(Seen::NotReceived(OTHER)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_sent_is_told() {
    let pair = Pair::start();
    // The node requests a vote before there is a connection for the request.
    pair.seen.has(Seen::NotSent(OTHER)).await;
    let line = pair.welcome(Release::OWN);
    pair.seen.has(Seen::Connected(OTHER)).await;
    assert_eq!(pair.seen.times(Seen::Disconnected(OTHER)), 0);
    drop(line);
    pair.seen.has(Seen::Disconnected(OTHER)).await;
    assert!(pair.cluster.node(1).status().await.is_ok());
}

/// The reports of the nodes in the cluster below.
static SEEN: LazyLock<Mutex<BTreeMap<NodeId, Arc<Recorder>>>> = LazyLock::new(Mutex::default);

fn seen(node: u64) -> Arc<Recorder> {
    Arc::clone(SEEN.lock().unwrap().entry(NodeId(node)).or_default())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_told_of_at_either_end() {
    let mut cluster = Cluster::start_led(3, |config| {
        let mut config = small_snapshots(config);
        config.observer = Some(seen(config.node.0));
        config
    })
    .await;
    let follower = cluster.follower().await;
    let missed = cluster.status(follower).await.last.index;
    cluster.stop_node(follower).await;
    let leader = cluster.leader().await;
    let mut next = 0;
    while cluster.status(leader).await.base.index <= missed {
        cluster.write(leader, next).await;
        next += 1;
    }
    cluster.start_node(follower);
    cluster.all_hold(&(0..next).collect::<Vec<_>>()).await;

    let (to, from) = (
        SnapshotDirection::To(NodeId(follower)),
        SnapshotDirection::From(NodeId(leader)),
    );
    for (node, way) in [(leader, to), (follower, from)] {
        let seen = seen(node);
        seen.has(Seen::SnapshotEnded(way, Delivery::Delivered)).await;
        // A second transfer may be under way.
        until("each transfer that began has ended", async || {
            let began = seen.times(Seen::SnapshotBegan(way));
            let ended = seen.count(|seen| matches!(seen, Seen::SnapshotEnded(ended, _) if *ended == way));
            began == ended
        })
        .await;
    }
}
