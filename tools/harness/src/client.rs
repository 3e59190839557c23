//! A client of one node: the generated gRPC client with deadlines.

use crate::eventually;
use anyhow::Context;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use quorate_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd_api::etcdserverpb::request_op::Request;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
use quorate_etcd_api::etcdserverpb::{
    Compare, HashKvRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader,
    StatusRequest, StatusResponse, TxnRequest, WatchCreateRequest, WatchRequest,
};
use quorate_etcd_api::mvccpb::KeyValue;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;
use tonic::codegen::Bytes;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

/// The time that a client waits for an answer. A member gives up sooner, so a busy machine alone ends no call.
const DEADLINE: Duration = Duration::from_secs(30);
/// The deadline where packets are dropped: there, silence is the only sign of a fault.
const SHORT_DEADLINE: Duration = Duration::from_secs(3);

/// A client of one node. It reconnects by itself.
#[derive(Clone)]
pub struct Client {
    address: SocketAddr,
    channel: Channel,
    /// After this time the outcome of a call is unknown: it may still be carried out.
    deadline: Duration,
}

/// The guarantee of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// The latest acknowledged value.
    Linearizable,
    /// The value in the node that is asked, which may be old.
    Serializable,
}

impl Client {
    /// A client of the node at `address`; it connects when it is first used.
    ///
    /// # Errors
    ///
    /// If the address cannot be used.
    pub fn new(address: SocketAddr) -> anyhow::Result<Self> {
        Self::with_deadline(address, DEADLINE)
    }

    /// Like [`Client::new`], for a network that drops packets: it soon gives up a silent connection.
    pub(crate) fn on_lossy_network(address: SocketAddr) -> anyhow::Result<Self> {
        Self::with_deadline(address, SHORT_DEADLINE)
    }

