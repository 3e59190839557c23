//! A client of the cluster service, at any endpoint that answers.

use anyhow::{Context, anyhow, bail};
use futures::StreamExt;
use quorate_ctl::endpoint::{Target, reason, staggered};
use quorate_ctl::login::{self, AuthenticatedChannel, Token};
use quorate_ctl::{ClusterFlags, diagnosis};
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd_api::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberRemoveRequest, StatusRequest,
    StatusResponse,
};
use quorate_etcd_api::own_member_urls;
use quorate_server::view::Verdict;
use quorate_server::{Scheme, Url};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// A cluster, by its client endpoints.
pub(super) struct Cluster {
    endpoints: Vec<(String, Channel)>,
    targets: Vec<Target>,
    flags: ClusterFlags,
    /// The token of the login, once an endpoint has accepted it.
    token: OnceCell<Token>,
    roles: RefCell<Roles>,
}

/// The ids of the members whose roles etcd's messages cannot express.
#[derive(Clone, Default)]
pub(super) struct Roles {
    /// `None` if the server does not report them, as etcd does not.
    witnesses: Option<BTreeSet<u64>>,
    standbys: BTreeSet<u64>,
}

impl Roles {
    fn of(metadata: &MetadataMap) -> Self {
        let ids = |key: &str| {
            let text = metadata.get(key)?.to_str().ok()?;
            Some(
                text.split(',')
                    .filter_map(|id| u64::from_str_radix(id, 16).ok())
                    .collect(),
            )
        };
        Self {
            witnesses: ids("quorate-witnesses"),
            standbys: ids("quorate-standbys").unwrap_or_default(),
        }
    }

    /// Whether a member is a witness, if that is known.
    pub(super) fn is_witness(&self, member: &Member) -> Option<bool> {
        self.witnesses.as_ref().map(|ids| ids.contains(&member.id))
    }

    pub(super) fn is_standby(&self, member: &Member) -> bool {
        self.standbys.contains(&member.id)
    }
}

/// A member to add.
pub(super) struct NewMember {
    pub(super) name: String,
    pub(super) peer_url: Url,
    /// The URLs at which it will serve clients, or none if they are not known.
    pub(super) client_urls: Vec<String>,
    pub(super) data_dir: PathBuf,
    /// True if it is to ask clients for certificates, as the other members do.
    pub(super) asks_for_certificates: bool,
}

impl NewMember {
    /// A member that keeps data.
    pub(super) fn new(name: String, peer_url: Url) -> Self {
        Self {
            data_dir: format!("{name}.quorate").into(),
            name,
            peer_url,
            client_urls: Vec::new(),
            asks_for_certificates: false,
        }
    }

    /// The URLs at which it will serve clients, separated by commas. If they are not known, one is guessed
    /// from the peer URL.
    pub(super) fn listen_client_urls(&self) -> String {
        match self.client_urls.is_empty() {
            true => guessed_client_url(&self.peer_url).to_string(),
            false => self.client_urls.join(","),
        }
    }

    /// The certificate flags that it needs, with a blank before each.
    pub(super) fn certificate_flags(&self) -> String {
        let clients = self.listen_client_urls();
        match self.asks_for_certificates {
            true => certificate_flags(&self.peer_url, &clients),
            false => own_certificate_flags(&self.peer_url, &clients),
        }
    }
}

/// The client URL that a member with this peer URL probably has: port 2379 of the same host.
pub(crate) fn guessed_client_url(peer_url: &Url) -> Url {
    Url::new(peer_url.host(), 2379).with_scheme(peer_url.scheme())
}

/// The certificate flags that `https://` URLs need, with a blank before each. Clients must show certificates.
pub(crate) fn certificate_flags(peer_url: &Url, client_urls: &str) -> String {
    let clients = match client_urls.contains("https://") {
        true => " --trusted-ca-file FILE",
        false => "",
    };
    format!("{}{clients}", own_certificate_flags(peer_url, client_urls))
}

/// As [`certificate_flags`], for a member that asks clients for no certificates.
fn own_certificate_flags(peer_url: &Url, client_urls: &str) -> String {
    let peers = match peer_url.scheme() {
        Scheme::Http => "",
        Scheme::Https => " --peer-cert-file FILE --peer-key-file FILE --peer-trusted-ca-file FILE",
    };
    let clients = match client_urls.contains("https://") {
        true => " --cert-file FILE --key-file FILE",
        false => "",
    };
    format!("{peers}{clients}")
}

