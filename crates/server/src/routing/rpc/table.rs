//! The list of all gRPC methods.

use futures::{StreamExt, TryStreamExt};
use quorate_etcd_api::etcdserverpb::auth_server::Auth;
use quorate_etcd_api::etcdserverpb::cluster_server::Cluster;
use quorate_etcd_api::etcdserverpb::lease_server::Lease;
use quorate_etcd_api::etcdserverpb::maintenance_server::Maintenance;
use quorate_etcd_api::v3electionpb::election_server::Election;
use quorate_etcd_api::v3lockpb::lock_server::Lock;
use tonic::Status;
use tower::Service;

use super::RequiredRight::{self, CurrentRoot, Decided, Login, Nothing, PerRequest, Root};
use super::handler::{Handler, decode};
use super::{Kind, ServiceName, lists};
use crate::reply::Reply;

macro_rules! unary {
    ($service:ident.$method:ident) => {
        unary!($service.$method, |_, _| Ok(()))
    };
    ($service:ident.$method:ident, $check_lists:expr) => {
        Handler::Unary(|services, request| {
            Box::pin(async move {
                let check_lists: fn(&[u8], usize) -> Result<(), Status> = $check_lists;
                check_lists(request.get_ref(), services.node.limits.max_txn_ops)?;
                Ok(services
                    .$service
                    .$method(decode(request)?)
                    .await?
                    .map(Reply::from))
            })
        })
    };
}

macro_rules! server_stream {
    ($service:ident.$method:ident) => {
        Handler::ServerStream(|services, request| {
            Box::pin(async move {
                let response = services.$service.$method(decode(request)?).await?;
                Ok(response.map(|stream| stream.map_ok(Reply::from).boxed()))
            })
        })
    };
}

macro_rules! generated {
    ($kind:ident, $server:ident) => {
        Handler::Generated(Kind::$kind, |services, request| {
            services.$server.clone().call(request)
        })
    };
}

/// A service, its name on the wire and its methods.
type ServiceEntry = (
    ServiceName,
    &'static str,
    &'static [(&'static str, Handler, RequiredRight)],
);

