//! The process of a member, which outlives its servers. [`quorate::managed`] and [`quorate::recovery`] make the
//! decisions.
//!
//! While the process runs no server, its client ports are closed, so that clients fail over immediately.
//! The plain ports of `--listen-metrics-urls` stay open: liveness probes succeed, and readiness probes fail.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::response::IntoResponse;
use futures::future::BoxFuture;
use http::StatusCode;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate::archive::{ArchiveConfig, Goal};
use quorate::config::{Host, Start};
use quorate::managed::{Job, Launcher, Managed, Origin, UnmanagedLauncher};
use quorate::recovery::Gate;
use quorate::unmanaged::StartPlan;
use quorate::{PeerDialer, Stopped};
use tokio::task::JoinSet;

use crate::config::{ClusterState, ServerConfig};
use crate::connection::binding::{Binding, PeerPorts, bind_all};
use crate::connection::security::Security;
use crate::identity::{StartIdentity, planned_identity};
use crate::pages::http::plain;
use crate::rebuild::rebuild;
use crate::restore::{AccessRule, ArchiveRestore, Bump};
use crate::server::{Server, StartError, StartOptions};
use crate::url::Scheme;

/// The process of one member, which starts a new [`Server`] whenever the member gets a new ID or new data. Unlike a
/// server from [`Server::start`], it takes part in `quorate recover`.
pub struct ServerProcess {
    managed: Option<Managed>,
    gate: Gate,
    config: ServerConfig,
    options: StartOptions,
    is_bootstrap_forbidden: AtomicBool,
}

/// What the start of a server has beyond its configuration.
#[derive(Default)]
pub(crate) struct ProcessStart<'a> {
    pub(crate) managed: Option<&'a Managed>,
    pub(crate) gate: Option<&'a Gate>,
    /// `None` if the IDs follow from the directory and the flags.
    pub(crate) identity: Option<StartIdentity>,
}

impl ServerProcess {
    /// Creates the process. With a members file, it is a managed member, whose peers come from that file.
    ///
    /// # Errors
    /// If the file cannot be read or parsed.
    pub fn new(
        config: ServerConfig,
        options: StartOptions,
        members_file: Option<PathBuf>,
    ) -> Result<Self, StartError> {
        if let Some(file) = members_file {
            let managed = Managed::from_file(&config.name, file)?;
            return Ok(Self::with_members(config, options, managed));
        }
        Ok(Self {
            managed: None,
            gate: Gate::unmanaged(&config.name, config.initial_peers()),
            config,
            options,
            is_bootstrap_forbidden: AtomicBool::new(false),
        })
    }

    /// Creates the process of a managed member whose member list comes from `managed`.
    pub fn with_members(config: ServerConfig, options: StartOptions, managed: Managed) -> Self {
        Self {
            gate: managed.gate().clone(),
            managed: Some(managed),
            config,
            options,
            is_bootstrap_forbidden: AtomicBool::new(false),
        }
    }

    /// Returns the configuration, updated from the current members file if there is one.
    pub fn config(&self) -> ServerConfig {
        let mut config = self.config.clone();
        let Some(managed) = &self.managed else {
            return config;
        };
        let wanted = managed.wanted();
        let listed = wanted.named(&config.name);
        let url = listed.map(|own| format!("{}{}", config.peer_scheme().prefix(), own.address));
        if let Some(url) = url.and_then(|url| url.parse().ok()) {
            config.initial_advertise_peer_urls = vec![url];
        }
        config.alone()
    }

    /// Checks the configuration and the member list, without opening a port or the data directory.
    ///
    /// # Errors
    /// If [`Self::start`] would refuse them.
    pub fn check(&self) -> Result<(), StartError> {
        self.config().check()?;
        self.options.check(&self.config)?;
        if let Some(managed) = &self.managed
            && self.config.peer_tls.is_none()
        {
            managed.refuse_https()?;
        }
        Ok(())
    }

    /// Starts a server. This waits without a timeout during a recovery, and while a managed member needs a new ID.
    ///
    /// # Errors
    /// As [`Server::start`]. A managed member with peers repairs corruption automatically.
    pub async fn start(&self) -> Result<Server, StartError> {
        self.start_boxed().await
    }

