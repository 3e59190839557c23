//! Translates the replicator's commands into requests to etcd.

use super::nesting;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::preflight::limits::max_txn_ops;
use base64::prelude::*;
use bytes::Bytes;
use prost::Message;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::authpb::Permission;
use quorate_etcd_api::authpb::permission::Type;
use quorate_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd_api::etcdserverpb::request_op::Request;
use quorate_etcd_api::etcdserverpb::*;
use quorate_kv::{Access, Assign, AuthCommand, Command, Op, Operand, Put, Relation, Txn};

/// A method with its encoded request.
macro_rules! call {
    ($method:literal, $request:expr) => {
        ($method, $request.encode_to_vec())
    };
}

/// Applies one command, and returns the revision after it.
#[allow(clippy::wildcard_enum_match_arm, reason = "the replicator makes no others")]
pub(crate) async fn apply(etcd: &Cluster, epoch: u64, command: Command) -> Result<i64> {
    let member = match command {
        Command::Auth(AuthCommand::UserAdd { .. }) => Box::pin(etcd.member_for_new_user(epoch)).await?,
        _ => None,
    };
    let etcd = member.as_ref().unwrap_or(etcd);
    let (method, request) = match command {
        Command::Txn(txn) => return transact(etcd, epoch, txn).await,
        Command::Compact { revision } => {
            let revision = revision.0;
            let physical = false;
            call!("KV/Compact", CompactionRequest { revision, physical })
        }
        Command::LeaseGrant { id, ttl_secs: ttl } => {
            call!("Lease/LeaseGrant", LeaseGrantRequest { id: id.0, ttl })
        }
        Command::LeaseRevoke { id, .. } => call!("Lease/LeaseRevoke", LeaseRevokeRequest { id: id.0 }),
        Command::Auth(command) => auth_call(command)?,
        _ => unreachable!("the replicator makes no other command"),
    };
    write(etcd, epoch, (method, request)).await
}

/// etcd rejects a transaction with too many operations before it has any effect. Only then is its limit looked up.
async fn transact(etcd: &Cluster, epoch: u64, txn: Txn) -> Result<i64> {
    let rejection = match write(etcd, epoch, call!("KV/Txn", transaction(&txn))).await {
        Err(error) if error.is(EtcdError::TooManyOps) => error,
        outcome => return outcome,
    };
    let limit = Box::pin(max_txn_ops(etcd)).await?;
    let success = nesting::fit(txn.success, limit.try_into().unwrap_or(usize::MAX)).ok_or(rejection)?;
    write(etcd, epoch, call!("KV/Txn", transaction(&Txn { success, ..txn }))).await
}

async fn write(etcd: &Cluster, epoch: u64, (method, request): (&str, Vec<u8>)) -> Result<i64> {
    // Every response begins with its header, and this type has nothing else.
    let answer: CompactionResponse = etcd.decode(etcd.write(epoch, method, request).await?)?;
    Ok(answer.header.unwrap_or_default().revision)
}

fn transaction(txn: &Txn) -> TxnRequest {
    TxnRequest {
        compare: txn.compares.iter().map(comparison).collect(),
        success: txn.success.iter().map(operation).collect(),
        failure: Vec::new(),
    }
}

fn comparison(compare: &quorate_kv::Compare) -> Compare {
    let Operand::Mod(revision) = compare.operand else {
        unreachable!("a guard compares revisions")
    };
    let result = match compare.relation {
        Relation::Equal => CompareResult::Equal,
        Relation::Greater => CompareResult::Greater,
        Relation::Less => CompareResult::Less,
        Relation::NotEqual => CompareResult::NotEqual,
    };
    let (key, range_end) = compare.keys.to_pair();
    Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key,
        range_end,
        target_union: Some(TargetUnion::ModRevision(revision.0)),
    }
}

fn operation(op: &Op) -> RequestOp {
    let request = Some(match op {
        Op::Put(put) => Request::RequestPut(put_request(put)),
        Op::DeleteRange(delete) => {
            let (key, range_end) = delete.keys.to_pair();
            Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                range_end,
                prev_kv: false,
            })
        }
        Op::Txn(txn) => Request::RequestTxn(transaction(txn)),
        Op::Range(_) => unreachable!("an event is a put or a deletion"),
    });
    RequestOp { request }
}

fn put_request(put: &Put) -> PutRequest {
    PutRequest {
        key: put.key.clone(),
        value: match &put.value {
            Assign::Set(value) => value.clone(),
            Assign::Keep => Bytes::new(),
        },
        lease: match put.lease {
            Assign::Set(Some(lease)) => lease.0,
            Assign::Set(None) | Assign::Keep => 0,
        },
        ignore_value: put.value == Assign::Keep,
        ignore_lease: put.lease == Assign::Keep,
        prev_kv: false,
    }
}

fn auth_call(command: AuthCommand) -> Result<(&'static str, Vec<u8>)> {
    Ok(match command {
        AuthCommand::Enable => call!("Auth/AuthEnable", ()),
        AuthCommand::Disable => call!("Auth/AuthDisable", ()),
        AuthCommand::UserAdd { user, .. } => {
            let name = user.to_string();
            let password = first_password()?;
            call!(
                "Auth/UserAdd",
                AuthUserAddRequest {
                    name,
                    password,
                    ..Default::default()
                }
            )
        }
        AuthCommand::UserChangePassword { user, password } => {
            let request = AuthUserChangePasswordRequest {
                name: user.to_string(),
                password: String::new(),
                hashed_password: BASE64_STANDARD.encode(password.expose()),
            };
            call!("Auth/UserChangePassword", request)
        }
        // A request whose only field is a name is encoded as that name alone.
        AuthCommand::UserDelete { user } => call!("Auth/UserDelete", user.to_string()),
        AuthCommand::RoleAdd { role } => call!("Auth/RoleAdd", role.to_string()),
        AuthCommand::RoleDelete { role } => call!("Auth/RoleDelete", role.to_string()),
        AuthCommand::UserGrantRole { user, role } => {
            let user = user.to_string();
            let role = role.to_string();
            call!("Auth/UserGrantRole", AuthUserGrantRoleRequest { user, role })
        }
        AuthCommand::UserRevokeRole { user, role } => {
            let name = user.to_string();
            let role = role.to_string();
            call!("Auth/UserRevokeRole", AuthUserRevokeRoleRequest { name, role })
        }
        AuthCommand::RoleGrantPermission { role, permission } => {
            let name = role.to_string();
            let (key, range_end) = permission.keys.to_pair();
            let perm_type = permission_type(permission.access).into();
            let perm = Some(Permission {
                perm_type,
                key,
                range_end,
            });
            call!(
                "Auth/RoleGrantPermission",
                AuthRoleGrantPermissionRequest { name, perm }
            )
        }
        AuthCommand::RoleRevokePermission { role, keys } => {
            let role = role.to_string();
            let (key, range_end) = keys.to_pair();
            call!(
                "Auth/RoleRevokePermission",
                AuthRoleRevokePermissionRequest { role, key, range_end }
            )
        }
        AuthCommand::Login(_) => unreachable!("logins are not replicated"),
    })
}

/// The password that a new user has until its hash is set. In etcd, a user without one could never get one.
fn first_password() -> Result<String> {
    let mut random = [0; 24];
    getrandom::fill(&mut random)
        .map_err(|error| Error::Failed(format!("cannot generate a random password: {error}")))?;
    Ok(BASE64_STANDARD.encode(random))
}

fn permission_type(access: Access) -> Type {
    match access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    }
}
