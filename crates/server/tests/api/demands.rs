//! Calls every method in the service definitions without sufficient rights. Only listed methods may succeed,
//! so a new method fails this test until somebody has decided which rights it needs.

use quorate_etcd_api::EtcdError;

use crate::grpc::{Method, error_of, methods};
use crate::users::guarded_cluster;

/// The methods that need no login. Watch refuses each watcher instead, which `tokens.rs` tests.
const OPEN: [&str; 3] = ["AuthStatus", "Authenticate", "Watch"];

/// The methods that need a login, and perhaps rights to the keys of the request. All others need the role
/// root. The rights for each request are tested in `rights.rs`.
const FOR_USERS: [&str; 21] = [
    "Range",
    "RangeStream",
    "Put",
    "DeleteRange",
    "Txn",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseKeepAlive",
    "LeaseTimeToLive",
    "LeaseLeases",
    "MemberList",
    "Alarm",
    "Status",
    "UserGet",
    "RoleGet",
    "Lock",
    "Unlock",
    "Campaign",
    "Proclaim",
    "Leader",
    "Resign",
];

/// Streaming methods, which may not respond to an empty request.
const OBSERVE: &str = "Observe";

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
        if OPEN.contains(&name) || FOR_USERS.contains(&name) || name == OBSERVE {
            continue;
        }
        let answer = error_of(&channel, path, token, &[]).await;
        assert_eq!(answer, EtcdError::PermissionDenied.message(), "{path} to alice");
    }
}
