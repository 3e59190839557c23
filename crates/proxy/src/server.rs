//! The running proxy, and the order in which it changes its state: store, fence, report.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quorate_connections::LogThrottle;
use quorate_migration::directive::{Directive, Reports, Route};
use quorate_migration::{Contact, Side};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::control::{self, Inspection, Key, Renewer};
use crate::gate::Gate;
use crate::state::{Error, State, StateFile};
use crate::{bypass, listener, socket};

/// The addresses and limits of a proxy.
#[derive(Clone, Debug)]
pub struct Config {
    /// etcd's original client addresses.
    pub listen: Vec<SocketAddr>,
    /// etcd's private address.
    pub etcd: SocketAddr,
    /// The URL of that address, for messages.
    pub etcd_url: String,
    /// Quorate's endpoints, in order of preference.
    pub new_endpoints: Vec<Backend>,
    /// The number of file descriptors that the process may open.
    pub descriptor_limit: usize,
}

/// An endpoint of the new cluster.
#[derive(Clone, Debug)]
pub struct Backend {
    /// Its URL.
    pub url: String,
    /// Its host and port. A DNS name is resolved for each connection.
    pub address: String,
}

/// What is known about a [`Backend`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// It answered the last request.
    Serving,
    /// It is tried after the serving ones. Only the proxy's credentials may be at fault.
    Unknown,
    /// It belongs to another cluster, and gets no clients.
    Foreign,
}

/// A proxy.
pub struct Server {
    pub(crate) config: Config,
    pub(crate) gate: Gate,
    file: StateFile,
    /// The state that is both durable and in effect.
    confirmed: watch::Sender<State>,
    /// Serializes updates, and holds a state that could not be stored. The next update starts from it, and so retries it.
    unstored: tokio::sync::Mutex<Option<State>>,
    health: Mutex<Vec<Health>>,
    member: Mutex<Result<(u64, Renewer), String>>,
    warnings: LogThrottle<String>,
}

impl Server {
    /// Creates a proxy that does not listen yet. `state` must be stored in `file`.
    #[must_use]
    pub fn new(config: Config, file: StateFile, state: State) -> Arc<Server> {
        Arc::new(Server {
            gate: Gate::new(state.route(), state.directive.clone()),
            file,
            confirmed: watch::Sender::new(state),
            unstored: tokio::sync::Mutex::default(),
            health: Mutex::new(vec![Health::Unknown; config.new_endpoints.len()]),
            member: Mutex::new(Err(
                "the proxy has not reached etcd yet; retry in a few seconds".to_owned()
            )),
            warnings: LogThrottle::once_in(WARNING_INTERVAL),
            config,
        })
    }

