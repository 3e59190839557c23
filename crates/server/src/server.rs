//! One member of a cluster: its start, its stop and its addresses.

mod certificate_renewal;
mod error;
pub(crate) mod health;
mod options;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use quorate::config::SnapshotPolicy;
use quorate::members::Priority;
use quorate::{NodeId, Replica, Stopped};
use quorate_kv::WatchConfig;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, HealthService};

pub use error::StartError;
pub use options::StartOptions;

use crate::auth::{Tokens, bootstrap};
use crate::background::{alarms, beat, catch_up, compaction, leases, readiness, space, tasks};
use crate::bool_channel::{raised, run_until};
use crate::budget::{self, BudgetMetrics};
use crate::config::{ConfigError, Identity, ServerConfig};
use crate::connection::binding::{Binding, PeerPorts, bind_all};
use crate::connection::calls::RequestHandler;
use crate::connection::connection_limits::ClientConnections;
use crate::connection::listener;
use crate::connection::listener::ListenerSettings;
use crate::connection::security::{ClientTlsAcceptor, Security};
use crate::corruption::{self, Announcements};
use crate::dashboard::{Dashboard, DashboardMode, Recorder};
use crate::etcd_guard::MarkerKeeper;
use crate::identity::{StartIdentity, start_identity};
use crate::keyspace::machine::{KvMachine, Shared};
use crate::keyspace::memory::Memory;
use crate::keyspace::meter::Meter;
use crate::metrics::{Metrics, ReplicaObserver};
use crate::migration::hosting::{self, ReplicatorHost, ReplicatorRequests};
use crate::migration::{self, Migration};
use crate::node::{Node, Parts};
use crate::pages::http::Pages;
use crate::process::ProcessStart;
use crate::routing::request_router::RequestRouter;
use crate::routing::rpc::Methods;
use crate::security_report;
use crate::threads::blocking;
use crate::url::{Scheme, Url};
use crate::usage::{self, Usage};

/// A running member. Use [`Server::shutdown`] to stop it in order; dropping it does not wait for running
/// requests.
pub struct Server {
    node: Arc<Node>,
    client_urls: Vec<Url>,
    health: HealthReporter,
    /// The task that keeps `health` at the verdict.
    health_task: JoinSet<()>,
    ready: watch::Receiver<bool>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
    markers: MarkerKeeper,
    replicator_host: Option<ReplicatorHost>,
}

/// The bound ports on which a member serves clients and probes.
struct ClientPorts {
    /// The ports of `--listen-client-urls`.
    clients: Vec<Binding>,
    /// The ports of `--listen-metrics-urls`, which serve only HTTP pages.
    pages: Vec<Binding>,
    tls: Option<Arc<ClientTlsAcceptor>>,
}

/// The senders of the flags that a [`Node`] watches. All flags are initially false.
#[derive(Default)]
struct Signals {
    ready: watch::Sender<bool>,
    leaderless: watch::Sender<bool>,
    stop: watch::Sender<bool>,
}

impl Server {
    /// Starts a member: binds its ports, opens its data, and joins its peers.
    ///
    /// The HTTP pages are served from here on. Clients of the API may connect, but are answered only once the
    /// member is ready: see [`Server::ready`].
    pub async fn start(config: ServerConfig) -> Result<Server, StartError> {
        Self::start_boxed(config, StartOptions::default()).await
    }

    /// Like [`Server::start`], with another setting of the dashboard.
    pub async fn start_with_dashboard(
        config: ServerConfig,
        mode: DashboardMode,
    ) -> Result<Server, StartError> {
        let options = StartOptions {
            dashboard: mode,
            ..StartOptions::default()
        };
        Self::start_boxed(config, options).await
    }

    /// Like [`Server::start`], with further settings.
    pub async fn start_with(config: ServerConfig, options: StartOptions) -> Result<Server, StartError> {
        Self::start_boxed(config, options).await
    }

