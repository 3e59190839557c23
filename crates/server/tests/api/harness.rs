//! Servers that run in this process, and clients for them.

use std::fmt::Debug;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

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
use quorate_server::{ClusterState, DashboardMode, InitialCluster, Server, ServerConfig, StartError, Url};
use tokio::net::TcpStream;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

/// The servers of one cluster, with their data directories.
pub(crate) struct Cluster {
    configs: Vec<ServerConfig>,
    servers: Vec<Option<Server>>,
    dir: Scratch,
}

impl Cluster {
    /// Starts `size` members and waits until each is ready.
    pub(crate) async fn start(size: usize) -> Cluster {
        Cluster::start_with(size, |_| {}).await
    }

    /// Starts a cluster, and returns it with a client of its first member.
    pub(crate) async fn start_with_client(size: usize) -> (Cluster, Client) {
        let cluster = Cluster::start(size).await;
        let client = cluster.client(0);
        (cluster, client)
    }

    /// Starts a cluster, and grants leases of 100 seconds through a client of its first member.
    pub(crate) async fn start_with_leases(size: usize, ids: &[i64]) -> (Cluster, Client) {
        let (cluster, mut client) = Cluster::start_with_client(size).await;
        for id in ids {
            client.grant(100, *id).await;
        }
        (cluster, client)
    }

    /// Starts members with configurations changed by `change`.
    pub(crate) async fn start_with(size: usize, change: impl Fn(&mut ServerConfig)) -> Cluster {
        let dir = Scratch::new();
        let mut configs = configs(size, &dir);
        configs.iter_mut().for_each(change);
        Cluster::launch(configs, dir).await
    }

    /// Starts one member with a configuration changed by `change`, and returns it with a client.
    pub(crate) async fn single(change: impl Fn(&mut ServerConfig)) -> (Cluster, Client) {
        let cluster = Cluster::start_with(1, change).await;
        let client = cluster.client(0);
        (cluster, client)
    }

    /// Starts members whose data is in `dir`, and waits until each is ready.
    pub(crate) async fn launch(configs: Vec<ServerConfig>, dir: Scratch) -> Cluster {
        let servers = configs.iter().map(|_| None).collect();
        let mut cluster = Cluster {
            configs,
            servers,
            dir,
        };
        cluster.restart_all().await;
        for member in 0..cluster.servers.len() {
            cluster.server(member).ready().await;
        }
        cluster
    }

    /// A running member.
    pub(crate) fn server(&self, member: usize) -> &Server {
        self.servers[member].as_ref().unwrap()
    }

    /// The id of a running member.
    pub(crate) fn id(&self, member: usize) -> u64 {
        self.server(member).identity().member_id
    }

    /// The address at which a running member serves clients.
    pub(crate) fn addr(&self, member: usize) -> SocketAddr {
        self.server(member).client_addr()
    }

    /// The configuration with which a member was started.
    pub(crate) fn config(&self, member: usize) -> &ServerConfig {
        &self.configs[member]
    }

    /// Changes the configuration for the next start of a member.
    pub(crate) fn change(&mut self, member: usize, change: impl FnOnce(&mut ServerConfig)) {
        change(&mut self.configs[member]);
    }

    /// Stops a member and keeps its data.
    pub(crate) async fn stop(&mut self, member: usize) {
        let server = self.servers[member].take().unwrap();
        server.shutdown().await;
    }

    /// Starts a stopped member again, without waiting until it is ready.
    pub(crate) async fn restart(&mut self, member: usize) {
        let server = Server::start(self.configs[member].clone()).await.unwrap();
        self.servers[member] = Some(server);
    }

    /// Like [`Cluster::restart`], and waits until the member is ready.
    pub(crate) async fn restart_ready(&mut self, member: usize) {
        self.restart(member).await;
        self.server(member).ready().await;
    }

    /// Stops all members and waits until their ports are free, which dropping them does not.
    pub(crate) async fn stop_all(&mut self) {
        for member in 0..self.servers.len() {
            self.stop(member).await;
        }
    }

    /// Starts all members again, without waiting until they are ready.
    pub(crate) async fn restart_all(&mut self) {
        for member in 0..self.servers.len() {
            self.restart(member).await;
        }
    }

    /// Stops a member, and starts it with another setting of the dashboard.
    pub(crate) async fn set_dashboard(&mut self, member: usize, mode: DashboardMode) {
        self.stop(member).await;
        let server = Server::start_with_dashboard(self.configs[member].clone(), mode)
            .await
            .unwrap();
        self.servers[member].insert(server).ready().await;
    }

    /// The configuration for one more member, which has not been added yet.
    pub(crate) fn room(&self, name: &str) -> ServerConfig {
        let mut config = self.configs[0].clone();
        let url = own_url();
        config.name = name.to_owned();
        config.data_dir = self.dir.path().join(name);
        config.listen_peer_urls = vec![url.clone()];
        config.initial_advertise_peer_urls = config.listen_peer_urls.clone();
        config.initial_cluster.insert(name, url);
        config.initial_cluster_state = ClusterState::Existing;
        config
    }

