//! `v3electionpb.Election`: an election is a queue of candidates, and the first candidate in it leads.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use quorate_etcd_api::etcdserverpb::{ResponseHeader, WatchResponse};
use quorate_etcd_api::mvccpb::event::EventType;
use quorate_etcd_api::mvccpb::{Event, KeyValue};
use quorate_etcd_api::v3electionpb::election_server::Election as ElectionRpc;
use quorate_etcd_api::v3electionpb::*;
use quorate_kv::{LeaseId, Revision};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use crate::node::Node;
use crate::services::key_watcher::KeyWatcher;
use crate::services::queue::{Caller, ClaimKey, Entry, QueueError};
use crate::services::{Queues, RpcResult, StreamTermination};

/// The gRPC service.
pub(crate) struct Election {
    pub(super) node: Arc<Node>,
    pub(super) queues: Queues,
}

#[tonic::async_trait]
impl ElectionRpc for Election {
    type ObserveStream = BoxStream<LeaderResponse>;

    /// Returns when the candidate leads. If its lease ended while it waited, it gets an error; etcd would
    /// report success.
    async fn campaign(&self, request: Request<CampaignRequest>) -> RpcResult<CampaignResponse> {
        let (caller, request) = Caller::of(request);
        let lease = self.queues.session(&caller, request.lease).await?;
        let entry = Entry {
            name: request.name.clone(),
            lease,
            value: request.value,
        };
        let turn = self.queues.enter(caller, entry).await;
        let turn = turn.map_err(|no_turn| match no_turn {
            QueueError::Lost => not_leader(),
            QueueError::Failed(status) => status,
        })?;
        Ok(Response::new(CampaignResponse {
            header: Some(turn.header),
            leader: Some(LeaderKey {
                name: request.name,
                key: turn.claim.key,
                rev: turn.claim.rank.0,
                lease: lease.0,
            }),
        }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> RpcResult<ProclaimResponse> {
        let (caller, request) = Caller::of(request);
        let leader = request.leader.ok_or_else(no_leader_key)?;
        let lease = LeaseId::from_wire(leader.lease);
        let claim = claim_of(leader);
        let set = self.queues.set_value(&caller, claim, lease, request.value);
        let header = Some(set.await?.ok_or_else(not_leader)?);
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> RpcResult<LeaderResponse> {
        let (caller, LeaderRequest { name }) = Caller::of(request);
        match self.queues.first(&caller, &name).await? {
            (header, Some(kv)) => Ok(Response::new(leader_response(header, kv))),
            (_, None) => Err(Status::unknown("election: no leader")),
        }
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> RpcResult<Self::ObserveStream> {
        let ending = StreamTermination::of(&self.node, request.metadata());
        let (caller, LeaderRequest { name }) = Caller::of(request);
        let observing = Observing {
            queues: self.queues.clone(),
            caller,
            name,
            leader: None,
        };
        Ok(Response::new(Box::pin(ending.end(observing.stream()))))
    }

    /// Succeeds even if the leadership had already ended, since that is the desired result.
    async fn resign(&self, request: Request<ResignRequest>) -> RpcResult<ResignResponse> {
        let (caller, request) = Caller::of(request);
        let leader = request.leader.ok_or_else(no_leader_key)?;
        let header = Some(self.queues.leave(&caller, claim_of(leader)).await?);
        Ok(Response::new(ResignResponse { header }))
    }
}

/// A client that observes the leader of an election and the values that it proclaims.
struct Observing {
    queues: Queues,
    caller: Caller,
    name: Bytes,
    /// `None` until the leader has been looked up.
    leader: Option<Leadership>,
}

/// A candidate that leads until its key is deleted.
struct Leadership {
    following: KeyWatcher,
    /// The events that the observer has not been sent yet, each with the header of its response.
    unsent: VecDeque<(Option<ResponseHeader>, Event)>,
}

impl Observing {
    fn stream(self) -> impl Stream<Item = Result<LeaderResponse, Status>> {
        futures::stream::try_unfold(self, async |mut observing| {
            Ok(Some((observing.next().await?, observing)))
        })
    }

    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        if let Some(leader) = &mut self.leader
            && let Some(response) = next_proclaimed(leader).await
        {
            return Ok(response);
        }
        self.leader = None;
        self.find().await
    }

    /// Waits for a leader, and follows its key from then on.
    async fn find(&mut self) -> Result<LeaderResponse, Status> {
        let (header, kv) = loop {
            let (header, first) = self.queues.first(&self.caller, &self.name).await?;
            if let Some(kv) = first {
                break (header, kv);
            }
            // From the revision after the lookup, so that no candidate is missed in between.
            let from = Revision(header.revision).next();
            if let Some(first) = first_put(self.queues.follow(&self.name, from)).await {
                break first;
            }
        };
        self.leader = Some(Leadership {
            following: self.queues.follow_key(&kv.key, Revision(header.revision).next()),
            unsent: VecDeque::new(),
        });
        Ok(leader_response(header, kv))
    }
}

/// The next value proclaimed by the leader. Returns `None` once the leader's key was deleted, or may have
/// been.
async fn next_proclaimed(Leadership { following, unsent }: &mut Leadership) -> Option<LeaderResponse> {
    loop {
        if let Some((header, event)) = unsent.pop_front() {
            return match event.r#type() {
                EventType::Put => Some(LeaderResponse { header, kv: event.kv }),
                EventType::Delete => None,
            };
        }
        // If the history with the deletion was compacted, the watcher is canceled, and the leader must be
        // looked up.
        let WatchResponse { header, events, .. } = following.next().await?;
        unsent.extend(events.into_iter().map(|event| (header, event)));
    }
}

/// The first key that is put, with a header of the same revision.
async fn first_put(mut following: KeyWatcher) -> Option<(ResponseHeader, KeyValue)> {
    loop {
        let response = following.next().await?;
        let mut puts = response
            .events
            .into_iter()
            .filter(|event| event.r#type() == EventType::Put);
        if let (Some(header), Some(kv)) = (response.header, puts.find_map(|event| event.kv)) {
            let revision = kv.mod_revision;
            return Some((ResponseHeader { revision, ..header }, kv));
        }
    }
}

fn leader_response(header: ResponseHeader, kv: KeyValue) -> LeaderResponse {
    LeaderResponse {
        header: Some(header),
        kv: Some(kv),
    }
}

fn claim_of(leader: LeaderKey) -> ClaimKey {
    ClaimKey {
        key: leader.key,
        rank: Revision(leader.rev),
    }
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

fn no_leader_key() -> Status {
    Status::unknown("\"leader\" field must be provided")
}
