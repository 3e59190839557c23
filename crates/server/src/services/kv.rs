//! `etcdserverpb.KV`: ranges, puts, deletions, transactions and compaction.
//!
//! Keys that need a disk or a long walk are missing from the responses here. [`crate::reply`] reads them as they are sent.

use std::sync::Arc;

use futures::Stream;
use prost::Message;
use quorate_etcd_api::etcdserverpb as pb;
use quorate_kv::{Command, DeferredReads, ReadTxn, Response as Applied, Revision};
use tonic::{Request, Response, Status};

use crate::auth::{Session, session};
use crate::budget::{Charge, Share, account};
use crate::keyspace::machine::{Answer, Query};
use crate::migration::access::still_loading;
use crate::node::{Node, answer};
use crate::pages::verdict;
use crate::reply::{Operation, Origin, Partial, Unread};
use crate::routing::call::SMALL_REQUEST;
use crate::services::{RangePart, RpcResult, StreamTermination, range_stream, unexpected};
use crate::translate;

/// The gRPC service.
pub(crate) struct Kv {
    node: Arc<Node>,
}

impl Kv {
    /// Creates the service of `node`.
    pub(crate) fn new(node: &Arc<Node>) -> Kv {
        let node = Arc::clone(node);
        Kv { node }
    }

    async fn propose(
        &self,
        session: &Session,
        command: &Command,
    ) -> Result<(pb::ResponseHeader, Applied, Option<DeferredReads>), Status> {
        session.note(command);
        let propose = |caller| self.node.propose_deferring(caller, command.clone());
        session.act(&self.node, propose).await
    }

    async fn read(&self, query: Query, is_serializable: IsSerializable) -> Result<Answer, Status> {
        match is_serializable {
            IsSerializable::Yes => self.node.read_local(query).await,
            IsSerializable::No => self.node.read(query).await,
        }
    }

    async fn read_txn(
        &self,
        session: &Session,
        txn: ReadTxn,
        is_serializable: IsSerializable,
    ) -> Result<(pb::TxnResponse, Option<Box<Unread>>), Status> {
        txn.check(&self.node.limits).map_err(translate::refused)?;
        session.note(&txn);
        let txn = &Arc::new(txn);
        let read = |caller| async move {
            let answer = self.read(Query::Txn(caller, Arc::clone(txn)), is_serializable);
            answer!(answer.await?, Txn).map_err(translate::refused)
        };
        let (response, unread) = session.act(&self.node, read).await?;
        let header = self.node.header(response.revision);
        Ok((translate::txn_response(header, response), unread))
    }

    pub(crate) async fn range(&self, request: Request<pb::RangeRequest>) -> Answered<pb::RangeResponse> {
        if verdict::is_health_read(request.get_ref()) {
            Box::pin(verdict::admit_health_read(&self.node)).await?;
        }
        if self.node.must_await_first_load(request.extensions()) {
            return Box::pin(self.range_during_first_load(request.get_ref())).await;
        }
        let session = session(&request);
        let is_serializable = IsSerializable::from(request.get_ref().serializable);
        let charge = if has_many_keys(request.get_ref()) {
            Some(Box::pin(reserve_keys(&request)).await)
        } else {
            None
        };
        let range = &Arc::new(translate::range(request.into_inner())?);
        session.note(&**range);
        // A future that is created outside the block would be stored twice.
        let read = |caller| async move {
            let answer = self.read(Query::Range(caller, Arc::clone(range)), is_serializable);
            answer!(answer.await?, Range).map_err(translate::refused)
        };
        let (response, unread) = session.act(&self.node, read).await?;
        let message = translate::range_response(self.node.header(response.revision), response);
        Ok(Response::new(Partial::new(message, unread, charge)))
    }

    /// Answers only the read of a health check, and without looking at the key.
    async fn range_during_first_load(&self, request: &pb::RangeRequest) -> Answered<pb::RangeResponse> {
        if !verdict::is_health_read(request) {
            return Err(still_loading());
        }
        self.node.confirm_current().await?;
        let message = pb::RangeResponse {
            header: Some(self.node.header_now()),
            ..pb::RangeResponse::default()
        };
        Ok(Response::new(Partial::new(message, None, None)))
    }

    pub(crate) async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<impl Stream<Item = Result<RangePart, Status>> + use<>>, Status> {
        let ending = StreamTermination::of(&self.node, request.metadata());
        let session = session(&request);
        let account = Arc::clone(account(request.extensions()));
        let pieces = range_stream::begin(&self.node, session, account, request.into_inner()).await?;
        Ok(Response::new(ending.end(pieces)))
    }