    /// Checks that a managed member with existing data would not lose its peers by requiring TLS. Blocks for up to 3
    /// seconds.
    ///
    /// Call this only before the first start with a cluster secret. Plaintext answers are not authenticated, so they
    /// must not keep a member of a secure cluster from restarting.
    ///
    /// # Errors
    /// If a listed peer accepts only plaintext, or the secret cannot be read.
    pub fn check_peers_accept_tls(&self) -> Result<(), StartError> {
        let Some(managed) = &self.managed else {
            return Ok(());
        };
        let has_data = matches!(quorate::storage::owner(&self.config.data_dir), Ok(Some(_)));
        if self.options.allow_plaintext || !has_data {
            return Ok(());
        }
        let credentials = Security::open(&self.config(), &self.options, Some(managed))?.peers;
        let dialer = PeerDialer::open(&credentials, self.options.plaintext_peers())?;
        let plaintext = dialer.plaintext_only(&managed.wanted().others(&self.config.name));
        if plaintext.is_empty() {
            Ok(())
        } else {
            Err(StartError::PlaintextPeers(plaintext))
        }
    }

    /// Prevents later starts of a managed member from bootstrapping an empty cluster, as [`ClusterState::Existing`] does.
    pub fn forbid_bootstrap(&self) {
        self.is_bootstrap_forbidden.store(true, Ordering::Relaxed);
    }

    /// True if [`Self::start`] must be called again after a server has stopped for this reason.
    pub fn comes_back(&self, stopped: &Stopped) -> bool {
        match &self.managed {
            Some(managed) => managed.comes_back(stopped),
            None => *stopped == Stopped::Fenced,
        }
    }

    /// The sentence that says why [`Self::start`] waits and what to do, while it waits.
    pub fn waiting(&self) -> Option<Arc<str>> {
        self.gate.waiting()
    }

    /// The box keeps the replica's loops in this crate, as for [`Server::start`].
    #[inline(never)]
    fn start_boxed(&self) -> BoxFuture<'_, Result<Server, StartError>> {
        Box::pin(async move {
            self.check()?;
            // Storage would take a `member` that is alone for etcd's.
            crate::etcd_guard::check(&self.config.data_dir)?;
            let mut launch = Launch {
                server: self,
                probes: JoinSet::new(),
            };
            let data_dir = &self.config.data_dir;
            let started = match &self.managed {
                Some(managed) => managed.run(data_dir, &mut launch).await,
                None => self.gate.run_unmanaged(data_dir, &mut launch).await,
            };
            match started {
                Ok(server) => Ok(server),
                Err(error) => Err(error.with_remedy(&self.config()).await),
            }
        })
    }
}

/// One call of [`ServerProcess::start`].
struct Launch<'a> {
    server: &'a ServerProcess,
    /// The tasks that answer health probes. They keep running during a recovery, which can take minutes.
    probes: JoinSet<()>,
}