    /// Starts an unmanaged member, and adds repair instructions to an error about corrupt data.
    ///
    /// An `async fn` is compiled in the crate that awaits it, with all the generic code that it calls. The box keeps
    /// the replica's loops in this crate, so that they are compiled only once.
    #[inline(never)]
    fn start_boxed(
        config: ServerConfig,
        options: StartOptions,
    ) -> BoxFuture<'static, Result<Server, StartError>> {
        Box::pin(async move {
            match Self::open_and_serve(config.clone(), options, ProcessStart::default()).await {
                Ok(server) => Ok(server),
                Err(error) => Err(error.with_remedy(&config).await),
            }
        })
    }

    /// The startup sequence of both managed and unmanaged members.
    pub(crate) async fn open_and_serve(
        config: ServerConfig,
        options: StartOptions,
        process: ProcessStart<'_>,
    ) -> Result<Server, StartError> {
        let managed = process.managed;
        let configured = config.check()?;
        options.check(&config)?;
        let tokens = Tokens::load(&config.auth).map_err(ConfigError::from)?;
        crate::etcd_guard::check(&config.data_dir)?;
        // Checked before the ports: if the node already runs, "directory in use" explains more than "address
        // in use".
        quorate::storage::inspect(&config.data_dir).map_err(quorate::StartError::from)?;

        // Ports are bound before the data is opened, so that a start which fails on a port has changed
        // nothing.
        let reuse = config.reuse_port;
        let clients = bind_all(&config.listen_client_urls, "--listen-client-urls", reuse)?;
        let pages = bind_all(&config.listen_metrics_urls, "--listen-metrics-urls", reuse)?;
        let peers = PeerPorts::bind(&config.listen_peer_urls, reuse)?;
        let security = Security::open(&config, &options, managed)?;

        let start = match process.identity {
            Some(identity) => identity,
            None => {
                let config = config.clone();
                let options = options.clone();
                let credentials = security.peers.clone();
                blocking(move || start_identity(&config, &options, configured, credentials)).await?
            }
        };
        let has_joined = joins(&config, &start);

        let mut registry = Registry::default();
        let methods = Methods::new(&mut registry, config.warn_after.unary);
        let shared = Arc::new(shared(&config, &options));
        registry.register_collector(Box::new(BudgetMetrics(Arc::clone(&shared.budget))));
        let metrics = Arc::new(Metrics::new(registry));

        let mut settings = replica_config(&config, &start, peers.listen()?, &metrics, &shared.announced);
        settings.tls = security.peers.tls;
        settings.tls_client_pair = security.peers.client_pair;
        settings.plaintext_peers = options.plaintext_peers();
        settings.archive = options.backup.clone();
        settings.gate = process.gate.cloned();
        if let Some(managed) = managed {
            managed.configure(&mut settings);
        }
        settings.learn_patience = options.learn_patience.or(Some(config.has_default_timeouts()));
        let replica = start_replica(&config, settings, &shared, &metrics).await?;
        if let Some(managed) = managed {
            managed.start_reconciler(&replica, None);
        }

        let directory = replica.directory().expect("it was started in a directory");
        let markers = MarkerKeeper::start(&directory);
        let signals = Signals::default();
        let node = Arc::new(Node::new(Parts {
            usage: Usage::open(Arc::clone(&methods.traffic), directory),
            is_managed: managed.is_some(),
            has_joined,
            config,
            identity: start.identity,
            allows_plaintext: options.allow_plaintext,
            admin_certificate: options.admin_certificate.clone(),
            external_tls_secret: options.external_tls_secret,
            replica,
            shared,
            metrics,
            tokens,
            ready: signals.ready.subscribe(),
            leaderless: signals.leaderless.subscribe(),
            stop: signals.stop.subscribe(),
        }));
        let ports = ClientPorts {
            clients,
            pages,
            tls: security.clients,
        };
        Ok(Self::serve_node(node, methods, ports, signals, markers, &options))
    }

    /// Starts the listeners and background tasks of a member whose replica is running.
    fn serve_node(
        node: Arc<Node>,
        methods: Methods,
        ports: ClientPorts,
        signals: Signals,
        markers: MarkerKeeper,
        options: &StartOptions,
    ) -> Server {
        crate::auth::serve_password_resets(&node);
        crate::auth::serve_current_access(&node);
        let health = HealthReporter::new();
        let pages = Pages::new(&node);
        let recorder = Recorder::new();
        let service = HealthService::from_health_reporter(health.clone());
        crate::peer_requests::serve(&node, options.dashboard, &recorder);
        let dashboard = Dashboard::new(&node, options.dashboard, &recorder);
        let router = RequestRouter::new(&node, methods, service, pages.clone(), dashboard);

        let mut server = Server {
            node,
            client_urls: ports
                .clients
                .iter()
                .flat_map(|binding| binding.urls.clone())
                .collect(),
            health,
            health_task: JoinSet::new(),
            ready: signals.ready.subscribe(),
            stop: signals.stop,
            tasks: JoinSet::new(),
            markers,
            replicator_host: None,
        };
        server.open(ports, Arc::new(router), Arc::new(pages));
        let priority = Priority(options.leader_priority);
        server.start_background_tasks(signals.ready, signals.leaderless, priority);
        server.spawn(recorder.run(Arc::clone(&server.node)));
        server
    }

    /// Waits until the member serves clients: it has reached a majority, has applied every entry committed by
    /// then, and has published its name. Without a leader, it serves serializable reads after
    /// [`ServerConfig::leader_patience`]; a member with an empty log waits on.
    pub async fn ready(&self) {
        raised(&mut self.ready.clone()).await;
    }

    /// Reports in the health status why this member could not restart with its settings. `None` clears the finding.
    pub fn set_restart_problem(&self, problem: Option<&str>) {
        use quorate::health::{Cause, Effect, Finding};

        let replica = self.node.replica();
        let detail = problem.map(|problem| format!("would fail to restart: {problem}"));
        let finding =
            detail.map(|detail| Finding::new(replica.node(), Cause::CannotRestart, Effect::Warning, detail));
        replica.set_findings("settings", Vec::from_iter(finding));
    }

    /// The first TCP address on which the member listens for clients; `0.0.0.0:0` if it listens on Unix
    /// sockets only.
    pub fn client_addr(&self) -> SocketAddr {
        let ports = self.client_urls.iter().filter(|url| url.socket().is_none());
        let addresses = ports.filter_map(|url| url.resolve().ok());
        addresses.into_iter().next().unwrap_or(NOWHERE)
    }

    /// The URLs on which the member listens for clients.
    pub fn client_urls(&self) -> &[Url] {
        &self.client_urls
    }

    /// The ids, names and addresses of the member and its peers.
    pub fn identity(&self) -> &Identity {
        self.node.identity()
    }

    /// True if the member knows a leader.
    pub fn has_leader(&self) -> bool {
        self.node.has_leader()
    }

    /// True if the member is the leader.
    pub fn is_leader(&self) -> bool {
        self.node.is_leader()
    }

    /// The interface for the replicator of a live migration, if [`StartOptions::hosts_replicator`] is set.
    #[doc(hidden)]
    pub fn replicator_host(&self) -> Option<&ReplicatorHost> {
        self.replicator_host.as_ref()
    }

    /// Waits for one more turn of the replica's main loop. Never returns if the loop hangs or has ended.
    pub async fn turn(&self) {
        if self.node.replica().status().await.is_err() {
            std::future::pending().await
        }
    }

    /// Waits until the member has stopped by itself, and returns the reason: it could not go on without
    /// risking acknowledged data, or it was removed from the cluster.
    pub async fn failed(&self) -> Stopped {
        tokio::select! {
            stopped = self.node.replica().closed() => crate::remedy::with_repair_steps(stopped, &self.node).await,
            () = tasks::removed(&self.node) => Stopped::Removed(REMOVED.into()),
            reason = corruption::unfit(&self.node) => Stopped::Failed(reason.into()),
        }
    }

    /// Stops the member. Leadership is transferred if another member can lead, running requests are finished
    /// or refused, the log is written, and all ports and files are released.
    pub async fn shutdown(mut self) {
        // Clients that watch the health service can turn to another member before requests are refused here.
        self.health_task.shutdown().await;
        let not_serving = ServingStatus::NotServing;
        self.health.set_service_status("", not_serving).await;
        // Leadership is transferred while requests are still accepted, so that those arriving meanwhile are
        // forwarded.
        self.node.replica().step_down().await;
        self.stop.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
        self.markers.stop().await;
        // The replica stops last, because running requests still need it.
        self.node.replica().shutdown().await;
    }

    /// Starts to accept connections, both on the client ports and on those that serve pages only.
    fn open(&mut self, ports: ClientPorts, router: Arc<dyn RequestHandler>, pages: Arc<dyn RequestHandler>) {
        let limits = &self.node.config().limits;
        let refused = self.node.metrics().connections_refused.clone();
        let per_address = limits.max_connections_per_address;
        let connections = Arc::new(ClientConnections::new(per_address, limits.handshakes(), refused));
        let common = self.listener_settings(connections);
        let allows_plaintext = self.node.allows_plaintext;
        self.spawn(security_report::start(
            &self.node,
            ports.tls.clone(),
            allows_plaintext,
        ));

        if self.node.shared().migration.has_flag {
            self.host_replicator(Arc::clone(&router), &common);
        }
        let for_clients = ListenerSettings {
            tls: ports.tls.clone(),
            is_plain_served: self.node.serves_plaintext_on_https(),
            clients: Arc::clone(&self.node.security_report.clients),
            ..common.clone()
        };
        self.serve(ports.clients, router, &for_clients);
        // Pages are served from the start, over either version of HTTP: probes must work before the member is
        // ready.
        let (_sender, always_ready) = watch::channel(true);
        let for_pages = ListenerSettings {
            tls: ports.tls.clone(),
            ready: always_ready,
            ..common
        };
        self.serve(ports.pages, pages, &for_pages);

        if let Some(tls) = ports.tls {
            let node = Arc::clone(&self.node);
            self.spawn(health::follow_certificates(node, Arc::clone(&tls)));
            self.spawn(async move { tls.keep_fresh().await });
        }
    }

    fn host_replicator(&mut self, router: Arc<dyn RequestHandler>, settings: &ListenerSettings) {
        let is_chosen = watch::Sender::new(false);
        let (host, listener) = ReplicatorHost::new(&self.node, is_chosen.subscribe());
        self.replicator_host = Some(host);
        self.spawn(hosting::choose_host(Arc::clone(&self.node), is_chosen));

        let binding = Binding {
            listener,
            urls: Vec::new(),
        };
        let handler = Arc::new(ReplicatorRequests(router));
        self.serve(vec![binding], handler, settings);
    }

    /// The settings that all listeners have in common.
    fn listener_settings(&self, connections: Arc<ClientConnections>) -> ListenerSettings {
        let config = self.node.config();
        ListenerSettings {
            tls: None,
            is_plain_served: false,
            allowlist: config.cluster_secret().map(|_| Arc::clone(&self.node)),
            clients: Arc::default(),
            connections,
            proxies: self.node.shared().migration.proxy_addresses.clone(),
            budget: Arc::clone(&self.node.shared().budget),
            max_concurrent_streams: config.limits.max_concurrent_streams,
            keep_alive: config.keep_alive,
            timeout: config.client_patience,
            ready: self.ready.clone(),
        }
    }

    fn serve(
        &mut self,
        bindings: Vec<Binding>,
        handler: Arc<dyn RequestHandler>,
        settings: &ListenerSettings,
    ) {
        for binding in bindings {
            let settings = ListenerSettings {
                tls: settings.tls.clone().filter(|_| binding.serves(Scheme::Https)),
                is_plain_served: settings.is_plain_served || binding.serves(Scheme::Http),
                ..settings.clone()
            };
            let serving = listener::serve(binding.listener, settings, Arc::clone(&handler), self.node.stop());
            self.tasks.spawn(serving);
        }
    }

    /// Runs `task` until it ends or the server stops.
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(run_until(self.node.stop(), task));
    }

    fn start_background_tasks(
        &mut self,
        ready: watch::Sender<bool>,
        leaderless: watch::Sender<bool>,
        priority: Priority,
    ) {
        let node = Arc::clone(&self.node);
        let node = || Arc::clone(&node);
        let own = readiness::own_member(&self.node, self.advertised());
        // `prepare` may wait for a comparison of states, to which this task contributes the member's own
        // hash.
        self.spawn(corruption::attend(node(), own.clone()));
        if let Some(every) = self.node.config().corruption_checks.every {
            self.spawn(corruption::ask(node(), own.clone(), every));
        }
        self.spawn(readiness::prepare(node(), own, ready));
        self.spawn(bootstrap::maintain(node()));
        self.spawn(health::follow_token_keys(node()));
        self.spawn(certificate_renewal::follow(node()));
        self.spawn(tasks::follow_leader(node(), leaderless));
        self.spawn(crate::background::priority::run(node(), priority));
        self.spawn(tasks::remove_compacted(node()));
        self.spawn(catch_up::catch_up_watchers(node()));
        self.spawn(corruption::hash_states(node()));
        self.tasks.spawn(usage::run(node()));
        self.spawn(tasks::tick_watches(node()));
        self.spawn(beat::together(vec![
            Box::pin(budget::enforce(node())),
            Box::pin(leases::expire(node())),
            Box::pin(crate::background::lost_keys::name_in_log(node())),
            Box::pin(space::watch(node())),
            Box::pin(alarms::follow(node())),
            Box::pin(health::follow_alarms(node())),
            Box::pin(migration::diagnosis::report_findings(node())),
            Box::pin(migration::proxies::resolve_addresses(node())),
            Box::pin(migration::proxies::probe_addresses(node())),
            Box::pin(migration::retention::complete_compactions(node())),
        ]));
        self.health_task
            .spawn(health::serve_status(node(), self.health.clone()));
        if let Some(policy) = self.node.config().auto_compaction {
            self.tasks.spawn(compaction::compact(node(), policy));
        }
    }

    /// The client URLs that this member announces: those configured, or else those on which it listens.
    fn advertised(&self) -> Vec<String> {
        let configured = &self.node.config().advertise_client_urls;
        let urls = if configured.is_empty() {
            &self.client_urls
        } else {
            configured
        };
        self.node.published_urls(urls)
    }
}

