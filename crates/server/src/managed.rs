//! A member of a cluster that manages its members (`--members-file`). [`quorate::managed`] makes the decisions.
//!
//! While the member waits for its member ID, its client ports are closed, so that clients fail over immediately.
//! The plain ports of `--listen-metrics-urls` answer probes: it lives, and is not ready.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use axum::response::IntoResponse;
use futures::future::BoxFuture;
use http::StatusCode;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate::archive::Goal;
use quorate::managed::{Assignment, Job, Launcher, Managed, Origin};
use quorate::{Start, Stopped};
use quorate_backup::{Entries, Losses, OfflineState};
use tokio::task::JoinSet;

use crate::config::{ClusterState, Identity, InitialCluster, ServerConfig};
use crate::connection::binding::{Binding, PeerPorts, bind_all};
use crate::connection::security::Security;
use crate::identity::{StartIdentity, assigned_identity};
use crate::pages::http::plain;
use crate::restore::{ArchiveRestore, Bump};
use crate::server::{Server, StartError, StartOptions};
use crate::url::Scheme;

/// One process of a cluster that manages its members. It starts a [`Server`] for each id that it gets.
pub struct ManagedServer {
    managed: Managed,
    config: ServerConfig,
    options: StartOptions,
}

/// What the start of a managed member has beyond its configuration.
pub(crate) struct ManagedStart<'a> {
    pub(crate) managed: &'a Managed,
    pub(crate) identity: StartIdentity,
}

impl ManagedServer {
    /// The member `config.name` of the list in a file. The list replaces `initial_cluster`,
    /// `initial_advertise_peer_urls` and `initial_witnesses`. With [`ClusterState::Existing`] no empty cluster begins.
    ///
    /// # Errors
    /// If the file cannot be read, or is no list of members.
    pub fn new(
        config: ServerConfig,
        options: StartOptions,
        members_file: impl Into<PathBuf>,
    ) -> Result<ManagedServer, StartError> {
        let managed = Managed::from_file(&config.name, members_file)?;
        Ok(ManagedServer {
            managed,
            config,
            options,
        })
    }

    /// The configuration by the present list.
    pub fn config(&self) -> ServerConfig {
        let mut config = self.config.clone();
        let wanted = self.managed.wanted();
        let listed = wanted.named(&config.name);
        let url = listed.map(|own| format!("{}{}", config.peer_scheme().prefix(), own.address));
        if let Some(url) = url.and_then(|url| url.parse().ok()) {
            config.initial_advertise_peer_urls = vec![url];
        }
        config.initial_cluster = InitialCluster::default();
        for url in &config.initial_advertise_peer_urls {
            config.initial_cluster.insert(&config.name, url.clone());
        }
        config.initial_cluster_state = ClusterState::New;
        config.initial_witnesses.clear();
        config
    }

    /// Starts a member. Without usable data it first waits until the cluster assigns it a member ID, however long that
    /// takes.
    ///
    /// # Errors
    /// As [`Server::start`]. Damage is an error only in a cluster of one member.
    pub async fn start(&self) -> Result<Server, StartError> {
        self.start_boxed().await
    }

    /// True if a member has stopped because it needs a new id, which the next [`Self::start`] gets for it, or because
    /// its volume was mounted late.
    pub fn comes_back(&self, stopped: &Stopped) -> bool {
        self.managed.comes_back(stopped)
    }

    /// The sentence that says why [`Self::start`] waits and what to do, while it waits.
    pub fn waiting(&self) -> Option<Arc<str>> {
        self.managed.waiting()
    }

    /// The box keeps the replica's loops in this crate, as for [`Server::start`].
    #[inline(never)]
    fn start_boxed(&self) -> BoxFuture<'_, Result<Server, StartError>> {
        Box::pin(async move {
            self.config().check()?;
            // Storage would take a `member` that is alone for etcd's.
            crate::etcd_guard::check(&self.config.data_dir)?;
            if self.config.peer_tls.is_none() {
                self.managed.refuse_https()?;
            }
            let mut launch = Launch {
                server: self,
                probes: JoinSet::new(),
            };
            match self.managed.run(&self.config.data_dir, &mut launch).await {
                Ok(server) => Ok(server),
                Err(error) => Err(error.with_remedy(&self.config()).await),
            }
        })
    }

    /// The settings of a new cluster of this member. The token is random, so that no two restores give the same ids.
    fn new_cluster_in(&self, data_dir: &Path) -> Result<ServerConfig, quorate::StartError> {
        let token =
            getrandom::u64().map_err(|error| quorate::StartError::System(std::io::Error::other(error)))?;
        Ok(ServerConfig {
            data_dir: data_dir.to_owned(),
            initial_cluster_token: token.to_string(),
            ..self.config()
        })
    }
}

