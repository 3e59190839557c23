//! A client of all services of one member.

use std::net::SocketAddr;
use std::time::Instant;

use futures::StreamExt;
use quorate_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_etcd_api::etcdserverpb::auth_client::AuthClient;
use quorate_etcd_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use quorate_etcd_api::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd_api::etcdserverpb::watch_client::WatchClient;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::mvccpb::KeyValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

use super::{TIMEOUT, add, alarm, delete, keys, ok, put, range, until};

/// The generated clients on one connection, with helpers for the most frequent calls.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) kv: KvClient<Authorized>,
    pub(crate) watch: WatchClient<Authorized>,
    pub(crate) lease: LeaseClient<Authorized>,
    pub(crate) cluster: ClusterClient<Authorized>,
    pub(crate) maintenance: MaintenanceClient<Authorized>,
    pub(crate) auth: AuthClient<Authorized>,
    /// The connection alone, which adds no token.
    pub(crate) channel: Channel,
    token: Token,
}

type Authorized = InterceptedService<Channel, Token>;

/// Adds the token of a user, if there is one, to each call.
#[derive(Clone)]
pub(crate) struct Token(Option<String>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        Ok(request)
    }
}

impl Client {
    /// Creates the clients on this channel.
    pub(crate) fn new(channel: Channel) -> Client {
        Client::authorized(channel, None)
    }

    /// Creates the clients on this channel. They show `token` with each call.
    pub(crate) fn authorized(channel: Channel, token: Option<&str>) -> Client {
        let token = Token(token.map(str::to_owned));
        let service = InterceptedService::new(channel.clone(), token.clone());
        Client {
            kv: KvClient::new(service.clone()),
            watch: WatchClient::new(service.clone()),
            lease: LeaseClient::new(service.clone()),
            cluster: ClusterClient::new(service.clone()),
            maintenance: MaintenanceClient::new(service.clone()),
            auth: AuthClient::new(service),
            channel,
            token,
        }
    }

    /// A client without TLS, which connects at its first call.
    pub(crate) fn at(addr: SocketAddr) -> Client {
        let endpoint = Endpoint::from_shared(format!("http://{addr}")).unwrap();
        Client::new(endpoint.connect_lazy())
    }

    pub(crate) fn token(&self) -> Option<&str> {
        self.token.0.as_deref()
    }

    pub(crate) async fn put(&mut self, key: &str, value: &str) -> i64 {
        ok(self.kv.put(put(key, value)).await).header.unwrap().revision
    }

    /// Puts the keys `{prefix}0` and so on, and returns the revision of the last.
    pub(crate) async fn put_many(&mut self, prefix: &str, count: usize, value: &str) -> i64 {
        let mut revision = 0;
        for n in 0..count {
            revision = self.put(&format!("{prefix}{n}"), value).await;
        }
        revision
    }

    /// Repeats a put until it is acknowledged. During a change of leader, the outcome of a put may be
    /// unknown.
    pub(crate) async fn put_again_and_again(&mut self, key: &str, value: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(status) = self.kv.put(put(key, value)).await {
            assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
            assert!(Instant::now() < deadline, "writes have not resumed: {status}");
        }
    }

    /// The hash of all keys and values, with its revision.
    pub(crate) async fn hash(&mut self, revision: i64) -> HashKvResponse {
        ok(self.maintenance.hash_kv(HashKvRequest { revision }).await)
    }

    pub(crate) async fn delete(&mut self, key: &str, range_end: &str) -> DeleteRangeResponse {
        ok(self.kv.delete_range(delete(key, range_end)).await)
    }

    pub(crate) async fn range(&mut self, request: RangeRequest) -> RangeResponse {
        ok(self.kv.range(request).await)
    }

    pub(crate) async fn get(&mut self, key: &str) -> Option<KeyValue> {
        self.range(range(key, "")).await.kvs.pop()
    }

    pub(crate) async fn txn(&mut self, request: TxnRequest) -> TxnResponse {
        ok(self.kv.txn(request).await)
    }

    pub(crate) async fn compact(&mut self, revision: i64) {
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        self.kv.compact(request).await.unwrap();
    }

    pub(crate) async fn grant(&mut self, ttl: i64, id: i64) -> LeaseGrantResponse {
        self.try_grant(ttl, id).await.unwrap()
    }

    pub(crate) async fn try_grant(&mut self, ttl: i64, id: i64) -> Result<LeaseGrantResponse, Status> {
        let request = LeaseGrantRequest { ttl, id };
        Ok(self.lease.lease_grant(request).await?.into_inner())
    }

