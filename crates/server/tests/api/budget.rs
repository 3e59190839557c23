//! What clients can make a member hold.

use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::StreamExt;
use http_body_util::{BodyExt, Full};
use prost::Message;
use quorate_etcd_api::etcdserverpb::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Code;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::transport::{Channel, Endpoint, Error};
use tower::ServiceExt;

use crate::grpc::framed;
use crate::harness::{
    Client, Cluster, TIMEOUT, create_watcher, delete, eventually, ok, op, put, put_op, range, range_op,
    retry, txn_of, txn_op, watch_from,
};
use crate::http::{ask, get, post, request};

const KEYS: usize = 80;
const VALUE_BYTES: usize = 250_000;

/// A member with the smallest budget, which has 8 MiB for responses.
///
/// Its memory is less than this process ever has. Otherwise its limits would change with what other tests allocate.
async fn small_member() -> Cluster {
    Cluster::start_with(1, |config| config.limits.memory_bytes = Some(8 << 20)).await
}

/// The same member with 20 MB of values, and a client that takes all of them in one response.
async fn filled_member() -> (Cluster, Client) {
    let cluster = small_member().await;
    let mut client = cluster.client(0);
    client.kv = client.kv.max_decoding_message_size(usize::MAX);
    for number in 0..KEYS {
        client.put(&key(number), &value(number)).await;
    }
    (cluster, client)
}

fn key(number: usize) -> String {
    format!("k{number:03}")
}

fn value(number: usize) -> String {
    format!("{number:05}").repeat(VALUE_BYTES / 5)
}

#[track_caller]
fn check_all(kvs: &[quorate_etcd_api::mvccpb::KeyValue]) {
    assert_eq!(kvs.len(), KEYS);
    for (number, kv) in kvs.iter().enumerate() {
        assert!(kv.key == key(number) && kv.value == value(number), "{number}");
    }
}

/// A new connection whose client takes only what it is asked to read.
async fn narrow_channel(cluster: &Cluster) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.addr(0))).unwrap();
    endpoint
        .initial_stream_window_size(1 << 16)
        .connect()
        .await
        .unwrap()
}

/// Asks for all keys, and returns the beginning of the response.
async fn raw_range(channel: Channel, content_type: &str) -> Result<http::Response<Body>, Error> {
    let framed = framed(&range("k", "l").encode_to_vec());
    let request = http::Request::post("/etcdserverpb.KV/Range").header("content-type", content_type);
    let request = request.body(Body::new(Full::new(Bytes::from(framed)))).unwrap();
    channel.oneshot(request).await
}

async fn metric(cluster: &Cluster, name: &str) -> usize {
    let (_, page) = get(cluster, 0, "/metrics").await;
    let value = page.lines().find_map(|line| line.strip_prefix(name));
    value.expect(name).trim().parse().unwrap()
}

async fn held(cluster: &Cluster, share: &str) -> usize {
    let series = format!("quorate_client_memory_bytes{{use=\"{share}\"}}");
    metric(cluster, &series).await
}