impl Launcher for Launch<'_> {
    type Node = Server;
    type Error = StartError;
    const HOST: Host = Host::Server;

    async fn prepare(&mut self) -> Result<quorate::Config, StartError> {
        self.probes.shutdown().await;
        let server = self.server;
        let config = self.server.config();
        crate::etcd_guard::check(&config.data_dir)?;

        let reuse = config.reuse_port;
        let pages = bind_all(&config.listen_metrics_urls, "--listen-metrics-urls", reuse)?;
        let plain = pages.into_iter().filter(|binding| binding.serves(Scheme::Http));
        self.probes = plain
            .map(|binding| answer_probes(binding, server.gate.clone()))
            .collect();

        // A port that is taken is reported now, and not after the cluster has changed its members for this one.
        drop(bind_all(
            &config.listen_client_urls,
            "--listen-client-urls",
            reuse,
        )?);
        let peers = PeerPorts::bind(&config.listen_peer_urls, reuse)?;

        let mut waiting = quorate::Config::new(0).data_dir(&config.data_dir);
        let credentials = Security::open(&config, &server.options, server.managed.as_ref())?.peers;
        waiting.host = Self::HOST;
        waiting.tls = credentials.tls;
        waiting.tls_client_pair = credentials.client_pair;
        waiting.plaintext_peers = server.options.plaintext_peers();
        waiting.archive = server.options.backup.clone();
        waiting.listeners = peers.listen()?.into_iter().map(Arc::new).collect();
        // A new cluster with a secret must never be open to unauthenticated clients.
        let is_transition = server.options.allow_plaintext && config.cluster_secret().is_some();
        let is_forbidden = server.is_bootstrap_forbidden.load(Ordering::Relaxed);
        if is_transition || is_forbidden || server.config.initial_cluster_state == ClusterState::Existing {
            waiting.start = Start::Join;
        }
        Ok(waiting)
    }

    fn archive(&self) -> Option<ArchiveConfig> {
        self.server.options.backup.clone()
    }

    async fn launch(&mut self, plan: StartPlan) -> Result<Server, StartError> {
        let config = self.server.config();
        let mut own = config.check()?;
        // The other members come from the plan or the directory, and never from the settings.
        let entry = own.members.remove(&own.member_id);
        own.members = BTreeMap::from_iter(entry.map(|entry| (plan.node.0, entry)));
        own.witnesses.clear();
        let identity = planned_identity(plan, own, &config);
        self.open(config, Some(identity)).await
    }

    /// Clients may have seen later revisions, so the revision jumps.
    fn job(&mut self, origin: Origin, into: &Path) -> Result<Job, StartError> {
        let member = self.server.config().new_cluster_in(into)?;
        let never_stop = AtomicBool::new(false);
        Ok(match origin {
            Origin::Backup(archive, progress) => Box::new(move || {
                let restore = ArchiveRestore::new(*archive, Goal::default(), Bump::BeyondClients, member);
                restore.run(&mut |step| progress(step.done, step.total), &never_stop)?;
                Ok(())
            }),
            Origin::OldData {
                from,
                revision_floor,
                context,
            } => Box::new(move || {
                let access = AccessRule::of_context(&context)?;
                rebuild(&from, &member, revision_floor, &access)
            }),
        })
    }

    fn cause(error: &StartError) -> Option<&quorate::StartError> {
        let StartError::Replica(cause) = error else {
            return None;
        };
        Some(cause)
    }
}

impl UnmanagedLauncher for Launch<'_> {
    async fn decide_and_launch(&mut self) -> Result<Option<Server>, StartError> {
        match self.open(self.server.config(), None).await {
            Err(StartError::Invited(invitation)) => {
                self.server.gate.accept(invitation).await?;
                Ok(None)
            }
            started => started.map(Some),
        }
    }
}

impl Launch<'_> {
    async fn open(
        &mut self,
        config: ServerConfig,
        identity: Option<StartIdentity>,
    ) -> Result<Server, StartError> {
        self.probes.shutdown().await;
        let start = ProcessStart {
            managed: self.server.managed.as_ref(),
            gate: Some(&self.server.gate),
            identity,
        };
        Server::open_and_serve(config, self.server.options.clone(), start).await
    }
}

/// Answers the probes of liveness with success, and all other pages with the reason for the wait.
async fn answer_probes(binding: Binding, gate: Gate) {
    let mut open = JoinSet::new();
    loop {
        while open.try_join_next().is_some() {}
        if open.len() >= MAX_PROBES {
            open.join_next().await;
        }
        let Ok((stream, _)) = binding.listener.accept().await else {
            // For example too many open files, which passes.
            tokio::time::sleep(PROBE_TIMEOUT).await;
            continue;
        };
        let reason = gate.waiting().unwrap_or_else(|| "this member is starting".into());
        let answer = service_fn(move |request| {
            let query = request.uri().query().unwrap_or_default();
            std::future::ready(Ok::<_, !>(match request.uri().path() {
                "/livez" => plain(StatusCode::OK, "ok\n".to_owned()),
                "/health" if query.contains("serializable=true") => {
                    axum::Json(serde_json::json!({ "health": "true", "reason": "" })).into_response()
                }
                _ => plain(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
            }))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), answer);
        open.spawn(tokio::time::timeout(PROBE_TIMEOUT, connection));
    }
}

const MAX_PROBES: usize = 64;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
