//! A member of a cluster that manages its members (`--members-file`). [`quorate::managed`] makes the decisions.
//!
//! While the member waits for a place, its ports for clients are closed, so that clients turn to the others at once.
//! The plain ports of `--listen-metrics-urls` answer probes: it lives, and is not ready.

use std::convert::Infallible;
use std::fs::File;
use std::io::BufWriter;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::StatusCode;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate::managed::{Entrance, Managed, Recovering};
use quorate::{Start, Stopped};
use quorate_backup::{Entries, HashCheck, Losses, OfflineState};
use tokio::task::JoinSet;

use crate::config::{ClusterState, InitialCluster, ServerConfig};
use crate::connection::binding::{Binding, PeerPorts, bind_all};
use crate::connection::security::Security;
use crate::dashboard::DashboardMode;
use crate::identity::placed;
use crate::pages::http::plain;
use crate::remedy::REVISION_BUMP;
use crate::restore::Restore;
use crate::server::{Server, StartError};
use crate::url::Scheme;

/// One process of a cluster that manages its members. It starts a [`Server`] for each id that it gets.
pub struct ManagedServer {
    managed: Managed,
    config: ServerConfig,
}

impl ManagedServer {
    /// The member `config.name` of the list in a file. The list takes the place of `initial_cluster`,
    /// `initial_advertise_peer_urls` and `initial_witnesses`. With [`ClusterState::Existing`] no empty cluster begins.
    ///
    /// # Errors
    /// If the file cannot be read, or is no list of members.
    pub fn new(config: ServerConfig, members_file: impl Into<PathBuf>) -> Result<ManagedServer, StartError> {
        let managed = Managed::from_file(&config.name, members_file)?;
        Ok(ManagedServer { managed, config })
    }

    /// The configuration by the present list.
    pub fn config(&self) -> ServerConfig {
        let (mut config, wanted) = (self.config.clone(), self.managed.wanted());
        let listed = wanted.named(&config.name);
        let url = listed.and_then(|own| {
            format!("{}{}", config.peer_scheme().prefix(), own.address)
                .parse()
                .ok()
        });
        if let Some(url) = url {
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

    /// Starts a member. Without usable data it first waits until the cluster has a place for it, however long that takes.
    ///
    /// # Errors
    /// As [`Server::start`]. Damage is an error only in a cluster of one member.
    pub async fn start(&self, mode: DashboardMode) -> Result<Server, StartError> {
        self.start_boxed(mode).await
    }

    /// True if a member has stopped because it needs a new id, which the next [`Self::start`] gets for it.
    pub fn comes_back(&self, stopped: &Stopped) -> bool {
        self.managed.comes_back(stopped)
    }

    /// The box keeps the replica's loops in this crate, as for [`Server::start`].
    #[inline(never)]
    fn start_boxed(&self, mode: DashboardMode) -> BoxFuture<'_, Result<Server, StartError>> {
        Box::pin(async move {
            loop {
                match self.try_start(mode).await {
                    Ok(Some(server)) => return Ok(server),
                    Ok(None) => {}
                    Err(StartError::Replica(error)) if self.managed.heals(&error, &self.config.data_dir) => {}
                    Err(error) => return Err(error.with_remedy(&self.config()).await),
                }
            }
        })
    }

    /// Makes one attempt. Returns `None` if the next one has something new to try.
    async fn try_start(&self, mode: DashboardMode) -> Result<Option<Server>, StartError> {
        let mut identity = None;
        if !self.managed.has_data(&self.config.data_dir).await? {
            match self.apply().await? {
                Entrance::Retry => return Ok(None),
                Entrance::Place(place, start) => identity = Some(placed(&place, start, &self.config)),
                Entrance::Recover(recovering) => return self.recover(recovering).await.map(|()| None),
            }
        }
        Server::open_and_serve(self.config(), mode, Some((&self.managed, identity)))
            .await
            .map(Some)
    }

    async fn apply(&self) -> Result<Entrance, StartError> {
        let (config, reuse) = (self.config(), self.config.reuse_port);
        config.check()?;
        // A port that is taken is reported now, and not after the cluster has changed its members for this one.
        drop(bind_all(
            &config.listen_client_urls,
            "--listen-client-urls",
            reuse,
        )?);
        let pages = bind_all(&config.listen_metrics_urls, "--listen-metrics-urls", reuse)?;
        let peers = PeerPorts::bind(&config.listen_peer_urls, reuse)?;
        let mut waiting = quorate::Config::new(0).data_dir(&config.data_dir);
        waiting.tls = Security::open(&config)?.peers;
        waiting.listeners = peers.listen()?.into_iter().map(Arc::new).collect();
        if self.config.initial_cluster_state == ClusterState::Existing {
            waiting.start = Start::Join;
        }
        let plain = pages.into_iter().filter(|binding| binding.serves(Scheme::Http));
        let mut probes: JoinSet<_> = plain
            .map(|binding| answer_probes(binding, self.managed.clone()))
            .collect();
        let entrance = self.managed.apply(&waiting).await;
        probes.shutdown().await;
        Ok(entrance?)
    }

    /// Restores the old data as a cluster of one member. Clients may have seen later revisions, so the revision jumps.
    async fn recover(&self, recovering: Recovering) -> Result<(), StartError> {
        let restore = Restore {
            file: recovering.backup.clone(),
            check: HashCheck::Required,
            bump_revision: REVISION_BUMP,
            mark_compacted: true,
            member: ServerConfig {
                data_dir: recovering.into.clone(),
                ..self.config()
            },
        };
        let from = recovering.from.clone();
        let work = move || -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
            let state = OfflineState::read(&from, Entries::All, Losses::Refused)?;
            state.write(BufWriter::new(File::create(&restore.file)?))?;
            drop(state);
            Ok(restore.run().map(drop)?)
        };
        let done = tokio::task::spawn_blocking(work).await;
        let done = done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        done.map_err(|error| StartError::Recovery(error.to_string()))?;
        Ok(self
            .managed
            .adopt(self.config.data_dir.clone(), recovering)
            .await?)
    }
}

/// Answers `/livez` with success, and all other pages with the reason for the wait.
async fn answer_probes(binding: Binding, managed: Managed) {
    let mut open = JoinSet::new();
    loop {
        while open.try_join_next().is_some() {}
        if open.len() >= MAX_PROBES {
            open.join_next().await;
        }
        let Ok((stream, _)) = binding.listener.accept().await else {
            // For example too many open files, which passes.
            tokio::time::sleep(PROBE_PATIENCE).await;
            continue;
        };
        let reason = managed
            .waiting()
            .unwrap_or_else(|| "this member is starting".into());
        let answer = service_fn(move |request| {
            std::future::ready(Ok::<_, Infallible>(match request.uri().path() {
                "/livez" => plain(StatusCode::OK, "ok\n".to_owned()),
                _ => plain(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
            }))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), answer);
        open.spawn(tokio::time::timeout(PROBE_PATIENCE, connection));
    }
}

const MAX_PROBES: usize = 64;
const PROBE_PATIENCE: Duration = Duration::from_secs(2);