    pub(crate) async fn revoke(&mut self, id: i64) {
        self.try_revoke(id).await.unwrap();
    }

    pub(crate) async fn try_revoke(&mut self, id: i64) -> Result<LeaseRevokeResponse, Status> {
        let request = LeaseRevokeRequest { id };
        Ok(self.lease.lease_revoke(request).await?.into_inner())
    }

    pub(crate) async fn time_to_live(&mut self, id: i64) -> LeaseTimeToLiveResponse {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        ok(self.lease.lease_time_to_live(request).await)
    }

    /// Renews these leases on one stream, and returns the responses.
    pub(crate) async fn keep_alive(&mut self, ids: &[i64]) -> Vec<Result<LeaseKeepAliveResponse, Status>> {
        let requests = Vec::from_iter(ids.iter().map(|&id| LeaseKeepAliveRequest { id }));
        let responses = self.lease.lease_keep_alive(futures::stream::iter(requests));
        ok(responses.await).collect().await
    }

    pub(crate) async fn status(&mut self) -> StatusResponse {
        ok(self.maintenance.status(StatusRequest {}).await)
    }

    /// Begins a backup, and returns the stream of its parts.
    pub(crate) async fn backup(&mut self) -> Result<Streaming<SnapshotResponse>, Status> {
        Ok(self.maintenance.snapshot(SnapshotRequest {}).await?.into_inner())
    }

    pub(crate) async fn auth_status(&mut self) -> AuthStatusResponse {
        ok(self.auth.auth_status(AuthStatusRequest {}).await)
    }

    /// The members, by a linearizable read.
    pub(crate) async fn members(&mut self) -> Vec<Member> {
        let request = MemberListRequest { linearizable: true };
        ok(self.cluster.member_list(request).await).members
    }

    /// The members that this member knows.
    pub(crate) async fn known_members(&mut self) -> Vec<Member> {
        ok(self.cluster.member_list(MemberListRequest::default()).await).members
    }

    pub(crate) async fn add_voter(&mut self, url: impl ToString) -> Result<MemberAddResponse, Status> {
        let request = add(&[&url.to_string()]);
        Ok(self.cluster.member_add(request).await?.into_inner())
    }

    pub(crate) async fn add_learner(&mut self, url: impl ToString) -> Result<MemberAddResponse, Status> {
        let mut request = add(&[&url.to_string()]);
        request.is_learner = true;
        Ok(self.cluster.member_add(request).await?.into_inner())
    }

    /// Promotes a learner, and returns all members.
    pub(crate) async fn promote(&mut self, id: u64) -> Result<Vec<Member>, Status> {
        let response = self.cluster.member_promote(MemberPromoteRequest { id }).await?;
        Ok(response.into_inner().members)
    }

    /// Removes a member, and returns those that are left.
    pub(crate) async fn remove(&mut self, id: u64) -> Result<Vec<Member>, Status> {
        let response = self.cluster.member_remove(MemberRemoveRequest { id }).await?;
        Ok(response.into_inner().members)
    }

    /// Changes the peer URLs of a member, and returns all members.
    pub(crate) async fn update(&mut self, id: u64, urls: &[&str]) -> Result<Vec<Member>, Status> {
        let peer_ur_ls = urls.iter().map(ToString::to_string).collect();
        let response = self.cluster.member_update(MemberUpdateRequest { id, peer_ur_ls });
        Ok(response.await?.into_inner().members)
    }

    pub(crate) async fn move_leader(&mut self, target_id: u64) -> Result<(), Status> {
        self.maintenance
            .move_leader(MoveLeaderRequest { target_id })
            .await
            .map(drop)
    }

    pub(crate) async fn alarms(&mut self) -> Vec<AlarmMember> {
        let request = alarm(AlarmAction::Get, 0, AlarmType::None);
        ok(self.maintenance.alarm(request).await).alarms
    }

    pub(crate) async fn raise_alarm(&mut self, member_id: u64, kind: AlarmType) {
        let request = alarm(AlarmAction::Activate, member_id, kind);
        self.maintenance.alarm(request).await.unwrap();
    }

    /// Waits until a range has exactly these keys, in key order.
    pub(crate) async fn wait_for_keys(&mut self, request: RangeRequest, expected: &[&str]) {
        let look = async || keys(&self.range(request.clone()).await);
        until(look, |found| found == expected).await;
    }
}