impl Cluster {
    /// A client for the cluster that the flags name. It connects when it is first used.
    ///
    /// # Errors
    ///
    /// If one of them is not an endpoint, or the certificates cannot be used.
    pub(super) fn at(flags: ClusterFlags) -> anyhow::Result<Self> {
        let targets = flags.targets(set_up)?;
        let channels = targets.iter().map(Target::connect_lazy);
        Ok(Self {
            endpoints: flags.endpoints().into_iter().zip(channels).collect(),
            targets,
            flags,
            token: OnceCell::new(),
            roles: RefCell::default(),
        })
    }

    /// A client with the same flags for other endpoints.
    ///
    /// # Errors
    ///
    /// As [`Self::at`].
    pub(super) fn at_other(&self, endpoints: &[String]) -> anyhow::Result<Self> {
        Self::at(self.flags.at(endpoints))
    }

    /// Lists the members.
    ///
    /// # Errors
    ///
    /// If no endpoint answers.
    pub(super) async fn members(&self) -> anyhow::Result<Vec<Member>> {
        Ok(self.list().await?.0)
    }

    /// Whether any other member has a recent health report from member `id`. etcd has no such reports.
    ///
    /// # Errors
    ///
    /// If the certificates cannot be used.
    pub(super) async fn hears_from(&self, id: u64) -> anyhow::Result<bool> {
        let verdicts = diagnosis::verdicts(&self.flags, Instant::now() + CONNECT).await?;
        let verdicts = verdicts.into_iter().flat_map(serde_json::from_value::<Verdict>);
        Ok(verdicts
            .flat_map(|verdict| verdict.members)
            .any(|member| u64::from_str_radix(&member.id, 16) == Ok(id) && member.uptime.is_some()))
    }

    /// The roles as of the last call that listed or added members.
    pub(super) fn roles(&self) -> Roles {
        self.roles.borrow().clone()
    }

    /// The members, and the names of those that were never started.
    async fn list(&self) -> anyhow::Result<(Vec<Member>, UnstartedNames)> {
        let list = async |mut client: ClusterClient<AuthenticatedChannel>| {
            let request = MemberListRequest { linearizable: true };
            let response = client.member_list(own_member_urls(request)).await?;
            self.roles.replace(Roles::of(response.metadata()));
            let names = UnstartedNames::of(response.metadata());
            Ok((response.into_inner().members, names))
        };
        self.ask(list).await
    }

    /// Finds a member by its name, or by its id in hexadecimal.
    ///
    /// # Errors
    ///
    /// If there is none, or more than one, or no endpoint answers.
    pub(super) async fn find(&self, text: &str) -> anyhow::Result<Member> {
        let (members, unstarted) = self.list().await?;
        let id = u64::from_str_radix(text, 16).ok();
        let is_named = |member: &Member| member.name == text || Some(member.id) == id;
        // A new member may have the name of the one that it replaces. The name then means that one.
        let is_taken = members.iter().any(is_named);
        let is_meant =
            |member: &&Member| is_named(member) || !is_taken && unstarted.name(member) == Some(text);
        let mut found = members.iter().filter(is_meant);
        match (found.next(), found.next()) {
            (Some(member), None) => Ok(member.clone()),
            (Some(_), Some(_)) => bail!("multiple members match {text:?}; specify the member ID instead"),
            (None, _) => {
                let names: Vec<String> = members.iter().map(|member| unstarted.describe(member)).collect();
                bail!("member {text:?} not found; current members: {}", names.join(", "))
            }
        }
    }

    /// Adds a member, which takes the place of `dead` if that is given. Its node can be started after this.
    ///
    /// # Errors
    ///
    /// If it is refused, or no endpoint answers.
    pub(super) async fn add(&self, new: &NewMember, dead: Option<u64>) -> anyhow::Result<MemberAddResponse> {
        let name = AsciiMetadataValue::try_from(new.name.as_str())
            .with_context(|| format!("invalid member name {:?}", new.name))?;
        let add = async |mut client: ClusterClient<AuthenticatedChannel>| {
            let mut request = Request::new(MemberAddRequest {
                peer_ur_ls: vec![new.peer_url.to_string()],
                is_learner: false,
            });
            let metadata = request.metadata_mut();
            metadata.insert("quorate-name", name.clone());
            if let Some(dead) = dead
                && let Ok(dead) = AsciiMetadataValue::try_from(format!("{dead:016x}"))
            {
                metadata.insert("quorate-replaces", dead);
            }
            let response = client.member_add(request).await?;
            self.roles.replace(Roles::of(response.metadata()));
            Ok(response.into_inner())
        };
        self.ask(add).await
    }

