//! The connection of a command to its cluster.
//!
//! - One endpoint is used at a time, the first that answers. If it fails, the next one is tried.
//! - A request that only reads is sent again if its server is unavailable. One that writes is not, since it
//!   may have been carried out. Both wait for an endpoint to connect to, until their time is up.
//! - With a user and password, the client logs in on each new connection, and again when its token is
//!   refused.

use super::failure::{self, Failure, code};
use super::flags::Global;
use crate::endpoint::{Target, Tls, cause, staggered, target, without_user};
use crate::login::{AuthenticatedChannel, Token, is_outage, login_request};
use crate::terminal;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::auth_client::AuthClient;
use quorate_etcd_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use quorate_etcd_api::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd_api::etcdserverpb::watch_client::WatchClient;
use quorate_etcd_api::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use quorate_operations::terminal::output;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

/// A cluster, by its client endpoints.
pub(super) struct Client {
    endpoints: Vec<(String, Target)>,
    settings: Arc<Settings>,
    state: Mutex<State>,
    /// True if a token is used on later connections too.
    keeps_token: bool,
    /// True if a login fails once every endpoint has been tried, instead of waiting for a quorum to return.
    reports_outage: bool,
}

struct Settings {
    user_agent: &'static str,
    tls: Tls,
    credentials: Option<Credentials>,
    dial_timeout: Duration,
    command_timeout: Duration,
    keepalive_time: Duration,
    keepalive_timeout: Duration,
}

/// The credentials of a client.
#[derive(Clone, Debug)]
pub(super) enum Credentials {
    /// A user and a password, which are exchanged for a token.
    Password {
        /// The user's name.
        name: String,
        /// The user's password.
        password: String,
    },
    /// A token that was made elsewhere. It is sent as it is.
    Token(AsciiMetadataValue),
}

impl Credentials {
    /// The credentials of a user given as `NAME` or `NAME:PASSWORD`, or `None` without one. A password that is not
    /// given is asked for with `question`.
    pub(super) fn of_user(user: &str, password: &str, question: &str) -> Result<Option<Self>, Failure> {
        let (name, password) = match (user, password) {
            ("", _) => return Ok(None),
            (user, "") => match user.split_once(':') {
                Some((name, password)) => (name, password.to_string()),
                None => (user, terminal::secret(question)?),
            },
            (user, password) => (user, password.to_string()),
        };
        let name = name.to_string();
        Ok(Some(Self::Password { name, password }))
    }
}

#[derive(Default)]
struct State {
    /// The index of the endpoint in use, or to try next, modulo the number of endpoints.
    index: usize,
    connected: Option<Service>,
    /// The token of the last login, if it is kept.
    token: Option<Token>,
    /// The reason why the last attempt to reach an endpoint failed.
    last_error: Option<String>,
}

/// A connection to one endpoint, which adds the token of the login to each request.
pub(super) type Service = AuthenticatedChannel;

/// The effect of a request. It decides if the request may be sent again after a lost answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Idempotency {
    /// It reads, or does no harm if it is carried out twice: it may be sent again.
    Idempotent,
    /// It changes something: it is never sent again, since it may have been carried out.
    NotIdempotent,
}

impl Client {
    /// A client for the cluster that the flags name. It connects when it is first used.
    ///
    /// # Errors
    ///
    /// If an endpoint or a certificate cannot be used, or no password can be read.
    pub(super) fn new(flags: &Global) -> Result<Self, Failure> {
        Self::with_login(flags, flags.tls()?, flags.credentials()?)
    }

    /// As [`Self::new`], with these TLS settings and credentials.
    pub(super) fn with_login(
        flags: &Global,
        tls: Tls,
        credentials: Option<Credentials>,
    ) -> Result<Self, Failure> {
        let settings = Settings {
            user_agent: CTL_AGENT,
            tls,
            credentials,
            dial_timeout: flags.dial_timeout,
            command_timeout: flags.command_timeout,
            keepalive_time: flags.keepalive_time,
            keepalive_timeout: flags.keepalive_timeout,
        };
        Self::with(flags.endpoints.clone(), Arc::new(settings))
    }

    /// A client that authenticates with its certificate, for the commands that manage credentials.
    pub(super) fn with_certificate(endpoints: Vec<String>, tls: Tls) -> Result<Self, Failure> {
        let settings = Settings {
            user_agent: ADMIN_AGENT,
            tls,
            credentials: None,
            dial_timeout: Duration::from_secs(2),
            command_timeout: Duration::from_secs(10),
            keepalive_time: MIN_KEEPALIVE_TIME,
            keepalive_timeout: Duration::from_secs(6),
        };
        Self::with(endpoints, Arc::new(settings))
    }