    /// Starts a member that was added, and returns its index.
    pub(crate) async fn join(&mut self, config: ServerConfig) -> usize {
        let server = Server::start(config.clone()).await.unwrap();
        self.configs.push(config);
        self.servers.push(Some(server));
        self.servers.len() - 1
    }

    /// Like [`Cluster::join`], and waits until the member is ready.
    pub(crate) async fn join_ready(&mut self, config: ServerConfig) -> usize {
        let member = self.join(config).await;
        self.server(member).ready().await;
        member
    }

    /// A new connection to the client port of a member.
    pub(crate) async fn connect(&self, member: usize) -> TcpStream {
        TcpStream::connect(self.addr(member)).await.unwrap()
    }

    /// A client of one member.
    pub(crate) fn client(&self, member: usize) -> Client {
        Client::at(self.addr(member))
    }

    /// The log index of the newest snapshot that a member has finished.
    pub(crate) fn snapshot_index(&self, member: usize) -> u64 {
        let files = fs::read_dir(self.configs[member].data_dir.join("snapshots")).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        let finished = names.filter(|name| !name.ends_with(".tmp"));
        let indexes = finished.filter_map(|name| name.split_once('-')?.0.parse().ok());
        indexes.max().unwrap_or(0)
    }

    /// Waits for a leader and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        let leads = |server: &Option<Server>| server.as_ref().is_some_and(Server::is_leader);
        retry(async || self.servers.iter().position(leads).ok_or("no leader")).await
    }
}

/// A temporary directory that is removed even while dropped members, whose threads have not ended, create files in it.
pub(crate) struct Scratch(tempfile::TempDir);

impl Scratch {
    pub(crate) fn new() -> Scratch {
        Scratch(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let moved = self.path().with_extension("removed");
        let _ = fs::rename(self.path(), &moved).and_then(|()| fs::remove_dir_all(moved));
    }
}

/// Repeats an attempt until it succeeds. The test fails with the last error if that takes too long.
pub(crate) async fn retry<T, E: Debug>(attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    retry_within(TIMEOUT, attempt).await
}

/// Like `retry`, with its own time limit. The limit also ends an attempt that hangs.
pub(crate) async fn retry_within<T, E: Debug>(
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let mut last_error = None;
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last_error = Some(error),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let outcome = tokio::time::timeout(limit, attempts).await;
    outcome.unwrap_or_else(|_| panic!("waited {limit:?} in vain, last error: {last_error:?}"))
}

/// Waits for something that might hang. The test fails if that takes too long.
pub(crate) async fn in_time<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, work).await.expect("waited in vain")
}

/// The response to a call that must succeed.
#[track_caller]
pub(crate) fn ok<T>(result: Result<tonic::Response<T>, Status>) -> T {
    result.unwrap().into_inner()
}

/// Waits until a condition is true.
pub(crate) async fn eventually(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    retry(async || is_so().await.then_some(()).ok_or(what)).await;
}

/// Waits until `look` gives a value that is as wanted, and returns it.
pub(crate) async fn until<T: Debug>(mut look: impl AsyncFnMut() -> T, is_wanted: impl Fn(&T) -> bool) -> T {
    retry(async || {
        let found = look().await;
        if is_wanted(&found) { Ok(found) } else { Err(found) }
    })
    .await
}

/// The URL at which the other members reach a member.
pub(crate) fn peer_url(config: &ServerConfig) -> String {
    config.initial_advertise_peer_urls[0].to_string()
}

/// Makes the member the only one in its initial cluster, as a start without flags about the cluster does.
pub(crate) fn name_only_itself(config: &mut ServerConfig) {
    config.initial_cluster = format!("{}={}", config.name, peer_url(config)).parse().unwrap();
}

/// The reason why a member with this configuration does not start.
pub(crate) async fn refusal_of(config: ServerConfig) -> StartError {
    Server::start(config)
        .await
        .err()
        .expect("the start should have failed")
}

fn configs(size: usize, dir: &Scratch) -> Vec<ServerConfig> {
    let mut initial_cluster = InitialCluster::default();
    let names: Vec<String> = (1..=size).map(|n| format!("m{n}")).collect();
    let host = own_host();
    let ports = free_ports(&host, size);
    for (name, &port) in names.iter().zip(&ports) {
        initial_cluster.insert(name.as_str(), Url::new(&host, port));
    }
    let config = |(name, &port): (&String, &u16)| {
        let mut config = ServerConfig::new(name.as_str(), dir.path().join(name));
        config.listen_peer_urls = vec![Url::new(&host, port)];
        config.initial_advertise_peer_urls = config.listen_peer_urls.clone();
        config.listen_client_urls = vec![Url::new("127.0.0.1", 0)];
        config.initial_cluster = initial_cluster.clone();
        config.heartbeat_interval = Duration::from_millis(50);
        config.election_timeout = Duration::from_millis(500);
        config
    };
    names.iter().zip(&ports).map(config).collect()
}

