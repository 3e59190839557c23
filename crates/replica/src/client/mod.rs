//! Clients that are no members: a program that uses a cluster over TCP, and keeps no data.
//!
//! A member that was started with sessions opens a port with [`Replica::serve_clients`](crate::Replica::serve_clients).
//! A [`Client`] is given the addresses of these ports. It finds a member that serves, turns to another when that one
//! fails, and repeats each command in a session, so that it is applied once.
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
mod members;
mod port;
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

use crate::codec::frame::ClusterId;
use crate::config::LONGEST_TIMEOUT;
use crate::machine::{EncodeError, Repeatable, StateMachine, Typed};
use crate::replica::Consistency;
use crate::sessions::client::DEFAULT_TTL;
use crate::sessions::retrying::{Attempts, GaveUp, Retrying};
use crate::sessions::{Reply, TimeToLive};
use crate::tls::{ClientSecurity, ClientTls};
use crate::{Overview, cluster_id};
use members::Members;
use wire::Call;

/// The settings of a [`Client`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// The addresses of the members' ports for clients, as `host:port`. Names are looked up at each connection.
    pub members: Vec<String>,
    /// The id of the cluster, as in the members' [`Config`](crate::Config). Members of other clusters are not used.
    pub cluster: ClusterId,
    /// TLS for the connections. Unless set, they are plain TCP.
    pub tls: Option<ClientTls>,
    /// The time after which connecting, a proposal or a read fails; 10 s by default.
    pub request_timeout: Duration,
    /// The time after which the cluster forgets the session of a client that has gone; 30 s by default.
    pub session_ttl: Duration,
}

impl ClientConfig {
    /// The default settings for a cluster whose members serve clients at these addresses.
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

    /// Sets the cluster's id, as [`Config::cluster`](crate::Config::cluster()) does.
    #[must_use]
    pub fn cluster(mut self, cluster: u64) -> Self {
        self.cluster = ClusterId(cluster);
        self
    }

    /// Sets the cluster's name, as [`Config::cluster_name`](crate::Config::cluster_name) does.
    #[must_use]
    pub fn cluster_name(mut self, name: &str) -> Self {
        self.cluster = cluster_id::of_name(name);
        self
    }

    /// Connects to a cluster whose state is `S`, and opens a session.
    ///
    /// # Errors
    /// If a setting is wrong, no member serves in time, or there are too many sessions.
    pub async fn connect<S>(self) -> Result<ClientOf<S>, ClientError>
    where
        S: StateMachine<Response: Serialize + DeserializeOwned>,
    {
        Client::connect(self).await
    }

