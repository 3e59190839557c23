//! This member's services, with the rights and the budget of the page's caller.

use std::sync::Arc;

use futures::StreamExt;
use quorate_etcd_api::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_kv::LeaseId;
use quorate_undo::{Scan, Store};
use tonic::Status;
use tonic::codegen::BoxStream;

use crate::auth::Session;
use crate::budget::Account;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::services::{Kv, RangePart};
use crate::translate;

/// This member, as one caller uses it.
pub(super) struct Local {
    pub(super) node: Arc<Node>,
    pub(super) session: Session,
    pub(super) account: Arc<Account>,
}

impl Local {
    /// A request to a service on behalf of the caller.
    pub(super) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.extensions_mut().insert(self.session.clone());
        request.extensions_mut().insert(Arc::clone(&self.account));
        request
    }
}

impl Store for Local {
    type Scan = LocalScan;

    async fn scan(&self, request: RangeRequest) -> Result<LocalScan, Status> {
        let parts = Kv::new(&self.node).range_stream(self.request(request)).await?;
        Ok(LocalScan(parts.into_inner().boxed()))
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let response = Kv::new(&self.node).range(self.request(request)).await?;
        response.into_inner().whole(&self.node, &self.account).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let response = Kv::new(&self.node).txn(self.request(request)).await?;
        response.into_inner().whole(&self.node, &self.account).await
    }

    async fn is_lease_alive(&self, id: i64) -> Result<bool, Status> {
        let answer = answer!(self.node.read(Query::Lease(LeaseId(id))).await?, Lease);
        let (_, lease) = answer.map_err(translate::refused)?;
        Ok(lease.is_some())
    }
}

/// A read of a range at one revision.
pub(super) struct LocalScan(BoxStream<RangePart>);

impl Scan for LocalScan {
    async fn next_part(&mut self) -> Result<Option<Vec<KeyValue>>, Status> {
        Ok(self.0.next().await.transpose()?.map(|part| part.response.kvs))
    }
}
