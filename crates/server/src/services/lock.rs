//! `v3lockpb.Lock`: a lock is a queue of clients, and the first client in it holds the lock.

use bytes::Bytes;
use quorate_etcd_api::v3lockpb::lock_server::Lock as LockRpc;
use quorate_etcd_api::v3lockpb::*;
use tonic::{Request, Response, Status};

use crate::services::queue::{Caller, Entry, QueueError};
use crate::services::{Queues, RpcResult};

/// The gRPC service.
pub(crate) struct Lock {
    pub(super) queues: Queues,
}

#[tonic::async_trait]
impl LockRpc for Lock {
    async fn lock(&self, request: Request<LockRequest>) -> RpcResult<LockResponse> {
        let (caller, request) = Caller::of(request);
        let entry = Entry {
            lease: self.queues.session(&caller, request.lease).await?,
            name: request.name,
            value: Bytes::new(),
        };
        let turn = self.queues.enter(caller, entry).await;
        let turn = turn.map_err(|no_turn| match no_turn {
            QueueError::Lost => Status::unknown("mutex: session is expired"),
            QueueError::Failed(status) => status,
        })?;
        Ok(Response::new(LockResponse {
            header: Some(turn.header),
            key: turn.claim.key,
        }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> RpcResult<UnlockResponse> {
        let (caller, UnlockRequest { key }) = Caller::of(request);
        let header = Some(self.queues.delete(&caller, key).await?);
        Ok(Response::new(UnlockResponse { header }))
    }
}
