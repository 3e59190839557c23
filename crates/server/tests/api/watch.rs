//! Watches: history, order, filters, progress, cancellation.

use futures::StreamExt;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::join_all;
use quorate_etcd_api::etcdserverpb::watch_create_request::FilterType;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::mvccpb::event::EventType;
use tonic::codec::CompressionEncoding;
use tonic::{Request, Streaming};

use crate::exposition::until_metric;
use crate::harness::{
    Client, Cluster, in_time, leased_put, ok, put_op, text, txn_of, watch, watch_from, with_metadata,
};

/// A watch stream.
pub(crate) struct Stream {
    requests: UnboundedSender<WatchRequest>,
    pub(crate) responses: Streaming<WatchResponse>,
}

type Requests = UnboundedReceiver<WatchRequest>;

impl Stream {
    /// Opens a stream, which stays open until it is dropped.
    pub(crate) async fn open(client: &mut Client) -> Stream {
        Stream::open_with(client, Request::new).await
    }

    /// Opens a stream that ends when its member has no leader.
    async fn requiring_leader(client: &mut Client) -> Stream {
        Stream::open_with(client, |requests| with_metadata(requests, "hasleader", "true")).await
    }

    async fn open_with(client: &mut Client, call: fn(Requests) -> Request<Requests>) -> Stream {
        let (requests, receiver) = unbounded();
        let responses = ok(client.watch.watch(call(receiver)).await);
        Stream { requests, responses }
    }

    fn send(&self, union: RequestUnion) {
        let request = WatchRequest {
            request_union: Some(union),
        };
        self.requests.unbounded_send(request).unwrap();
    }

    pub(crate) async fn next(&mut self) -> WatchResponse {
        let next = in_time(self.responses.next()).await;
        next.expect("the stream ended").unwrap()
    }

    /// The keys of the events in the next response.
    pub(crate) async fn next_keys(&mut self) -> Vec<String> {
        let events = self.next().await.events.into_iter();
        events.map(|event| text(&event.kv.unwrap().key)).collect()
    }

    /// Asks for all these watchers at once, and reads no response.
    pub(crate) fn ask_for_all(&self, requests: impl IntoIterator<Item = WatchCreateRequest>) {
        for request in requests {
            self.send(RequestUnion::CreateRequest(request));
        }
    }

    /// Asks for a watcher and returns the next response.
    pub(crate) async fn ask_for(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.send(RequestUnion::CreateRequest(request));
        self.next().await
    }

    /// Creates a watcher and returns its id.
    pub(crate) async fn create(&mut self, request: WatchCreateRequest) -> i64 {
        self.send(RequestUnion::CreateRequest(request));
        self.next_created().await
    }

    /// Checks that the next response creates a watcher, and returns its id.
    pub(crate) async fn next_created(&mut self) -> i64 {
        let created = self.next().await;
        assert!(
            created.created && !created.canceled && created.events.is_empty(),
            "{created:?}"
        );
        created.watch_id
    }

    /// Checks that the next response creates and cancels the watcher of this request, for this reason.
    pub(crate) async fn check_refused(&mut self, request: &WatchCreateRequest, reason: &str) {
        let response = self.next().await;
        assert!(response.created && response.canceled, "{request:?}: {response:?}");
        assert_eq!((response.watch_id, response.cancel_reason.as_str()), (-1, reason));
    }

    /// Waits for `count` events and returns them in the form "PUT a=1@2".
    async fn events(&mut self, count: usize) -> Vec<String> {
        let mut events = Vec::new();
        while events.len() < count {
            let response = self.next().await;
            assert!(!response.canceled, "{response:?}");
            events.extend(response.events.iter().map(|event| {
                let kv = event.kv.as_ref().unwrap();
                let (key, value) = (text(&kv.key), text(&kv.value));
                match event.r#type() {
                    EventType::Put => format!("PUT {key}={value}@{}", kv.mod_revision),
                    EventType::Delete => format!("DELETE {key}@{}", kv.mod_revision),
                }
            }));
        }
        events
    }
}

