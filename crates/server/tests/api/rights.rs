//! The rights that each request needs, as in etcd. A table lists the requests and who may make them.

use prost::Message;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::v3electionpb::*;
use quorate_etcd_api::v3lockpb::*;

use self::Needs::{Login, Nothing, Read, Root, Write};
use crate::grpc::{error_of, methods};
use crate::harness::{alarm, leased_put, put, put_op, range, range_op, txn_if, txn_of, txn_op};
use crate::users::guarded_cluster;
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

/// The name of a method, a request, and the right that it needs.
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

/// True if some request of this method needs less than the role root. All methods that are not listed need that role.
pub(crate) fn is_for_users(method: &str) -> bool {
    let mut rows = requests().into_iter();
    rows.any(|(name, _, needs)| name == method && needs != Root)
}

fn keys() -> Vec<Row> {
    let txn = |op| txn_of(vec![op]).encode_to_vec();
    let set = || put_op(SECRET, "1");
    let compare = txn_if(Compare {
        key: SECRET.into(),
        ..Default::default()
    });
    let delete = DeleteRangeRequest {
        key: SECRET.into(),
        ..Default::default()
    };
    vec![
        ("Range", range(SECRET, "").encode_to_vec(), Read),
        ("RangeStream", range(SECRET, "").encode_to_vec(), Read),
        ("Txn", txn_of(vec![]).encode_to_vec(), Login),
        ("Txn", compare.encode_to_vec(), Read),
        ("Txn", txn(range_op(SECRET, "")), Read),
        ("Txn", txn(set()), Write),
        ("Txn", txn(txn_op(txn_of(vec![set()]))), Write),
        ("Put", put(SECRET, "1").encode_to_vec(), Write),
        ("DeleteRange", delete.encode_to_vec(), Write),
        ("Compact", vec![], Root),
    ]
}

fn leases() -> Vec<Row> {
    let grant = LeaseGrantRequest { ttl: 600, id: 0 };
    let revoke = |id| LeaseRevokeRequest { id }.encode_to_vec();
    let time_to_live = |id, keys| LeaseTimeToLiveRequest { id, keys }.encode_to_vec();
    vec![
        ("LeaseGrant", grant.encode_to_vec(), Login),
        ("LeaseTimeToLive", time_to_live(LEASE, false), Login),
        ("LeaseTimeToLive", time_to_live(FREE_LEASE, true), Login),
        ("LeaseTimeToLive", time_to_live(LEASE, true), Read),
        // The caller needs the right to the keys of every lease.
        ("LeaseLeases", vec![], Read),
        ("LeaseRevoke", revoke(FREE_LEASE), Login),
        ("LeaseRevoke", revoke(LEASE), Write),
    ]
}

fn members_and_maintenance() -> Vec<Row> {
    let alarm = |action| alarm(action, 0, AlarmType::Nospace).encode_to_vec();
    vec![
        ("MemberList", vec![], Login),
        ("MemberAdd", vec![], Root),
        ("MemberRemove", vec![], Root),
        ("MemberUpdate", vec![], Root),
        ("MemberPromote", vec![], Root),
        ("Status", vec![], Login),
        ("Alarm", alarm(AlarmAction::Get), Login),
        ("Alarm", alarm(AlarmAction::Deactivate), Root),
        ("Alarm", alarm(AlarmAction::Activate), Root),
        ("Defragment", vec![], Root),
        ("Hash", vec![], Root),
        ("HashKV", vec![], Root),
        ("Snapshot", vec![], Root),
        ("MoveLeader", vec![], Root),
        ("Downgrade", vec![], Root),
    ]
}

fn users_and_roles() -> Vec<Row> {
    let user = |name: &str| AuthUserGetRequest { name: name.into() }.encode_to_vec();
    let role = |role: &str| AuthRoleGetRequest { role: role.into() }.encode_to_vec();
    vec![
        ("AuthStatus", vec![], Nothing),
        ("AuthEnable", vec![], Root),
        ("UserAdd", user("new"), Root),
        // The caller's own user, and another one.
        ("UserGet", user("bob"), Login),
        ("UserGet", user("alice"), Root),
        ("UserList", vec![], Root),
        ("UserDelete", user("new"), Root),
        ("UserChangePassword", user("bob"), Root),
        ("UserGrantRole", user("bob"), Root),
        ("UserRevokeRole", user("bob"), Root),
        ("RoleAdd", role("new"), Root),
        // A role of the caller, and another one.
        ("RoleGet", role("of-bob"), Login),
        ("RoleGet", role("r"), Root),
        ("RoleList", vec![], Root),
        ("RoleDelete", role("new"), Root),
        ("RoleGrantPermission", role("of-bob"), Root),
        ("RoleRevokePermission", role("of-bob"), Root),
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
    let unlock = UnlockRequest { key: SECRET.into() };
    let who_leads = LeaderRequest { name: SECRET.into() };
    let resign = ResignRequest { leader: leader() };
    vec![
        ("Lock", lock.encode_to_vec(), Write),
        ("Unlock", unlock.encode_to_vec(), Write),
        ("Campaign", campaign.encode_to_vec(), Write),
        ("Proclaim", proclaim.encode_to_vec(), Write),
        ("Leader", who_leads.encode_to_vec(), Read),
        ("Resign", resign.encode_to_vec(), Write),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_needs_what_etcd_asks_for() {
    let (cluster, mut root) = guarded_cluster(1).await;
    root.user_add("bob").await.unwrap();
    root.role_add("of-bob").await.unwrap();
    root.grant_role("bob", "of-bob").await.unwrap();
    let channel = cluster.client(0).channel;
    let methods = methods();
    for (name, message, needs) in requests() {
        // Restores what the request of the previous row has revoked or deleted.
        for id in [LEASE, FREE_LEASE] {
            let _exists = root.try_grant(600, id).await;
        }
        root.kv.put(leased_put(SECRET, "1", LEASE)).await.unwrap();
        let bob = cluster.user(0, "bob").await;

        let path = &methods.iter().find(|method| method.name == name).unwrap().path;
        let answer = error_of(&channel, path, None, &message).await;
        let is_refused = answer == EtcdError::UserEmpty.message();
        assert_eq!(
            is_refused,
            needs != Nothing,
            "{path} {needs:?}, by nobody: {answer:?}"
        );
        let answer = error_of(&channel, path, bob.token(), &message).await;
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
    let (cluster, mut root) = guarded_cluster(1).await;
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
