//! The reports on a member's use and past. tests/browser/incidents.mjs stages the incidents that they are for.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::dashboard::call;
use crate::harness::{Cluster, until};
use crate::users::{cluster, guard, guarded_cluster};

/// Asks for a report until it is as wanted, because a call counts only once its response has left.
async fn report_when(cluster: &Cluster, token: Option<&str>, name: &str, is_so: fn(&Value) -> bool) -> Value {
    let request = json!({"seconds": 900});
    until(async || call(cluster, token, name, &request).await.1, is_so).await
}

fn find<'a>(list: &'a Value, path: &str, wanted: &str) -> Option<&'a Value> {
    let mut rows = list.as_array()?.iter();
    rows.find(|row| row.pointer(path).is_some_and(|found| found == wanted))
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_and_failures_are_named_to_root_only() {
    let (cluster, root) = guarded_cluster(1).await;
    let mut alice = cluster.user(0, "alice").await;
    for key in ["a/x/1", "a/x/2", "a/x/3"] {
        alice.put_value(key, "confidential").await.unwrap();
    }
    alice.put_value("b/\x1b", "confidential").await.unwrap_err();
    let top = report_when(&cluster, root.token(), "top", |top| {
        let has_all = find(&top["callers"], "/caller/user", "alice").is_some_and(|row| row["writes"] == 4);
        has_all && find(&top["failed"], "/caller/user", "alice").is_some()
    })
    .await;
    assert_eq!(find(&top["prefixes"], "/prefix", "a/x/").unwrap()["writes"], 3);
    let failed = find(&top["failed"], "/caller/user", "alice").unwrap();
    assert_eq!(
        ["method", "key", "code", "error"].map(|field| failed[field].as_str().unwrap()),
        [
            "Put",
            "b/\\x1b",
            "PermissionDenied",
            "etcdserver: permission denied"
        ]
    );
    assert!(!top.to_string().contains("confidential"), "{top}");

    let prefix = |text: &str| json!({"prefix": BASE64_STANDARD.encode(text)});
    for (token, name, request, status) in [
        (alice.token(), "top", json!({}), 403),
        (alice.token(), "du", prefix(""), 403),
        (alice.token(), "du", prefix("a"), 403),
        (alice.token(), "du", prefix("a/"), 200),
        (alice.token(), "events", json!({}), 200),
        (None, "events", json!({}), 400),
        (None, "load", json!({}), 400),
        (root.token(), "du", json!({"prefix": "?"}), 400),
        (root.token(), "top", json!({"seconds": -1}), 400),
        (root.token(), "top", json!({"seconds": u64::MAX}), 200),
    ] {
        let (found, answer) = call(&cluster, token, name, &request).await;
        assert_eq!(found, status, "{name} {request}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_survives_a_restart_and_hides_clients_from_users() {
    let mut cluster = cluster(1).await;
    assert_eq!(
        call(&cluster, None, "top", &json!({})).await.1["lastBackup"],
        Value::Null
    );
    let mut parts = cluster.client(0).backup().await.unwrap();
    while parts.message().await.unwrap().is_some() {}
    guard(&cluster).await;
    cluster.stop(0).await;
    let path = cluster.config(0).data_dir.join("history.jsonl");
    let flood =
        json!({"time": u32::MAX, "kind": "client", "member": null, "detail": "flood", "text": "10.0.0.7"});
    let stored = std::fs::read_to_string(&path).unwrap();
    std::fs::write(
        &path,
        format!("{stored}{}\n{{\"event\":{{\"ti", json!({"event": flood})),
    )
    .unwrap();
    cluster.restart(0).await;

    let has_backup = |report: &Value| find(&report["events"], "/kind", "backup").is_some();
    for (user, sees_clients) in [("root", true), ("alice", false)] {
        let user = cluster.user(0, user).await;
        let report = report_when(&cluster, user.token(), "events", has_backup).await;
        assert_eq!(report.to_string().contains("10.0.0.7"), sees_clients, "{report}");
    }
}
