//! The rights that each request needs, as in etcd. A table lists the requests and who may make them.

use prost::Message;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::v3electionpb::*;
use quorate_etcd_api::v3lockpb::*;

use self::Needs::{Login, Nothing, Read, Root, Write};
use crate::grpc::error_of;
use crate::harness::{alarm, leased_put, op, put, range, txn_of};
use crate::users::{cluster, guard};
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction;

/// The right that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    /// No right, and no login.
    Nothing,
    /// A login as any user.
    Login,
    /// The right to read the keys of the request.
    Read,
    /// The right to write the keys of the request.
    Write,
    /// The role root.
    Root,
}

/// A method, a request, and the right that it needs.
type Row = (&'static str, Vec<u8>, Needs);

/// A key that only root may read and write, and the lease to which it is attached.
const SECRET: &str = "secret";
const LEASE: i64 = 7;
/// A lease without keys.
const FREE_LEASE: i64 = 8;

/// The methods that report missing rights in their response, with requests of each kind.
fn requests() -> Vec<Row> {
    let mut rows = keys();
    rows.extend(leases());
    rows.extend(members_and_maintenance());
    rows.extend(users_and_roles());
    rows.extend(locks_and_elections());
    rows
}

fn keys() -> Vec<Row> {
    let txn = |ops: Vec<request_op::Request>| txn_of(ops.into_iter().map(op).collect());
    let get = || request_op::Request::RequestRange(range(SECRET, ""));
    let set = || request_op::Request::RequestPut(put(SECRET, "1"));
    let compare = TxnRequest {
        compare: vec![Compare {
            key: SECRET.into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let delete = DeleteRangeRequest {
        key: SECRET.into(),
        ..Default::default()
    };
    vec![
        ("etcdserverpb.KV/Range", range(SECRET, "").encode_to_vec(), Read),
        (
            "etcdserverpb.KV/RangeStream",
            range(SECRET, "").encode_to_vec(),
            Read,
        ),
        ("etcdserverpb.KV/Txn", txn(vec![]).encode_to_vec(), Login),
        ("etcdserverpb.KV/Txn", compare.encode_to_vec(), Read),
        ("etcdserverpb.KV/Txn", txn(vec![get()]).encode_to_vec(), Read),
        ("etcdserverpb.KV/Txn", txn(vec![set()]).encode_to_vec(), Write),
        (
            "etcdserverpb.KV/Txn",
            txn(vec![request_op::Request::RequestTxn(txn(vec![set()]))]).encode_to_vec(),
            Write,
        ),
        ("etcdserverpb.KV/Put", put(SECRET, "1").encode_to_vec(), Write),
        ("etcdserverpb.KV/DeleteRange", delete.encode_to_vec(), Write),
        ("etcdserverpb.KV/Compact", vec![], Root),
    ]
}

fn leases() -> Vec<Row> {
    let time_to_live = |id, keys| LeaseTimeToLiveRequest { id, keys }.encode_to_vec();
    vec![
        (
            "etcdserverpb.Lease/LeaseGrant",
            LeaseGrantRequest { ttl: 600, id: 0 }.encode_to_vec(),
            Login,
        ),
        (
            "etcdserverpb.Lease/LeaseTimeToLive",
            time_to_live(LEASE, false),
            Login,
        ),
        (
            "etcdserverpb.Lease/LeaseTimeToLive",
            time_to_live(FREE_LEASE, true),
            Login,
        ),
        (
            "etcdserverpb.Lease/LeaseTimeToLive",
            time_to_live(LEASE, true),
            Read,
        ),
        // The caller needs the right to the keys of every lease.
        ("etcdserverpb.Lease/LeaseLeases", vec![], Read),
        (
            "etcdserverpb.Lease/LeaseRevoke",
            LeaseRevokeRequest { id: FREE_LEASE }.encode_to_vec(),
            Login,
        ),
        (
            "etcdserverpb.Lease/LeaseRevoke",
            LeaseRevokeRequest { id: LEASE }.encode_to_vec(),
            Write,
        ),
    ]
}

fn members_and_maintenance() -> Vec<Row> {
    let alarm = |action| alarm(action, 0, AlarmType::Nospace).encode_to_vec();
    vec![
        ("etcdserverpb.Cluster/MemberList", vec![], Login),
        ("etcdserverpb.Cluster/MemberAdd", vec![], Root),
        ("etcdserverpb.Cluster/MemberRemove", vec![], Root),
        ("etcdserverpb.Cluster/MemberUpdate", vec![], Root),
        ("etcdserverpb.Cluster/MemberPromote", vec![], Root),
        ("etcdserverpb.Maintenance/Status", vec![], Login),
        ("etcdserverpb.Maintenance/Alarm", alarm(AlarmAction::Get), Login),
        (
            "etcdserverpb.Maintenance/Alarm",
            alarm(AlarmAction::Deactivate),
            Root,
        ),
        (
            "etcdserverpb.Maintenance/Alarm",
            alarm(AlarmAction::Activate),
            Root,
        ),
        ("etcdserverpb.Maintenance/Defragment", vec![], Root),
        ("etcdserverpb.Maintenance/Hash", vec![], Root),
        ("etcdserverpb.Maintenance/HashKV", vec![], Root),
        ("etcdserverpb.Maintenance/Snapshot", vec![], Root),
        ("etcdserverpb.Maintenance/MoveLeader", vec![], Root),
        ("etcdserverpb.Maintenance/Downgrade", vec![], Root),
    ]
}

fn users_and_roles() -> Vec<Row> {
    let user = |name: &str| {
        AuthUserGetRequest {
            name: name.to_owned(),
        }
        .encode_to_vec()
    };
    let role = |role: &str| {
        AuthRoleGetRequest {
            role: role.to_owned(),
        }
        .encode_to_vec()
    };
    vec![
        ("etcdserverpb.Auth/AuthStatus", vec![], Nothing),
        ("etcdserverpb.Auth/AuthEnable", vec![], Root),
        ("etcdserverpb.Auth/UserAdd", user("new"), Root),
        // The caller's own user, and another one.
        ("etcdserverpb.Auth/UserGet", user("bob"), Login),
        ("etcdserverpb.Auth/UserGet", user("alice"), Root),
        ("etcdserverpb.Auth/UserList", vec![], Root),
        ("etcdserverpb.Auth/UserDelete", user("new"), Root),
        ("etcdserverpb.Auth/UserChangePassword", user("bob"), Root),
        ("etcdserverpb.Auth/UserGrantRole", user("bob"), Root),
        ("etcdserverpb.Auth/UserRevokeRole", user("bob"), Root),
        ("etcdserverpb.Auth/RoleAdd", role("new"), Root),
        // A role of the caller, and another one.
        ("etcdserverpb.Auth/RoleGet", role("of-bob"), Login),
        ("etcdserverpb.Auth/RoleGet", role("r"), Root),
        ("etcdserverpb.Auth/RoleList", vec![], Root),
        ("etcdserverpb.Auth/RoleDelete", role("new"), Root),
        ("etcdserverpb.Auth/RoleGrantPermission", role("of-bob"), Root),
        ("etcdserverpb.Auth/RoleRevokePermission", role("of-bob"), Root),
    ]
}

fn locks_and_elections() -> Vec<Row> {
    let leader = || {
        Some(LeaderKey {
            name: SECRET.into(),
            key: SECRET.into(),
            rev: 1,
            lease: FREE_LEASE,
        })
    };
    let lock = LockRequest {
        name: SECRET.into(),
        lease: 0,
    };
    let campaign = CampaignRequest {
        name: SECRET.into(),
        ..Default::default()
    };
    let proclaim = ProclaimRequest {
        leader: leader(),
        ..Default::default()
    };
    vec![
        ("v3lockpb.Lock/Lock", lock.encode_to_vec(), Write),
        (
            "v3lockpb.Lock/Unlock",
            UnlockRequest { key: SECRET.into() }.encode_to_vec(),
            Write,
        ),
        ("v3electionpb.Election/Campaign", campaign.encode_to_vec(), Write),
        ("v3electionpb.Election/Proclaim", proclaim.encode_to_vec(), Write),
        (
            "v3electionpb.Election/Leader",
            LeaderRequest { name: SECRET.into() }.encode_to_vec(),
            Read,
        ),
        (
            "v3electionpb.Election/Resign",
            ResignRequest { leader: leader() }.encode_to_vec(),
            Write,
        ),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_needs_what_etcd_asks_for() {
    let cluster = cluster(1).await;
    let mut root = guard(&cluster).await;
    root.user_add("bob").await.unwrap();
    root.role_add("of-bob").await.unwrap();
    root.grant_role("bob", "of-bob").await.unwrap();
    let channel = cluster.client(0).channel;
    for (path, message, needs) in requests() {
        // Restores what the request of the previous row has revoked or deleted.
        for id in [LEASE, FREE_LEASE] {
            let _exists = root.lease.lease_grant(LeaseGrantRequest { ttl: 600, id }).await;
        }
        root.kv.put(leased_put(SECRET, "1", LEASE)).await.unwrap();
        let bob = cluster.user(0, "bob").await;

        let path = format!("/{path}");
        let answer = error_of(&channel, &path, None, &message).await;
        let is_refused = answer == EtcdError::UserEmpty.message();
        assert_eq!(
            is_refused,
            needs != Nothing,
            "{path} {needs:?}, by nobody: {answer:?}"
        );
        let answer = error_of(&channel, &path, bob.token(), &message).await;
        let is_refused = answer == EtcdError::PermissionDenied.message();
        let is_for_bob = [Nothing, Login].contains(&needs);
        assert_eq!(is_refused, !is_for_bob, "{path} {needs:?}, by bob: {answer:?}");
        if is_for_bob {
            assert_eq!(answer, "", "{path} by bob");
        }
    }
}

/// A list of leases reveals keys, so it needs the right to read the keys of all leases.
#[tokio::test(flavor = "multi_thread")]
async fn leases_are_listed_to_whom_may_read_their_keys() {
    let cluster = cluster(1).await;
    let mut root = guard(&cluster).await;
    let mut alice = cluster.user(0, "alice").await;
    for (key, is_listed) in [("a/1", true), (SECRET, false)] {
        let lease = root.grant(600, 0).await.id;
        root.kv.put(leased_put(key, "1", lease)).await.unwrap();
        for (user, expected) in [(&mut root, true), (&mut alice, is_listed)] {
            let listed = user.lease.lease_leases(LeaseLeasesRequest {}).await;
            assert_eq!(listed.is_ok(), expected, "{key}: {listed:?}");
        }
    }
}
