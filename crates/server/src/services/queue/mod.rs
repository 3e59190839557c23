//! Queues of clients, on which locks and elections are built. The first client in a queue holds the lock or
//! leads.
//!
//! - A queue is identified by its name. A client's *claim* is the key `name/lease`, attached to the lease, and
//!   ranks by the revision that created the key. The oldest key is first. Each client waits for the deletion
//!   of the key just before its own. etcd's own recipes use the same layout, so their clients can share
//!   queues with these.
//! - All reads and writes go through the services for keys and leases, with the rights of the caller.
//! - A client that disconnects while it waits loses its claim. A claim that is first stays until it is released or its
//!   lease ends, because a retry at another member may have been told that it holds the lock.

mod requests;

use std::sync::Arc;

use bytes::Bytes;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::lease_server::Lease as LeaseRpc;
use quorate_etcd_api::etcdserverpb::request_op::Request as OpRequest;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_etcd_api::mvccpb::event::EventType;
use quorate_kv::{KeyRange, LeaseId, Revision};
use tokio::sync::oneshot;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use requests::{claim_key, first_of, found, last_before, op, prefix, prefix_end, was_created_at};

use crate::budget::account;
use crate::node::Node;
use crate::reply::Operation;
use crate::services::key_watcher::KeyWatcher;
use crate::services::kv::Answered;
use crate::services::{Kv, Lease, StreamTermination, unexpected};

/// Access to the queues of a member.
#[derive(Clone)]
pub(crate) struct Queues {
    node: Arc<Node>,
    kv: Arc<Kv>,
    lease: Arc<Lease>,
}

/// The identity of a client, as sent with its request.
#[derive(Clone)]
pub(crate) struct Caller {
    metadata: MetadataMap,
    extensions: Extensions,
}

impl Caller {
    /// Splits a request into its caller and its message.
    pub(crate) fn of<T>(request: Request<T>) -> (Caller, T) {
        let (metadata, extensions, message) = request.into_parts();
        let caller = Caller { metadata, extensions };
        (caller, message)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }
}

/// A request to enter a queue.
pub(crate) struct Entry {
    /// The name of the queue.
    pub(crate) name: Bytes,
    /// The lease to which the claim is attached.
    pub(crate) lease: LeaseId,
    /// The value of the key.
    pub(crate) value: Bytes,
}

/// A claim in a queue.
struct Claim {
    /// The header of the response that created or found the claim.
    header: ResponseHeader,
    id: ClaimKey,
    origin: Origin,
    /// The rank of the first claim at that time.
    first: Revision,
}

/// The origin of a claim.
#[derive(Clone, PartialEq, Eq)]
enum Origin {
    /// This call created it.
    Made,
    /// The lease already had this claim, with this value.
    Found { value: Bytes },
}

/// A claim that has become the first in its queue.
pub(crate) struct Turn {
    /// The header of the response that showed it.
    pub(crate) header: ResponseHeader,
    /// The claim itself.
    pub(crate) claim: ClaimKey,
}

/// The reason why a claim did not become the first.
pub(crate) enum QueueError {
    /// The claim was lost while waiting: its lease has ended, or its key was deleted.
    Lost,
    /// A request failed.
    Failed(Status),
}

impl From<Status> for QueueError {
    fn from(status: Status) -> QueueError {
        QueueError::Failed(status)
    }
}

impl Queues {
    /// Creates the queues of `node`.
    pub(crate) fn new(node: &Arc<Node>, lease: &Arc<Lease>) -> Queues {
        Queues {
            node: Arc::clone(node),
            kv: Arc::new(Kv::new(node)),
            lease: Arc::clone(lease),
        }
    }

    /// The lease in a request, or a new one if the request has none.
    pub(crate) async fn session(&self, caller: &Caller, id: i64) -> Result<LeaseId, Status> {
        if let Some(id) = LeaseId::from_wire(id) {
            return Ok(id);
        }
        let grant = caller.request(LeaseGrantRequest {
            ttl: SESSION_TTL_SECS,
            id: 0,
        });
        let granted = self.lease.lease_grant(grant).await?.into_inner();
        Ok(LeaseId(granted.id))
    }

    /// Enters a queue and waits until the claim is the first. If the lease already has a claim, it is kept
    /// and gets the entry's value.
    ///
    /// If this future is dropped, a claim that is still waiting is withdrawn.
    pub(crate) async fn enter(&self, caller: Caller, entry: Entry) -> Result<Turn, QueueError> {
        let (answer, answered) = oneshot::channel();
        // A separate task, so that the claim is also released if the caller leaves while it is being created.
        tokio::spawn(enter_for(self.clone(), caller, entry, answer));
        let stopped = |_| Err(QueueError::Failed(EtcdError::Stopped.into()));
        answered.await.unwrap_or_else(stopped)
    }

