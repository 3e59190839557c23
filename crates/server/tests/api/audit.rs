//! The audit log: the caller, the method, the keys and the outcome of each call, and never any secret.

use std::fmt::{Debug, Write};
use std::sync::{Mutex, Once};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::harness::{Cluster, check_says, put, range, until, watch};
use crate::users::guarded_cluster;
use crate::watch::Stream;

/// Part of every value, password and token in this file. No log line may contain it.
const SECRET: &str = "x7-secret-x7";

const ALICE: &str = "user=\"alice\"";
const LOOPBACK: &str = "client=\"127.0.0.1:";

/// The log of the process, which all of its tests share.
struct Log {
    /// The lines of the audit log.
    audit: Mutex<Vec<String>>,
    /// All log lines that contain [`SECRET`].
    leaks: Mutex<Vec<String>>,
}

static LOG: Log = Log {
    audit: Mutex::new(Vec::new()),
    leaks: Mutex::new(Vec::new()),
};

fn log() -> &'static Log {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| tracing::subscriber::set_global_default(&LOG).expect("there is no other"));
    &LOG
}

impl Subscriber for &'static Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("quorate")
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(event.metadata().level().to_string());
        event.record(&mut line);
        let Line(line) = line;
        if line.contains(SECRET) {
            self.leaks.lock().unwrap().push(line.clone());
        }
        if event.metadata().target() == "quorate::audit" {
            self.audit.lock().unwrap().push(line);
        }
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

struct Line(String);

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        let _ = write!(self.0, " {}={value:?}", field.name());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let _ = write!(self.0, " {}={value:?}", field.name());
    }
}

/// Waits until there are lines that contain all of these texts, and returns them.
async fn lines(parts: &[&str]) -> Vec<String> {
    let has_all = |line: &&String| parts.iter().all(|part| line.contains(part));
    let look = async || Vec::from_iter(log().audit.lock().unwrap().iter().filter(has_all).cloned());
    until(async || (parts, look().await), |(_, found)| !found.is_empty())
        .await
        .1
}

/// The only line that contains all of these texts.
async fn line(parts: &[&str]) -> String {
    let mut found = lines(parts).await;
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

/// Checks the level of the only line that contains all of `parts`, and that it names this caller.
async fn check_line(parts: &[&str], level: &str, caller: &str) {
    let line = line(parts).await;
    assert!(line.starts_with(level) && line.contains(caller), "{line}");
}

fn check_no_leak() {
    let leaks = log().leaks.lock().unwrap();
    assert!(leaks.is_empty(), "{leaks:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_calls_are_logged_with_an_address_while_authentication_is_off() {
    log();
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    client.put("audit-off", SECRET).await;
    client.range(range("audit-off-a", "audit-off-b")).await;
    let done = line(&["KV/Put", "put audit-off\""]).await;
    assert!(done.starts_with("DEBUG"), "{done}");
    check_says(
        done,
        &[
            "user=\"-\"",
            "certificate=\"-\"",
            LOOPBACK,
            "call=\"/etcdserverpb.KV/Put\"",
            "result=Ok",
        ],
    );
    line(&["KV/Range", "get [audit-off-a to audit-off-b)"]).await;

    let granted = client.grant(60, 7_071_077).await;
    line(&["LeaseGrant", "lease ", "result=Ok", &format!("{:x}", granted.id)]).await;
    let mut stream = Stream::open(&mut client).await;
    stream.create(watch("audit-off-w", "z")).await;
    line(&["Watch/Watch create", "[audit-off-w to z)", LOOPBACK, "result=Ok"]).await;
    check_no_leak();
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_is_refused_or_is_root_is_logged_as_news() {
    log();
    let (cluster, mut root) = guarded_cluster(1).await;
    let mut alice = cluster.user(0, "alice").await;
    root.user_add_with("audit-user", SECRET).await.unwrap();
    check_line(&["UserAdd", "user audit-user"], "INFO", "user=\"root\"").await;

    alice.put_value("a/audit-allowed", SECRET).await.unwrap();
    check_line(&["put a/audit-allowed", "result=Ok"], "DEBUG", ALICE).await;

    alice.put_value("audit-denied", SECRET).await.unwrap_err();
    check_line(&["put audit-denied", "result=PermissionDenied"], "INFO", ALICE).await;

    let mut nobody = cluster.client(0);
    nobody.kv.put(put("audit-nobody", SECRET)).await.unwrap_err();
    let refused = lines(&["KV/Put", "user=\"?\"", "result=InvalidArgument"]).await;
    assert!(refused.iter().all(|line| line.starts_with("INFO")), "{refused:?}");

    alice.log_in("audit-login", SECRET).await.unwrap_err();
    check_line(&["Authenticate", "user=\"audit-login\""], "INFO", LOOPBACK).await;
    let token = root.token().unwrap();
    for line in log().audit.lock().unwrap().iter() {
        assert!(!line.contains(token), "{line}");
    }
    check_no_leak();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_does_not_say_where_a_client_is() {
    log();
    let cluster = Cluster::start(1).await;
    let mut request = tonic::Request::new(put("audit-forwarded", "1"));
    for name in ["x-forwarded-for", "x-real-ip", "forwarded"] {
        request.metadata_mut().insert(name, "10.9.8.7".parse().unwrap());
    }
    cluster.client(0).kv.put(request).await.unwrap();
    let line = line(&["put audit-forwarded"]).await;
    assert!(line.contains(LOOPBACK) && !line.contains("10.9.8.7"), "{line}");
}