pub(super) const METHODS: &[ServiceEntry] = &[
    (
        ServiceName::Kv,
        "etcdserverpb.KV",
        &[
            ("Range", unary!(kv.range), Decided),
            ("RangeStream", server_stream!(kv.range_stream), Decided),
            ("Put", unary!(kv.put), Decided),
            ("DeleteRange", unary!(kv.delete_range), Decided),
            ("Txn", unary!(kv.txn, lists::check_txn), Decided),
            ("Compact", unary!(kv.compact), Root),
        ],
    ),
    (
        ServiceName::Watch,
        "etcdserverpb.Watch",
        &[(
            "Watch",
            Handler::BidiStream(|services, request| {
                Box::pin(async move { Ok(services.watch.watch(request)) })
            }),
            PerRequest,
        )],
    ),
    (
        ServiceName::Lease,
        "etcdserverpb.Lease",
        &[
            ("LeaseGrant", unary!(lease.lease_grant), Decided),
            ("LeaseRevoke", unary!(lease.lease_revoke), Decided),
            ("LeaseKeepAlive", generated!(BidiStream, keep_alive), Decided),
            // The keys of the lease need further rights, which the keyspace checks.
            ("LeaseTimeToLive", unary!(lease.lease_time_to_live), Login),
            ("LeaseLeases", unary!(lease.lease_leases), Decided),
        ],
    ),
    (
        ServiceName::Cluster,
        "etcdserverpb.Cluster",
        &[
            ("MemberAdd", unary!(cluster.member_add, check_urls), CurrentRoot),
            ("MemberRemove", unary!(cluster.member_remove), CurrentRoot),
            (
                "MemberUpdate",
                unary!(cluster.member_update, check_urls),
                CurrentRoot,
            ),
            ("MemberList", unary!(cluster.member_list), Login),
            ("MemberPromote", unary!(cluster.member_promote), CurrentRoot),
        ],
    ),
    (
        ServiceName::Maintenance,
        "etcdserverpb.Maintenance",
        &[
            // Only listing needs no more than a login. Changes are refused by the keyspace unless the caller
            // is root.
            ("Alarm", unary!(maintenance.alarm), Login),
            ("Status", unary!(maintenance.status), Login),
            ("Defragment", unary!(maintenance.defragment), Root),
            ("Hash", unary!(maintenance.hash), Root),
            ("HashKV", unary!(maintenance.hash_kv), Root),
            ("Snapshot", server_stream!(maintenance.snapshot), Root),
            ("MoveLeader", unary!(maintenance.move_leader), Root),
            ("Downgrade", unary!(maintenance.downgrade), Root),
        ],
    ),
    (
        ServiceName::Auth,
        "etcdserverpb.Auth",
        &[
            ("AuthEnable", unary!(auth.auth_enable), Root),
            ("AuthDisable", unary!(auth.auth_disable), Root),
            ("AuthStatus", unary!(auth.auth_status), Nothing),
            ("Authenticate", unary!(auth.authenticate), Nothing),
            ("UserAdd", unary!(auth.user_add), Root),
            ("UserGet", unary!(auth.user_get), Decided),
            ("UserList", unary!(auth.user_list), Root),
            ("UserDelete", unary!(auth.user_delete), Root),
            ("UserChangePassword", unary!(auth.user_change_password), Root),
            ("UserGrantRole", unary!(auth.user_grant_role), Root),
            ("UserRevokeRole", unary!(auth.user_revoke_role), Root),
            ("RoleAdd", unary!(auth.role_add), Root),
            ("RoleGet", unary!(auth.role_get), Decided),
            ("RoleList", unary!(auth.role_list), Root),
            ("RoleDelete", unary!(auth.role_delete), Root),
            ("RoleGrantPermission", unary!(auth.role_grant_permission), Root),
            ("RoleRevokePermission", unary!(auth.role_revoke_permission), Root),
        ],
    ),
    (
        ServiceName::Lock,
        "v3lockpb.Lock",
        &[
            ("Lock", unary!(lock.lock), Decided),
            ("Unlock", unary!(lock.unlock), Decided),
        ],
    ),
    (
        ServiceName::Election,
        "v3electionpb.Election",
        &[
            ("Campaign", unary!(election.campaign), Decided),
            ("Proclaim", unary!(election.proclaim), Decided),
            ("Leader", unary!(election.leader), Decided),
            ("Observe", server_stream!(election.observe), Decided),
            ("Resign", unary!(election.resign), Decided),
        ],
    ),
    (
        ServiceName::Follow,
        "quoratepb.Follow",
        &[
            ("Read", unary!(follow.read), Decided),
            ("Propose", unary!(follow.propose), Decided),
            ("Origin", unary!(follow.origin), Decided),
            ("PasswordHash", unary!(follow.password_hash), Decided),
        ],
    ),
    (
        ServiceName::Health,
        "grpc.health.v1.Health",
        &[
            ("Check", generated!(Unary, health), Nothing),
            ("Watch", generated!(ServerStream, health), Nothing),
        ],
    ),
    (
        ServiceName::Reflection,
        "grpc.reflection.v1.ServerReflection",
        &[(
            "ServerReflectionInfo",
            Handler::Generated(Kind::BidiStream, |services, request| {
                services.reflection.answer_v1(request)
            }),
            Nothing,
        )],
    ),
    (
        ServiceName::ReflectionAlpha,
        "grpc.reflection.v1alpha.ServerReflection",
        &[(
            "ServerReflectionInfo",
            Handler::Generated(Kind::BidiStream, |services, request| {
                services.reflection.answer_v1alpha(request)
            }),
            Nothing,
        )],
    ),
];

fn check_urls(request: &[u8], _max_txn_ops: usize) -> Result<(), Status> {
    lists::check_flat(request)
}
