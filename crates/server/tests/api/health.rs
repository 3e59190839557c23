//! The verdict on the cluster's health, in probes, metrics and gRPC's health service.

use quorate_server::{ClientTls, Clients, CommonNames, Scheme, TlsPolicy};
use quorate_tls::testing::{Authority, Leaf};
use serde_json::Value;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::exposition::Exposition;
use crate::harness::{Cluster, Scratch, in_time, ok, range, until};
use crate::http::get;

/// Waits until a page has this status and contains `text`, and returns the page.
async fn until_page(cluster: &Cluster, path: &str, status: u16, text: &str) -> String {
    let is_wanted = |page: &(u16, String)| page.0 == status && page.1.contains(text);
    until(async || get(cluster, 0, path).await, is_wanted).await.1
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minority_is_named_and_a_majority_fails_every_probe_but_liveness() {
    let mut cluster = Cluster::start(3).await;
    let names = [1, 2].map(|member| cluster.config(member).name.clone());
    let mut health = HealthClient::new(cluster.client(0).channel);
    let mut statuses = ok(health.watch(HealthCheckRequest::default()).await);
    let mut until_status = async |wanted: ServingStatus| {
        let found = async { while statuses.message().await.unwrap().unwrap().status() != wanted {} };
        in_time(found).await;
    };
    until_page(&cluster, "/health?verbose", 200, r#"],"state":"well""#).await;

    cluster.stop(2).await;
    let named = format!("[!]member \"{}\" is down", names[1]);
    until_page(&cluster, "/readyz?verbose", 200, &named).await;
    let plain = (200, r#"{"health":"true","reason":""}"#.to_owned());
    assert_eq!(get(&cluster, 0, "/health").await, plain);
    // After a pause of its own, a member names no silent member for a while.
    let down = [("member", names[1].as_str()), ("cause", "down")];
    let shown = async || {
        let metrics = Exposition::of(&cluster, 0).await;
        let degraded = metrics.sum("quorate_health", &[("state", "degraded")]);
        (degraded, metrics.sum("quorate_health_trouble", &down))
    };
    until(shown, |shown| *shown == (1.0, 1.0)).await;
    cluster.client(0).kv.range(range("health", "")).await.unwrap();

    cluster.stop(1).await;
    let named_in_json = format!(r#"member \"{}\" is down"#, names[0]);
    let page = until_page(&cluster, "/health", 503, &named_in_json).await;
    let source = serde_json::from_str::<Value>(&page).unwrap()["source"].to_string();
    assert!(source.contains("only 1 of 3 voting members"), "{source}");
    assert_eq!(get(&cluster, 0, "/readyz").await.0, 503);
    assert_eq!(
        get(&cluster, 0, "/livez?verbose").await.1,
        "[+]serializable_read ok\nok\n"
    );
    let refused = cluster.client(0).kv.range(range("health", "")).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    until_status(ServingStatus::NotServing).await;

    cluster.restart(1).await;
    until_status(ServingStatus::Serving).await;
    until_page(&cluster, "/health", 200, "true").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_has_ended_is_named_on_other_members_until_it_is_replaced() {
    let (directory, authority) = (Scratch::new(), Authority::new("clients"));
    let issue = |leaf: &Leaf| authority.issue(directory.path(), "server", leaf);
    let leaf = Leaf::for_hosts(["127.0.0.1"]);
    let mut cluster = Cluster::start(2).await;
    cluster.stop(1).await;
    cluster.change(1, |config| {
        let url = config.listen_client_urls[0].clone();
        config.listen_client_urls = vec![url.with_scheme(Scheme::Https)];
        config.client_tls = Some(ClientTls::Certificate {
            pair: issue(&leaf.clone().expired()),
            clients: Clients::Anyone,
            terms: TlsPolicy::default(),
            names: CommonNames::Unused,
        });
    });
    cluster.restart(1).await;
    let named = format!(
        "[!]member \"{}\" has a server certificate for client connections that expired",
        cluster.config(1).name
    );
    until_page(&cluster, "/readyz?verbose", 200, &named).await;
    issue(&leaf);
    until_page(&cluster, "/health?verbose", 200, r#""findings":[]"#).await;
}