async fn until_freed(cluster: &Cluster, shares: &[&str]) {
    for share in shares {
        eventually(&format!("no more {share}"), async || {
            held(cluster, share).await == 0
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_larger_than_the_memory_for_responses_is_whole_in_every_form() {
    let (cluster, mut client) = filled_member().await;
    let all = client.range(range("k", "l")).await;
    check_all(&all.kvs);
    assert_eq!((all.count, all.more), (80, false));

    let mut descending = range("k", "l");
    descending.set_sort_order(range_request::SortOrder::Descend);
    descending.set_sort_target(range_request::SortTarget::Value);
    descending.limit = 79;
    let sorted = client.range(descending).await;
    assert!(sorted.more && sorted.kvs.iter().eq(all.kvs[1..].iter().rev()));

    let sent = "etcd_network_client_grpc_sent_bytes_total";
    let before = metric(&cluster, sent).await;
    let mut gzip = client
        .kv
        .clone()
        .send_compressed(CompressionEncoding::Gzip)
        .accept_compressed(CompressionEncoding::Gzip);
    let first = ok(gzip.range(range("k", "k010")).await);
    check_all(&[&first.kvs, &all.kvs[10..]].concat());
    assert!(
        metric(&cluster, sent).await - before < VALUE_BYTES,
        "it is not compressed"
    );

    let json = cluster_json(&cluster, r#"{"key":"aw==","range_end":"azAxMA=="}"#).await;
    assert_eq!(json["count"], "10");
    assert!((0..10).all(|number| json["kvs"][number]["value"] == BASE64_STANDARD.encode(value(number))));

    check_transaction(client).await;
}

/// Reads all keys, and deletes them in a nested transaction that returns them.
async fn check_transaction(mut client: Client) {
    let deletion = op(request_op::Request::RequestDeleteRange(delete("k", "l")));
    let txn = txn_of(vec![range_op("k", "l"), txn_op(txn_of(vec![deletion]))]);
    let responses = client.txn(txn).await.responses;
    let mut responses = responses.into_iter().map(|one| one.response);
    let (
        Some(Some(response_op::Response::ResponseRange(read))),
        Some(Some(response_op::Response::ResponseTxn(mut nested))),
    ) = (responses.next(), responses.next())
    else {
        panic!("the responses are of other kinds");
    };
    let Some(response_op::Response::ResponseDeleteRange(deleted)) = nested.responses.remove(0).response
    else {
        panic!("the nested response is of another kind");
    };
    check_all(&read.kvs);
    check_all(&deleted.prev_kvs);
}

/// A range through the gateway. HTTP/1.0 makes the response end with the connection.
async fn cluster_json(cluster: &Cluster, request: &str) -> serde_json::Value {
    let head = format!(
        "POST /v3/kv/range HTTP/1.0\r\ncontent-length: {}\r\n\r\n",
        request.len()
    );
    let page = ask(cluster.connect(0).await, &(head + request)).await.unwrap();
    serde_json::from_str(&page.body).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_pauses_gets_its_revision_whatever_happens_meanwhile() {
    let (cluster, mut client) = filled_member().await;
    let channel = narrow_channel(&cluster).await;
    let paused = raw_range(channel, "application/grpc").await.unwrap();
    let everything = DeleteRangeRequest {
        prev_kv: false,
        ..delete("k", "l")
    };
    client.kv.delete_range(everything).await.unwrap();
    let revision = client.put("other", "").await;
    client.compact(revision).await;
    let is_in_pieces = async || held(&cluster, "responses").await < 4 * VALUE_BYTES;
    eventually("the response is not held whole", is_in_pieces).await;
    let body = paused.into_body().collect().await.unwrap().to_bytes();
    check_all(&RangeResponse::decode(&body[5..]).unwrap().kvs);
}

#[tokio::test(flavor = "multi_thread")]
async fn pieces_that_are_made_ahead_keep_their_order_whatever_the_sizes_of_the_values() {
    let (_cluster, mut client) = filled_member().await;
    // Only a connection that has read much gets pieces ahead.
    check_all(&client.range(range("k", "l")).await.kvs);
    let sizes = [
        0, 20_000, 5, 30_000, 200_000, 9000, 70_000, 40_000, 1000, 300_000, 60_000,
    ];
    let values = Vec::from_iter((0..44).map(|number| "x".repeat(sizes[number % sizes.len()] + number)));
    for (number, value) in values.iter().enumerate() {
        client.put(&format!("m{number:02}"), value).await;
    }
    for limit in [44, 20] {
        let page = client
            .range(RangeRequest {
                limit,
                ..range("m", "n")
            })
            .await;
        let wanted = &values[..usize::try_from(limit).unwrap()];
        assert!(page.kvs.iter().map(|kv| &kv.value).eq(wanted));
        assert_eq!((page.count, page.more), (44, limit < 44));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quick_reader_that_stops_holds_a_few_pieces_until_it_leaves() {
    let (cluster, _client) = filled_member().await;
    let channel = narrow_channel(&cluster).await;
    let response = raw_range(channel, "application/grpc").await;
    let (mut body, mut read) = (response.unwrap().into_body(), 0);
    while read < KEYS * VALUE_BYTES / 2 {
        read += body.frame().await.unwrap().unwrap().into_data().unwrap().len();
    }
    // Eight pieces ahead at most, and those in the HTTP library.
    let bytes = held(&cluster, "responses").await + held(&cluster, "fast_responses").await;
    assert!(bytes < 14 * VALUE_BYTES, "{bytes}");
    drop(body);
    until_freed(&cluster, &["responses", "fast_responses"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_and_watchers_starve_nobody_and_leave_nothing_behind() {
    let (cluster, mut client) = filled_member().await;
    let mut stalled = tokio::task::JoinSet::new();
    for number in 0..30 {
        let channel = narrow_channel(&cluster).await;
        stalled.spawn(async move {
            let request = create_watcher(watch_from("k", "l", 2 + 2 * number));
            let _watch = Client::new(channel.clone())
                .watch
                .watch(futures::stream::iter([request]))
                .await;
            let _list = raw_range(channel, "application/grpc").await;
            std::future::pending::<()>().await;
        });
    }
    let closed = "quorate_client_connections_closed_total{reason=\"stalled\"}";
    let deadline = Instant::now() + TIMEOUT;
    while metric(&cluster, closed).await == 0 {
        assert!(held(&cluster, "responses").await <= 8 << 20 && Instant::now() < deadline);
        client.put("other", "").await;
    }
    check_all(&client.range(range("k", "l")).await.kvs);
    stalled.shutdown().await;
    until_freed(
        &cluster,
        &["calls", "requests", "responses", "fast_responses", "events"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn more_large_requests_than_fit_wait_for_each_other() {
    let cluster = small_member().await;
    let (client, value) = (cluster.client(0), "x".repeat(1_000_000));
    let puts = (0..20).map(|_| async { client.clone().kv.put(put("a", &value)).await.unwrap() });
    futures::future::join_all(puts).await;
    // The range in each of these needs memory of the same share as the request.
    let txn = txn_of(vec![put_op("a", &value), range_op("b", "c")]);
    let txns = (0..10).map(|_| async { client.clone().kv.txn(txn.clone()).await.unwrap() });
    futures::future::join_all(txns).await;
    assert_eq!(client.clone().get("a").await.unwrap().version, 30);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_the_gateway_has_read_does_not_queue_again() {
    let cluster = small_member().await;
    // The memory for requests has room for only one of these.
    let body = format!(r#"{{"key":"aw==","value":"{}"}}"#, "A".repeat(1_900_000));
    let whole = request("POST", "/v3/kv/put", "", &body);
    let head = whole.strip_suffix(&body).unwrap();
    let mut streams = Vec::new();
    // The first request gets the memory, and the second waits for it.
    for gauge in ["bytes", "waiters"] {
        let mut stream = tokio::net::TcpStream::connect(cluster.addr(0)).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        streams.push(stream);
        let series = format!("quorate_client_memory_{gauge}{{use=\"requests\"}}");
        eventually(&series, async || metric(&cluster, &series).await > 0).await;
    }
    for stream in streams {
        assert_eq!(ask(stream, &body).await.unwrap().status, 200);
    }
    until_freed(&cluster, &["requests"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_beyond_the_memory_are_refused_and_another_client_still_gets_one() {
    let cluster = small_member().await;
    let watch = async |mut client: Client, key: String| {
        let request = create_watcher(crate::harness::watch(&key, ""));
        let mut responses = client
            .watch
            .watch(futures::stream::iter([request]))
            .await?
            .into_inner();
        Ok::<_, tonic::Status>((responses.next().await.unwrap()?.cancel_reason, responses))
    };
    let (greedy, mut open) = (cluster.client(0), Vec::new());
    let refusal = loop {
        match watch(greedy.clone(), "x".repeat(500_000)).await {
            Ok((reason, responses)) if reason.is_empty() => open.push(responses),
            Ok((reason, _)) => break reason,
            Err(status) => break status.message().to_owned(),
        }
        assert!(open.len() < 100, "50 MB of watchers were accepted");
    };
    assert!(refusal.contains("memory limit for streams"), "{refusal}");
    assert_eq!(watch(cluster.client(0), "a".to_owned()).await.unwrap().0, "");
    greedy.clone().put("a", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_connections_give_way_to_new_ones() {
    let cluster = Cluster::start_with(1, |config| config.limits.memory_bytes = Some(1 << 20)).await;
    let limit = metric(&cluster, "quorate_client_connections{count=\"limit\"}").await;
    let mut leaked = Vec::new();
    for _ in 0..limit + 20 {
        leaked.push(cluster.connect(0).await);
    }
    // The leaked connections are too young to be replaced at first.
    retry(async || cluster.client(0).kv.put(put("a", "1")).await).await;
    assert!(metric(&cluster, "quorate_client_connections{count=\"open\"}").await <= limit + 16);
    let replaced = "quorate_client_connections_closed_total{reason=\"replaced\"}";
    assert!(metric(&cluster, replaced).await > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_connection_of_http_1_stays_open() {
    let timeout = Duration::from_secs(2);
    let cluster = Cluster::start_with(1, |config| config.client_patience = timeout).await;
    let mut stream = cluster.connect(0).await;
    let first = b"GET /version HTTP/1.1\r\nhost: a\r\n\r\n";
    stream.write_all(first).await.unwrap();
    tokio::time::sleep(2 * timeout).await;
    let last = b"GET /version HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    stream.write_all(last).await.unwrap();
    let mut responses = String::new();
    stream.read_to_string(&mut responses).await.unwrap();
    assert_eq!(responses.matches("200 OK").count(), 2, "{responses}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_path_takes_no_other_content_type() {
    let cluster = small_member().await;
    let channel = narrow_channel(&cluster).await;
    let response = raw_range(channel, "text/plain").await.unwrap();
    assert_eq!(response.status(), http::StatusCode::UNSUPPORTED_MEDIA_TYPE);
    assert_eq!(
        tonic::Status::from_header_map(response.headers()).unwrap().code(),
        Code::InvalidArgument
    );
    let by_gateway = post(&cluster, "/v3/kv/range", "", r#"{"key":"YQ=="}"#).await;
    assert_eq!(by_gateway.status, 200);
}