/// A cluster of one member, a client of it, and a stream of that client.
async fn start_with_stream() -> (Cluster, Client, Stream) {
    let (cluster, mut client) = Cluster::start_with_client(1).await;
    let stream = Stream::open(&mut client).await;
    (cluster, client, stream)
}

#[tokio::test]
async fn a_watcher_sees_what_comes_after_it() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    client.put("a", "before").await;
    let mut stream = Stream::open(&mut client).await;
    assert_eq!(stream.create(watch("a", "")).await, 0);
    client.put("b", "elsewhere").await;
    client.put("a", "1").await;
    client.delete("a", "").await;
    assert_eq!(stream.events(2).await, ["PUT a=1@4", "DELETE a@5"]);
}

#[tokio::test]
async fn concurrent_puts_come_in_one_response_each() {
    for members in [1, 3] {
        let (_cluster, mut client) = Cluster::start_with_client(members).await;
        let mut plain = Stream::open(&mut client).await;
        plain.create(watch("a", "")).await;
        let gzip = CompressionEncoding::Gzip;
        client.watch = client.watch.send_compressed(gzip).accept_compressed(gzip);
        let mut compressed = Stream::open(&mut client).await;
        compressed.create(watch("a", "")).await;
        // Small responses are encoded in batches, and large ones separately.
        let values = Vec::from_iter((0..50).map(|n| "v".repeat(n * 100)));
        join_all(
            values
                .iter()
                .map(async |value| client.clone().put("a", value).await),
        )
        .await;
        for revision in 2..52 {
            let response = plain.next().await;
            assert_eq!(response.events, compressed.next().await.events);
            assert_eq!(response.events.len(), 1);
            assert_eq!(response.events[0].kv.as_ref().unwrap().mod_revision, revision);
            assert_eq!(response.header.unwrap().revision, revision);
        }
    }
}

#[tokio::test]
async fn events_have_the_same_fields_as_a_range() {
    let (_cluster, mut client, mut stream) = start_with_stream().await;
    let request = WatchCreateRequest {
        watch_id: -7,
        prev_kv: true,
        ..watch("a", "")
    };
    stream.create(request).await;
    client.grant(1000, -5).await;
    let mut previous = None;
    for (length, lease) in [(0, 0), (127, -5), (128, 0), (20_000, -5)] {
        let written = ok(client.kv.put(leased_put("a", &"v".repeat(length), lease)).await);
        let current = client.get("a").await;
        let response = stream.next().await;
        assert_eq!((response.watch_id, response.header), (-7, written.header));
        assert_eq!(response.events[0].kv, current);
        assert_eq!(response.events[0].prev_kv, previous);
        previous = current;
    }
}

#[tokio::test]
async fn a_watcher_outlives_the_requests_of_its_stream() {
    let (cluster, mut client, mut stream) = start_with_stream().await;
    stream.create(watch("a", "")).await;
    stream.requests.close_channel();
    // By the time of the first event, the server has long seen the end of the requests.
    for revision in 2..5 {
        client.put("a", "1").await;
        assert_eq!(stream.events(1).await, [format!("PUT a=1@{revision}")]);
    }
    wait_for_streams(&cluster, 1).await;
    drop(stream);
    wait_for_streams(&cluster, 0).await;
}

/// Waits until the only member reports this number of open streams.
async fn wait_for_streams(cluster: &Cluster, count: u8) {
    let name = "etcd_debugging_mvcc_watch_stream_total";
    until_metric(cluster, 0, name, &[], |open| open == f64::from(count)).await;
}