    /// Removes a member, and returns the members that are left.
    ///
    /// # Errors
    ///
    /// If it is refused, or no endpoint answers.
    pub(super) async fn remove(&self, id: u64) -> anyhow::Result<Vec<Member>> {
        let remove = async |mut client: ClusterClient<AuthenticatedChannel>| {
            let removed = client.member_remove(MemberRemoveRequest { id }).await?;
            Ok(removed.into_inner().members)
        };
        match self.ask(remove).await {
            Ok(members) => Ok(members),
            Err(error) => Err(self.name_unstarted(error).await),
        }
    }

    /// Adds to an error the member for whose first start a change waits, if that may be the reason.
    async fn name_unstarted(&self, error: anyhow::Error) -> anyhow::Error {
        let lacks_started_members = error
            .downcast_ref::<Rejected>()
            .is_some_and(|Rejected(status)| is(status, EtcdError::MemberNotEnoughStarted));
        if !lacks_started_members {
            return error;
        }
        let Ok((members, unstarted)) = self.list().await else {
            return error;
        };
        match members
            .iter()
            .find(|member| member.name.is_empty() && member.is_learner)
        {
            None => error,
            Some(member) => anyhow!(
                "cannot remove a voting member until new member {} has caught up with the leader; start \
                 the new member, or remove it with `quorate ctl member remove {:016x}` ({error})",
                unstarted.describe(member),
                member.id
            ),
        }
    }

    /// The status of the first endpoint that answers.
    ///
    /// # Errors
    ///
    /// If none answers.
    pub(super) async fn status(&self) -> anyhow::Result<StatusResponse> {
        let mut last = anyhow!("no endpoints specified; set --endpoints");
        for ((endpoint, channel), target) in self.endpoints.iter().zip(&self.targets) {
            if timeout(CONNECT, target.wait_until_served(channel)).await.is_err() {
                last = anyhow!("{endpoint} is not ready to serve client requests");
                continue;
            }
            let asked = async {
                let mut client = MaintenanceClient::new(self.identified(channel).await?);
                client.status(StatusRequest {}).await
            };
            match asked.await {
                Ok(status) => return Ok(status.into_inner()),
                Err(status) => last = anyhow!("{endpoint}: {}", reason(&status)),
            }
        }
        Err(last)
    }

    /// Adds the token of the login to a channel. Logs in when it is first called.
    async fn identified(&self, channel: &Channel) -> Result<AuthenticatedChannel, Status> {
        let log_in = || self.flags.login.log_in(channel.clone());
        let token = self.token.get_or_try_init(log_in).await?;
        Ok(token.on(channel.clone()))
    }

    /// Asks one endpoint after the other until one takes the request.
    async fn ask<T>(
        &self,
        request: impl AsyncFn(ClusterClient<AuthenticatedChannel>) -> Result<T, Status>,
    ) -> anyhow::Result<T> {
        let mut refusals = EndpointErrors::default();
        let mut explained = None;
        let all = self.endpoints.iter().zip(&self.targets);
        let mut waiting = staggered(all.map(async |((endpoint, channel), target)| {
            let served = timeout(CONNECT, target.wait_until_served(channel)).await;
            (endpoint, channel, target, served.is_ok())
        }));
        while let Some((endpoint, channel, target, is_served)) = waiting.next().await {
            if !is_served {
                refusals.add(
                    endpoint,
                    &Status::unavailable("not ready to serve client requests"),
                );
                continue;
            }
            let asked = async { request(ClusterClient::new(self.identified(channel).await?)).await };
            let outcome = asked.await;
            // An error with a source is not the server's answer: the connection failed, perhaps since one
            // side uses TLS and the other does not.
            if let Err(status) = &outcome
                && status.source().is_some()
                && let Some(reason) = target.diagnose().await
            {
                explained.get_or_insert(anyhow!("{endpoint}: {reason}"));
                continue;
            }
            match outcome {
                Ok(answer) => return Ok(answer),
                // The endpoint does not answer, or cannot reach a leader. Another one may.
                // An unhealthy cluster is the refusal of a change, which every endpoint would repeat.
                Err(status) if status.code() == Code::Unavailable && !is(&status, EtcdError::Unhealthy) => {
                    refusals.add(endpoint, &status);
                }
                Err(status) if is(&status, EtcdError::UserEmpty) => {
                    bail!("{}: {}", login::HINT, said(&status))
                }
                Err(status) => return Err(Rejected(status).into()),
            }
        }
        Err(explained.unwrap_or_else(|| anyhow!("{refusals}")))
    }
}

/// The names that were given to members that were never started, by id. The list of members has no names for them.
struct UnstartedNames(BTreeMap<u64, String>);

