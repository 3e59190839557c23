//! Disaster recovery: survey a cluster's members, plan how it continues, and execute the plan.
//!
//! The `quorate-operations` crate has a ready-made `recover` command. Use this module to build another interface.
//!
//! Every member that runs under [`Managed`] takes part automatically. A recovery stops the member's node with
//! [`Stopped::Fenced`](crate::Stopped::Fenced), and the application's usual loop then calls [`Managed::start`] again.
//!
//! Run the recovery on the machine of one member, in any process. It needs write access to that member's data
//! directory, which is how the other members know that it is authorized.
//!
//! ```no_run
//! use std::ops::ControlFlow;
//!
//! use quorate::recovery::{ExecuteOptions, Intent};
//! use quorate::{StateMachine, Typed};
//!
//! # async fn example<Counter: StateMachine>() -> Result<(), Box<dyn std::error::Error>> {
//! let managed = quorate::managed::Managed::from_file("a", "/etc/counter/members")?;
//! let config = quorate::Config::new(0).data_dir("/var/lib/counter");
//!
//! let recovery = managed
//!     .plan_recovery(&config, Typed::<Counter>::default, &Intent::Repair)
//!     .await?;
//! // An operator must confirm that `recovery.survey().unreachable` are lost, and accept `recovery.plan().losses`.
//! recovery
//!     .execute(ExecuteOptions::default(), |_| ControlFlow::Continue(()))
//!     .await?;
//! # Ok(())
//! # }
//! ```

// `quorate_node::recovery` makes the decisions. `procedure` orders the steps on the operator's side, `gate` is the
// member's side, and `voucher` connects the two.

mod executing;
mod gate;
mod procedure;
mod restore_directory;
mod surveying;
mod surveyor;
mod voucher;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::recovery::wire::{Request, Response};
pub use quorate_node::recovery::{
    Aborted, Action, Activity, Build, BuildInput, Condition, Coordinator, Data, Fence, FirstBackup,
    Instruction, Intent, Interrupted, Liveness, LogSummary, Loss, MemberReport, Peer, Plan, PlanError,
    Rebuild, Rejoin, Site, Slot, Source, SourceId, Stage, Step, Survey, Unreachable, plan, start_over,
};
#[doc(hidden)]
pub use quorate_node::recovery::{inspect, wire};
pub use quorate_node::storage::ancestry::{Ancestry, Attempt};

pub use self::executing::{Builder, ExecuteOptions, Outcome, Progress};
#[doc(hidden)]
pub use self::gate::Gate;
pub use self::gate::{BuildJob, CorruptSource};
pub(crate) use self::procedure::Application;
pub use self::procedure::PlannedRecovery;
#[doc(hidden)]
pub use self::procedure::Steps;
#[doc(hidden)]
pub use self::restore_directory::RestoreDirectory;
pub(crate) use self::surveyor::Lineages;
#[doc(hidden)]
pub use self::surveyor::{Probe, Surveyor};
use self::voucher::Voucher;
use crate::archive::ArchiveConfig;
use crate::config::Plaintext;
use crate::managed::Managed;
use crate::tls::Security;
use crate::transport::recovery::{CallError, Route, call_by};
use crate::{Config, PeerCredentials, StartError};

/// The member on this machine, on whose behalf a cluster is surveyed and recovered. Its process may be stopped.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LocalMember {
    /// The member's name.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The members in its settings, by name and including itself. A survey learns the others from their reports.
    pub peers: BTreeMap<String, Peer>,
    /// True if it has a members file.
    pub is_managed: bool,
    /// Its peer TLS settings.
    pub credentials: PeerCredentials,
    /// As [`Config::plaintext_peers`].
    pub plaintext_peers: Plaintext,
    /// The address (`host:port`) on which it listens. Defaults to its address in `peers`.
    pub listen: Option<String>,
    /// The cluster's continuous backup, which a plan compares with the members' data.
    pub backup: Option<ArchiveConfig>,
    /// A loopback address on which it also listens. It is used if a firewall blocks the advertised address.
    #[doc(hidden)]
    pub loopback: Option<String>,
}

/// The reason why a survey, recovery or request has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The plan can no longer be executed.
    #[error(transparent)]
    Aborted(#[from] Aborted),
    /// The progress callback has canceled the recovery at this stage.
    #[error("the recovery was canceled")]
    Canceled(Stage),
    /// These members cannot follow instructions, for these reasons. No member was stopped.
    #[error("cannot instruct {}", list(.0))]
    Refused(BTreeMap<String, String>),
    /// The local member is running on another directory than this one.
    #[error("the running member is not using {}, which is a copy, or was replaced after the member started", .0.display())]
    OtherDirectory(PathBuf),
    /// Some members have stopped making progress.
    #[error(
        "timed out waiting for {}; check their logs, then run the recovery again",
        list(members)
    )]
    TimedOut {
        /// The stage that they have not completed.
        stage: Stage,
        /// Their names, each with its last error or state.
        members: BTreeMap<String, String>,
    },
    /// The recovered cluster is running, but has stopped making progress with its first backup.
    #[error("the cluster accepts writes, but has not completed a backup; `quorate status` shows the reason")]
    NoBackup,
    /// The local data directory, peer port or certificates cannot be used.
    #[error(transparent)]
    Local(#[from] StartError),
    /// A member has refused a request, or has not answered it.
    #[error("request to the member at {address} failed: {reason}")]
    Request {
        /// The member's peer address.
        address: String,
        /// The error message.
        reason: String,
    },
    /// No recovery is needed, none is safe, or the operator must choose a source.
    #[error(transparent)]
    NoPlan(#[from] PlanError),
    /// The continuous backup is reachable, but is corrupt or needs another key.
    #[error("cannot read the continuous backup at {url}: {reason}")]
    Backup {
        /// The backup location.
        url: String,
        /// The error message.
        reason: String,
    },
    /// The plan's source could not be restored. No member was stopped.
    #[error("cannot restore the source of the plan")]
    Restore(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The plan's source is not on a member, and has not been restored. No member was stopped.
    #[error("the plan continues from {0}, which must be restored first; use `Managed::plan_recovery`")]
    NotRestored(SourceId),
    /// The server's users or roles changed during every restore. No member was stopped.
    #[doc(hidden)]
    #[error(
        "the cluster's users or roles changed during every restore; stop the client that changes them and try again, \
         or pass --restore-credentials, which also restores revoked access"
    )]
    CredentialsKeepChanging,
}