fn shared(config: &ServerConfig, options: &StartOptions) -> Shared {
    let watches = WatchConfig {
        stream_bytes: config.limits.watch_buffer_bytes,
        response_bytes: config.limits.watch_fragment_bytes(),
        progress_interval: config.watch_progress_interval,
    };
    let mut shared = Shared::new(
        watches,
        config.auth.simple_ttl,
        Memory::of(&config.limits),
        Migration::new(options),
    );
    shared.authentication = options.authentication(config);
    shared
}

async fn start_replica(
    config: &ServerConfig,
    mut replica_config: quorate::Config,
    shared: &Arc<Shared>,
    metrics: &Arc<Metrics>,
) -> Result<Replica<KvMachine>, StartError> {
    shared.memory.fit(&mut replica_config);
    let machine = KvMachine::new(Arc::clone(shared), Meter::new(metrics, config.warn_after.apply));
    let gate = replica_config.gate.clone();
    let observer = replica_config.observer.clone();
    let replica = blocking(move || Replica::start(replica_config, machine)).await?;
    if let Some(gate) = gate {
        gate.attach(&replica, observer);
        let shared = Arc::clone(shared);
        replica.report_revision(move || shared.revision().0.unsigned_abs());
    }
    Ok(replica)
}

/// True if the member is about to join a cluster with an empty directory.
fn joins(config: &ServerConfig, resolved: &StartIdentity) -> bool {
    resolved.start == quorate::config::Start::Join
        && matches!(quorate::storage::owner(&config.data_dir), Ok(None))
}

