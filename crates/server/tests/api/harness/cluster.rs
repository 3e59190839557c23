//! The servers of a cluster, with their configurations, addresses and directories.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate_server::{
    ClusterState, DashboardMode, InitialCluster, Server, ServerConfig, StartError, StartOptions, Url,
};
use tokio::net::TcpStream;

use super::{Client, retry};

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

    /// Starts a cluster whose leader stays while a busy machine stalls it, because the election timeout is long.
    pub(crate) async fn start_led(size: usize) -> Cluster {
        // Nobody has to wait for that timeout: the first member begins with the usual one, is elected, and hands over.
        let mut cluster = Cluster::start_with(size, |config| {
            if config.name != "m1" {
                config.election_timeout = LONG_ELECTION_TIMEOUT;
            }
        })
        .await;
        cluster.stop(0).await;
        cluster.change(0, |config| config.election_timeout = LONG_ELECTION_TIMEOUT);
        cluster.restart_ready(0).await;
        cluster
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

    /// Stops a member, and starts it as `--replicate-from` does.
    pub(crate) async fn host_replicator(&mut self, member: usize) {
        let mut options = StartOptions::default();
        options.hosts_replicator = true;
        self.restart_with(member, options).await;
    }

    /// Stops a member, starts it with these options, and waits until it is ready.
    pub(crate) async fn restart_with(&mut self, member: usize, options: StartOptions) {
        self.stop(member).await;
        let server = Server::start_with(self.configs[member].clone(), options)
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

const LONG_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
