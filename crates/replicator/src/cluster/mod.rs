//! The client for one of the two clusters.
//!
//! Every request has a timeout. A request is retried only if its credentials were rejected, because it then had no effect.

mod connection;
mod routes;
mod version;

pub use connection::Connection;
pub(crate) use version::Version;

use crate::data::users::Users;
use crate::{Address, Connector, Error, Result, Token, staggered};
use bytes::Bytes;
use connection::Admission;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use prost::Message;
use quorate_etcd_api::etcdserverpb::{
    AlarmMember, AlarmResponse, Member, MemberListResponse, RangeRequest, RangeResponse, StatusResponse,
};
use quorate_etcd_api::{EtcdError, Untyped, own_member_urls};
use quorate_kv::follow::{FollowEntry, Pairing, Side};
use quorate_kv::{Command, Revision};
use routes::Tunnels;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::codegen::http::Response;

/// A client for one cluster, which fails over between its members.
pub struct Cluster {
    /// The cluster's role in the migration.
    pub side: Side,
    pub(crate) connector: Rc<dyn Connector>,
    /// The routes that the operator configured.
    pub(crate) endpoints: Vec<Address>,
    tunnels: RefCell<Option<Tunnels>>,
    route_changes: Cell<u64>,
    /// The index of the address that the next connection tries first.
    first_member: Cell<usize>,
    admission: Admission,
    token: Rc<RefCell<Option<Token>>>,
    needs_login: Cell<bool>,
    /// The last rejection of the credentials, with its time.
    rejection: RefCell<Option<(Instant, Error)>>,
    connection: Mutex<Option<Rc<Connection>>>,
    /// The client for the leader, with its member ID.
    leader: RefCell<Option<(u64, Rc<Cluster>)>>,
    /// The client for writes through the proxies, with its epoch.
    writer: RefCell<Option<(u64, Rc<Cluster>)>>,
    id: Cell<Option<u64>>,
    /// A lower bound of the oldest readable revision.
    oldest: Cell<i64>,
    /// The cluster version that etcd confirmed last.
    confirmed_version: Cell<Option<Version>>,
    /// The users as they were last read with their passwords.
    pub(crate) known_users: RefCell<Option<Users>>,
    /// The number of calls of [`Self::note_progress`].
    pub(crate) steps: Cell<u64>,
}

impl Cluster {
    /// Creates a client, which connects when it is first used.
    pub fn new(side: Side, connector: Rc<dyn Connector>, endpoints: Vec<Address>) -> Cluster {
        Cluster {
            side,
            connector,
            endpoints,
            tunnels: RefCell::default(),
            route_changes: Cell::default(),
            first_member: Cell::default(),
            admission: Admission::Serving,
            token: Rc::default(),
            needs_login: Cell::new(true),
            rejection: RefCell::default(),
            connection: Mutex::default(),
            leader: RefCell::default(),
            writer: RefCell::default(),
            id: Cell::default(),
            oldest: Cell::new(1),
            confirmed_version: Cell::default(),
            known_users: RefCell::default(),
            steps: Cell::default(),
        }
    }

    /// Records a step of work whose duration depends on the amount of data.
    pub(crate) fn note_progress(&self) {
        self.steps.update(|count| count + 1);
    }

    /// Expects this ID from now on, and discards what is known about a cluster that had another one.
    pub(crate) fn adopt_id(&self, id: u64) {
        if self.id.replace(Some(id)).is_some_and(|known| known != id) {
            self.reset(Some(id));
        }
    }

    /// Discards what is known about the cluster, because it may have been replaced.
    pub(crate) fn reset(&self, id: Option<u64>) {
        self.id.set(id);
        self.oldest.set(1);
        self.confirmed_version.take();
        self.known_users.take();
        self.reconnect();
    }

    /// Rejects every cluster with another ID from now on.
    pub(crate) fn expect_id(&self, id: u64) -> Result<()> {
        match self.id.get().filter(|known| *known != id) {
            Some(known) => Err(Error::Configuration(format!(
                "cluster ID mismatch: {self} is not the cluster that this migration was started with (IDs \
                 {known:x} and {id:x}); check the endpoints of both clusters"
            ))),
            None => {
                self.id.set(Some(id));
                Ok(())
            }
        }
    }