    fn with_deadline(address: SocketAddr, deadline: Duration) -> anyhow::Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .connect_timeout(deadline / 3)
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(deadline * 2 / 3)
            .tcp_nodelay(true);
        Ok(Self {
            address,
            channel: endpoint.connect_lazy(),
            deadline,
        })
    }

    /// The address at which the node serves clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The connection to the node.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Writes `value` under `key`, and returns the revision of the write.
    ///
    /// # Errors
    ///
    /// If the write was not acknowledged; it may have happened all the same.
    pub async fn put(&self, key: &str, value: &str) -> anyhow::Result<i64> {
        let request = put_request(key, value.to_owned());
        let response = answer(self.deadline, self.kv().put(request)).await?;
        revision(response.header.as_ref())
    }

    /// Like [`Client::put`], but repeats a write that has timed out at the member, as one can during an election.
    /// So it may be carried out more than once.
    ///
    /// # Errors
    ///
    /// If the write is refused, the member cannot be reached, or the timeouts do not end.
    pub async fn put_until_answered(&self, key: &str, value: &str) -> anyhow::Result<i64> {
        eventually("a put that is answered", || async {
            match self.put(key, value).await {
                Err(error) if is_server_timeout(&error) => Err(error),
                answer => Ok(answer),
            }
        })
        .await?
    }

    /// Writes `value` under `key` if there is no such key. Doing it twice changes nothing.
    ///
    /// # Errors
    ///
    /// If the transaction was not acknowledged; it may have happened all the same.
    pub async fn put_if_missing(&self, key: &str, value: &str) -> anyhow::Result<()> {
        let missing = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Version.into(),
            target_union: Some(TargetUnion::Version(0)),
            key: key.to_string().into(),
            ..Compare::default()
        };
        self.txn(missing, vec![put_op(key, value)]).await.map(|_| ())
    }

    /// In one transaction: if the value of `guard` sorts before `value`, puts `value` under both keys.
    /// Returns true if it did, and the revision.
    ///
    /// # Errors
    ///
    /// If the transaction was not acknowledged; it may have happened all the same.
    pub async fn put_both_if_greater(
        &self,
        guard: &str,
        other: &str,
        value: &str,
    ) -> anyhow::Result<(bool, i64)> {
        let less = Compare {
            result: CompareResult::Less.into(),
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value(value.to_string().into())),
            key: guard.to_string().into(),
            ..Compare::default()
        };
        self.txn(less, vec![put_op(guard, value), put_op(other, value)])
            .await
    }

    /// Carries out operations if a comparison holds. Returns whether it held, and the revision.
    ///
    /// # Errors
    ///
    /// If the node refuses, or does not answer.
    pub async fn txn(&self, compare: Compare, success: Vec<RequestOp>) -> anyhow::Result<(bool, i64)> {
        let request = TxnRequest {
            compare: vec![compare],
            success,
            failure: Vec::new(),
        };
        let response = answer(self.deadline, self.kv().txn(request)).await?;
        Ok((response.succeeded, revision(response.header.as_ref())?))
    }

    /// The value of one key.
    ///
    /// # Errors
    ///
    /// If the node does not answer.
    pub async fn get(&self, key: &str, consistency: Consistency) -> anyhow::Result<Option<String>> {
        let response = self.read(key, consistency).await?;
        Ok(response
            .kvs
            .first()
            .map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
    }

    /// The revision of the store: of the cluster, or of what this node has applied.
    ///
    /// # Errors
    ///
    /// If the node does not answer.
    pub async fn revision(&self, consistency: Consistency) -> anyhow::Result<i64> {
        revision(self.read("revision", consistency).await?.header.as_ref())
    }

    /// All keys that this node has at `revision`, in their order.
    ///
    /// # Errors
    ///
    /// If the node does not answer, or has not applied `revision` yet.
    pub async fn everything(&self, revision: i64) -> anyhow::Result<Vec<KeyValue>> {
        let mut found: Vec<KeyValue> = Vec::new();
        loop {
            let request = RangeRequest {
                key: found
                    .last()
                    .map_or(vec![0], |kv| [kv.key.as_ref(), &[0]].concat())
                    .into(),
                range_end: vec![0].into(),
                limit: 2000,
                revision,
                serializable: true,
                ..RangeRequest::default()
            };
            let page = self.range(request).await?;
            found.extend(page.kvs);
            if !page.more {
                return Ok(found);
            }
        }
    }

    /// The status of the node.
    ///
    /// # Errors
    ///
    /// If the node does not answer.
    pub async fn status(&self) -> anyhow::Result<StatusResponse> {
        let mut client = MaintenanceClient::new(self.channel.clone());
        answer(self.deadline, client.status(StatusRequest {})).await
    }

    /// The node's own hash of its history up to `revision`.
    ///
    /// # Errors
    ///
    /// If the node does not answer.
    pub async fn hash(&self, revision: i64) -> anyhow::Result<u32> {
        let mut client = MaintenanceClient::new(self.channel.clone());
        let request = HashKvRequest { revision };
        Ok(answer(self.deadline, client.hash_kv(request)).await?.hash)
    }

    async fn read(&self, key: &str, consistency: Consistency) -> anyhow::Result<RangeResponse> {
        let request = RangeRequest {
            key: key.to_string().into(),
            serializable: consistency == Consistency::Serializable,
            ..RangeRequest::default()
        };
        self.range(request).await
    }

    async fn range(&self, request: RangeRequest) -> anyhow::Result<RangeResponse> {
        answer(self.deadline, self.kv().range(request)).await
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }
}

/// A request that puts a key.
pub fn put_request(key: &str, value: impl Into<Bytes>) -> PutRequest {
    PutRequest {
        key: key.to_string().into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

/// The request that creates a watcher.
pub fn watch_request(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

/// The operation of a transaction that puts a key.
#[must_use]
pub fn put_op(key: &str, value: &str) -> RequestOp {
    RequestOp {
        request: Some(Request::RequestPut(put_request(key, value.to_owned()))),
    }
}

/// The response to a call that ends within `deadline`.
pub(crate) async fn answer<T>(
    deadline: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> anyhow::Result<T> {
    Ok(timeout(deadline, call).await??.into_inner())
}

/// True if the member reported a timeout, as opposed to the client's deadline expiring.
fn is_server_timeout(error: &anyhow::Error) -> bool {
    let Some(status) = error.downcast_ref::<Status>() else {
        return false;
    };
    matches!(
        EtcdError::from_message(status.message()),
        Some(
            EtcdError::Timeout
                | EtcdError::TimeoutDueToLeaderFail
                | EtcdError::TimeoutDueToConnectionLost
                | EtcdError::TimeoutWaitAppliedIndex
        )
    )
}

pub(crate) fn revision(header: Option<&ResponseHeader>) -> anyhow::Result<i64> {
    Ok(header.context("the response has no header")?.revision)
}
