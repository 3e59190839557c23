//! Remote clients, which access a cluster over TCP without being members or storing data.
//!
//! On each member, enable sessions and open a client port with
//! [`Replica::serve_clients`](crate::Replica::serve_clients). Then create a [`Client`] with the addresses of
//! those ports. The client connects to an available member and fails over to another member when necessary.
//! It retries commands within a session, so each command is applied at most once.
//!
//! ```no_run
//! # use quorate::{ClientConfig, ClientPort, Config, SessionLimits, StateMachine};
//! # async fn example<Counter: StateMachine<Command = u64, Response = u64, Query = (), Answer = u64>>(config: Config) -> Result<(), Box<dyn std::error::Error>> {
//! // On each member:
//! let node = config.machine(Counter::default()).with_sessions(SessionLimits::default()).start()?;
//! node.serve_clients(ClientPort::new("0.0.0.0:7200")).await?;
//!
//! // In any other program:
//! let members = ["10.0.0.1:7200", "10.0.0.2:7200", "10.0.0.3:7200"];
//! let client = ClientConfig::new(members).connect::<Counter>().await?;
//! let value = client.propose(1).await?;
//! assert!(client.read(()).await? >= value);
//! # Ok(())
//! # }
//! ```

mod calls;
mod connection;
mod liveness;
mod members;
mod port;
mod query_tasks;
mod wire;

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

pub use port::ClientPort;

use quorate_node::address::split_address;
use quorate_node::codec::frame::ClusterId;

use crate::config::LONGEST_TIMEOUT;
use crate::machine::{EncodeError, Repeatable, StateMachine, Typed};
use crate::replica::Consistency;
use crate::sessions::client::DEFAULT_TTL;
use crate::sessions::retrying::{Attempts, GaveUp, Retrying};
use crate::sessions::{Reply, TimeToLive};
use crate::tls::{ClientSecurity, ClientTls};
use crate::{Overview, cluster_id};
use members::Members;

/// The configuration of a [`Client`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// The client addresses (`host:port`) of the members. Host names are resolved on every connection
    /// attempt.
    pub members: Vec<String>,
    /// The cluster ID, which must match the members' [`Config`](crate::Config). The client skips members that
    /// belong to a different cluster.
    pub cluster: ClusterId,
    /// The TLS configuration. If `None`, the client connects over plain TCP.
    pub tls: Option<ClientTls>,
    /// The timeout for connecting, proposals and reads. Defaults to 10 s.
    pub request_timeout: Duration,
    /// The session TTL. The session expires if the cluster has no contact with the client for this long.
    /// Defaults to 30 s.
    pub session_ttl: Duration,
}

impl ClientConfig {
    /// Creates a configuration with the given member client addresses and default settings.
    #[must_use]
    pub fn new<A: Into<String>>(members: impl IntoIterator<Item = A>) -> Self {
        Self {
            members: members.into_iter().map(Into::into).collect(),
            cluster: cluster_id::DEFAULT,
            tls: None,
            request_timeout: Duration::from_secs(10),
            session_ttl: DEFAULT_TTL,
        }
    }

    /// Sets the cluster ID, which must match the value passed to
    /// [`Config::cluster`](crate::Config::cluster()) on the members.
    #[must_use]
    pub fn cluster(mut self, cluster: u64) -> Self {
        self.cluster = ClusterId(cluster);
        self
    }

    /// Sets the cluster name, which must match the value passed to
    /// [`Config::cluster_name`](crate::Config::cluster_name) on the members.
    #[must_use]
    pub fn cluster_name(mut self, name: &str) -> Self {
        self.cluster = cluster_id::of_name(name);
        self
    }

    /// Connects to a cluster that replicates the state machine `S` and opens a session.
    ///
    /// # Errors
    /// Returns an error if the configuration is invalid, no member is available before the timeout, or the
    /// session limit has been reached.
    pub async fn connect<S>(self) -> Result<ClientOf<S>, ClientError>
    where
        S: StateMachine<Response: Serialize + DeserializeOwned>,
    {
        Client::connect(self).await
    }