    /// The status, members and health of the cluster, from the first member that answers. It needs neither a leader nor
    /// your types.
    ///
    /// # Errors
    /// If a setting is wrong, or no member answers in time.
    pub async fn overview(&self) -> Result<Overview, ClientError> {
        let (security, mut asking) = (self.security()?.map(Arc::new), JoinSet::new());
        for address in checked(self.members.clone())? {
            let (security, limit) = (security.clone(), self.request_timeout);
            asking.spawn(async move {
                let answer = timeout(limit, connection::overview(&address, security.as_deref())).await;
                (address, answer.unwrap_or_else(|elapsed| Err(elapsed.into())))
            });
        }
        let mut failures = Vec::new();
        while let Some(Ok((address, answer))) = asking.join_next().await {
            failures.push(match answer {
                Ok(it) if cluster_id::belongs_to(ClusterId(it.cluster), self.cluster) => return Ok(it),
                Ok(_) => format!("{address}: it is a member of another cluster; check `cluster_name`"),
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

/// The reason why a [`Client`] has no response or answer. A command is never applied twice, whatever the error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// A setting is wrong.
    #[error("{setting}: {problem}")]
    Config {
        /// The name of the setting.
        setting: &'static str,
        /// The problem.
        problem: String,
    },
    /// The command or query could not be encoded, and was not sent.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// No member served the request in time. A command was not applied and never will be. Contains the last reasons.
    #[error("no member served the request: {0}")]
    Unavailable(String),
    /// A member refused the request, and repeating it is of no use. A command was not applied. Contains the reason.
    #[error("the request was refused: {0}")]
    Refused(String),
    /// The command was applied, but its response was not kept or is too large.
    #[error("the command was applied, but its response is lost")]
    ResponseLost,
    /// The command was applied or the query answered, but the result does not fit the client's types.
    #[error("the request was carried out, but the client cannot read the result: {0}")]
    Unreadable(String),
    /// The command may or may not be applied: the deadline passed, or its session expired meanwhile.
    #[error("it is unknown whether the command is applied")]
    Unknown,
}

/// A connection to a cluster from a program that is no member.
///
/// It is cheap to clone, and all clones share one connection and one session. It goes on working when members fail, and
/// after a pause that outlasts its session. See [the module](self) for an example.
#[derive(derive_more::Debug)]
#[debug("Client {{ session: {:?}, member: {:?}, .. }}", session.id(), session.link.present_address())]
pub struct Client<M> {
    session: Arc<Retrying<Arc<Members>>>,
    request_timeout: Duration,
    machine: PhantomData<fn() -> M>,
}

/// A client of a cluster that replicates the state machine `S`: the type to write in your own structs and functions.
pub type ClientOf<S> = Client<Typed<S>>;

impl<M: Repeatable> Client<M> {
    /// Connects to a cluster of `Sessions<M>`, and opens a session. [`ClientConfig::connect`] is the short form.
    ///
    /// # Errors
    /// As [`ClientConfig::connect`].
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

    /// Proposes a command, and repeats it until its outcome is known. It is applied at most once.
    ///
    /// # Errors
    /// See [`ClientError`]. Only after [`ClientError::Unknown`] is it open whether the command is applied.
    pub async fn propose(&self, command: M::Command) -> Result<M::Response, ClientError>
    where
        M::Command: Serialize + DeserializeOwned,
    {
        let deadline = Instant::now() + self.request_timeout;
        let encoded = quorate_node::encoding::encode(&command)?;
        drop(command);
        let response = self.session.propose(encoded.into(), deadline).await?;
        M::decode_response(response).map_err(|error| ClientError::Unreadable(error.0))
    }

    /// Answers a query from a state that has every command that was acknowledged before this call.
    ///
    /// # Errors
    /// See [`ClientError`]. It is always safe to repeat a query.
    pub async fn read(&self, query: M::Query) -> Result<M::Answer, ClientError>
    where
        M: Repeatable<Query: Serialize, Answer: DeserializeOwned>,
    {
        self.query(query, Consistency::Linearizable).await
    }

    /// Answers a query from a state that is as fresh as `consistency` says. A local one is that of any member.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn query(&self, query: M::Query, consistency: Consistency) -> Result<M::Answer, ClientError>
    where
        M: Repeatable<Query: Serialize, Answer: DeserializeOwned>,
    {
        let encoded = encode(&query).map_err(|error| EncodeError(error.to_string()))?;
        drop(query);
        let members = &self.session.link;
        let mut attempts = Attempts::new(members, Instant::now() + self.request_timeout);
        let attempt = |timeout| members.call(Call::Query(consistency, encoded.clone()), timeout);
        match attempts.repeat(attempt).await {
            Ok(Reply::Applied(answer)) => {
                rmp_serde::from_slice(&answer).map_err(|error| ClientError::Unreadable(error.to_string()))
            }
            Err(GaveUp::Link(error)) => Err(error),
            Ok(_) | Err(_) => Err(ClientError::Unavailable(NO_ANSWER.to_owned())),
        }
    }

    /// Replaces the addresses of the members, for example after a member was replaced by one on another machine.
    ///
    /// # Errors
    /// If there is none, or one has no port.
    pub fn set_members<A: Into<String>>(
        &self,
        members: impl IntoIterator<Item = A>,
    ) -> Result<(), ClientError> {
        let addresses = checked(members.into_iter().map(Into::into).collect())?;
        self.session.link.set_addresses(addresses);
        Ok(())
    }

    /// The address of the member to which the client is connected, if it is.
    #[must_use]
    pub fn member(&self) -> Option<String> {
        self.session.link.present_address()
    }
}

fn checked(addresses: Vec<String>) -> Result<Vec<String>, ClientError> {
    let has_port = |address: &str| {
        address
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    let problem = match addresses
        .iter()
        .find(|address| !has_port(address) || address.contains('/'))
    {
        Some(address) => format!("{address:?} is not of the form host:port"),
        None if addresses.is_empty() => {
            "there is none; name the port for clients of at least one member".to_owned()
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
            GaveUp::Overloaded => {
                Self::Unavailable("earlier commands of this client took all the time".to_owned())
            }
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

const NO_ANSWER: &str = "there was no answer in time; check that a majority of the members runs";