    /// Reads the first claim of a queue, with the header of the response.
    pub(crate) async fn first(
        &self,
        caller: &Caller,
        name: &[u8],
    ) -> Result<(ResponseHeader, Option<KeyValue>), Status> {
        self.one(caller, first_of(name)).await
    }

    /// Sets the value of a claim; `None` if it no longer exists. Without `lease`, the claim keeps its lease.
    pub(crate) async fn set_value(
        &self,
        caller: &Caller,
        claim: ClaimKey,
        lease: Option<LeaseId>,
        value: Bytes,
    ) -> Result<Option<ResponseHeader>, Status> {
        let put = PutRequest {
            key: claim.key.clone(),
            value,
            lease: lease.map_or(0, |LeaseId(id)| id),
            ignore_lease: lease.is_none(),
            ..Default::default()
        };
        let txn = self.if_held(caller, claim, OpRequest::RequestPut(put)).await?;
        let header = txn.header.ok_or_else(unexpected)?;
        Ok(txn.succeeded.then_some(header))
    }

    /// Deletes a claim if it still exists.
    pub(crate) async fn leave(&self, caller: &Caller, claim: ClaimKey) -> Result<ResponseHeader, Status> {
        let delete = DeleteRangeRequest {
            key: claim.key.clone(),
            ..Default::default()
        };
        let txn = self.if_held(caller, claim, OpRequest::RequestDeleteRange(delete));
        txn.await?.header.ok_or_else(unexpected)
    }

    /// Deletes a key, whatever its rank is.
    pub(crate) async fn delete(&self, caller: &Caller, key: Bytes) -> Result<ResponseHeader, Status> {
        let delete = DeleteRangeRequest {
            key,
            ..Default::default()
        };
        let deleted = self.kv.delete_range(caller.request(delete)).await?;
        deleted.into_inner().message.header.ok_or_else(unexpected)
    }

    /// Watches a key.
    pub(super) fn follow_key(&self, key: &Bytes, from: Revision) -> KeyWatcher {
        KeyWatcher::start(&self.node, KeyRange::parse_watch(key.clone(), Bytes::new()), from)
    }

    /// Watches all claims of a queue.
    pub(super) fn follow(&self, name: &[u8], from: Revision) -> KeyWatcher {
        let keys = KeyRange::parse_watch(prefix(name), prefix_end(name));
        KeyWatcher::start(&self.node, keys, from)
    }

    /// Creates the claim of an entry, or finds the existing one.
    async fn claim(&self, caller: &Caller, entry: &Entry) -> Result<Claim, Status> {
        let key = claim_key(entry);
        let put = PutRequest {
            key: key.clone(),
            value: entry.value.clone(),
            lease: entry.lease.0,
            ..Default::default()
        };
        let get = RangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let first = op(OpRequest::RequestRange(first_of(&entry.name)));
        // One transaction, so that the claim and the first of the queue are read at the same revision.
        let txn = TxnRequest {
            compare: vec![was_created_at(&key, Revision(0))],
            success: vec![op(OpRequest::RequestPut(put)), first.clone()],
            failure: vec![op(OpRequest::RequestRange(get)), first],
        };
        let txn = self.whole(caller, self.kv.txn(caller.request(txn)).await).await?;
        let header = txn.header.ok_or_else(unexpected)?;
        let mut answers = txn.responses.into_iter();
        let (own, first) = (answers.next().and_then(found), answers.next().and_then(found));
        let first = first.ok_or_else(unexpected)?;
        let (origin, rank) = match own {
            Some(kv) => (Origin::Found { value: kv.value }, kv.create_revision),
            None => (Origin::Made, header.revision),
        };
        let rank = Revision(rank);
        Ok(Claim {
            header,
            id: ClaimKey { key, rank },
            origin,
            first: Revision(first.create_revision),
        })
    }

    /// Deletes a claim if it is still waiting. No call can have had its turn while an older claim exists.
    async fn withdraw(&self, caller: &Caller, name: &[u8], claim: &ClaimKey) -> Result<(), Status> {
        // Each repetition follows the deletion of an older claim, and no older ones are added.
        while let (_, Some(older)) = self.one(caller, last_before(name, claim.rank)).await? {
            let delete = DeleteRangeRequest {
                key: claim.key.clone(),
                ..Default::default()
            };
            let if_own = TxnRequest {
                compare: vec![was_created_at(&claim.key, claim.rank)],
                success: vec![op(OpRequest::RequestDeleteRange(delete))],
                failure: Vec::new(),
            };
            let if_waiting = TxnRequest {
                compare: vec![was_created_at(&older.key, Revision(older.create_revision))],
                success: vec![op(OpRequest::RequestTxn(if_own))],
                failure: Vec::new(),
            };
            let answer = self.kv.txn(caller.request(if_waiting)).await;
            if self.whole(caller, answer).await?.succeeded {
                break;
            }
        }
        Ok(())
    }

