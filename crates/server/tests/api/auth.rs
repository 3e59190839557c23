//! Users, roles and permissions, from the perspective of a client.

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::authpb::permission::Type;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::v3lockpb::LockRequest;
use quorate_etcd_api::v3lockpb::lock_client::LockClient;

use crate::harness::{
    Client, check_error, leased_put, ok, put_op, range_op, txn_if, txn_of, txn_op, watch, with_metadata,
};
use crate::users::{check_denied, cluster, guard, guarded_cluster};
use crate::watch::Stream;

#[tokio::test(flavor = "multi_thread")]
async fn it_is_turned_on_and_off_as_in_etcd() {
    let cluster = cluster(1).await;
    let mut nobody = cluster.client(0);
    check_error(nobody.enable_auth().await, EtcdError::RootUserNotExist);
    assert!(!nobody.auth_status().await.enabled);
    check_error(nobody.log_in("root", "x").await, EtcdError::AuthNotEnabled);
    nobody.user_add("root").await.unwrap();
    check_error(nobody.enable_auth().await, EtcdError::RootRoleNotExist);
    nobody.grant_role("root", "root").await.unwrap();
    nobody.try_put("k").await.unwrap();
    nobody.enable_auth().await.unwrap();

    check_error(nobody.try_put("k").await, EtcdError::UserEmpty);
    check_error(nobody.count("k", "").await, EtcdError::UserEmpty);
    let status = nobody.auth_status().await;
    assert!(status.enabled && status.auth_revision > 1, "{status:?}");

    let mut root = cluster.user(0, "root").await;
    root.try_put("k").await.unwrap();
    root.auth.auth_disable(AuthDisableRequest {}).await.unwrap();
    nobody.try_put("k").await.unwrap();
    root.try_put("k")
        .await
        .expect("a token does no harm when none is needed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_may_what_its_roles_may() {
    let (cluster, mut root) = guarded_cluster(1).await;
    root.try_put("b").await.unwrap();
    let mut alice = cluster.user(0, "alice").await;
    alice.try_put("a/1").await.unwrap();
    assert_eq!(alice.count("a/", "a0").await.unwrap(), 1);
    check_denied(alice.try_put("b").await);
    check_denied(alice.count("b", "").await);
    check_denied(alice.count("a/", "b").await);
    check_denied(alice.count("a/", "\0").await);

    // Changed permissions apply at once, without another login.
    root.permit("r", Type::Read, "b", "").await.unwrap();
    assert_eq!(alice.count("b", "").await.unwrap(), 1);
    check_denied(alice.count("b", "\0").await);
    check_denied(alice.try_put("b").await);
    root.forbid("r", "b", "").await.unwrap();
    check_denied(alice.count("b", "").await);
    check_error(root.forbid("r", "b", "").await, EtcdError::PermissionNotGranted);
}

/// Attempts of a user to exceed its rights within a transaction.
#[tokio::test(flavor = "multi_thread")]
async fn transactions_are_no_way_around() {
    let (cluster, mut root) = guarded_cluster(1).await;
    root.try_put("secret").await.unwrap();
    let mut alice = cluster.user(0, "alice").await;

    let otherwise = |op| TxnRequest {
        failure: vec![op],
        ..Default::default()
    };
    let nest = |inner| txn_op(otherwise(inner));
    let read = range_op("secret", "");
    let compare = Compare {
        key: "secret".into(),
        ..Default::default()
    };
    let attempts = [
        txn_of(vec![read.clone()]),
        txn_of(vec![nest(nest(read))]),
        txn_if(compare),
        otherwise(nest(put_op("secret", "x"))),
    ];
    for attempt in attempts {
        check_denied(alice.kv.txn(attempt).await);
    }
    alice.txn(txn_of(vec![put_op("a/x", "x")])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_guard_the_keys_they_hold() {
    let (cluster, mut root) = guarded_cluster(1).await;
    let mut alice = cluster.user(0, "alice").await;
    alice.grant(600, 7).await;
    let attached = |key: &str| leased_put(key, "value", 7);
    alice.kv.put(attached("a/1")).await.unwrap();
    let time_to_live = |keys| LeaseTimeToLiveRequest { id: 7, keys };
    assert_eq!(alice.time_to_live(7).await.keys, ["a/1"]);

    root.kv.put(attached("secret")).await.unwrap();
    check_denied(alice.lease.lease_time_to_live(time_to_live(true)).await);
    assert!(alice.lease.lease_time_to_live(time_to_live(false)).await.is_ok());
    check_denied(alice.try_revoke(7).await);
    check_denied(alice.keep_alive(&[7]).await.remove(0));
    assert_eq!(root.count("secret", "").await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_in_memory_check_permissions() {
    let (cluster, mut root) = guarded_cluster(1).await;
    let mut alice = cluster.user(0, "alice").await;
    root.grant(600, 7).await;
    root.kv.put(leased_put("secret", "value", 7)).await.unwrap();
    crate::lease::renew_in_memory(&mut root, 7).await;
    check_denied(alice.keep_alive(&[7]).await.remove(0));
}

/// A refused keep-alive of one client affects neither other clients nor its other leases.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_keep_alive_refuses_no_other() {
    let (cluster, mut root) = guarded_cluster(1).await;
    for (id, key) in [(7, "a/1"), (8, "secret")] {
        root.grant(600, id).await;
        root.kv.put(leased_put(key, "value", id)).await.unwrap();
    }
    let mut alice = cluster.user(0, "alice").await;
    let mut mine = 0;
    for _ in 0..10 {
        let answers = alice.keep_alive(&[7, 7, 7, 8]).await;
        mine += answers.iter().filter(|answer| answer.is_ok()).count();
        check_denied(answers.last().unwrap().clone());
    }
    assert_eq!(mine, 30);
}

const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_may_see_what_a_range_may() {
    let (cluster, mut root) = guarded_cluster(1).await;
    root.permit("r", Type::Read, "k", "").await.unwrap();
    let mut alice = cluster.user(0, "alice").await;
    let mut stream = Stream::open(&mut alice).await;
    let beyond = [("k", "\0"), ("", "\0"), ("k", "l"), ("b", "")].map(|(key, end)| watch(key, end));
    stream.ask_for_all(beyond.iter().cloned().chain([watch("k", "")]));
    for request in &beyond {
        stream.check_refused(request, DENIED).await;
    }
    stream.next_created().await;
    for key in ["k2", "z", "k"] {
        root.try_put(key).await.unwrap();
    }
    assert_eq!(stream.next_keys().await, ["k"]);
}

/// A revoked right ends the watchers that need it, and no others.
#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_ends_with_its_right() {
    let (cluster, mut root) = guarded_cluster(1).await;
    root.permit("r", Type::Read, "k", "").await.unwrap();
    let mut alice = cluster.user(0, "alice").await;
    let mut stream = Stream::open(&mut alice).await;
    stream.ask_for_all([watch("k", ""), watch("a/", "a0")]);
    let ids = [stream.next_created().await, stream.next_created().await];
    root.forbid("r", "k", "").await.unwrap();
    let canceled = stream.next().await;
    assert!(canceled.canceled && !canceled.created, "{canceled:?}");
    assert_eq!(
        (canceled.watch_id, canceled.cancel_reason.as_str()),
        (ids[0], DENIED)
    );
    for key in ["k", "a/1"] {
        root.try_put(key).await.unwrap();
    }
    let response = stream.next().await;
    assert_eq!((response.watch_id, response.events.len()), (ids[1], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_of_nobody_end_when_it_is_turned_on() {
    let cluster = cluster(1).await;
    let mut nobody = cluster.client(0);
    let mut stream = Stream::open(&mut nobody).await;
    stream.create(watch("", "\0")).await;
    let mut root = guard(&cluster).await;
    let canceled = stream.next().await;
    assert!(canceled.canceled, "{canceled:?}");
    assert!(
        canceled.cancel_reason.ends_with(EtcdError::UserEmpty.message()),
        "{canceled:?}"
    );
    root.try_put("k").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn users_and_roles_are_listed_to_whom_they_concern() {
    let (cluster, mut root) = guarded_cluster(1).await;
    let mut alice = cluster.user(0, "alice").await;
    let listed = root.auth.user_list(AuthUserListRequest {}).await.unwrap();
    assert_eq!(listed.into_inner().users, ["alice", "root"]);
    let listed = root.auth.role_list(AuthRoleListRequest {}).await.unwrap();
    assert_eq!(listed.into_inner().roles, ["r"]);
    let get = |name: &str| AuthUserGetRequest {
        name: name.to_owned(),
    };
    let own = alice.auth.user_get(get("alice")).await.unwrap();
    assert_eq!(own.into_inner().roles, ["r"]);
    check_denied(alice.auth.user_get(get("root")).await);
    let role = |name: &str| AuthRoleGetRequest {
        role: name.to_owned(),
    };
    let first_right = async |client: &mut Client, name| {
        let right = ok(client.auth.role_get(role(name)).await).perm.remove(0);
        [right.key, right.range_end]
    };
    assert_eq!(first_right(&mut alice, "r").await, ["a/", "a0"]);
    check_error(root.auth.role_get(role("root")).await, EtcdError::RoleNotFound);
    root.role_add("root").await.unwrap();
    assert_eq!(first_right(&mut root, "root").await, ["", "\0"]);
    check_error(root.auth.role_get(role("s")).await, EtcdError::RoleNotFound);
    check_error(root.auth.user_get(get("bob")).await, EtcdError::UserNotFound);
}

/// An empty name belongs to no user. It is refused like an unknown name, after the errors that etcd reports
/// first.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_name_is_one_that_is_not_there() {
    let (cluster, mut root) = guarded_cluster(1).await;
    let mut alice = cluster.user(0, "alice").await;
    let user = || AuthUserGetRequest { name: String::new() };
    let role = || AuthRoleGetRequest { role: String::new() };
    check_denied(alice.auth.user_get(user()).await);
    check_denied(alice.auth.role_get(role()).await);
    check_error(root.auth.user_get(user()).await, EtcdError::UserNotFound);
    check_error(root.auth.role_get(role()).await, EtcdError::RoleNotFound);
    for (name, granted, revoked) in [
        ("nobody", EtcdError::UserNotFound, EtcdError::UserNotFound),
        ("alice", EtcdError::RoleNotFound, EtcdError::RoleNotGranted),
    ] {
        check_error(root.grant_role(name, "").await, granted);
        let request = AuthUserRevokeRoleRequest {
            name: name.to_owned(),
            role: String::new(),
        };
        check_error(root.auth.user_revoke_role(request).await, revoked);
    }
}

/// Services built on other services act with the rights of their caller.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_for_who_may_write_its_key() {
    let (cluster, _) = guarded_cluster(1).await;
    let alice = cluster.user(0, "alice").await;
    let mut locks = LockClient::new(alice.channel.clone());
    let token = alice.token().unwrap();
    let lock = |name: &str| LockRequest {
        name: name.to_owned().into(),
        lease: 0,
    };
    let request = with_metadata(lock("a/lock"), "token", token);
    let key = ok(locks.lock(request).await).key;
    assert!(key.starts_with(b"a/lock/"), "{key:?}");
    let request = with_metadata(lock("secret"), "token", token);
    check_denied(locks.lock(request).await);
    check_error(locks.lock(lock("a/other")).await, EtcdError::UserEmpty);
}