    /// Fetches a summary of cluster status, membership and health from the first member that responds. This
    /// method works without a leader and does not need your application's types.
    ///
    /// # Errors
    /// Returns an error if the configuration is invalid or no member responds before the timeout.
    pub async fn overview(&self) -> Result<Overview, ClientError> {
        let security = self.security()?.map(Arc::new);
        let mut asking = JoinSet::new();
        for address in checked(self.members.clone())? {
            let security = security.clone();
            let limit = self.request_timeout;
            asking.spawn(async move {
                let answer = timeout(limit, connection::overview(&address, security.as_deref())).await;
                (address, answer.unwrap_or_else(|elapsed| Err(elapsed.into())))
            });
        }
        let mut failures = Vec::new();
        while let Some(Ok((address, answer))) = asking.join_next().await {
            failures.push(match answer {
                Ok(it) if cluster_id::belongs_to(ClusterId(it.cluster), self.cluster) => return Ok(it),
                Ok(_) => format!("{address}: the member belongs to another cluster; check `cluster_name`"),
                Err(error) => format!("{address}: {error}"),
            });
        }
        Err(ClientError::Unavailable(failures.join("; ")))
    }

    fn security(&self) -> Result<Option<ClientSecurity>, ClientError> {
        let security = self.tls.as_ref().map(ClientSecurity::of_client).transpose();
        security.map_err(|error| ClientError::Config {
            setting: "tls",
            problem: error.to_string(),
        })
    }
}

/// An error returned by a [`Client`]. Regardless of the error, a command is applied at most once.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// A configuration setting is invalid.
    #[error("{setting}: {problem}")]
    Config {
        /// The name of the invalid setting.
        setting: &'static str,
        /// A description of the problem.
        problem: String,
    },
    /// The command or query was not sent because it could not be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// No member could serve the request before the timeout. If the request was a command, it will never be
    /// applied. Contains the most recent errors.
    #[error("no member is available to serve the request: {0}")]
    Unavailable(String),
    /// A member rejected the request with a non-retryable error. If the request was a command, it was not
    /// applied. Contains the reason.
    #[error("the request was refused: {0}")]
    Refused(String),
    /// The command was applied, but its response was not cached by the session or is too large to send.
    #[error("the command was applied, but its response is not available")]
    ResponseLost,
    /// The command or query succeeded, but the result could not be decoded into the client's types.
    #[error("the request succeeded, but the client failed to decode the response: {0}")]
    Unreadable(String),
    /// The outcome of the command is unknown, because the request timed out or the session expired while the
    /// request was in flight.
    #[error("request outcome is unknown: the command may or may not be applied")]
    Unknown,
}

/// A remote client for accessing a cluster from an application that is not a member.
///
/// Clients are cheap to clone, and all clones share one connection and one session. The client fails over
/// automatically when a member fails. If its session expires, for example while the process is suspended, the
/// client opens a new session. See the [module documentation](self) for an example.
#[derive(derive_more::Debug)]
#[debug("Client {{ session: {:?}, member: {:?}, .. }}", session.id(), session.link.present_address())]
pub struct Client<M> {
    session: Arc<Retrying<Arc<Members>>>,
    request_timeout: Duration,
    machine: PhantomData<fn() -> M>,
}

/// A client for a cluster that replicates the state machine `S`. Use this alias in struct fields and function
/// signatures.
pub type ClientOf<S> = Client<Typed<S>>;

impl<M: Repeatable> Client<M> {
    /// Connects to a cluster that replicates `Sessions<M>` and opens a session. For a [`StateMachine`], you
    /// can use the shorthand [`ClientConfig::connect`].
    ///
    /// # Errors
    /// Returns the same errors as [`ClientConfig::connect`].
    pub async fn connect(config: ClientConfig) -> Result<Self, ClientError> {
        let security = config.security()?;
        let members = Arc::new(Members::new(checked(config.members)?, config.cluster, security));
        let request_timeout = config.request_timeout.min(LONGEST_TIMEOUT);
        let ttl = TimeToLive::new(config.session_ttl.min(LONGEST_TIMEOUT));
        Ok(Self {
            session: Retrying::open(members, ttl, Instant::now() + request_timeout).await?,
            request_timeout,
            machine: PhantomData,
        })
    }

    /// Proposes a command, retrying until the outcome is known or the request times out. The command is
    /// applied at most once.
    ///
    /// # Errors
    /// See [`ClientError`]. [`ClientError::Unknown`] is the only error that leaves the outcome of the command
    /// unknown.
    pub async fn propose(&self, command: M::Command) -> Result<M::Response, ClientError>
    where
        M::Command: Serialize + DeserializeOwned,
    {
        let deadline = Instant::now() + self.request_timeout;
        let encoded = quorate_node::application::encoding::encode(&command)?;
        drop(command);
        let response = self.session.propose(encoded.into(), deadline).await?;
        M::decode_response(response).map_err(|error| ClientError::Unreadable(error.0))
    }