    /// Returns true for etcd, and false for Quorate.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn is_etcd(&self) -> Result<bool> {
        Ok(self.connection().await?.is_etcd)
    }

    /// Reads the current revision linearizably.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn revision(&self) -> Result<i64> {
        let header = self.range(probe(0)).await?.header.unwrap_or_default();
        // A channel reconnects by itself, and another cluster may have the address by then.
        self.expect_id(header.cluster_id).map(|()| header.revision)
    }

    /// The oldest revision that can be read. No cheap call tells it, so it is searched.
    pub(crate) async fn oldest_revision(&self) -> Result<i64> {
        let is_compacted = async |revision| match self.range(probe(revision)).await {
            Err(error) if error.is(EtcdError::Compacted) => Ok(true),
            outcome => outcome.map(|_| false),
        };
        let known = self.oldest.get();
        if is_compacted(known).await? {
            self.oldest
                .set(last_where(known, self.revision().await?, is_compacted).await? + 1);
        }
        Ok(self.oldest.get())
    }

    /// Reads keys.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        self.call("KV/Range", &request).await
    }

    /// Returns the status of the connected member.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn status(&self) -> Result<StatusResponse> {
        self.call("Maintenance/Status", &()).await
    }

    /// Lists the members.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn members(&self) -> Result<Vec<Member>> {
        let listed: MemberListResponse = self.call("Cluster/MemberList", &()).await?;
        Ok(listed.members)
    }

    /// Lists the active alarms. In etcd, this is a proposal.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn alarms(&self) -> Result<Vec<AlarmMember>> {
        let listed: AlarmResponse = self.call("Maintenance/Alarm", &()).await?;
        Ok(listed.alarms)
    }

    /// Returns the response to an HTTP GET request.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn page(&self, address: &Address, path: &str) -> Result<Response<String>> {
        let page = self.connector.page(address, path).await;
        page.map_err(|reason| self.unreachable(reason))
    }

    /// Returns the storage quota in bytes, if the cluster reports it.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn quota(&self) -> Result<Option<u64>> {
        if let Ok(quota @ 1..) = self.status().await?.db_size_quota.try_into() {
            return Ok(Some(quota));
        }
        // Before version 3.6, etcd reports it only as a metric.
        let read = async |address| {
            let page = self.page(&address, "/metrics").await.ok()?;
            metric(page.body(), "etcd_server_quota_backend_bytes").filter(|quota| *quota > 0.0)
        };
        let mut quotas = staggered(self.addresses().into_iter().map(read)).filter_map(std::future::ready);
        #[allow(clippy::cast_possible_truncation, reason = "the metric is a number of bytes")]
        Ok(quotas.next().await.map(|quota| quota as u64))
    }

    /// Reads the pairing of a Quorate cluster linearizably.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn pairing(&self) -> Result<Pairing> {
        self.call(READ, &()).await
    }

    /// Replaces the pairing if the stored one has this epoch, and otherwise fails with [`Error::Stale`].
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn store(&self, epoch: u64, pairing: Pairing) -> Result<()> {
        let entry = FollowEntry {
            epoch,
            pairing: Some(pairing),
            ..FollowEntry::default()
        };
        self.call(PROPOSE, &entry.encode()).await
    }

    /// Applies commands to the replica in order, and returns its revision. Only a Quorate checks `epoch` and `after`.
    pub(crate) async fn apply(&self, epoch: u64, after: Option<Revision>, all: &[Command]) -> Result<i64> {
        let mut revision = 0;
        if self.is_etcd().await? {
            for command in all {
                revision = crate::data::etcd::apply(self, epoch, command.clone()).await?;
            }
            return Ok(revision);
        }
        for chunk in all.chunks(MAX_COMMANDS) {
            let entry = FollowEntry {
                epoch,
                after,
                pairing: None,
                commands: chunk.to_vec(),
                load: None,
            };
            revision = self.propose(&entry).await?;
        }
        Ok(revision)
    }

    /// Proposes an entry to a Quorate cluster, and returns the revision after it.
    pub(crate) async fn propose(&self, entry: &FollowEntry) -> Result<i64> {
        self.call(PROPOSE, &entry.encode()).await
    }

    /// Calls a gRPC method, given as a full path or in the form `KV/Range`.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn call<A: Message + Default>(&self, method: &str, request: &impl Message) -> Result<A> {
        self.decode(self.call_encoded(method, request.encode_to_vec()).await?)
    }

    /// Sends a request that changes an etcd. With a takeover, the proxies admit it only during `epoch`.
    pub(crate) async fn write(&self, epoch: u64, method: &str, request: Vec<u8>) -> Result<Bytes> {
        let writer = self.writer(epoch);
        writer
            .as_deref()
            .unwrap_or(self)
            .call_encoded(method, request)
            .await
    }

    /// The future is boxed, so that those of its many callers stay small.
    pub(crate) fn call_encoded<'a>(
        &'a self,
        method: &'a str,
        request: Vec<u8>,
    ) -> LocalBoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let connection = self.connection().await?;
            match self.send(&connection, method, request.clone()).await {
                Err(Error::Login { .. }) => self.send(&*self.connection().await?, method, request).await,
                outcome => outcome,
            }
        })
    }

    /// Makes one attempt at a call.
    pub(crate) async fn send(
        &self,
        connection: &Connection,
        method: &str,
        request: Vec<u8>,
    ) -> Result<Bytes> {
        let package = if method.starts_with('/') {
            ""
        } else {
            "/etcdserverpb."
        };
        let path = format!("{package}{method}")
            .try_into()
            .expect("methods are valid paths");
        let mut grpc =
            tonic::client::Grpc::new(connection.service.clone()).max_decoding_message_size(usize::MAX);
        let call = async {
            grpc.ready()
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?;
            // After a cutover, MemberList would otherwise return the proxies' URLs. Other methods ignore the header.
            grpc.unary(own_member_urls(request), path, Untyped).await
        };
        Ok(self.wait(connection, call).await?.into_inner())
    }

    /// Waits for a response. If the member fails or hangs, the next request goes to another one.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn wait<T>(
        &self,
        connection: &Connection,
        answer: impl Future<Output = Result<T, Status>>,
    ) -> Result<T> {
        let answer = timeout(self.connector.request_timeout(), answer).await;
        let answer = answer.unwrap_or_else(|_| {
            // etcd checks a token only after applying the log index in it. A restore restarts the log, so etcd then
            // hangs on an earlier token instead of rejecting it.
            self.discard_token(connection);
            Err(Status::unavailable("request timed out"))
        });
        answer.map_err(|status| self.failed(connection, &status))
    }

    pub(crate) fn decode<A: Message + Default>(&self, answer: Bytes) -> Result<A> {
        A::decode(answer)
            .map_err(|error| Error::Failed(format!("cannot decode the response from {self}: {error}")))
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} cluster", self.side)
    }
}

/// Finds a metric without labels in a page of metrics.
#[must_use]
pub fn metric(page: &str, name: &str) -> Option<f64> {
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    value.trim().parse().ok()
}

/// Finds by bisection the last number before `end` for which a condition holds. It must hold for `first`.
pub(crate) async fn last_where(
    mut first: i64,
    mut end: i64,
    holds: impl AsyncFn(i64) -> Result<bool>,
) -> Result<i64> {
    while end - first > 1 {
        let middle = first.midpoint(end);
        match holds(middle).await? {
            true => first = middle,
            false => end = middle,
        }
    }
    Ok(first)
}

/// The cheapest read at a revision.
fn probe(revision: i64) -> RangeRequest {
    RangeRequest {
        revision,
        count_only: true,
        key: "\0".into(),
        ..RangeRequest::default()
    }
}

const PROPOSE: &str = "/quoratepb.Follow/Propose";
const READ: &str = "/quoratepb.Follow/Read";
/// The most commands in one entry.
pub(crate) const MAX_COMMANDS: usize = 1000;