    /// Takes over the public addresses once etcd has left them, and serves them until the future is dropped.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, !> {
        // Boxed, so that the loop is compiled with this crate's optimization level instead of the caller's.
        Box::pin(self.take_over_and_serve())
    }

    async fn take_over_and_serve(self: Arc<Self>) -> ! {
        listener::let_etcd_start_first(&self).await;
        listener::wait_for_move(&self).await;
        let state = self.state();
        let (reports, _) = self.survey(&state).await;
        self.adopt(&state.key, state.directive.at_startup(&reports).clone())
            .await;
        log_route(&self.state());
        tokio::select! {
            never = listener::serve(&self) => never,
            never = self.poll_peers() => never,
        }
    }

    /// Returns the configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the confirmed state.
    pub fn state(&self) -> State {
        self.confirmed.borrow().clone()
    }

    /// Returns a receiver that observes the confirmed state.
    pub fn subscribe(&self) -> watch::Receiver<State> {
        self.confirmed.subscribe()
    }

    /// Adopts a committed directive of the pairing with this key, if it supersedes the current one.
    pub async fn adopt(self: &Arc<Self>, key: &Key, directive: Directive) {
        let key = key.clone();
        self.update(move |state| {
            if state.key == key && directive.supersedes(&state.directive) {
                state.directive = directive;
            }
        })
        .await;
    }

    /// Changes the proxy's pairing or identity, unless its state is no longer `expected`. See [`crate::enrollment`].
    pub async fn replace(self: &Arc<Self>, expected: State, next: State) {
        self.update(move |state| {
            let is_outdated = next.key == state.key && !next.directive.supersedes(&state.directive);
            if *state == expected && !is_outdated {
                *state = State {
                    has_taken_over: state.has_taken_over,
                    ..next
                };
            }
        })
        .await;
    }

    /// Records the result of a request to the entry of [`Config::new_endpoints`] with this index.
    pub fn set_health(&self, index: usize, health: Health) {
        let known = &mut self.health.lock()[index];
        let stays_foreign = *known == Health::Foreign && health == Health::Unknown;
        if !stays_foreign {
            *known = health;
        }
    }

    /// Returns true if an endpoint of the new cluster has confirmed this proxy's pairing in its last answer.
    pub fn has_serving_endpoint(&self) -> bool {
        self.health.lock().contains(&Health::Serving)
    }

    /// Returns the other proxies' directives, and whether any proxy [has a serving endpoint](Self::has_serving_endpoint).
    pub async fn survey(&self, state: &State) -> (Reports, bool) {
        let answers = state.peers().into_iter().map(|peer| async move {
            let answer = timeout(PEER_TIMEOUT, control::report_of(&peer, &state.key, None)).await;
            (peer.name, answer.ok().flatten())
        });
        let answers = join_all(answers).await;
        let mut is_serving = self.has_serving_endpoint();
        let mut reports = Reports::new();
        for (name, report) in answers {
            is_serving |= report.as_ref().is_some_and(|it| it.has_serving_endpoint);
            let contact = report.map_or(Contact::Unreachable, |it| Contact::Reached(it.directive));
            reports.insert(name, contact);
        }
        (reports, is_serving)
    }

    /// Records the ID and role of the etcd member, or the reason why leases cannot be renewed through it.
    pub fn set_member(&self, member: Result<(u64, Renewer), String>) {
        *self.member.lock() = member;
    }

    /// Logs a warning, unless the same one was logged recently.
    pub fn warn(&self, message: &str) {
        if self.warnings.is_due(message.to_owned(), Instant::now()) {
            tracing::warn!("{message}");
        }
    }

    pub(crate) fn renewer(&self) -> Renewer {
        self.member
            .lock()
            .as_ref()
            .map_or(Renewer::Unable, |(_, renewer)| *renewer)
    }

    /// Connects to the first backend of a cluster that accepts.
    pub(crate) async fn dial(&self, side: Side) -> io::Result<TcpStream> {
        if side == Side::Old {
            let outcome = socket::connect(self.config.etcd).await;
            return outcome.map_err(|error| {
                io::Error::other(format!(
                    "the proxy cannot reach etcd at {}: {error}; check that etcd is running",
                    self.config.etcd_url
                ))
            });
        }
        let mut candidates: Vec<(Health, usize)> = self.health.lock().iter().copied().zip(0..).collect();
        candidates.retain(|(health, _)| *health != Health::Foreign);
        candidates.sort_unstable();
        for (_, index) in candidates {
            match self.dial_new(index).await {
                Ok(stream) => return Ok(stream),
                Err(error) => self.warn(&error.to_string()),
            }
        }
        Err(io::Error::other(
            "no Quorate endpoint is available; start Quorate, or run `quorate migrate rollback --force` if it is lost",
        ))
    }

    pub(crate) async fn dial_new(&self, index: usize) -> io::Result<TcpStream> {
        let Some(Backend { url, address }) = self.config.new_endpoints.get(index) else {
            return Err(io::Error::other(format!(
                "the proxy has no endpoint with index {index}"
            )));
        };
        let outcome = socket::connect(address).await;
        outcome.map_err(|error| io::Error::other(format!("the proxy cannot reach Quorate at {url}: {error}")))
    }

    pub(crate) async fn inspect(self: &Arc<Self>) -> Inspection {
        let state = self.state();
        let bypasses = bypass::find(&self.config, &state.peers()).await;
        let storage = joined(tokio::spawn(Arc::clone(self).test_storage())).await;
        let member = self.member.lock().clone();
        Inspection {
            name: state.identity.name,
            member_id: member.as_ref().map_or(0, |(id, _)| *id),
            etcd_url: self.config.etcd_url.clone(),
            new_endpoints: self
                .config
                .new_endpoints
                .iter()
                .map(|it| it.url.clone())
                .collect(),
            cannot_check: bypasses.as_ref().err().map(ToString::to_string),
            bypasses: bypasses.unwrap_or_default(),
            lease_problem: member.err(),
            storage_problem: storage.err().map(|error| error.to_string()),
        }
    }

    /// Runs in a task of its own, so that a caller that is canceled cannot leave a fence incomplete.
    pub(crate) async fn update(self: &Arc<Self>, change: impl FnOnce(&mut State) + Send + 'static) {
        let server = Arc::clone(self);
        joined(tokio::spawn(async move { server.apply(change).await })).await;
    }

    async fn apply(self: &Arc<Self>, change: impl FnOnce(&mut State)) {
        let mut unstored = self.unstored.lock().await;
        let current = self.state();
        let mut next = unstored.take().unwrap_or_else(|| current.clone());
        change(&mut next);
        if next == current {
            return;
        }

        let changes_route = next.route() != current.route();
        if let Err(error) = self.store(next.clone()).await {
            self.warn(&format!("cannot store the proxy's state: {error}"));
            // A pause that this proxy does not confirm is aborted, so its clients need not notice. Any other route was
            // decided without it, and the current one may lead to the replica.
            let is_outdated = changes_route && next.route() != Route::Paused;
            if is_outdated {
                self.gate.change(Route::Paused, Directive::default()).await;
            }
            *unstored = Some(next);
            return;
        }
        if let Some(successor) = next.directive.successor
            && next.directive.successor != current.directive.successor
        {
            // Each endpoint must show that it belongs to the successor, because the replaced cluster may still answer.
            self.health.lock().fill(Health::Foreign);
            tracing::info!(
                "a recovery has ended the migration; forwarding clients to the recovered cluster {:x}",
                successor.cluster_id
            );
        }
        self.gate.change(next.route(), next.directive.clone()).await;
        if changes_route {
            log_route(&next);
        }
        self.confirmed.send_replace(next);
    }

    /// Rewrites the confirmed state. It must not be canceled, or its write could overtake a later update.
    async fn test_storage(self: Arc<Self>) -> Result<(), Error> {
        let _updates = self.unstored.lock().await;
        self.store(self.state()).await
    }

    async fn store(self: &Arc<Self>, state: State) -> Result<(), Error> {
        let server = Arc::clone(self);
        joined(spawn_blocking(move || server.file.store(&state))).await
    }

    async fn poll_peers(self: &Arc<Self>) -> ! {
        loop {
            sleep(PEER_INTERVAL).await;
            let state = self.state();
            let (reports, _) = self.survey(&state).await;
            for contact in reports.into_values() {
                if let Contact::Reached(directive) = contact
                    && directive.may_spread()
                {
                    self.adopt(&state.key, directive).await;
                }
            }
        }
    }
}

/// Returns a task's result, and propagates its panic. A task is canceled only when the runtime shuts down.
async fn joined<T>(task: tokio::task::JoinHandle<T>) -> T {
    match task.await {
        Ok(value) => value,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await,
    }
}

fn log_route(state: &State) {
    let epoch = state.directive.epoch;
    match state.route() {
        Route::To(Side::Old) => tracing::info!(epoch, "forwarding clients to etcd"),
        Route::To(Side::New) => tracing::info!(epoch, "forwarding clients to Quorate"),
        Route::Paused if state.directive.may_spread() => {
            tracing::info!(epoch, "pausing clients for a cutover or rollback")
        }
        Route::Paused => tracing::warn!(
            epoch,
            "pausing clients for a forced rollback; if it was interrupted, repeat `quorate migrate rollback --force`"
        ),
        Route::Unregistered => tracing::warn!(
            epoch,
            "refusing clients, because this proxy was abandoned; it registers again when etcd is the source, unless the migration has ended. In that case, stop it, and let the cluster that was kept serve its addresses"
        ),
    }
}

const PEER_INTERVAL: Duration = Duration::from_secs(1);
/// Also the longest time by which an unreachable peer delays a restart.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