/// A loopback address that no other cluster, test process or outgoing connection uses, so that a free port on
/// it remains free.
pub(crate) fn own_host() -> String {
    static CLUSTERS: AtomicU32 = AtomicU32::new(0);
    // Only Linux has all of 127.0.0.0/8 on loopback.
    if !cfg!(target_os = "linux") {
        return "127.0.0.1".to_owned();
    }
    let process = std::process::id() % 0xffff;
    // The first ones have ended by the time that their addresses come round.
    let cluster = 1 + CLUSTERS.fetch_add(1, Ordering::Relaxed) % 254;
    format!("127.{}.{}.{cluster}", 1 + process / 256 % 254, process % 256)
}

/// A URL at which nothing listens, and nothing will but for the caller.
pub(crate) fn own_url() -> Url {
    let host = own_host();
    Url::new(&host, free_ports(&host, 1)[0])
}

/// Free ports on `host`. All are held at the same time, so that they differ.
pub(crate) fn free_ports(host: &str, count: usize) -> Vec<u16> {
    let held: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind((host, 0)).unwrap())
        .collect();
    held.iter()
        .map(|held| held.local_addr().unwrap().port())
        .collect()
}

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

pub(crate) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

pub(crate) fn range(key: &str, range_end: &str) -> RangeRequest {
    RangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        ..Default::default()
    }
}

pub(crate) fn range_at(key: &str, revision: i64) -> RangeRequest {
    RangeRequest {
        revision,
        ..range(key, "")
    }
}

/// A deletion that returns what it has deleted.
pub(crate) fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv: true,
    }
}

pub(crate) fn add(urls: &[&str]) -> MemberAddRequest {
    MemberAddRequest {
        peer_ur_ls: urls.iter().map(ToString::to_string).collect(),
        is_learner: false,
    }
}

pub(crate) fn alarm(action: AlarmAction, member_id: u64, kind: AlarmType) -> AlarmRequest {
    AlarmRequest {
        action: action.into(),
        member_id,
        alarm: kind.into(),
    }
}

pub(crate) fn leased_put(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest {
        lease,
        ..put(key, value)
    }
}

/// A transaction without conditions.
pub(crate) fn txn_of(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        success,
        ..Default::default()
    }
}

/// A transaction that only compares.
pub(crate) fn txn_if(compare: Compare) -> TxnRequest {
    TxnRequest {
        compare: vec![compare],
        ..Default::default()
    }
}

pub(crate) fn op(request: request_op::Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

pub(crate) fn put_op(key: &str, value: &str) -> RequestOp {
    op(request_op::Request::RequestPut(put(key, value)))
}

pub(crate) fn range_op(key: &str, range_end: &str) -> RequestOp {
    op(request_op::Request::RequestRange(range(key, range_end)))
}

pub(crate) fn txn_op(txn: TxnRequest) -> RequestOp {
    op(request_op::Request::RequestTxn(txn))
}

pub(crate) fn watch(key: &str, range_end: &str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        ..Default::default()
    }
}

pub(crate) fn watch_from(key: &str, range_end: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        start_revision,
        ..watch(key, range_end)
    }
}

pub(crate) fn create_watcher(watcher: WatchCreateRequest) -> WatchRequest {
    WatchRequest {
        request_union: Some(watch_request::RequestUnion::CreateRequest(watcher)),
    }
}

pub(crate) fn with_metadata<T>(message: T, name: &'static str, value: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(name, value.parse().unwrap());
    request
}

pub(crate) fn keys(response: &RangeResponse) -> Vec<String> {
    response.kvs.iter().map(|kv| text(&kv.key)).collect()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Checks that a call failed with this error of etcd, including its code and text.
#[track_caller]
pub(crate) fn check_error<T>(result: Result<T, Status>, error: quorate_etcd_api::EtcdError) {
    let status = result.map(|_| ()).expect_err("the call should have failed");
    assert_eq!((status.code(), status.message()), (error.code(), error.message()));
}

/// Checks that a call failed with one of the errors for which etcd has only a text.
#[track_caller]
pub(crate) fn check_text<T: Debug>(result: Result<T, Status>, text: &str) {
    let status = result.unwrap_err();
    assert_eq!((status.code(), status.message()), (tonic::Code::Unknown, text));
}

/// Checks that a text contains each of these parts.
#[track_caller]
pub(crate) fn check_says(text: impl ToString, parts: &[&str]) {
    let text = text.to_string();
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

/// A timeout that is long enough even on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