impl LocalMember {
    /// Describes an unmanaged member without TLS. Set [`Self::peers`] before using it.
    #[must_use]
    pub fn new(name: impl Into<String>, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            name: name.into(),
            data_dir: data_dir.into(),
            peers: BTreeMap::new(),
            is_managed: false,
            credentials: PeerCredentials::default(),
            plaintext_peers: Plaintext::Refused,
            listen: None,
            backup: None,
            loopback: None,
        }
    }

    /// Describes the member that [`Managed::start`] runs with `config`.
    #[must_use]
    pub fn managed(managed: &Managed, config: &Config) -> Self {
        Self {
            peers: Peer::listed_in(&managed.wanted()),
            is_managed: true,
            credentials: PeerCredentials::of(config),
            plaintext_peers: config.plaintext_peers,
            listen: config.listen.clone(),
            backup: config.archive.clone(),
            ..Self::new(managed.gate().name(), &config.data_dir)
        }
    }

    /// Calls the [query handler](crate::Replica::on_query) of the member at `address`.
    #[doc(hidden)]
    pub async fn query(&self, address: &str, topic: &str, payload: Bytes) -> Result<Bytes, RecoveryError> {
        self.request(address, &Request::Query(topic.to_owned(), payload), CALL_TIMEOUT)
            .await
    }

    /// Calls the local member's [command handler](crate::Replica::on_command), at most once. The payload is passed
    /// through the data directory. An empty one also works on a full disk.
    #[doc(hidden)]
    pub async fn command(&self, topic: &str, payload: Bytes) -> Result<Bytes, RecoveryError> {
        let voucher = Voucher::issue(&self.data_dir, topic, payload).await?;
        let request = Request::Command(topic.to_owned(), voucher.token);
        self.request(&self.own_peer()?.address, &request, COMMAND_TIMEOUT)
            .await
    }

    async fn request(
        &self,
        address: &str,
        request: &Request,
        limit: Duration,
    ) -> Result<Bytes, RecoveryError> {
        let error = match call_by(
            &self.route_to(address),
            self.security()?.as_deref(),
            request,
            limit,
        )
        .await
        {
            Ok(Response::Done(payload)) => return Ok(payload),
            Ok(_) => CallError::Unexpected,
            Err(error) => error,
        };
        Err(RecoveryError::Request {
            address: address.to_owned(),
            reason: error.to_string(),
        })
    }

    fn route_to(&self, address: &str) -> Route {
        let is_own = self.own_peer().is_ok_and(|own| own.address == address);
        let listen = self
            .loopback
            .as_deref()
            .or(self.listen.as_deref())
            .filter(|listen| is_own && *listen != address);
        Route {
            address: address.to_owned(),
            fallback: listen.map(with_loopback_for_wildcard),
        }
    }

    fn own_peer(&self) -> Result<&Peer, StartError> {
        self.peers.get(&self.name).ok_or_else(|| {
            let problem = format!(
                "member {:?} is not listed; use the machine of a listed member",
                self.name
            );
            StartError::config(crate::error::MEMBERS_SETTING, problem)
        })
    }

    fn security(&self) -> Result<Option<Arc<Security>>, StartError> {
        let PeerCredentials { tls, client_pair } = &self.credentials;
        let open =
            |tls| Security::open_outgoing(tls, client_pair.as_ref(), self.plaintext_peers).map(Arc::new);
        Ok(tls.as_ref().map(open).transpose()?)
    }
}

fn with_loopback_for_wildcard(listen: &str) -> String {
    match listen.parse() {
        Ok(SocketAddr::V4(any)) if any.ip().is_unspecified() => {
            format!("{}:{}", Ipv4Addr::LOCALHOST, any.port())
        }
        Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => {
            format!("[{}]:{}", Ipv6Addr::LOCALHOST, any.port())
        }
        Ok(_) | Err(_) => listen.to_owned(),
    }
}

fn list(members: &BTreeMap<String, String>) -> String {
    Vec::from_iter(
        members
            .iter()
            .map(|(name, state)| format!("member {name:?} ({state})")),
    )
    .join(", ")
}

/// The time limit of a request that the receiver answers without contacting another member.
const CALL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The time limit of a request for which the receiver calls back.
const CALLBACK_TIMEOUT: Duration = CALL_TIMEOUT.saturating_mul(2);
/// Lets a command commit an entry, within the time for which a node keeps a connection without a handshake.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(8);
/// The pause before a request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