    /// A client with the same settings for other endpoints.
    ///
    /// # Errors
    ///
    /// If one of them is not an endpoint.
    pub(super) fn at(&self, endpoints: Vec<String>) -> Result<Self, Failure> {
        let client = Self::with(endpoints, Arc::clone(&self.settings))?;
        Ok(Self {
            reports_outage: self.reports_outage,
            ..client
        })
    }

    fn with(endpoints: Vec<String>, settings: Arc<Settings>) -> Result<Self, Failure> {
        let set_up = |endpoint| {
            set_up(
                endpoint,
                settings.user_agent,
                settings.dial_timeout,
                settings.keepalive_time,
                settings.keepalive_timeout,
            )
        };
        let endpoints = endpoints.into_iter().map(|text| {
            let target = target(&text, &settings.tls, set_up);
            let mut target = target.map_err(|error| Failure::arguments(format!("{error:#}")))?;
            target.logs_in = settings.credentials.is_some();
            Ok((without_user(&text), target))
        });
        let endpoints: Vec<(String, Target)> = endpoints.collect::<Result<_, Failure>>()?;
        if endpoints.is_empty() {
            Err(Failure::arguments("no endpoints specified; set --endpoints"))
        } else {
            Ok(Self {
                endpoints,
                settings,
                state: Mutex::default(),
                keeps_token: false,
                reports_outage: false,
            })
        }
    }

    /// The same client, which logs in again only after [`Self::forget_token`]. A login needs a majority, so only such
    /// a client can turn to another endpoint while there is none.
    pub(super) fn keeping_token(self) -> Self {
        Self {
            keeps_token: true,
            ..self
        }
    }

    /// The same client for a diagnostic command, which reports quorum loss instead of waiting for it to end.
    pub(super) fn reporting_outage(self) -> Self {
        Self {
            reports_outage: true,
            ..self
        }
    }

    /// Drops the connection and the token, so that the next request logs in again.
    pub(super) fn forget_token(&self) {
        let mut state = self.state();
        (state.connected, state.token) = (None, None);
    }

    /// The endpoints as they were given, without users and passwords.
    pub(super) fn endpoints(&self) -> Vec<String> {
        self.endpoints.iter().map(|(text, _)| text.clone()).collect()
    }

    /// The endpoint that is in use, or that is tried next.
    pub(super) fn current_endpoint(&self) -> &str {
        &self.endpoint(self.state().index).0
    }

    /// The credentials, including a password that was entered at the prompt.
    pub(super) fn credentials(&self) -> Option<Credentials> {
        self.settings.credentials.clone()
    }

    /// The time limit of a short command.
    pub(super) fn command_timeout(&self) -> Duration {
        self.settings.command_timeout
    }

    /// Sends a request and waits for its answer, for as long as a command may take.
    ///
    /// # Errors
    ///
    /// If the server refuses it, or none answers in time.
    pub(super) async fn ask<T>(
        &self,
        effect: Idempotency,
        request: impl AsyncFn(Service) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        self.ask_within(self.settings.command_timeout, effect, request)
            .await
    }

    /// Reads keys. It fails as [`Self::ask`] does.
    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Failure> {
        let range = async |service| kv(service).range(request.clone()).await;
        self.ask(Idempotency::Idempotent, range).await
    }

    /// Writes a key, without a lease. It fails as [`Self::ask`] does.
    pub(super) async fn put(&self, effect: Idempotency, key: Bytes, value: Bytes) -> Result<(), Failure> {
        let request = PutRequest {
            key,
            value,
            ..PutRequest::default()
        };
        let put = async |service| kv(service).put(request.clone()).await;
        self.ask(effect, put).await.map(drop)
    }

    /// The status of the endpoint in use. It fails as [`Self::ask`] does.
    pub(super) async fn status(&self) -> Result<StatusResponse, Failure> {
        let status = async |service| maintenance(service).status(StatusRequest {}).await;
        self.ask(Idempotency::Idempotent, status).await
    }

