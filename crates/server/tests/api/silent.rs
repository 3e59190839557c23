//! Clients that begin a request and do not finish it.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::{Cluster, TIMEOUT};
use crate::hostile_http::exchange;

/// The bytes that a client sends before it goes silent, and the response it gets before the connection is
/// closed.
async fn send_and_wait(cluster: &Cluster, sent: &[u8]) -> String {
    String::from_utf8(exchange(cluster, sent).await).unwrap()
}

/// Starts a cluster of one member with short deadlines for clients.
async fn impatient_cluster() -> Cluster {
    Cluster::start_with(1, |config| config.client_patience = Duration::from_secs(1)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_begins_and_does_not_go_on_is_cut() {
    let cluster = &impatient_cluster().await;
    let mut client = cluster.client(0);
    client.put("a", "1").await;
    let silent = ["", "PRI * HT", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r"];
    let silent = silent.map(|sent| send_and_wait(cluster, sent.as_bytes()));
    let header = send_and_wait(cluster, b"POST /v3/kv/range HTTP/1.1\r\nhost: a");
    let bodies = [
        ("kv/range", "", "HTTP/1.1 408"),
        ("kv/range", "{\"key\":", "HTTP/1.1 408"),
        ("maintenance/snapshot", "{", "HTTP/1.1 408"),
        ("watch", "", "HTTP/1.1 408"),
        ("watch", "{\"create_request\":", "HTTP/1.1 408"),
        ("nothing", "{", "HTTP/1.1 404"),
    ];
    let stalled = bodies.map(|(path, body, expected)| async move {
        let head = format!("POST /v3/{path} HTTP/1.1\r\nhost: a\r\ncontent-length: 100\r\n\r\n");
        let answer = send_and_wait(cluster, format!("{head}{body}").as_bytes()).await;
        assert!(answer.starts_with(expected), "{path} {body:?}: {answer}");
        assert!(
            answer.contains("\"message\":\"quorate: "),
            "{path} {body:?}: {answer}"
        );
    });
    let (silent, _, _) = tokio::join!(
        futures::future::join_all(silent),
        header,
        futures::future::join_all(stalled)
    );
    assert_eq!(silent, ["", "", ""], "there is nothing in which to say why");
    // Once the protocol is known, a connection may be idle.
    client.put("a", "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_by_the_gateway_may_be_silent_between_two_messages() {
    let cluster = &impatient_cluster().await;
    let mut stream = cluster.connect(0).await;
    let message = r#"{"create_request":{"key":"YQ=="}}"#;
    let head = "POST /v3/watch HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n";
    let first = format!("{head}{:x}\r\n{message}\r\n", message.len());
    stream.write_all(first.as_bytes()).await.unwrap();
    // Meanwhile other silent connections are closed one after the other.
    for _ in 0..2 {
        send_and_wait(cluster, b"").await;
    }
    cluster.client(0).put("a", "1").await;
    let mut answer = Vec::new();
    let deadline = Instant::now() + TIMEOUT;
    while !String::from_utf8_lossy(&answer).contains("\"events\"") {
        assert!(Instant::now() < deadline);
        assert_ne!(stream.read_buf(&mut answer).await.unwrap(), 0, "it was cut");
    }
}
