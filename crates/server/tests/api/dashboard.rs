//! The dashboard's calls: the rights that each needs, and their pages. tests/browser has the tests of the page.

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_etcd_api::authpb::permission::Type;
use quorate_server::DashboardMode;
use serde_json::{Value, json};

use crate::harness::{Cluster, check_says, leased_put};
use crate::http::{fetch, get, post};
use crate::users::{cluster, guard};

const JSON: &str = "Content-Type: application/json\r\n";

pub(crate) async fn call(cluster: &Cluster, token: Option<&str>, name: &str, body: &Value) -> (u16, Value) {
    let login = token.map(|token| format!("Authorization: {token}\r\n"));
    let (path, headers) = (format!("/dashboard/api/{name}"), login.unwrap_or_default() + JSON);
    let page = post(cluster, &path, &headers, &body.to_string()).await;
    (page.status, serde_json::from_str(&page.body).unwrap_or_default())
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn range(key: &str, end: &str) -> Value {
    json!({"key": base64(key), "range_end": base64(end)})
}

/// An undo of a prefix from revision 2 to revision 1.
fn undo(prefix: &str) -> Value {
    json!({"by": "prefix", "keys": base64(prefix), "target": 1, "current": 2})
}

fn txn(key: &str) -> Value {
    json!({"success": [{"request_put": {"key": base64(key)}}]})
}

fn keys(page: &Value) -> Vec<String> {
    let key = |entry: &Value| {
        String::from_utf8(BASE64_STANDARD.decode(entry["key"].as_str().unwrap()).unwrap()).unwrap()
    };
    page["entries"].as_array().unwrap().iter().map(key).collect()
}

/// A member with the key `b/secret`, which has lease 7.
async fn with_secret() -> Cluster {
    let cluster = cluster(1).await;
    let mut client = cluster.client(0);
    client.grant(600, 7).await;
    client.kv.put(leased_put("b/secret", "x", 7)).await.unwrap();
    cluster
}

/// Reads that alice may not make.
fn reads() -> Vec<(&'static str, Value)> {
    vec![
        ("list", range("a/", "b0")),
        ("search", range("\0", "\0")),
        ("undo/preview", undo("b/")),
        ("leases", json!({})),
        ("v3/kv/range", range("b/secret", "")),
        ("v3/lease/timetolive", json!({"ID": 7, "keys": true})),
        ("v3/auth/user/list", json!({})),
        ("v3/auth/role/list", json!({})),
    ]
}

/// Every edit, in an order in which all succeed.
fn edits() -> Vec<(&'static str, Value)> {
    vec![
        ("v3/kv/txn", txn("b/new")),
        ("undo/write", undo("b/")),
        ("v3/lease/revoke", json!({"ID": 7})),
        ("v3/auth/user/add", json!({"name": "u", "password": "p"})),
        ("v3/auth/user/changepw", json!({"name": "u", "password": "q"})),
        ("v3/auth/role/add", json!({"name": "s"})),
        ("v3/auth/role/grant", json!({"name": "s", "perm": range("k", "")})),
        ("v3/auth/user/grant", json!({"user": "u", "role": "s"})),
        ("v3/auth/user/revoke", json!({"name": "u", "role": "s"})),
        ("v3/auth/role/revoke", json!({"role": "s", "key": base64("k")})),
        ("v3/auth/role/delete", json!({"role": "s"})),
        ("v3/auth/user/delete", json!({"name": "u"})),
    ]
}

async fn check(cluster: &Cluster, token: Option<&str>, calls: &[(&str, Value)], status: u16, text: &str) {
    for (name, body) in calls {
        let (found, answer) = call(cluster, token, name, body).await;
        assert!(
            found == status && answer.to_string().contains(text),
            "{name}: {found} {answer}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_authentication_edits_need_the_flag() {
    let mut cluster = with_secret().await;
    check(&cluster, None, &reads(), 200, "").await;
    check(&cluster, None, &edits(), 403, "--dashboard-edits").await;
    check(&cluster, Some("invented.1"), &edits(), 403, "--dashboard-edits").await;
    let others = [
        "v3/kv/put",
        "v3/kv%2Ftxn",
        "v3/kv/range/../txn",
        "v3/auth/enable",
        "v3beta/kv/txn",
        "",
    ];
    let others = others.map(|name| (name, txn("b/new")));
    check(&cluster, None, &others, 404, "unknown dashboard API method").await;
    assert!(cluster.client(0).get("b/new").await.is_none());
    cluster.set_dashboard(0, DashboardMode::Edit).await;
    check(&cluster, None, &edits(), 200, "").await;
    assert!(cluster.client(0).get("b/new").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn with_authentication_every_call_needs_a_login_in_spite_of_the_flag() {
    let mut cluster = with_secret().await;
    cluster.set_dashboard(0, DashboardMode::Edit).await;
    guard(&cluster).await;
    let rest = [
        "status",
        "times",
        "revision",
        "v3/watch",
        "v3/auth/user/get",
        "v3/auth/role/get",
    ];
    let all = [reads(), edits(), rest.map(|name| (name, json!({}))).to_vec()].concat();
    check(&cluster, None, &all, 400, "user name is empty").await;
    check(&cluster, Some("invented.1"), &all, 401, "invalid auth token").await;
    let hello = [("hello", json!({}))];
    check(&cluster, None, &hello, 200, r#""needsLogin":true"#).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_has_the_rights_of_its_roles() {
    let cluster = with_secret().await;
    let mut root = guard(&cluster).await;
    root.role_add("other").await.unwrap();
    let alice = cluster.user(0, "alice").await;
    let alice = alice.token();
    let of_others = vec![
        ("v3/auth/user/get", json!({"name": "root"})),
        ("v3/auth/role/get", json!({"role": "other"})),
    ];
    let foreign = [reads(), of_others, edits()].concat();
    check(&cluster, alice, &foreign, 403, "permission denied").await;
    check(&cluster, root.token(), &foreign, 200, "").await;

    let own_reads = ["list", "search", "v3/kv/range"].map(|name| (name, range("a/", "a0")));
    let own_reads = [&own_reads[..], &[("undo/preview", undo("a/"))]].concat();
    let own_write = [("v3/kv/txn", txn("a/1"))];
    check(&cluster, alice, &[("status", json!({}))], 200, "members").await;
    for (right, read, write) in [
        (Type::Readwrite, 200, 200),
        (Type::Read, 200, 403),
        (Type::Write, 403, 200),
    ] {
        root.permit("r", right, "a/", "a0").await.unwrap();
        check(&cluster, alice, &own_reads, read, "").await;
        check(&cluster, alice, &own_write, write, "").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_pages_of_members_may_call() {
    let cluster = cluster(1).await;
    let path = "/dashboard/api/status";
    let member = format!("http://{}", cluster.addr(0));
    for (origin, allowed) in [
        (&*member, Some(&*member)),
        ("http://other.example", None),
        ("null", None),
    ] {
        let page = fetch(&cluster, 0, "OPTIONS", path, &format!("Origin: {origin}\r\n")).await;
        assert_eq!(page.header("access-control-allow-origin"), allowed);
    }
    let form = post(&cluster, path, "Content-Type: text/plain\r\n", "{}").await;
    assert_eq!(form.status, 400);
    let page = fetch(&cluster, 0, "GET", "/dashboard/", "").await;
    let policy = page.header("content-security-policy").unwrap();
    check_says(policy, &["script-src 'self';", &member]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_settings_of_the_port_apply() {
    let mut cluster = cluster(1).await;
    let browser = fetch(&cluster, 0, "GET", "/", "Accept: text/html\r\n").await;
    assert_eq!(browser.header("location"), Some("/dashboard/"));
    assert_eq!(get(&cluster, 0, "/").await.0, 404);
    assert_eq!(get(&cluster, 0, "/dashboard/../mod.rs").await.0, 404);
    for (mode, gateway, host, status) in [
        (DashboardMode::Off, true, "x", 404),
        (DashboardMode::Edit, false, "x", 404),
        (DashboardMode::On, true, "y", 421),
        (DashboardMode::On, true, "x", 200),
    ] {
        cluster.change(0, |config| {
            (config.web.gateway, config.web.hosts) = (gateway, [host.to_owned()].into())
        });
        cluster.set_dashboard(0, mode).await;
        assert_eq!(get(&cluster, 0, "/dashboard/").await.0, status);
        check(&cluster, None, &[("status", json!({}))], status, "").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_a_folder_have_each_entry_once() {
    let cluster = cluster(1).await;
    let mut client = cluster.client(0);
    let plain = (0..110).map(|n| format!("k{n:03}"));
    let edges = ["a", "a.", "a0", "/", "//", "z/"].map(String::from);
    for key in (0..40)
        .map(|n| format!("a/{n}/x"))
        .chain(plain.clone())
        .chain(edges)
    {
        client.put(&key, "").await;
    }
    let mut request = range("\0", "\0");
    let (_, first) = call(&cluster, None, "list", &request).await;
    request["key"] = first["next"].clone();
    let (_, second) = call(&cluster, None, "list", &request).await;
    let expected = ["/", "a", "a.", "a/", "a0"]
        .map(String::from)
        .into_iter()
        .chain(plain)
        .chain(["z/".to_owned()]);
    assert_eq!(
        [keys(&first), keys(&second)].concat(),
        expected.collect::<Vec<_>>()
    );
    assert_eq!((keys(&first).len(), &second["next"]), (100, &Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_stops_after_a_bounded_read() {
    let cluster = cluster(1).await;
    for n in 0..6 {
        cluster
            .client(0)
            .put(&n.to_string(), &format!("{}Needle{n}", "x".repeat(1 << 20)))
            .await;
    }
    let mut request =
        json!({"key": "AA==", "range_end": "AA==", "text": base64("nEEDLE5"), "within": "values"});
    let (_, first) = call(&cluster, None, "search", &request).await;
    assert_eq!(first, json!({"entries": [], "read": 4, "next": base64("4")}));
    request["key"] = first["next"].clone();
    assert_eq!(keys(&call(&cluster, None, "search", &request).await.1), ["5"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_is_refused_if_a_lease_has_ended_since_its_preview() {
    let mut cluster = with_secret().await;
    cluster.set_dashboard(0, DashboardMode::Edit).await;
    cluster.client(0).put("b/secret", "y").await;
    let mut request = json!({"by": "prefix", "keys": base64("b/"), "target": 2, "current": 3});
    let (_, preview) = call(&cluster, None, "undo/preview", &request).await;
    assert_eq!(preview["changes"][0]["needsLease"], "7");
    request["leases"] = json!(["7"]);
    check(&cluster, None, &[("v3/lease/revoke", json!({"ID": 7}))], 200, "").await;
    for detach in [false, true] {
        request["detach"] = detach.into();
        let write = [("undo/write", request.clone())];
        check(&cluster, None, &write, 400, "a lease has expired or been revoked").await;
    }
    request["leases"] = json!([]);
    check(&cluster, None, &[("undo/write", request)], 200, r#""written":1"#).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_are_refused() {
    let cluster = cluster(1).await;
    let bad = [
        ("list", json!({"key": "!"})),
        ("list", json!([])),
        ("search", json!({"key": "AA==", "text": 1})),
        ("undo/preview", json!({"by": "prefix", "target": 99})),
        ("undo/preview", json!({"by": "prefix"})),
        ("undo/preview", json!({"by": "namespace", "keys": base64("a/b")})),
        ("status", json!({"member": "n1"})),
        ("leases", json!({"skip": -1})),
        ("load", json!({"since": "x"})),
        ("revision", json!({"secondsAgo": "long"})),
    ];
    check(&cluster, None, &bad, 400, "message").await;
    let no_json = post(&cluster, "/dashboard/api/list", JSON, "{").await;
    assert_eq!(no_json.status, 400);
}
