//! Security warnings. A listener beyond loopback needs a network namespace, so `tests/secure` covers that case.

use serde_json::{Value, json};

use crate::dashboard::call;
use crate::harness::Cluster;
use crate::http::get;

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_member_on_loopback_has_no_warnings() {
    let cluster = Cluster::start(1).await;
    let (_, page) = get(&cluster, 0, "/health?verbose").await;
    let page: Value = serde_json::from_str(&page).unwrap();
    assert_eq!(page["verdict"]["warnings"], json!([]));

    let (_, report) = call(&cluster, None, "diagnosis", &json!({})).await;
    assert_eq!(report["warnings"], json!([]));
    assert_eq!(report["security"]["clients"], json!([]));
}