impl UnstartedNames {
    fn of(metadata: &MetadataMap) -> Self {
        let values = metadata.get_all("quorate-unstarted").into_iter();
        let names = values.filter_map(|value| {
            let (id, name) = value.to_str().ok()?.split_once(' ')?;
            Some((u64::from_str_radix(id, 16).ok()?, name.to_owned()))
        });
        Self(names.collect())
    }

    fn name(&self, member: &Member) -> Option<&str> {
        self.0.get(&member.id).map(String::as_str)
    }

    /// The name of any member, and the id of one that was never started.
    fn describe(&self, member: &Member) -> String {
        match (member.name.as_str(), self.name(member)) {
            ("", None) => format!("{:016x} (not started)", member.id),
            ("", Some(name)) => format!("{name:?} ({:016x}, not started)", member.id),
            (name, _) => format!("{name:?}"),
        }
    }
}

/// A failed request that is not retried at another endpoint.
#[derive(Debug)]
struct Rejected(Status);

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&said(&self.0))
    }
}

impl Error for Rejected {}

/// The reasons why no endpoint accepted a request.
#[derive(Default)]
struct EndpointErrors {
    /// True if an endpoint reports that there is no leader.
    is_leaderless: bool,
    /// True if the request timed out at an endpoint.
    is_late: bool,
    /// The errors of endpoints that answered.
    answers: Vec<String>,
    /// The errors of endpoints that cannot be reached.
    connection_errors: Vec<String>,
}

impl EndpointErrors {
    fn add(&mut self, endpoint: &str, status: &Status) {
        let line = format!("{endpoint}: {}", said(status));
        self.is_leaderless |= is(status, EtcdError::NoLeader);
        self.is_late |= TIMEOUT_ERRORS.iter().any(|error| is(status, *error));
        match status.message().starts_with("etcdserver: ") {
            true => self.answers.push(line),
            false => self.connection_errors.push(line),
        }
    }
}

impl fmt::Display for EndpointErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (answers, connection_errors) = (self.answers.join("; "), self.connection_errors.join("; "));
        match (self.answers.is_empty(), self.connection_errors.is_empty()) {
            (true, true) => f.write_str("no endpoints specified; set --endpoints"),
            (true, false) => write!(
                f,
                "{connection_errors}; check that the cluster is running and that --endpoints is correct"
            ),
            (false, is_all) => {
                if self.is_leaderless {
                    f.write_str(
                        "the cluster has no leader, probably because of quorum loss; start any voting \
                         members that are down; endpoint errors: ",
                    )?;
                } else if self.is_late {
                    f.write_str(
                        "the request timed out; either the cluster has lost quorum, or a membership change \
                         is waiting for a new member to start (check `quorate ctl endpoint health`); \
                         endpoint errors: ",
                    )?;
                }
                f.write_str(&answers)?;
                if is_all {
                    Ok(())
                } else {
                    write!(f, "; no response from {connection_errors}")
                }
            }
        }
    }
}

fn is(status: &Status, error: EtcdError) -> bool {
    status.message() == error.message()
}

const TIMEOUT_ERRORS: [EtcdError; 3] = [
    EtcdError::Timeout,
    EtcdError::TimeoutDueToLeaderFail,
    EtcdError::TimeoutDueToConnectionLost,
];

/// The reason of a failed request, without the prefix `quorate: `, which this program adds itself.
fn said(status: &Status) -> String {
    reason(status).trim_start_matches("quorate: ").to_owned()
}

fn set_up(endpoint: Endpoint) -> Endpoint {
    endpoint.connect_timeout(CONNECT).timeout(ANSWER)
}

const CONNECT: Duration = Duration::from_secs(3);
/// The time limit of an answer. It is longer than a member tries to serve a request.
const ANSWER: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_endpoint_that_was_asked_is_named_with_what_it_said() {
        let mut refusals = EndpointErrors::default();
        assert_eq!(refusals.to_string(), "no endpoints specified; set --endpoints");
        refusals.add("c:1", &Status::unavailable("tcp connect error"));
        assert_eq!(
            refusals.to_string(),
            "c:1: tcp connect error; check that the cluster is running and that --endpoints is correct"
        );
        refusals.add("d:1", &Status::unavailable("etcdserver: server stopped"));
        assert!(!refusals.to_string().contains("quorum"), "{refusals}");
        refusals.add("b:1", &Status::unavailable("etcdserver: request timed out"));
        assert!(
            refusals.to_string().starts_with("the request timed out"),
            "{refusals}"
        );
        refusals.add("a:1", &Status::unavailable("etcdserver: no leader"));
        let text = refusals.to_string();
        for part in [
            "no leader, probably because of quorum loss",
            "d:1: etcdserver: server stopped; b:1: etcdserver: request timed out; a:1: etcdserver: no leader; no response from c:1: tcp connect error",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