    pub(crate) async fn put(&self, request: Request<pb::PutRequest>) -> Answered<pb::PutResponse> {
        let session = session(&request);
        let command = Command::Put(translate::put(request.into_inner())?);
        let (header, Applied::Put(response), deferred) = self.propose(&session, &command).await? else {
            return Err(unexpected());
        };
        written(translate::put_response(header, response), deferred, None)
    }

    pub(crate) async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Answered<pb::DeleteRangeResponse> {
        let session = session(&request);
        let command = Command::DeleteRange(translate::delete_range(request.into_inner())?);
        let (header, Applied::DeleteRange(response), deferred) = self.propose(&session, &command).await?
        else {
            return Err(unexpected());
        };
        written(translate::delete_range_response(header, response), deferred, None)
    }

    pub(crate) async fn txn(&self, request: Request<pb::TxnRequest>) -> Answered<pb::TxnResponse> {
        let session = session(&request);
        let charge = if ranges(request.get_ref()).flatten().any(has_many_keys) {
            Some(Box::pin(reserve_keys(&request)).await)
        } else {
            None
        };
        let request = request.into_inner();
        // A transaction is serializable only if all its operations are serializable ranges.
        let is_serializable =
            IsSerializable::from(ranges(&request).all(|range| range.is_some_and(|range| range.serializable)));
        // A transaction that writes nothing needs no log entry and is answered like a range.
        let txn = match translate::txn(request, self.node.limits.max_txn_ops)?.into_read_only() {
            Ok(txn) => {
                // Boxed, so that the future of a writing transaction stays small.
                let (message, unread) = Box::pin(self.read_txn(&session, txn, is_serializable)).await?;
                return Ok(Response::new(Partial::new(message, unread, charge)));
            }
            Err(txn) => txn,
        };
        let (header, Applied::Txn(response), deferred) = self.propose(&session, &Command::Txn(txn)).await?
        else {
            return Err(unexpected());
        };
        written(translate::txn_response(header, response), deferred, charge)
    }

    pub(crate) async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> RpcResult<pb::CompactionResponse> {
        let session = session(&request);
        let request = request.into_inner();
        let revision = Revision(request.revision);
        session.note(&Command::Compact { revision });
        let compact = |caller| self.node.compact(caller, revision);
        let header = session.act(&self.node, compact).await?;
        if request.physical {
            // The client wants to wait until the history is removed, and not only unreadable.
            crate::background::tasks::finish_removal(&self.node).await?;
        }
        let header = Some(header);
        Ok(Response::new(pb::CompactionResponse { header }))
    }
}

/// The outcome of a request whose response may have keys.
pub(crate) type Answered<M> = RpcResult<Partial<M>>;

/// The response to a write.
fn written<M: Operation>(message: M, deferred: Option<DeferredReads>, charge: Option<Charge>) -> Answered<M> {
    let unread = deferred.map(|deferred| {
        Box::new(Unread {
            listings: deferred.into_listings(),
            reader: None,
            origin: Origin::Write,
        })
    });
    Ok(Response::new(Partial::new(message, unread, charge)))
}

/// True if the response to a range may take more memory than its call is counted for.
fn has_many_keys(range: &pb::RangeRequest) -> bool {
    !range.range_end.is_empty() && !range.count_only && !(1..=FEW_KEYS).contains(&range.limit)
}

/// Waits for the memory of the keys that the keyspace may return at once.
async fn reserve_keys(request: &Request<impl Message>) -> Charge {
    let account = account(request.extensions());
    if request.get_ref().encoded_len() < SMALL_REQUEST {
        account.reserve(Share::Requests, KEYS_BYTES).await
    } else {
        // A large request holds a part of this share already, so it must not wait for it again.
        account.charge(Share::Requests, KEYS_BYTES)
    }
}

/// The consistency of a read. `Yes` permits this member's own, perhaps outdated, state.
#[derive(Clone, Copy)]
enum IsSerializable {
    Yes,
    No,
}

impl From<bool> for IsSerializable {
    fn from(is_serializable: bool) -> IsSerializable {
        if is_serializable {
            IsSerializable::Yes
        } else {
            IsSerializable::No
        }
    }
}

/// For each operation of a transaction, its range if it is one.
fn ranges(request: &pb::TxnRequest) -> impl Iterator<Item = Option<&pb::RangeRequest>> {
    let operations = request.success.iter().chain(&request.failure);
    operations.map(|operation| match &operation.request {
        Some(pb::request_op::Request::RequestRange(range)) => Some(range),
        _ => None,
    })
}

const FEW_KEYS: i64 = 16;
/// The keys of a short range, without their values, which are in memory anyway.
const KEYS_BYTES: usize = 48 << 10;
