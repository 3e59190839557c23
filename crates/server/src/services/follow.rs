//! `quoratepb.Follow`: the calls of a live migration, which only root may make (`docs/internals/design/migration.md`).
//!
//! The right is checked here and not by the router, which would write each heartbeat to the audit log.

use std::sync::Arc;

use bytes::Bytes;
use quorate_etcd_api::EtcdError;
use quorate_kv::follow::{FollowEntry, Pairing};
use quorate_kv::{Command, UserName};
use quorate_migration::recovery::{Notice, Origin};
use tonic::{Request, Response, Status};

use crate::auth::session;
use crate::keyspace::machine::Query;
use crate::migration::access::still_loading;
use crate::migration::notices;
use crate::node::{Node, answer};
use crate::services::RpcResult;
use crate::translate;

/// The gRPC service.
pub(crate) struct Follow {
    pub(super) node: Arc<Node>,
}

impl Follow {
    /// Reads the pairing linearizably.
    pub(crate) async fn read(&self, request: Request<()>) -> RpcResult<Pairing> {
        let pairing = answer!(self.node.read(Query::Pairing).await?, Pairing);
        // The pairing has the proxies' secret, so the check must not use an older state than the read.
        self.check_root(&request).await?;
        Ok(Response::new(*pairing))
    }

    /// Proposes an encoded [`FollowEntry`], and returns the revision after it.
    pub(crate) async fn propose(&self, request: Request<Bytes>) -> RpcResult<i64> {
        self.check_root(&request).await?;
        let node = &self.node;
        let session = session(&request);
        let bytes = request.into_inner();
        // An entry that cannot be decoded would stop every member.
        let Ok(Some(entry)) = FollowEntry::decode(&bytes) else {
            let problem = "quorate: malformed replication request; run `quorate migrate` from the same \
                 Quorate release as this member";
            return Err(Status::invalid_argument(problem));
        };
        if entry.may_grow() && !node.space.admits(bytes.len(), node.shared()) {
            return Err(EtcdError::NoSpace.into());
        }
        let has_users = entry.commands.iter().any(|it| matches!(it, Command::Auth(_)));
        if has_users
            || entry
                .pairing
                .is_some_and(|next| next.is_closed != node.shared().migration.is_fenced())
        {
            session.audit();
        }
        let outcome = node.replica().propose(bytes).await;
        let outcome = outcome.map_err(|error| translate::propose_failed(&error))?;
        outcome.result.map_err(translate::refused)?;
        Ok(Response::new(outcome.revision.0))
    }

    /// Records a proxy's notice, and returns how this cluster was created. It fails without a quorum.
    pub(crate) async fn origin(&self, request: Request<Notice>) -> RpcResult<Origin> {
        self.node.confirm_current().await?;
        self.check_root(&request).await?;
        let origin = notices::exchange(&self.node, request.into_inner()).await?;
        Ok(Response::new(origin))
    }

    /// Returns a user's password hash, which is empty if there is none. Only this process's replicator may call it.
    pub(crate) async fn password_hash(&self, request: Request<String>) -> RpcResult<String> {
        if !self.node.is_from_replicator(request.extensions()) {
            return Err(EtcdError::PermissionDenied.into());
        }
        let user = UserName::parse(request.into_inner()).map_err(translate::refused)?;
        let (_, hash) = answer!(self.node.read(Query::Password(user)).await?, Password);
        Ok(Response::new(
            hash.map_or_else(String::new, |hash| hash.expose().to_owned()),
        ))
    }

    async fn check_root<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let node = &self.node;
        // The keyspace does not check the caller again, so a state from before the start must not decide.
        if !node.is_current() {
            node.confirm_current().await?;
        }
        // A member without --replicate-from may have learned of the first load after it admitted the request.
        if node.must_await_first_load(request.extensions()) {
            return Err(still_loading());
        }
        let check = |caller| async move { node.check_root(&caller).await };
        session(request).act(node, check).await
    }
}
