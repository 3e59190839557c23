//! The JSON gateway over HTTP/1.1, as its clients use it.

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::exposition::{metric, until_metric};
use crate::harness::{Cluster, eventually, in_time, range, until};

/// A connection on which a request was sent.
struct Connection {
    read: BufReader<OwnedReadHalf>,
    write: OwnedWriteHalf,
}

impl Connection {
    async fn open(cluster: &Cluster) -> Connection {
        let stream = cluster.connect(0).await;
        let (read, write) = stream.into_split();
        let read = BufReader::new(read);
        Connection { read, write }
    }

    /// Opens a connection and sends a POST request on it.
    async fn begin(cluster: &Cluster, path: &str, body: &str) -> Connection {
        let mut connection = Connection::open(cluster).await;
        connection.send_request("POST", path, "", body).await;
        connection
    }

    async fn send(&mut self, text: &str) {
        self.write.write_all(text.as_bytes()).await.unwrap();
    }

    /// Sends the next part of a chunked body.
    async fn chunk(&mut self, text: &str) {
        self.send(&format!("{:x}\r\n{text}\r\n", text.len())).await;
    }

    async fn send_request(&mut self, method: &str, path: &str, headers: &str, body: &str) {
        let length = body.len();
        let head =
            format!("{method} {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n{headers}\r\n");
        self.send(&head).await;
        self.send(body).await;
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        in_time(self.read.read_line(&mut line)).await.unwrap();
        line.trim_end().to_owned()
    }

    /// Reads the status and the headers.
    async fn head(&mut self) -> (u16, Vec<String>) {
        let status = self.line().await.split(' ').nth(1).unwrap().parse().unwrap();
        let mut headers = Vec::new();
        loop {
            let line = self.line().await.to_lowercase();
            if line.is_empty() {
                return (status, headers);
            }
            headers.push(line);
        }
    }

    /// Like [`Connection::head`], for a response that must be JSON.
    async fn json_head(&mut self) -> (u16, Vec<String>) {
        let (status, headers) = self.head().await;
        let is_json = |line: &String| line == "content-type: application/json";
        assert!(headers.iter().any(is_json), "{headers:?}");
        (status, headers)
    }

    /// Reads the next chunk of a chunked body; `None` at its end.
    async fn piece(&mut self) -> Option<String> {
        let length = usize::from_str_radix(&self.line().await, 16).unwrap();
        let mut piece = vec![0; length + 2];
        in_time(self.read.read_exact(&mut piece)).await.unwrap();
        piece.truncate(length);
        (length > 0).then(|| String::from_utf8(piece).unwrap())
    }

    async fn json_piece(&mut self) -> Value {
        let piece = self.piece().await.expect("the stream has ended");
        assert!(piece.ends_with('\n'), "{piece:?}");
        serde_json::from_str(&piece).unwrap()
    }

    async fn body(&mut self) -> (u16, Vec<u8>) {
        let (status, headers) = self.json_head().await;
        let length = headers
            .iter()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.expect("no length").parse().unwrap()];
        self.read.read_exact(&mut body).await.unwrap();
        (status, body)
    }

    async fn post(&mut self, path: &str, body: &str) -> (u16, Value) {
        self.post_with(path, "", body).await
    }

    async fn post_with(&mut self, path: &str, headers: &str, body: &str) -> (u16, Value) {
        self.send_request("POST", path, headers, body).await;
        let (status, body) = self.body().await;
        (status, serde_json::from_slice(&body).unwrap())
    }
}

/// The response to one request on a new connection.
async fn post(cluster: &Cluster, path: &str, body: Value) -> (u16, Value) {
    Connection::open(cluster)
        .await
        .post(path, &body.to_string())
        .await
}

/// The body of a response, which must be successful.
async fn ok(cluster: &Cluster, path: &str, body: Value) -> Value {
    let (status, answer) = post(cluster, path, body).await;
    assert_eq!(status, 200, "{path}: {answer}");
    answer
}

#[track_caller]
fn check_error((status, answer): (u16, Value), expected: (u16, i64, &str)) {
    let (expected_status, code, message) = expected;
    assert_eq!(
        answer,
        json!({"error": message, "code": code, "message": message})
    );
    assert_eq!(status, expected_status);
}

/// Checks the status and the code of an error, and that it has the same text under both names.
#[track_caller]
fn check_refusal((status, answer): (u16, Value), expected: (u16, i64), case: &str) {
    let code = answer["code"].as_i64().expect(case);
    assert_eq!((status, code), expected, "{case}: {answer}");
    assert!(answer["error"].is_string(), "{case}: {answer}");
    assert_eq!(answer["error"], answer["message"], "{case}");
}