#[tokio::test]
async fn a_watcher_from_the_past_misses_nothing() {
    let cluster = Cluster::start(3).await;
    let mut client = cluster.client(1);
    for n in 0..50 {
        client.put(&format!("k{n:02}"), "old").await;
    }
    let mut stream = Stream::open(&mut client).await;
    stream.create(watch_from("k", "l", 2)).await;
    for n in 50..100 {
        client.put(&format!("k{n:02}"), "new").await;
    }
    let events = stream.events(100).await;
    for (n, event) in events.iter().enumerate() {
        assert!(event.starts_with(&format!("PUT k{n:02}=")), "{event} at {n}");
        assert!(event.ends_with(&format!("@{}", n + 2)), "{event} at {n}");
    }
}

#[tokio::test]
async fn a_watcher_of_the_future_waits_for_it() {
    let (_cluster, mut client, mut stream) = start_with_stream().await;
    stream.create(watch_from("a", "", 4)).await;
    for value in ["2", "3", "4"] {
        client.put("a", value).await;
    }
    assert_eq!(stream.events(1).await, ["PUT a=4@4"]);
}

#[tokio::test]
async fn events_carry_the_value_before_if_asked() {
    let (_cluster, mut client, mut stream) = start_with_stream().await;
    let request = WatchCreateRequest {
        prev_kv: true,
        ..watch("a", "")
    };
    stream.create(request).await;
    client.put("a", "1").await;
    client.put("a", "2").await;
    let mut before = Vec::new();
    while before.len() < 2 {
        let response = stream.next().await;
        before.extend(response.events.into_iter().map(|event| event.prev_kv));
    }
    assert!(before[0].is_none());
    assert_eq!(text(&before[1].as_ref().unwrap().value), "1");
}

#[tokio::test]
async fn filters_leave_kinds_of_events_out() {
    let (_cluster, mut client, mut stream) = start_with_stream().await;
    let request = WatchCreateRequest {
        filters: vec![FilterType::Noput.into()],
        ..watch("a", "")
    };
    stream.create(request).await;
    client.put("a", "1").await;
    client.delete("a", "").await;
    assert_eq!(stream.events(1).await, ["DELETE a@3"]);
}

#[tokio::test]
async fn a_transaction_arrives_whole() {
    let (_cluster, mut client, mut stream) = start_with_stream().await;
    stream.create(watch("", "\0")).await;

    let txn = txn_of(vec![put_op("b", "1"), put_op("a", "1")]);
    client.kv.txn(txn).await.unwrap();
    assert_eq!(stream.next_keys().await, ["b", "a"]);
}

#[tokio::test]
async fn a_watcher_of_compacted_history_is_canceled_with_the_revision() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    for value in ["1", "2", "3"] {
        client.put("a", value).await;
    }
    client.compact(3).await;
    let mut stream = Stream::open(&mut client).await;
    stream.create(watch_from("a", "", 2)).await;
    let canceled = stream.next().await;
    assert!(canceled.canceled);
    assert_eq!(canceled.compact_revision, 3);

    stream.create(watch_from("a", "", 3)).await;
    assert_eq!(stream.events(2).await, ["PUT a=2@3", "PUT a=3@4"]);
}

#[tokio::test]
async fn what_cannot_be_watched_is_created_and_canceled_with_a_reason() {
    let (_cluster, _client, mut stream) = start_with_stream().await;
    let same_id = WatchCreateRequest {
        watch_id: 5,
        ..watch("a", "")
    };
    assert_eq!(stream.create(same_id.clone()).await, 5);
    let bad = [
        (same_id, "mvcc: duplicate watch ID provided on the WatchStream"),
        (watch("b", "a"), "mvcc: watcher range is empty"),
        (
            watch_from("a", "", -1),
            "etcdserver: mvcc: required revision has been compacted",
        ),
    ];
    for (request, reason) in bad {
        stream.send(RequestUnion::CreateRequest(request.clone()));
        stream.check_refused(&request, reason).await;
    }
}