    /// Like [`Self::ask`], with another time limit.
    ///
    /// # Errors
    ///
    /// As [`Self::ask`].
    pub(super) async fn ask_within<T>(
        &self,
        limit: Duration,
        effect: Idempotency,
        request: impl AsyncFn(Service) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        // This is compiled again for each caller, so all decisions are in functions that are not generic.
        let asked = async {
            let mut logins = 0;
            loop {
                match request(self.service().await?).await {
                    Ok(answer) => return Ok(answer.into_inner()),
                    Err(status) => self.prepare_retry(status, effect, &mut logins).await?,
                }
            }
        };
        let failure = match timeout(limit, asked).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(failure)) => Ok(failure),
            Err(elapsed) => Err(elapsed),
        };
        Err(self.print_cause(failure).await)
    }

    /// Prints the cause of a broken connection or of a timeout, and returns the failure.
    async fn print_cause(&self, failure: Result<Failure, Elapsed>) -> Failure {
        let is_late = failure.is_err();
        let failure = failure.unwrap_or_else(|_| Failure::deadline());
        if is_late || failure.is_transport_error() {
            let last_error = self.state().last_error.take().filter(|_| is_late);
            if let Some(reason) = self.explanation().await.or(last_error) {
                output::print_error(&reason);
            }
        }
        failure
    }

    /// The reason why an endpoint cannot be used though something answers there.
    pub(super) async fn explanation(&self) -> Option<String> {
        let all = self.endpoints.iter().map(async |(text, target)| {
            let reason = target.diagnose().await?;
            Some(format!("{text}: {reason}"))
        });
        join_all(all).await.into_iter().flatten().next()
    }

    /// Prepares another attempt at a request that has failed with `status`. It fails if there must be none.
    /// `logins` counts the new logins that this request has caused.
    async fn prepare_retry(
        &self,
        status: Status,
        effect: Idempotency,
        logins: &mut u32,
    ) -> Result<(), Failure> {
        if is_stale(&status) && self.settings.credentials.is_some() && *logins == 0 {
            // Log in again, but only once: a token that is refused right after its login stays refused.
            *logins += 1;
            self.forget_token();
        } else if failure::is_unavailable(&status) {
            self.leave(&status);
            match effect {
                Idempotency::Idempotent => sleep(RETRY_PAUSE).await,
                // It may have been carried out: only the user can decide to repeat it.
                Idempotency::NotIdempotent => return Err(status.into()),
            }
        } else {
            return Err(status.into());
        }
        Ok(())
    }

    /// The endpoint that is connected. If there is none, tries them until one can be used, without a time
    /// limit.
    ///
    /// # Errors
    ///
    /// If the login is refused.
    pub(super) async fn service(&self) -> Result<Service, Failure> {
        loop {
            let (first, connected) = {
                let state = self.state();
                (state.index, state.connected.clone())
            };
            if let Some(service) = connected {
                return Ok(service);
            }
            let indexes = first..first + self.endpoints.len();
            let login_turn = tokio::sync::Mutex::new(());
            let attempt = async |index| {
                let channel = self.reach(index).await?;
                // A login is expensive, so another endpoint is asked only if the first fails or hangs.
                let _turn = timeout(self.settings.dial_timeout, login_turn.lock()).await;
                Ok(self.log_in(channel).await)
            };
            let mut attempts = staggered(indexes.map(async |index| (index, attempt(index).await)));
            let mut outage = None;
            while let Some((index, reached)) = attempts.next().await {
                let reason = match reached {
                    Ok(login) => match login? {
                        Ok(service) => {
                            let mut state = self.state();
                            state.index = index;
                            state.connected = Some(service.clone());
                            return Ok(service);
                        }
                        Err(status) if is_outage(&status) => {
                            outage = Some(status.message().trim_start_matches("quorate: ").to_owned());
                            self.state().last_error.clone_from(&outage);
                            continue;
                        }
                        Err(status) => failure::text(&status),
                    },
                    Err(reason) => reason,
                };
                let (text, _) = self.endpoint(index);
                // Quorum loss also explains why other endpoints are unreachable.
                if outage.is_none() {
                    self.state().last_error = Some(format!("cannot reach {text}: {reason}"));
                }
            }
            match outage {
                Some(outage) if self.reports_outage => return Err(Failure::error(outage)),
                Some(_) => sleep(OUTAGE_PAUSE).await,
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Connects to an endpoint. The error is the reason for the user.
    async fn reach(&self, index: usize) -> Result<Channel, String> {
        let (_, target) = self.endpoint(index);
        let answering = async {
            let channel = target.connect().await.map_err(|error| cause(&error))?;
            // A member that is not ready accepts connections, but never answers: another one is used then. If
            // the connection breaks, the next request reports it.
            let _ = target.wait_until_served(&channel).await;
            Ok(channel)
        };
        let answered = timeout(self.settings.dial_timeout, answering).await;
        answered.unwrap_or_else(|_| Err("timed out waiting for a response".to_owned()))
    }

    fn endpoint(&self, index: usize) -> &(String, Target) {
        &self.endpoints[index % self.endpoints.len()]
    }

    /// The reason why the last attempt to reach an endpoint failed, if one did.
    pub(super) fn last_error(&self) -> Option<String> {
        self.state().last_error.clone()
    }

    /// Drops the connection because of a failed request, so that the next endpoint is tried.
    pub(super) fn leave(&self, status: &Status) {
        let mut state = self.state();
        let (text, _) = self.endpoint(state.index);
        state.last_error = Some(format!("{text}: {}", failure::text(status)));
        state.connected = None;
        state.index += 1;
    }

    /// Logs in, and adds the token to the channel. The inner error says that the server is unavailable:
    /// another may do.
    async fn log_in(&self, channel: Channel) -> Result<Result<Service, Status>, Failure> {
        let bare = Token::default().on(channel.clone());
        let (name, password) = match self.settings.credentials.clone() {
            None => return Ok(Ok(bare)),
            Some(Credentials::Token(token)) => {
                return Ok(Ok(Token::from(token).on(channel)));
            }
            Some(Credentials::Password { name, password }) => (name, password),
        };
        if let Some(token) = &self.state().token {
            return Ok(Ok(token.on(channel)));
        }
        let request = login_request(name, password);
        match AuthClient::new(bare.clone()).authenticate(request).await {
            Ok(answer) => match AsciiMetadataValue::try_from(answer.into_inner().token) {
                Ok(token) => {
                    let token = Token::from(token);
                    self.state().token = self.keeps_token.then(|| token.clone());
                    Ok(Ok(token.on(channel)))
                }
                Err(_) => Err(Failure::with(
                    code::BAD_CONNECTION,
                    "the server returned an authentication token that contains invalid characters",
                )),
            },
            Err(status) if status.message() == EtcdError::AuthNotEnabled.message() => Ok(Ok(bare)),
            Err(status) if status.code() == Code::Unavailable => Ok(Err(status)),
            Err(status) => Err(Failure::from(status).exits_with(code::BAD_CONNECTION)),
        }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        // No holder of the lock can panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Applies the transport settings of all commands.
pub(super) fn set_up(
    endpoint: Endpoint,
    user_agent: &'static str,
    dial_timeout: Duration,
    keepalive_time: Duration,
    keepalive_timeout: Duration,
) -> Endpoint {
    endpoint
        .user_agent(user_agent)
        .expect("the user agents are ASCII constants")
        .connect_timeout(dial_timeout)
        .tcp_nodelay(true)
        // Each stream has its own limit. HTTP/2 would end the connection over the small messages of one that waits.
        .initial_connection_window_size(1 << 30)
        .http2_keep_alive_interval(keepalive_time.max(MIN_KEEPALIVE_TIME))
        .keep_alive_timeout(keepalive_timeout)
}

/// True if the request was refused because its token is not valid any more.
pub(super) fn is_stale(status: &Status) -> bool {
    let stale = [EtcdError::InvalidAuthToken, EtcdError::AuthOldRevision];
    stale.iter().any(|error| error.message() == status.message())
}

// The library refuses answers of more than 4 MiB by default. Like etcdctl, these clients read any size.
pub(super) fn kv(service: Service) -> KvClient<Service> {
    KvClient::new(service).max_decoding_message_size(usize::MAX)
}

pub(super) fn watch(service: Service) -> WatchClient<Service> {
    WatchClient::new(service).max_decoding_message_size(usize::MAX)
}

pub(super) fn lease(service: Service) -> LeaseClient<Service> {
    LeaseClient::new(service).max_decoding_message_size(usize::MAX)
}

pub(super) fn cluster(service: Service) -> ClusterClient<Service> {
    ClusterClient::new(service)
}

pub(super) fn maintenance(service: Service) -> MaintenanceClient<Service> {
    MaintenanceClient::new(service).max_decoding_message_size(usize::MAX)
}

pub(super) fn auth(service: Service) -> AuthClient<Service> {
    AuthClient::new(service).max_decoding_message_size(usize::MAX)
}

const CTL_AGENT: &str = "quorate-ctl";
/// The user agent to which a member shows the records of client certificates as roles. It is part of the protocol.
pub(super) const ADMIN_AGENT: &str = "quorate-admin";
/// By default, etcd closes a connection that pings more often than every 5 seconds. etcdctl's gRPC library enforces the
/// same minimum, so scripts can pass shorter times.
pub(super) const MIN_KEEPALIVE_TIME: Duration = Duration::from_secs(10);
/// The pause between logins without a quorum, each of which the server writes to its audit log.
const OUTAGE_PAUSE: Duration = Duration::from_millis(500);
/// The pause before another attempt to reach the cluster.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