    /// Waits until there is no older claim.
    async fn turn(&self, caller: &Caller, name: &[u8], claim: &Claim) -> Result<ResponseHeader, QueueError> {
        if claim.first == claim.id.rank {
            return Ok(claim.header);
        }
        // Only the claim just before this one is watched. If all clients watched the first, each release
        // would wake all of them.
        while let (header, Some(before)) = self.one(caller, last_before(name, claim.id.rank)).await? {
            let from = Revision(header.revision).next();
            self.deletion(&before.key, from).await;
        }
        // The claim may have been lost while it waited, for example with its lease.
        let own = RangeRequest {
            key: claim.id.key.clone(),
            ..Default::default()
        };
        match self.one(caller, own).await? {
            (header, Some(kv)) if kv.create_revision == claim.id.rank.0 => Ok(header),
            _ => Err(QueueError::Lost),
        }
    }

    /// Waits until a key is deleted. Also returns if the deletion may have been missed.
    async fn deletion(&self, key: &Bytes, from: Revision) {
        let mut following = self.follow_key(key, from);
        while let Some(response) = following.next().await {
            let mut types = response.events.iter().map(|event| event.r#type());
            if types.any(|event| event == EventType::Delete) {
                return;
            }
        }
    }

    async fn one(
        &self,
        caller: &Caller,
        range: RangeRequest,
    ) -> Result<(ResponseHeader, Option<KeyValue>), Status> {
        let mut range = self
            .whole(caller, self.kv.range(caller.request(range)).await)
            .await?;
        Ok((range.header.ok_or_else(unexpected)?, range.kvs.pop()))
    }

    /// Completes a response. All that queues read have two keys at most.
    async fn whole<M: Operation>(&self, caller: &Caller, answered: Answered<M>) -> Result<M, Status> {
        answered?
            .into_inner()
            .whole(&self.node, account(&caller.extensions))
            .await
    }

    async fn if_held(
        &self,
        caller: &Caller,
        claim: ClaimKey,
        then: OpRequest,
    ) -> Result<TxnResponse, Status> {
        let txn = TxnRequest {
            compare: vec![was_created_at(&claim.key, claim.rank)],
            success: vec![op(then)],
            failure: Vec::new(),
        };
        self.whole(caller, self.kv.txn(caller.request(txn)).await).await
    }
}

/// The identity of a claim. The rank distinguishes it from earlier claims with the same key.
#[derive(Clone)]
pub(crate) struct ClaimKey {
    /// The key.
    pub(crate) key: Bytes,
    /// The revision that created the key. A lower rank comes first.
    pub(crate) rank: Revision,
}

type Answer = oneshot::Sender<Result<Turn, QueueError>>;

/// Enters a queue for a caller that may disconnect at any time, which closes `answer`.
async fn enter_for(queues: Queues, caller: Caller, entry: Entry, mut answer: Answer) {
    let claim = match queues.claim(&caller, &entry).await {
        Ok(claim) => claim,
        Err(status) => {
            // Fails only if the client has gone, and then nobody needs the answer.
            let _ = answer.send(Err(status.into()));
            return;
        }
    };
    let ending = StreamTermination::of(&queues.node, &caller.metadata);
    let turn = tokio::select! {
        turn = wait(&queues, &caller, &entry, &claim) => turn,
        status = ending.0 => Err(status.into()),
        () = answer.closed() => Err(Status::from(EtcdError::Canceled).into()),
    };
    // After `Lost` there is no claim left to release.
    if matches!(turn, Err(QueueError::Failed(_))) {
        give_up(&queues, &caller, &entry.name, &claim.id).await;
    }
    let claim = claim.id;
    // The caller may have left.
    let _ = answer.send(turn.map(|header| Turn { header, claim }));
}

async fn wait(
    queues: &Queues,
    caller: &Caller,
    entry: &Entry,
    claim: &Claim,
) -> Result<ResponseHeader, QueueError> {
    if let Origin::Found { value } = &claim.origin
        && *value != entry.value
    {
        let value = entry.value.clone();
        let set = queues.set_value(caller, claim.id.clone(), Some(entry.lease), value);
        if set.await?.is_none() {
            return Err(QueueError::Lost);
        }
    }
    queues.turn(caller, &entry.name, claim).await
}

async fn give_up(queues: &Queues, caller: &Caller, name: &[u8], claim: &ClaimKey) {
    if let Err(status) = queues.withdraw(caller, name, claim).await {
        tracing::debug!(
            %status,
            "failed to delete an abandoned lock or election key; the key remains until its lease expires"
        );
    }
}

/// The default time to live of etcd's sessions.
const SESSION_TTL_SECS: i64 = 60;