/// Checks that an object has these fields with these values, whatever else it has.
#[track_caller]
fn check_has(object: &Value, fields: Value) {
    for (name, value) in fields.as_object().unwrap() {
        assert_eq!(object[name], *value, "{name} in {object}");
    }
}

#[tokio::test]
async fn the_fields_of_an_error_are_in_etcds_order() {
    let cluster = Cluster::start(1).await;
    let mut connection = Connection::begin(&cluster, "/v3/kv/range", "{}").await;
    let (status, body) = connection.body().await;
    let said = "etcdserver: key is not provided";
    let expected = format!(r#"{{"error":"{said}","code":3,"message":"{said}"}}"#);
    assert_eq!((status, String::from_utf8(body).unwrap()), (400, expected));
}

#[tokio::test]
async fn keys_and_transactions_are_served_as_json() {
    let (cluster, mut client) = Cluster::start_with_client(3).await;
    let put = ok(&cluster, "/v3/kv/put", json!({"key": "YQ==", "value": "MQ=="})).await;
    let header = &put["header"];
    assert!(
        header["cluster_id"].is_string() && header["member_id"].is_string(),
        "{put}"
    );
    assert_eq!(header["revision"], "2");
    // The first election may have had no winner.
    let term: u64 = header["raft_term"].as_str().unwrap().parse().unwrap();
    let now = client.range(range("a", "")).await.header.unwrap().raft_term;
    assert!((1..=now).contains(&term), "{put}");
    assert_eq!(put.as_object().unwrap().len(), 1, "{put}");

    let request = json!({"key": "YQ==", "rangeEnd": "Yg=="});
    let mut found = ok(&cluster, "/v3beta/kv/range", request).await;
    found["header"].take();
    let kv =
        json!({"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "MQ=="});
    assert_eq!(found, json!({"header": null, "kvs": [kv], "count": "1"}));

    let txn = json!({
        "compare": [{"key": "YQ==", "result": "EQUAL", "target": "VERSION", "version": "1"}],
        "success": [{"requestPut": {"key": "Yg==", "value": "Mg==", "prevKv": true}}],
        "failure": [{"request_range": {"key": "YQ=="}}],
    });
    let done = ok(&cluster, "/v3/kv/txn", txn.clone()).await;
    assert_eq!(done["succeeded"], true);
    assert_eq!(
        done["responses"],
        json!([{"response_put": {"header": {"revision": "3"}}}])
    );
    let request = json!({"key": "YQ==", "prev_kv": true});
    let deleted = ok(&cluster, "/v3/kv/deleterange", request).await;
    assert_eq!(deleted["deleted"], "1");
    assert_eq!(deleted["prev_kvs"][0]["value"], "MQ==");
    let done = ok(&cluster, "/v3/kv/txn", txn).await;
    assert!(done.get("succeeded").is_none(), "{done}");
    assert!(
        done["responses"][0]["response_range"].get("count").is_none(),
        "{done}"
    );
    ok(&cluster, "/v3/kv/compaction", json!({"revision": 4})).await;
    let compacted = post(&cluster, "/v3/kv/range", json!({"key": "YQ==", "revision": "2"})).await;
    check_error(
        compacted,
        (400, 11, "etcdserver: mvcc: required revision has been compacted"),
    );
}

#[tokio::test]
async fn the_other_services_are_served_as_json() {
    let cluster = Cluster::start(1).await;
    let granted = ok(&cluster, "/v3/lease/grant", json!({"TTL": 100, "ID": "7"})).await;
    check_has(&granted, json!({"ID": "7", "TTL": "100"}));
    let leases = ok(&cluster, "/v3/kv/lease/leases", json!({})).await;
    assert_eq!(leases["leases"], json!([{"ID": "7"}]));
    let lock = json!({"name": "bA==", "lease": 7});
    let locked = ok(&cluster, "/v3/lock/lock", lock).await;
    assert_eq!(locked["key"], "bC83");
    let lease = ok(&cluster, "/v3/lease/timetolive", json!({"ID": 7, "keys": true})).await;
    check_has(&lease, json!({"grantedTTL": "100", "keys": ["bC83"]}));
    ok(&cluster, "/v3/lock/unlock", json!({"key": locked["key"]})).await;
    let campaign = json!({"name": "ZQ==", "lease": 7, "value": "djE="});
    let won = ok(&cluster, "/v3/election/campaign", campaign).await;
    let leader = &won["leader"];
    check_has(leader, json!({"key": "ZS83", "lease": "7"}));
    let request = json!({"leader": leader, "value": "djI="});
    ok(&cluster, "/v3/election/proclaim", request).await;
    let found = ok(&cluster, "/v3/election/leader", json!({"name": "ZQ=="})).await;
    assert_eq!(found["kv"]["value"], "djI=");
    ok(&cluster, "/v3/election/resign", json!({"leader": leader})).await;
    let nobody = post(&cluster, "/v3/election/leader", json!({"name": "ZQ=="})).await;
    check_error(nobody, (500, 2, "election: no leader"));
    ok(&cluster, "/v3/lease/revoke", json!({"ID": 7})).await;
    let gone = post(&cluster, "/v3/kv/lease/revoke", json!({"ID": 7})).await;
    check_error(gone, (404, 5, "etcdserver: requested lease not found"));

    let members = ok(&cluster, "/v3/cluster/member/list", json!({})).await;
    let member = &members["members"][0];
    assert_eq!(member["name"], "m1");
    assert!(member["clientURLs"].is_array(), "{member}");
    let status = ok(&cluster, "/v3/maintenance/status", json!({})).await;
    check_has(&status, json!({"leader": member["ID"], "version": "3.7.1"}));
    let alarm = json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": member["ID"]});
    let raised = ok(&cluster, "/v3/maintenance/alarm", alarm).await;
    assert_eq!(
        raised["alarms"],
        json!([{"memberID": member["ID"], "alarm": "NOSPACE"}])
    );
    let auth = ok(&cluster, "/v3/auth/status", json!({})).await;
    assert!(auth.get("enabled").is_none(), "{auth}");
    let request = json!({"name": "a", "password": "b"});
    let refused = post(&cluster, "/v3/auth/authenticate", request).await;
    check_error(refused, (400, 9, "etcdserver: authentication is not enabled"));
}

#[tokio::test]
async fn a_watch_is_a_stream_of_lines() {
    let cluster = Cluster::start(1).await;
    let create =
        json!({"create_request": {"key": "YQ==", "rangeEnd": "Yg==", "filters": ["NOPUT"], "prev_kv": true}});
    let mut connection = Connection::begin(&cluster, "/v3/watch", &create.to_string()).await;
    assert_eq!(connection.json_head().await.0, 200);
    let created = connection.json_piece().await;
    assert_eq!(created["result"]["created"], true, "{created}");
    cluster.client(0).put("a", "1").await;
    cluster.client(0).delete("a", "").await;
    let deleted = connection.json_piece().await;
    let event = &deleted["result"]["events"][0];
    assert_eq!(event["type"], "DELETE", "{deleted}");
    assert_eq!(event["kv"], json!({"key": "YQ==", "mod_revision": "3"}));
    assert_eq!(event["prev_kv"]["value"], "MQ==");
}

#[tokio::test]
async fn a_large_revision_is_one_chunk_even_while_another_watcher_does_not_read() {
    let (cluster, mut client) = Cluster::start_with_client(1).await;
    // With this many events, the response reaches the gateway in several pieces.
    client.put_many("a", 20, &"v".repeat(300_000)).await;
    let create = json!({"create_request": {"key": "YQ==", "range_end": "Yg==", "prev_kv": true}});
    let mut connections = Vec::new();
    for _ in 0..2 {
        let mut connection = Connection::begin(&cluster, "/v3/watch", &create.to_string()).await;
        connection.json_head().await;
        connection.json_piece().await;
        connections.push(connection);
    }
    let keys = json!({"key": "YQ==", "range_end": "Yg=="});
    ok(&cluster, "/v3/kv/deleterange", keys).await;
    client.put("a", "later").await;
    for connection in connections.iter_mut().rev() {
        for events in [20, 1] {
            let line = connection.json_piece().await;
            assert_eq!(line["result"]["events"].as_array().unwrap().len(), events);
        }
    }
}

#[tokio::test]
async fn a_client_may_go_on_asking_while_it_is_answered() {
    let cluster = Cluster::start(1).await;
    let mut connection = Connection::open(&cluster).await;
    let head = "POST /v3/watch HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n";
    connection.send(head).await;
    // An object in two parts, the second of which also contains another whole object.
    connection.chunk(r#"{"create_request":{"key":"YQ==","wa"#).await;
    connection
        .chunk(r#"tch_id":"5"}} {"create_request":{"key":"Yg=="}}"#)
        .await;
    assert_eq!(connection.head().await.0, 200);
    assert_eq!(connection.json_piece().await["result"]["watch_id"], "5");
    assert_eq!(connection.json_piece().await["result"]["created"], true);
    connection.chunk(r#"{"cancel_request":{"watch_id":"5"}}"#).await;
    let canceled = connection.json_piece().await;
    check_has(&canceled["result"], json!({"canceled": true, "watch_id": "5"}));
    // An unreadable message ends the stream with an error.
    connection.chunk(r#"{"create_request":{"key":"?"}}"#).await;
    let error = connection.json_piece().await;
    check_has(&error["error"], json!({"grpc_code": 3, "http_code": 400}));
    assert_eq!(connection.piece().await, None);
}

#[tokio::test]
async fn a_watch_ends_with_its_connection() {
    let cluster = Cluster::start(1).await;
    let create = json!({"create_request": {"key": "YQ=="}}).to_string();
    let mut connection = Connection::begin(&cluster, "/v3/watch", &create).await;
    connection.head().await;
    connection.json_piece().await;
    let name = "etcd_debugging_mvcc_watcher_total";
    assert_eq!(metric(&cluster, 0, name, &[]).await, 1.0);
    drop(connection);
    until_metric(&cluster, 0, name, &[], |watchers| watchers == 0.0).await;
}

#[tokio::test]
async fn keep_alives_are_answered_line_by_line_and_end() {
    let cluster = Cluster::start(1).await;
    cluster.client(0).grant(100, 7).await;
    let body = r#"{"ID":7}{"ID":"8"}"#;
    let mut connection = Connection::begin(&cluster, "/v3/lease/keepalive", body).await;
    assert_eq!(connection.head().await.0, 200);
    let alive = connection.json_piece().await;
    check_has(&alive["result"], json!({"ID": "7", "TTL": "100"}));
    let missing = connection.json_piece().await;
    assert_eq!(missing["result"]["ID"], "8");
    assert_eq!(missing["result"].get("TTL"), None);
    assert_eq!(connection.piece().await, None);
    // The connection can still be used.
    let (status, _) = connection.post("/v3/kv/range", r#"{"key":"YQ=="}"#).await;
    assert_eq!(status, 200);
}

#[tokio::test]
async fn an_election_is_observed_line_by_line() {
    let cluster = Cluster::start(1).await;
    cluster.client(0).put("e/1", "one").await;
    let mut connection = Connection::begin(&cluster, "/v3/election/observe", r#"{"name":"ZQ=="}"#).await;
    assert_eq!(connection.head().await.0, 200);
    assert_eq!(connection.json_piece().await["result"]["kv"]["value"], "b25l");
    cluster.client(0).put("e/1", "two").await;
    assert_eq!(connection.json_piece().await["result"]["kv"]["value"], "dHdv");
}

#[tokio::test]
async fn a_stream_that_begins_unreadable_is_refused_as_any_call() {
    let cluster = Cluster::start(1).await;
    for (path, body) in [
        ("/v3/watch", r#"{"create_request":{"key":"?"}}"#),
        ("/v3/watch", "[]"),
        ("/v3/watch", r#"{"create_request":"#),
        ("/v3/lease/keepalive", r#"{"ID":"x"}"#),
        ("/v3/election/observe", "{"),
        ("/v3/maintenance/snapshot", "5"),
    ] {
        let refusal = Connection::open(&cluster).await.post(path, body).await;
        check_refusal(refusal, (400, 3), &format!("{path} {body}"));
    }
}

#[tokio::test]
async fn a_stream_that_fails_at_once_has_a_status() {
    let cluster = Cluster::start(1).await;
    for (path, body) in [
        ("user/add", json!({"name": "root", "password": "x"})),
        ("role/add", json!({"name": "root"})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("enable", json!({})),
    ] {
        ok(&cluster, &format!("/v3/auth/{path}"), body).await;
    }
    let (status, answer) = post(&cluster, "/v3/maintenance/snapshot", json!({})).await;
    assert_eq!((status, &answer["error"]["grpc_code"]), (400, &json!(3)));
}

#[tokio::test]
async fn what_cannot_be_read_is_refused_and_the_connection_goes_on() {
    let cluster = Cluster::start(1).await;
    let mut connection = Connection::open(&cluster).await;
    for (path, body, expected, code) in [
        ("/v3/kv/put", "{", 400, 3),
        ("/v3/kv/put", "\u{0}", 400, 3),
        ("/v3/kv/put", r#"{"key":"?"}"#, 400, 3),
        ("/v3/kv/put", r#"{"key":["YQ=="]}"#, 400, 3),
        ("/v3/kv/put", "", 400, 3),
        ("/v3/kv/range", r#"{"key":"YQ==","sort_order":"DOWN"}"#, 400, 3),
        ("/v3/kv/nothing", "{}", 404, 5),
        ("/v3/", "{}", 404, 5),
        ("/v3beta/kv", "{}", 404, 5),
    ] {
        let refusal = connection.post(path, body).await;
        check_refusal(refusal, (expected, code), &format!("{path} {body}"));
    }
    connection.send_request("GET", "/v3/kv/range", "", "").await;
    let (status, headers) = connection.head().await;
    assert_eq!(status, 405);
    assert!(headers.contains(&"allow: post".to_owned()), "{headers:?}");
}

#[tokio::test]
async fn a_request_that_is_too_long_is_refused_by_its_name() {
    let cluster = Cluster::start(1).await;
    let mut connection = Connection::open(&cluster).await;
    let value = |bytes: usize| json!({"key": "YQ==", "value": "A".repeat(bytes)}).to_string();
    let too_large = connection.post("/v3/kv/put", &value(4 << 20)).await;
    check_error(too_large, (400, 3, "etcdserver: request is too large"));
    let (status, answer) = connection.post("/v3/kv/put", &value(20 << 20)).await;
    assert_eq!((status, &answer["code"]), (413, &json!(8)), "{answer}");
    let (status, _) = connection.post("/v3/kv/put", &value(1 << 20)).await;
    assert_eq!(status, 200);
}

#[tokio::test]
async fn headers_become_metadata() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    eventually("no leader", async || !cluster.server(0).has_leader()).await;
    let mut connection = Connection::open(&cluster).await;
    let body = r#"{"key":"YQ==","serializable":true}"#;
    let (status, _) = connection.post("/v3/kv/range", body).await;
    assert_eq!(status, 200);
    let headers = "Grpc-Metadata-hasleader: true\r\n";
    let refused = connection.post_with("/v3/kv/range", headers, body).await;
    check_error(refused, (503, 14, "etcdserver: no leader"));
}

#[tokio::test]
async fn a_waiter_that_goes_away_leaves_the_queue() {
    let (cluster, mut client) = Cluster::start_with_leases(1, &[7, 8]).await;
    ok(&cluster, "/v3/lock/lock", json!({"name": "bA==", "lease": 7})).await;
    let lock = json!({"name": "bA==", "lease": 8}).to_string();
    let waiting = Connection::begin(&cluster, "/v3/lock/lock", &lock).await;
    client.wait_for_keys(range("l/", "l0"), &["l/7", "l/8"]).await;
    drop(waiting);
    client.wait_for_keys(range("l/", "l0"), &["l/7"]).await;
    assert!(client.time_to_live(8).await.ttl > 0, "its lease is its own");
}

#[tokio::test]
async fn calls_are_counted_as_those_by_grpc() {
    let cluster = Cluster::start(1).await;
    ok(&cluster, "/v3/kv/put", json!({"key": "YQ=="})).await;
    let (_, page) = crate::http::get(&cluster, 0, "/metrics").await;
    let labels = r#"grpc_type="unary",grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_code="OK""#;
    let line = format!("grpc_server_handled_total{{{labels}}} 1");
    assert!(page.lines().any(|found| found == line), "{page}");
}

/// The gateway accepts the same timeout header as gRPC. A client whose time is up loses its position in the
/// queue.
#[tokio::test]
async fn a_lock_is_wanted_for_as_long_as_its_client_waits() {
    let cluster = Cluster::start(1).await;
    let name = json!({"name": "bA=="}).to_string();
    let mut connection = Connection::open(&cluster).await;
    assert_eq!(connection.post("/v3/lock/lock", &name).await.0, 200);
    let timeout = "Grpc-Timeout: 300m\r\n";
    let (status, answer) = connection.post_with("/v3/lock/lock", timeout, &name).await;
    assert_eq!((status, &answer["code"]), (504, &json!(4)), "{answer}");
    let queue = json!({"key": "bC8=", "range_end": "bDA=", "count_only": true});
    let look = async || ok(&cluster, "/v3/kv/range", queue.clone()).await;
    until(look, |found| found["count"] == "1").await;
    let malformed = "Grpc-Timeout: soon\r\n";
    let refused = connection.post_with("/v3/kv/range", malformed, r#"{"key":"YQ=="}"#);
    assert_eq!(refused.await.1["message"], "malformed grpc-timeout: \"soon\"");
}