    /// Performs a linearizable read. The result reflects every command that was acknowledged before this
    /// call.
    ///
    /// The client does not send the query to another member while a responsive member executes it. If the read
    /// times out or its future is dropped, the member discards the query or cancels its background work.
    ///
    /// # Errors
    /// See [`ClientError`]. It is always safe to retry a read.
    pub async fn read(&self, query: M::Query) -> Result<M::Answer, ClientError>
    where
        M: Repeatable<Query: Serialize, Answer: DeserializeOwned>,
    {
        self.query(query, Consistency::Linearizable).await
    }

    /// Like [`Self::read`], but with an explicit deadline, which may exceed the request timeouts of the client
    /// and the members.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::read`].
    pub async fn read_until(&self, query: M::Query, deadline: Instant) -> Result<M::Answer, ClientError>
    where
        M: Repeatable<Query: Serialize, Answer: DeserializeOwned>,
    {
        self.query_until(query, Consistency::Linearizable, deadline).await
    }

    /// Runs a query at the given consistency level. A local read returns the possibly stale state of
    /// whichever member the client is connected to.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::read`].
    pub async fn query(&self, query: M::Query, consistency: Consistency) -> Result<M::Answer, ClientError>
    where
        M: Repeatable<Query: Serialize, Answer: DeserializeOwned>,
    {
        let deadline = Instant::now() + self.request_timeout;
        self.query_until(query, consistency, deadline).await
    }

    /// Like [`Self::query`], but with an explicit deadline.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::read`].
    pub async fn query_until(
        &self,
        query: M::Query,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<M::Answer, ClientError>
    where
        M: Repeatable<Query: Serialize, Answer: DeserializeOwned>,
    {
        let encoded = encode(&query).map_err(|error| EncodeError(error.to_string()))?;
        drop(query);
        let members = &self.session.link;
        let mut attempts = Attempts::new(members, deadline);
        let attempt = |timeout| members.query(consistency, encoded.clone(), timeout, deadline);
        match attempts.repeat(attempt).await {
            Ok(Reply::Applied(answer)) => {
                rmp_serde::from_slice(&answer).map_err(|error| ClientError::Unreadable(error.to_string()))
            }
            Err(GaveUp::Link(error)) => Err(error),
            Ok(_) | Err(_) => Err(ClientError::Unavailable(NO_ANSWER.to_owned())),
        }
    }

    /// Replaces the list of member addresses, for example after a member was replaced by a node on a
    /// different host.
    ///
    /// # Errors
    /// Returns an error if the list is empty or an address is not in `host:port` format.
    pub fn set_members<A: Into<String>>(
        &self,
        members: impl IntoIterator<Item = A>,
    ) -> Result<(), ClientError> {
        let addresses = checked(members.into_iter().map(Into::into).collect())?;
        self.session.link.set_addresses(addresses);
        Ok(())
    }

    /// Returns the address of the member that the client is connected to, or `None` if the client is
    /// disconnected.
    #[must_use]
    pub fn member(&self) -> Option<String> {
        self.session.link.present_address()
    }
}

fn checked(addresses: Vec<String>) -> Result<Vec<String>, ClientError> {
    let problem = match addresses
        .iter()
        .find(|address| split_address(address).is_none() || address.contains('/'))
    {
        Some(address) => format!("invalid address {address:?}: expected host:port"),
        None if addresses.is_empty() => {
            "the list is empty; specify the client address of at least one member".to_owned()
        }
        None => return Ok(addresses),
    };
    let setting = "members";
    Err(ClientError::Config { setting, problem })
}

/// Encodes a query or an answer. They are not stored, so they need not be read back.
fn encode(value: &impl Serialize) -> Result<Bytes, rmp_serde::encode::Error> {
    rmp_serde::to_vec_named(value).map(Bytes::from)
}

impl From<GaveUp<ClientError>> for ClientError {
    fn from(gave_up: GaveUp<ClientError>) -> Self {
        match gave_up {
            GaveUp::Link(error) => error,
            GaveUp::Refused(refusal) => Self::Refused(refusal.to_string()),
            GaveUp::Overloaded => Self::Unavailable(
                "timed out waiting for this client's earlier commands to complete".to_owned(),
            ),
            GaveUp::NotOpened => Self::Unavailable(NO_ANSWER.to_owned()),
            GaveUp::ResponseLost => Self::ResponseLost,
            GaveUp::Ended | GaveUp::Unknown => Self::Unknown,
        }
    }
}

impl<M> Clone for Client<M> {
    fn clone(&self) -> Self {
        Self {
            session: Arc::clone(&self.session),
            ..*self
        }
    }
}

const NO_ANSWER: &str = "request timed out; check that a quorum of members is running";