fn replica_config(
    config: &ServerConfig,
    resolved: &StartIdentity,
    listeners: Vec<std::net::TcpListener>,
    metrics: &Arc<Metrics>,
    announced: &Arc<Announcements>,
) -> quorate::Config {
    let mut replica = group_config(config, &resolved.identity);
    replica.start = resolved.start;
    replica.startup_hold = resolved.hold;
    replica.listeners = listeners.into_iter().map(Arc::new).collect();
    replica.tick = (config.heartbeat_interval / HEARTBEAT_TICKS).max(Duration::from_millis(1));
    replica.heartbeat_ticks = HEARTBEAT_TICKS;
    let election_ticks = config.election_timeout.as_millis() / replica.tick.as_millis();
    replica.election_ticks = u32::try_from(election_ticks).unwrap_or(u32::MAX);
    replica.snapshots = SnapshotPolicy {
        every_entries: config.snapshot_count,
        ..SnapshotPolicy::default()
    };
    replica.limits.retained_entries = config.snapshot_catchup_entries.min(config.snapshot_count);
    // A command holds the request and a description of its caller.
    let command = config.limits.max_request_bytes as u64 + CALLER_BYTES;
    replica.limits.max_command_bytes = replica.limits.max_command_bytes.max(command);
    replica.max_peer_connections_per_address = config.limits.max_peer_connections_per_address;
    replica.max_pending_peer_connections = config.limits.max_pending_peer_connections;
    replica.request_timeout = config.request_timeout();
    let observer = ReplicaObserver::new(&config.name, &resolved.identity, metrics, announced);
    replica.observer = Some(Arc::new(observer));
    replica
}

/// The parts of the replica's configuration that concern the member's identity, its peers and its data
/// directory.
pub(crate) fn group_config(config: &ServerConfig, identity: &Identity) -> quorate::Config {
    let addresses = identity.members.iter();
    // Every member has a URL: the flags cannot name one without, and `planned_identity` leaves such members out.
    let addresses = addresses.map(|(id, member)| (*id, member.peer_urls[0].authority()));
    let mut replica = quorate::Config::new(identity.member_id)
        .cluster(identity.cluster_id)
        .peers(addresses)
        .data_dir(&config.data_dir);
    replica.host = quorate::config::Host::Server;
    let witnesses = identity.witnesses.iter();
    replica.witnesses = witnesses.copied().map(NodeId).collect();
    let names = identity.members.iter();
    replica.names = names
        .map(|(id, member)| (NodeId(*id), member.name.clone()))
        .collect();
    replica
}

const REMOVED: &str = "this member was permanently removed from the cluster; to rejoin, add it as a new \
     member and start it with an empty data directory";
/// Election timeouts are drawn in whole ticks. Two ticks to a heartbeat spread the candidates well enough.
const HEARTBEAT_TICKS: u32 = 2;
const CALLER_BYTES: u64 = 64 << 10;
const NOWHERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
