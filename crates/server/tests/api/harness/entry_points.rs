//! A counter on three members, behind one interface for all ways to start them.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quorate::archive::ArchiveConfig;
use quorate::health::Cause;
use quorate::managed::Managed;
use quorate::storage::is_locked;
use quorate::{ClusterSecret, Config, PeerCredentials, PeerTls, ReplicaOf, StateMachine, Typed};
use quorate_operations::cluster_file::{ClusterFile, FILE_NAME, Settings, parse_members};
use quorate_operations::{Application, Member, MemberFlags};
use quorate_server::{AccessRule, InitialCluster, ServerConfig, ServerProcess, StartOptions, Url};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Client, Scratch, free_ports, own_host, put, range, retry, text};
use crate::http::{ask, request};

/// A way to start a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryPoint {
    EtcdFlags,
    MembersFile,
    Library,
    ManagedLibrary,
    /// An application with a cluster file. The server applies that file with the same code.
    ClusterFile,
}

/// The members `m0` to `m2`, which store one number.
pub(crate) struct Deployment {
    entry_point: EntryPoint,
    host: String,
    /// The client port and the peer port of each member, in ascending order. A cluster file rejects adjacent peer
    /// ports.
    ports: Vec<u16>,
    pub(crate) backup: Option<ArchiveConfig>,
    processes: [Option<Process>; 3],
    dir: Scratch,
}