/// One call of [`ManagedServer::start`].
struct Launch<'a> {
    server: &'a ManagedServer,
    /// They are answered during a recovery too, which may take long.
    probes: JoinSet<()>,
}

impl Launcher for Launch<'_> {
    type Node = Server;
    type Error = StartError;

    async fn prepare(&mut self) -> Result<quorate::Config, StartError> {
        self.probes.shutdown().await;
        let server = self.server;
        let config = self.server.config();
        crate::etcd_guard::check(&config.data_dir)?;

        let reuse = config.reuse_port;
        let pages = bind_all(&config.listen_metrics_urls, "--listen-metrics-urls", reuse)?;
        let plain = pages.into_iter().filter(|binding| binding.serves(Scheme::Http));
        self.probes = plain
            .map(|binding| answer_probes(binding, server.managed.clone()))
            .collect();

        // A port that is taken is reported now, and not after the cluster has changed its members for this one.
        drop(bind_all(
            &config.listen_client_urls,
            "--listen-client-urls",
            reuse,
        )?);
        let peers = PeerPorts::bind(&config.listen_peer_urls, reuse)?;

        let mut waiting = quorate::Config::new(0).data_dir(&config.data_dir);
        let client_pair = server.options.peer_client_pair.as_ref();
        let credentials = Security::open(&config, client_pair, Some(&server.managed))?.peers;
        waiting.tls = credentials.tls;
        waiting.tls_client_pair = credentials.client_pair;
        waiting.archive = server.options.backup.clone();
        waiting.listeners = peers.listen()?.into_iter().map(Arc::new).collect();
        if server.config.initial_cluster_state == ClusterState::Existing {
            waiting.start = Start::Join;
        }
        Ok(waiting)
    }

    async fn launch(
        &mut self,
        assignment: Option<(Assignment, Start)>,
    ) -> Result<Option<Server>, StartError> {
        self.probes.shutdown().await;
        let managed = &self.server.managed;
        let config = self.server.config();
        let identity = match assignment {
            Some((assignment, start)) => Some(assigned_identity(&assignment, start, &config)),
            None => of_directory(&config, config.check()?)?,
        };
        let Some(identity) = identity else { return Ok(None) };
        let start = ManagedStart { managed, identity };
        Server::open_and_serve(config, self.server.options.clone(), Some(start))
            .await
            .map(Some)
    }

    /// Clients may have seen later revisions, so the revision jumps.
    fn job(&mut self, origin: Origin, into: &Path) -> Result<Job, StartError> {
        let member = self.server.new_cluster_in(into)?;
        let never_stop = AtomicBool::new(false);
        Ok(match origin {
            Origin::Backup(archive, progress) => Box::new(move || {
                let restore = ArchiveRestore::new(*archive, Goal::default(), Bump::BeyondClients, member);
                restore.run(&mut |step| progress(step.done, step.total), &never_stop)?;
                Ok(())
            }),
            Origin::OldData {
                from,
                predecessor,
                revision_floor,
            } => Box::new(move || {
                let state = OfflineState::load(&from, Entries::All, Losses::Refused)?;
                Ok(crate::restore::recover(
                    state,
                    &from,
                    &member,
                    predecessor,
                    revision_floor,
                )?)
            }),
        })
    }

    fn cause(error: &StartError) -> Option<&quorate::StartError> {
        let StartError::Replica(cause) = error else {
            return None;
        };
        Some(cause)
    }

    fn recovery_failed(problem: String) -> StartError {
        StartError::Recovery(problem)
    }
}

/// The ids in a data directory. The members come from the directory alone, never from the list.
fn of_directory(config: &ServerConfig, told: Identity) -> Result<Option<StartIdentity>, quorate::StartError> {
    // Without an owner this reports what else is in the directory.
    quorate::storage::inspect(&config.data_dir)?;
    let Some(owner) = quorate::storage::owner(&config.data_dir)? else {
        return Ok(None);
    };
    let cluster_id = owner.cluster.0;
    let member_id = owner.node.0;
    let own = told.members.into_values().map(|own| (member_id, own));
    let identity = Identity {
        cluster_id,
        member_id,
        members: own.collect(),
        witnesses: Vec::new(),
    };
    Ok(Some(StartIdentity {
        identity,
        start: Start::Join,
    }))
}

/// Answers the probes of liveness with success, and all other pages with the reason for the wait.
async fn answer_probes(binding: Binding, managed: Managed) {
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
        let reason = managed
            .waiting()
            .unwrap_or_else(|| "this member is starting".into());
        let answer = service_fn(move |request| {
            let query = request.uri().query().unwrap_or_default();
            std::future::ready(Ok::<_, Infallible>(match request.uri().path() {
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
