//! Servers that run in this process, and clients for them.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use quorate_etcd_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use quorate_etcd_api::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd_api::etcdserverpb::watch_client::WatchClient;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_server::{ClusterState, DashboardMode, InitialCluster, Server, ServerConfig, Url};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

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

    /// Starts members with configurations changed by `change`.
    pub(crate) async fn start_with(size: usize, change: impl Fn(&mut ServerConfig)) -> Cluster {
        let dir = Scratch::new();
        let mut configs = configs(size, &dir);
        configs.iter_mut().for_each(change);
        let mut servers = Vec::new();
        for config in &configs {
            servers.push(Some(Server::start(config.clone()).await.unwrap()));
        }
        let cluster = Cluster {
            configs,
            servers,
            dir,
        };
        for member in 0..size {
            cluster.server(member).ready().await;
        }
        cluster
    }

    /// A running member.
    pub(crate) fn server(&self, member: usize) -> &Server {
        self.servers[member].as_ref().unwrap()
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

    /// A client of one member.
    pub(crate) fn client(&self, member: usize) -> Client {
        let addr = self.server(member).client_addr();
        let channel = Endpoint::from_shared(format!("http://{addr}"))
            .unwrap()
            .connect_lazy();
        Client::new(channel)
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
        let deadline = Instant::now() + PATIENCE;
        loop {
            for (place, server) in self.servers.iter().enumerate() {
                if let Some(server) = server
                    && server.is_leader()
                {
                    return place;
                }
            }
            assert!(Instant::now() < deadline, "no leader within {PATIENCE:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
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

/// Waits until a condition is true.
pub(crate) async fn eventually(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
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
    let (process, cluster) = (
        std::process::id() % 0xffff,
        // The first ones have ended by the time that their addresses come round.
        1 + CLUSTERS.fetch_add(1, Ordering::Relaxed) % 254,
    );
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
    pub(crate) kv: KvClient<Channel>,
    pub(crate) watch: WatchClient<Channel>,
    pub(crate) lease: LeaseClient<Channel>,
    pub(crate) cluster: ClusterClient<Channel>,
    pub(crate) maintenance: MaintenanceClient<Channel>,
    pub(crate) channel: Channel,
}

impl Client {
    /// Creates the clients on this channel.
    pub(crate) fn new(channel: Channel) -> Client {
        Client {
            kv: KvClient::new(channel.clone()),
            watch: WatchClient::new(channel.clone()),
            lease: LeaseClient::new(channel.clone()),
            cluster: ClusterClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone()),
            channel,
        }
    }

    pub(crate) async fn put(&mut self, key: &str, value: &str) -> i64 {
        let response = self.kv.put(put(key, value)).await.unwrap().into_inner();
        response.header.unwrap().revision
    }

    /// Repeats a put until it is acknowledged. During a change of leader, the outcome of a put may be
    /// unknown.
    pub(crate) async fn put_again_and_again(&mut self, key: &str, value: &str) {
        let deadline = Instant::now() + PATIENCE;
        while let Err(status) = self.kv.put(put(key, value)).await {
            assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
            assert!(Instant::now() < deadline, "writes have not resumed: {status}");
        }
    }

    /// The hash of all keys and values, with its revision.
    pub(crate) async fn hash(&mut self, revision: i64) -> HashKvResponse {
        let request = HashKvRequest { revision };
        self.maintenance.hash_kv(request).await.unwrap().into_inner()
    }

    pub(crate) async fn delete(&mut self, key: &str, range_end: &str) -> DeleteRangeResponse {
        let request = DeleteRangeRequest {
            key: key.to_owned().into(),
            range_end: range_end.to_owned().into(),
            prev_kv: true,
        };
        self.kv.delete_range(request).await.unwrap().into_inner()
    }

    pub(crate) async fn range(&mut self, request: RangeRequest) -> RangeResponse {
        self.kv.range(request).await.unwrap().into_inner()
    }

    pub(crate) async fn get(&mut self, key: &str) -> Option<KeyValue> {
        self.range(range(key, "")).await.kvs.pop()
    }

    pub(crate) async fn compact(&mut self, revision: i64) {
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        self.kv.compact(request).await.unwrap();
    }

    pub(crate) async fn grant(&mut self, ttl: i64, id: i64) -> LeaseGrantResponse {
        let request = LeaseGrantRequest { ttl, id };
        self.lease.lease_grant(request).await.unwrap().into_inner()
    }

    pub(crate) async fn revoke(&mut self, id: i64) {
        self.lease.lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
    }

    pub(crate) async fn members(&mut self, request: MemberListRequest) -> Vec<Member> {
        let response = self.cluster.member_list(request).await.unwrap();
        response.into_inner().members
    }

    pub(crate) async fn raise_alarm(&mut self, member_id: u64, alarm: AlarmType) {
        let request = AlarmRequest {
            action: alarm_request::AlarmAction::Activate.into(),
            member_id,
            alarm: alarm.into(),
        };
        self.maintenance.alarm(request).await.unwrap();
    }

    /// Waits until a range has exactly these keys, in key order.
    pub(crate) async fn wait_for_keys(&mut self, request: RangeRequest, expected: &[&str]) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let found = keys(&self.range(request.clone()).await);
            if found == expected {
                return;
            }
            assert!(Instant::now() < deadline, "{found:?} instead of {expected:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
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

pub(crate) fn op(request: request_op::Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

pub(crate) fn put_op(key: &str, value: &str) -> RequestOp {
    op(request_op::Request::RequestPut(put(key, value)))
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

pub(crate) fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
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
pub(crate) fn check_error<T>(result: Result<Response<T>, Status>, error: quorate_etcd_api::EtcdError) {
    let status = result.map(|_| ()).expect_err("the call should have failed");
    assert_eq!((status.code(), status.message()), (error.code(), error.message()));
}

/// A timeout that is long enough even on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