#[tokio::test]
async fn a_canceled_watcher_says_so_and_is_silent() {
    let (_cluster, mut client, mut stream) = start_with_stream().await;
    let gone = stream.create(watch("a", "")).await;
    let kept = stream.create(watch("b", "")).await;
    for watch_id in [99, gone] {
        stream.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }
    let canceled = stream.next().await;
    assert!(canceled.canceled);
    assert_eq!(canceled.watch_id, gone);
    client.put("a", "1").await;
    client.put("b", "1").await;
    let response = stream.next().await;
    assert_eq!((response.watch_id, response.events.len()), (kept, 1));
}

#[tokio::test]
async fn progress_is_told_when_asked() {
    let (_cluster, mut client, mut stream) = start_with_stream().await;
    stream.create(watch("a", "")).await;
    let revision = client.put("b", "1").await;
    stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, progress.events.len()), (-1, 0));
    assert_eq!(progress.header.unwrap().revision, revision);
}

#[tokio::test]
async fn progress_is_told_by_itself_to_those_who_want_it() {
    let interval = std::time::Duration::from_millis(100);
    let (_cluster, mut client) = Cluster::single(|config| config.watch_progress_interval = interval).await;
    let revision = client.put("b", "1").await;
    let mut stream = Stream::open(&mut client).await;
    let request = WatchCreateRequest {
        progress_notify: true,
        ..watch("a", "")
    };
    let id = stream.create(request).await;
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, progress.events.len()), (id, 0));
    assert_eq!(progress.header.unwrap().revision, revision);
}

#[tokio::test]
async fn every_member_tells_the_same_story() {
    let cluster = Cluster::start(3).await;
    let mut streams = Vec::new();
    for member in 0..3 {
        let mut stream = Stream::open(&mut cluster.client(member)).await;
        stream.create(watch_from("", "\0", 2)).await;
        streams.push(stream);
    }
    for n in 0..30 {
        cluster.client(n % 3).put("a", &n.to_string()).await;
    }
    let story = streams[0].events(30).await;
    for stream in &mut streams[1..] {
        assert_eq!(stream.events(30).await, story);
    }
}

#[tokio::test]
async fn a_stream_ends_when_its_server_does() {
    let (mut cluster, mut client) = Cluster::start_with_client(1).await;
    let mut streams = Vec::new();
    for _ in 0..20 {
        let mut stream = Stream::requiring_leader(&mut client).await;
        stream.create(watch("a", "")).await;
        streams.push(stream);
    }
    cluster.stop(0).await;
    for mut stream in streams {
        if let Some(end) = in_time(stream.responses.next()).await {
            // Go's client reopens the stream after this error, but gives up if there is no leader.
            let status = end.unwrap_err();
            assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
            assert_ne!(status.message(), "etcdserver: no leader");
        }
    }
}

#[tokio::test]
async fn a_stream_that_requires_a_leader_ends_without_one_and_another_does_not() {
    let (mut cluster, mut client) = Cluster::start_with_client(3).await;
    let mut patient = Stream::open(&mut client).await;
    patient.create(watch("a", "")).await;
    let mut strict = Stream::requiring_leader(&mut client).await;
    strict.create(watch("a", "")).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    let end = in_time(strict.responses.next()).await;
    let status = end.unwrap().unwrap_err();
    assert_eq!(status.message(), "etcdserver: no leader");

    cluster.restart(1).await;
    client.put_again_and_again("a", "1").await;
    assert_eq!(patient.events(1).await, ["PUT a=1@2"]);
}

#[tokio::test]
async fn a_slow_reader_misses_nothing_and_holds_nobody_up() {
    let (_cluster, mut client) = Cluster::single(|config| config.limits.watch_buffer_bytes = 64 << 10).await;
    let mut stream = Stream::open(&mut client).await;
    stream.create(watch("a", "")).await;
    let value = "x".repeat(100 << 10);
    for _ in 0..100 {
        client.put("a", &value).await;
    }
    let events = stream.events(100).await;
    for (n, event) in events.iter().enumerate() {
        assert!(event.ends_with(&format!("@{}", n + 2)), "{n} is missing");
    }
}
