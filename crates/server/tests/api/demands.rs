//! Calls every method in the service definitions without sufficient rights. Only listed methods may succeed,
//! so a new method fails this test until somebody has decided which rights it needs.

use quorate_etcd_api::EtcdError;

use crate::grpc::{Method, error_of, methods};
use crate::rights::is_for_users;
use crate::users::guarded_cluster;

/// The methods that need no login. Watch refuses each watcher instead, which `tokens.rs` tests.
const OPEN: [&str; 3] = ["AuthStatus", "Authenticate", "Watch"];

/// The streams that need only a login. `rights.rs` has no requests for them, because they may not respond to one.
const STREAMS: [&str; 2] = ["LeaseKeepAlive", "Observe"];

#[tokio::test(flavor = "multi_thread")]
async fn every_method_is_refused_to_whom_it_is_not_declared_for() {
    let (cluster, _) = guarded_cluster(1).await;
    let channel = cluster.client(0).channel;
    let alice = cluster.user(0, "alice").await;
    let token = alice.token();
    let all = methods();
    assert!(all.len() > 40, "{}", all.len());
    for Method { name, path, .. } in &all {
        let name = name.as_str();
        let answer = error_of(&channel, path, None, &[]).await;
        let is_refused = answer == EtcdError::UserEmpty.message();
        assert_eq!(is_refused, !OPEN.contains(&name), "{path} to nobody: {answer:?}");
        if OPEN.contains(&name) || STREAMS.contains(&name) || is_for_users(name) {
            continue;
        }
        let answer = error_of(&channel, path, token, &[]).await;
        assert_eq!(answer, EtcdError::PermissionDenied.message(), "{path} to alice");
    }
}
