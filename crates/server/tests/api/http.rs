//! The HTTP pages on the client port.

use std::io;

use quorate_etcd_api::etcdserverpb::*;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::cluster::with_learner;
use crate::exposition::Exposition;
use crate::harness::{Cluster, check_says, eventually, until};

/// The response to a request for a page.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Page {
    /// The value of a header. The name must be in lower case.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let headers = self.head.lines().filter_map(|line| line.split_once(": "));
        let mut values = headers.filter(|(header, _)| header.to_ascii_lowercase() == name);
        values.next().map(|(_, value)| value)
    }
}

/// Requests a page like a plain HTTP/1.1 client. Each of `headers` must include its line ending.
pub(crate) async fn fetch(cluster: &Cluster, member: usize, method: &str, path: &str, headers: &str) -> Page {
    let request = request(method, path, headers, "");
    ask(cluster.connect(member).await, &request).await.unwrap()
}

/// Like [`fetch`], for a POST with a body to the first member.
pub(crate) async fn post(cluster: &Cluster, path: &str, headers: &str, body: &str) -> Page {
    let request = request("POST", path, headers, body);
    ask(cluster.connect(0).await, &request).await.unwrap()
}

/// The text of a request after which the server closes the connection.
pub(crate) fn request(method: &str, path: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\nConnection: close\r\n{headers}\r\n{body}"
    )
}

/// Sends a request on any stream, and reads the response up to the end of the connection.
pub(crate) async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> io::Result<Page> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    // A member that is stopping closes the connection without a response.
    let (head, body) = response
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(Page {
        status: head.split(' ').nth(1).unwrap().parse().unwrap(),
        head: head.to_owned(),
        body: body.to_owned(),
    })
}

/// Requests a page and returns its status and body.
pub(crate) async fn get(cluster: &Cluster, member: usize, path: &str) -> (u16, String) {
    let page = fetch(cluster, member, "GET", path, "").await;
    (page.status, page.body)
}

/// As [`get`], without the lines that name troubles, because a busy machine has a slow disk at times.
async fn get_checks(cluster: &Cluster, member: usize, path: &str) -> (u16, String) {
    let (status, page) = get(cluster, member, path).await;
    let lines = page.split_inclusive('\n');
    (status, lines.filter(|line| !line.starts_with("[!]")).collect())
}

/// Checks that a member answers a request for this path with the status 200 and this body.
async fn check_page(cluster: &Cluster, member: usize, path: &str, body: &str) {
    let found = get(cluster, member, path).await;
    assert_eq!(found, (200, body.to_owned()), "{path}");
}

const HEALTHY: &str = r#"{"health":"true","reason":""}"#;

#[tokio::test]
async fn a_healthy_member_says_so() {
    let cluster = Cluster::start(3).await;
    for member in 0..3 {
        for path in [
            "/health",
            "/health?serializable=true",
            "/health?exclude=NOSPACE&exclude=CORRUPT&exclude=",
        ] {
            check_page(&cluster, member, path, HEALTHY).await;
        }
        for path in [
            "/livez",
            "/readyz",
            "/livez/serializable_read",
            "/readyz/data_corruption",
            "/readyz/serializable_read",
            "/readyz/linearizable_read",
            "/readyz/non_learner",
            "/readyz?exclude=linearizable_read&exclude=no_check_at_all",
        ] {
            check_page(&cluster, member, path, "ok\n").await;
        }
    }
}

#[tokio::test]
async fn each_check_is_told_of_if_that_is_asked_for() {
    let cluster = Cluster::start(1).await;
    for (path, told) in [
        ("/livez?verbose", "[+]serializable_read ok\nok\n"),
        (
            "/readyz?verbose=0",
            "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n",
        ),
        (
            "/readyz?verbose&exclude=linearizable_read&exclude=non_learner&exclude=serializable_read",
            "[+]data_corruption ok\nok\n",
        ),
        (
            "/readyz/linearizable_read?verbose",
            "[+]linearizable_read ok\nok\n",
        ),
        ("/livez?verbose&exclude=serializable_read", "ok\n"),
    ] {
        assert_eq!(
            get_checks(&cluster, 0, path).await,
            (200, told.to_owned()),
            "{path}"
        );
    }
}

