//! openraft's network: a request is a call of the other member.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::impls::EmptyNode;
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};

use super::{Raft, Types};
use crate::cluster::Sum;

pub(super) struct Network(pub(super) Rc<RefCell<BTreeMap<u64, Raft>>>);

pub(super) struct Peer(Raft);

type Answer<T> = Result<T, RPCError<Types>>;

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Peer {
        Peer(self.0.borrow()[&target].clone())
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Sum;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Answer<AppendEntriesResponse<Types>> {
        Ok(self.0.append_entries(request).await.expect("the peer runs"))
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Answer<VoteResponse<Types>> {
        Ok(self.0.vote(request).await.expect("the peer runs"))
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Answer<VoteResponse<Types>> {
        Ok(self.0.pre_vote(request).await.expect("the peer runs"))
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Sum>,
        _: impl Future<Output = ReplicationClosed> + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let answer = self.0.install_full_snapshot(vote, snapshot).await;
        Ok(answer.expect("the peer runs"))
    }
}