/// Restarts its node for as long as an application or the server would.
struct Process {
    observed: Arc<Mutex<Observed>>,
    waiting: Box<dyn Fn() -> Option<Arc<str>> + Send + Sync>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Observed {
    node: Option<ReplicaOf<Register>>,
    /// The error with which the process has exited.
    exit: Option<String>,
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Register(u64);

impl StateMachine for Register {
    type Command = u64;
    type Response = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, value: u64) {
        self.0 = value;
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

impl Deployment {
    pub(crate) fn new(entry_point: EntryPoint) -> Self {
        let host = own_host();
        let mut ports = free_ports(&host, 6);
        ports.sort_unstable();
        let deployment = Self {
            entry_point,
            ports,
            host,
            backup: None,
            processes: [None, None, None],
            dir: Scratch::new(),
        };
        let lines = (0..3).map(|member| format!("m{member}={}\n", deployment.peer_address(member)));
        fs::write(deployment.path("members"), lines.collect::<String>()).unwrap();
        deployment.write_cluster_file();
        deployment
    }

    pub(crate) fn with_backup(mut self) -> Self {
        let directory = self.path("backup");
        fs::create_dir(&directory).unwrap();
        let mut backup = ArchiveConfig::new(directory.to_str().unwrap()).unwrap();
        if self.entry_point == EntryPoint::ClusterFile {
            backup = backup.key_file(self.path(FILE_NAME));
        }
        self.backup = Some(backup);
        self.write_cluster_file();
        self
    }

    fn write_cluster_file(&self) {
        let settings = Settings {
            backup_url: self.backup.as_ref().map(ArchiveConfig::url),
            ..Settings::default()
        };
        let members = parse_members(&fs::read_to_string(self.path("members")).unwrap()).unwrap();
        let file = ClusterFile::new(settings, members, ClusterSecret::generate().unwrap());
        quorate_tls::replace_private_file(&self.path(FILE_NAME), file.to_text()).unwrap();
    }

    /// Restores the stopped directory `from` as the data of the first member, in a new cluster.
    pub(crate) fn restore(&self, from: &Path, into: &Path) {
        if self.is_server() {
            let member = self.server_config(0).new_cluster_in(into).unwrap();
            return quorate_server::rebuild(from, &member, 0, &AccessRule::restored()).unwrap();
        }
        let file = self.path("restored.backup");
        let config = self.library_config(0);
        config
            .clone()
            .data_dir(from)
            .machine(Register::default())
            .backup(&file)
            .unwrap();
        if self.entry_point == EntryPoint::Library {
            config.data_dir(into).restore(&file).unwrap();
        } else {
            let managed = Managed::from_file("m0", self.path("members")).unwrap();
            let rebuilder = managed.rebuilder(&config, Typed::<Register>::default).unwrap();
            rebuilder.restore_file(&file, into, 0).unwrap();
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn data_dir(&self, member: usize) -> PathBuf {
        self.path(&format!("m{member}"))
    }

    pub(crate) fn start(&mut self, member: usize) {
        let observed = Arc::new(Mutex::new(Observed::default()));
        let (stop, stopping) = oneshot::channel();
        let shared = Arc::clone(&observed);
        let (waiting, task): (Box<dyn Fn() -> _ + Send + Sync>, _) = match self.entry_point {
            EntryPoint::EtcdFlags | EntryPoint::MembersFile => {
                let process = Arc::new(self.server_process(member));
                let task = spawn_process(run_server(Arc::clone(&process), shared, stopping));
                (Box::new(move || process.waiting()), task)
            }
            EntryPoint::Library | EntryPoint::ManagedLibrary => {
                let managed = (self.entry_point == EntryPoint::ManagedLibrary)
                    .then(|| Managed::from_file(format!("m{member}"), self.path("members")).unwrap());
                let config = self.library_config(member);
                let task = spawn_process(run_library(managed.clone(), config, shared, stopping));
                (Box::new(move || managed.as_ref()?.waiting()), task)
            }
            EntryPoint::ClusterFile => {
                let mut flags = MemberFlags::new(format!("m{member}"));
                flags.cluster_file = self.path(FILE_NAME);
                flags.data_dir = Some(self.data_dir(member));
                let application = Application::new("register", Typed::<Register>::default);
                let member = Arc::new(application.member(&flags).unwrap());
                let task = spawn_process(run_application(Arc::clone(&member), shared, stopping));
                (Box::new(move || member.waiting()), task)
            }
        };
        self.processes[member] = Some(Process {
            observed,
            waiting,
            stop,
            task,
        });
    }

    /// Waits until the member's node runs, so that it answers its peers.
    pub(crate) async fn wait_for_peer_port(&self, member: usize) {
        retry(async || {
            let address = self.peer_address(member);
            let asked = [address.clone()];
            let has_tls = self.entry_point == EntryPoint::ClusterFile;
            let credentials =
                PeerCredentials::from(has_tls.then(|| PeerTls::from_secret(self.path(FILE_NAME))));
            let dialer =
                quorate::PeerDialer::open(&credentials, quorate::config::Plaintext::Refused).unwrap();
            tokio::task::spawn_blocking(move || dialer.inquire(&asked, &address))
                .await
                .unwrap()
        })
        .await;
    }

    pub(crate) async fn stop(&mut self, member: usize) {
        let Some(process) = self.processes[member].take() else {
            return;
        };
        drop((process.stop, process.waiting, process.observed));
        process.task.await.unwrap();
        // A start that was canceled may have produced a node, whose threads keep the lock until they have stopped.
        let directory = self.data_dir(member);
        retry(async || {
            (!is_locked(&directory))
                .then_some(())
                .ok_or("the directory is in use")
        })
        .await;
    }

    pub(crate) async fn stop_all(&mut self) {
        for member in 0..3 {
            self.stop(member).await;
        }
    }

    /// Writes `value`, and waits until all running members and the backup have it.
    pub(crate) async fn write(&self, value: u64) {
        let index = retry(async || self.try_write(value).await.ok_or("the write failed")).await;
        for member in (0..3).filter(|member| self.processes[*member].is_some()) {
            retry(async || {
                self.read(member)
                    .await
                    .filter(|read| *read == value)
                    .ok_or("it lags")
            })
            .await;
        }
        for member in (0..3).filter(|_| self.entry_point == EntryPoint::ClusterFile) {
            retry(async || self.path(&format!("{FILE_NAME}.m{member}.state")).metadata()).await;
        }
        if let Some(backup) = &self.backup {
            retry(async || {
                let lineages = backup.sources(super::TIMEOUT).unwrap();
                let last = lineages.first().and_then(|lineage| lineage.data.last());
                last.filter(|last| last.index.0 >= index).ok_or("the backup lags")
            })
            .await;
        }
    }

    /// Returns the log index of a successful write through the last member.
    async fn try_write(&self, value: u64) -> Option<u64> {
        if self.is_server() {
            let mut client = self.client(2);
            client.kv.put(put("value", &value.to_string())).await.ok()?;
            return Some(client.status().await.raft_index);
        }
        let node = self.node(2)?;
        node.propose(value).await.ok()?;
        Some(node.status().await.ok()?.commit_index.0)
    }

    /// Returns the result of a linearizable read, unless it fails.
    pub(crate) async fn read(&self, member: usize) -> Option<u64> {
        if !self.is_server() {
            return self.node(member)?.read(()).await.ok();
        }
        let response = self.client(member).kv.range(range("value", "")).await.ok()?;
        let stored = response.get_ref().kvs.first();
        Some(stored.map_or(0, |pair| text(&pair.value).parse().unwrap()))
    }

    /// Returns the reason that a member gives for not serving.
    pub(crate) async fn objection(&self, member: usize) -> Option<String> {
        let process = self.processes[member].as_ref()?;
        let exit = process.observed.lock().unwrap().exit.clone();
        if let Some(reason) = exit.or_else(|| Some((process.waiting)()?.to_string())) {
            return Some(reason);
        }
        let cause = Cause::BehindBackup;
        let is_held = if self.is_server() {
            let stream = TcpStream::connect(self.client_address(member)).await.ok()?;
            let page = ask(stream, &request("GET", "/metrics", "", "")).await.ok()?;
            page.body.contains(&format!("cause=\"{}\"", cause.name()))
        } else {
            let verdict = self.node(member)?.health();
            verdict.findings.iter().any(|finding| finding.cause == cause)
        };
        is_held.then(|| cause.name().to_owned())
    }

    fn is_server(&self) -> bool {
        matches!(self.entry_point, EntryPoint::EtcdFlags | EntryPoint::MembersFile)
    }

    fn node(&self, member: usize) -> Option<ReplicaOf<Register>> {
        self.processes[member]
            .as_ref()?
            .observed
            .lock()
            .unwrap()
            .node
            .clone()
    }

    fn client(&self, member: usize) -> Client {
        Client::at(self.client_address(member))
    }

    fn client_address(&self, member: usize) -> std::net::SocketAddr {
        format!("{}:{}", self.host, self.ports[2 * member])
            .parse()
            .unwrap()
    }

    fn peer_address(&self, member: usize) -> String {
        format!("{}:{}", self.host, self.ports[2 * member + 1])
    }

    fn library_config(&self, member: usize) -> Config {
        let peers = (0..3).map(|peer| (peer as u64 + 1, self.peer_address(peer)));
        let mut config = Config::new(member as u64 + 1)
            .peers(peers)
            .cluster_name(&self.host)
            .data_dir(self.data_dir(member));
        config.archive.clone_from(&self.backup);
        config
    }

    fn server_config(&self, member: usize) -> ServerConfig {
        let url = |port: usize| Url::new(&self.host, self.ports[port]);
        let mut config = ServerConfig::new(format!("m{member}").as_str(), self.data_dir(member));
        config.listen_peer_urls = vec![url(2 * member + 1)];
        config.initial_advertise_peer_urls = vec![url(2 * member + 1)];
        config.listen_client_urls = vec![url(2 * member)];
        config.initial_cluster = InitialCluster::default();
        for peer in 0..3 {
            config
                .initial_cluster
                .insert(format!("m{peer}").as_str(), url(2 * peer + 1));
        }
        config
    }

    fn server_process(&self, member: usize) -> ServerProcess {
        let mut options = StartOptions::default();
        options.backup.clone_from(&self.backup);
        let members_file = (self.entry_point == EntryPoint::MembersFile).then(|| self.path("members"));
        ServerProcess::new(self.server_config(member), options, members_file).unwrap()
    }
}

async fn run_server(
    process: Arc<ServerProcess>,
    observed: Arc<Mutex<Observed>>,
    mut stop: oneshot::Receiver<()>,
) {
    let exit = loop {
        let server = tokio::select! {
            started = process.start() => match started {
                Ok(server) => server,
                Err(error) => break error.to_string(),
            },
            _ = &mut stop => return,
        };
        let stopped = tokio::select! {
            stopped = server.failed() => Some(stopped),
            _ = &mut stop => None,
        };
        server.shutdown().await;
        match stopped {
            Some(stopped) if process.comes_back(&stopped) => {}
            Some(stopped) => break stopped.to_string(),
            None => return,
        }
    };
    observed.lock().unwrap().exit = Some(exit);
}

async fn run_application(
    member: Arc<Member<Typed<Register>>>,
    observed: Arc<Mutex<Observed>>,
    stop: oneshot::Receiver<()>,
) {
    let shared = Arc::clone(&observed);
    let served = member.serve_until(async { drop(stop.await) }, async move |node, _| {
        shared.lock().unwrap().node = Some(node);
        Ok(())
    });
    let exit = served.await.err().map(|error| error.to_string());
    observed.lock().unwrap().exit = exit;
}

/// Runs a member on its own runtime, which waits for the member's blocking work when it is dropped. Canceling a start
/// does not interrupt that work, so it could otherwise write to a directory that the test is replacing.
fn spawn_process(member: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::task::spawn_blocking(|| {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap()
            .block_on(member);
    })
}

async fn run_library(
    managed: Option<Managed>,
    config: Config,
    observed: Arc<Mutex<Observed>>,
    mut stop: oneshot::Receiver<()>,
) {
    let exit = loop {
        let started = match &managed {
            Some(managed) => tokio::select! {
                started = managed.start(&config, Typed::<Register>::default) => started,
                _ = &mut stop => return,
            },
            None => {
                let config = config.clone();
                tokio::task::spawn_blocking(|| config.start::<Register>())
                    .await
                    .unwrap()
            }
        };
        let node = match started {
            Ok(node) => node,
            Err(error) => break error.to_string(),
        };
        observed.lock().unwrap().node = Some(node.clone());
        let stopped = tokio::select! {
            stopped = node.closed() => stopped,
            _ = &mut stop => return drop(node.shutdown().await),
        };
        if !managed
            .as_ref()
            .is_some_and(|managed| managed.comes_back(&stopped))
        {
            break stopped.to_string();
        }
    };
    observed.lock().unwrap().exit = Some(exit);
}