#[tokio::test]
async fn an_alarm_makes_a_member_unhealthy_unless_it_is_excluded() {
    let (cluster, mut client) = Cluster::start_with_client(1).await;
    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        client.raise_alarm(1, alarm).await;
    }
    let short = "out of space, or the alarm was raised manually";
    let differs = "data is inconsistent between members";
    for (query, alarm, cause) in [
        ("", "NOSPACE", short),
        ("?exclude=NOSPACE", "CORRUPT", differs),
        ("?exclude=CORRUPT", "NOSPACE", short),
    ] {
        let told = format!(
            "{{\"health\":\"false\",\"reason\":\"ALARM {alarm}\",\"source\":\"0000000000000001: {cause}\"}}\n"
        );
        assert_eq!(get(&cluster, 0, &format!("/health{query}")).await, (503, told));
    }
    check_page(&cluster, 0, "/health?exclude=NOSPACE&exclude=CORRUPT", HEALTHY).await;

    let corrupt = "[-]data_corruption failed: alarm activated: CORRUPT\n";
    let all = format!("{corrupt}[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n\n");
    assert_eq!(get_checks(&cluster, 0, "/readyz").await, (503, all));
    let alone = get_checks(&cluster, 0, "/readyz/data_corruption").await;
    assert_eq!(alone, (503, format!("{corrupt}\n")));
    assert_eq!(get(&cluster, 0, "/readyz?exclude=data_corruption").await.0, 200);
    assert_eq!(get(&cluster, 0, "/livez").await.0, 200);
}

#[tokio::test]
async fn a_member_without_a_leader_is_alive_but_not_healthy() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    let (_, body) = until(async || get(&cluster, 0, "/health").await, |page| page.0 == 503).await;
    check_says(body, &["\"health\":\"false\""]);
    assert_eq!(get(&cluster, 0, "/health?serializable=true").await.0, 200);
    assert_eq!(get(&cluster, 0, "/livez").await.0, 200);
    eventually("no leader", async || !cluster.server(0).has_leader()).await;
    // A pause of the machine delays one probe. A probe that waits for a leader is slow each time.
    eventually("a probe that does not wait", async || {
        let asked = std::time::Instant::now();
        let (status, told) = get(&cluster, 0, "/readyz").await;
        assert_eq!(status, 503);
        check_says(&told, &["[-]linearizable_read failed: etcdserver: no leader\n"]);
        assert_eq!(get(&cluster, 0, "/readyz/serializable_read").await.0, 200);
        asked.elapsed() < std::time::Duration::from_secs(2)
    })
    .await;
}

#[tokio::test]
async fn the_version_is_one_that_clients_parse() {
    let cluster = Cluster::start(1).await;
    let (status, body) = get(&cluster, 0, "/version").await;
    let version: serde_json::Value = serde_json::from_str(&body).unwrap();
    assert_eq!(status, 200);
    assert_eq!(version["etcdserver"], "3.7.1");
    assert_eq!(version["etcdcluster"], "3.7.0");
    assert_eq!(version["storage"], "3.7.0");
}

#[tokio::test]
async fn grpc_health_is_served() {
    let cluster = Cluster::start(1).await;
    let mut health = HealthClient::new(cluster.client(0).channel);
    let response = health.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(response.into_inner().status(), ServingStatus::Serving);
}

#[tokio::test]
async fn an_unknown_page_is_not_found() {
    let cluster = Cluster::start(1).await;
    for path in [
        "/nothing",
        "/livez/linearizable_read",
        "/readyz/nothing",
        "/readyz/",
        "/debug/vars",
    ] {
        let nothing = get(&cluster, 0, path).await;
        assert_eq!(nothing, (404, "404 page not found\n".to_owned()), "{path}");
    }
}

#[tokio::test]
async fn pages_are_for_get_alone_but_for_metrics() {
    let cluster = Cluster::start(1).await;
    for path in ["/health", "/livez", "/readyz/non_learner", "/version"] {
        let refused = fetch(&cluster, 0, "POST", path, "").await;
        assert_eq!(
            (refused.status, refused.body.as_str()),
            (405, "Method Not Allowed\n"),
            "{path}"
        );
        assert_eq!(refused.header("allow"), Some("GET"), "{path}");
        assert_eq!(fetch(&cluster, 0, "HEAD", path, "").await.status, 405, "{path}");
    }
    assert_eq!(fetch(&cluster, 0, "POST", "/metrics", "").await.status, 200);
}

#[tokio::test]
async fn a_learner_is_not_ready() {
    let cluster = with_learner().await;
    let learner = 1;
    let not_ready = "[-]non_learner failed: not supported for learner\n\n";
    let (status, told) = get_checks(&cluster, learner, "/readyz/non_learner").await;
    assert_eq!((status, told.as_str()), (503, not_ready));
    assert_eq!(get(&cluster, learner, "/readyz?exclude=non_learner").await.0, 200);
    assert_eq!(get(&cluster, learner, "/livez").await.0, 200);
    let metrics = Exposition::of(&cluster, learner).await;
    assert_eq!(metrics.sum("etcd_server_is_learner", &[]), 1.0);
}
