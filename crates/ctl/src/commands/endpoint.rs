//! `endpoint`: the health, the status and the hash of each endpoint.

use crate::args::{self, Keys};
use crate::connection::{self, Client, Idempotency, Service, maintenance};
use crate::failure::{Failure, code, is_unavailable};
use crate::flags::Global;
use crate::print::json::{self, Object};
use crate::print::text::Text;
use crate::print::{Printer, Report};
use clap::{Args, Subcommand};
use futures::future::join_all;
use quorate_etcd_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, HashKvRequest, HashKvResponse, MemberListRequest,
    MemberListResponse, StatusResponse,
};
use quorate_etcd_api::{EtcdError, own_member_urls};
use quorate_operations::terminal::{Table, duration, output};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The arguments of `endpoint`.
#[derive(Args)]
pub(crate) struct Endpoints {
    #[command(subcommand)]
    question: EndpointCommand,
    /// Query every member in the cluster's member list instead of only those in --endpoints
    #[arg(long, global = true)]
    cluster: bool,
}

#[derive(Subcommand)]
enum EndpointCommand {
    /// Check each endpoint's health with a linearizable read, and report its latency and any active alarms
    #[command(after_help = "Example:\n  quorate ctl endpoint health --cluster")]
    Health(args::Ignored),
    /// Show each endpoint's member ID, version, database size, leader status, and Raft term and index
    #[command(after_help = "Example:\n  quorate ctl endpoint status --cluster -w table")]
    Status(args::Ignored),
    /// Show the hash of each endpoint's keys and values, and fail if members of one cluster differ
    #[command(after_help = "Example:\n  quorate ctl endpoint hashkv --cluster")]
    Hashkv {
        /// Ignored
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Highest revision to include in the hash; 0 means the latest revision that all endpoints have
        #[arg(
            long,
            value_name = "REVISION",
            default_value_t = 0,
            allow_negative_numbers = true
        )]
        rev: i64,
    },
}

impl Endpoints {
    pub(super) async fn run(&self, flags: &Global, printer: Printer) -> Result<(), Failure> {
        let client = Client::new(flags)?.reporting_outage();
        let endpoints = named(&client, self.cluster, WithoutQuorum::UseLocalList).await?;
        match &self.question {
            EndpointCommand::Health(_) => health(&client, endpoints, printer).await,
            EndpointCommand::Status(_) => {
                let (answers, failure) = each(&client, endpoints, "status", Client::status).await?;
                printer.print(&Statuses(answers))?;
                match failure {
                    None => Ok(()),
                    Some(_) => Err(Failure::Silent(code::ERROR)),
                }
            }
            EndpointCommand::Hashkv { rev, .. } => compare_hashes(&client, endpoints, *rev, printer).await,
        }
    }
}

async fn compare_hashes(
    client: &Client,
    endpoints: Vec<String>,
    mut revision: i64,
    printer: Printer,
) -> Result<(), Failure> {
    let hash_at = async |revision| {
        let ask = async |client: &Client| {
            let hash = async |service| maintenance(service).hash_kv(HashKvRequest { revision }).await;
            client.ask(Idempotency::Idempotent, hash).await
        };
        let (answers, failure) = each(client, endpoints.clone(), "hash", ask).await?;
        Ok::<_, Failure>((Hashes(answers), failure))
    };
    let (mut hashes, mut failure) = hash_at(revision).await?;
    // Under writes, the members are at different revisions, whose hashes say nothing about each other.
    if revision <= 0
        && let Some(lowest) = hashes.lagging_revision()
    {
        revision = lowest;
        (hashes, failure) = hash_at(revision).await?;
    }
    printer.print(&hashes)?;
    if hashes.prove_divergence(revision) {
        return Err(Failure::error(
            "the members have different data at the same revision; see `quorate docs troubleshooting`",
        ));
    }
    failure.map_or(Ok(()), Err)
}

/// The endpoints that were given, or those of all members if `cluster`.
///
/// # Errors
///
/// If the members cannot be listed.
pub(super) async fn named(
    client: &Client,
    cluster: bool,
    without_quorum: WithoutQuorum,
) -> Result<Vec<String>, Failure> {
    if !cluster {
        return Ok(client.endpoints());
    }
    let members = members(client, without_quorum).await;
    let wrap = |text: &str| format!("failed to fetch endpoints from etcd cluster member list: {text}");
    let members = members.map_err(|failure| failure.within(wrap))?.members;
    let mut endpoints = Vec::new();
    for url in members.into_iter().flat_map(|member| member.client_ur_ls) {
        if !endpoints.contains(&url) {
            endpoints.push(url);
        }
    }
    Ok(endpoints)
}

/// What [`named`] does during quorum loss.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WithoutQuorum {
    /// Uses the endpoint's own member list, so that each member can still be examined.
    UseLocalList,
    Fail,
}

async fn members(client: &Client, without_quorum: WithoutQuorum) -> Result<MemberListResponse, Failure> {
    let list = async |service: Service| {
        let request = |linearizable| own_member_urls(MemberListRequest { linearizable });
        let mut cluster = connection::cluster(service);
        if without_quorum == WithoutQuorum::Fail {
            return cluster.member_list(request(true)).await;
        }
        let limit = QUORUM_WAIT.min(client.command_timeout() / 2);
        let current = timeout(limit, cluster.member_list(request(true))).await;
        match current {
            Ok(Err(status)) if !is_unavailable(&status) => Err(status),
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) | Err(_) => cluster.member_list(request(false)).await,
        }
    };
    client.ask(Idempotency::Idempotent, list).await
}

/// The answers, each with its endpoint, and the last failure.
type Outcomes<T> = (Vec<(String, T)>, Option<Failure>);

/// Asks all endpoints for `what` at the same time, so that a dead one does not delay the others. Prints each failure.
///
/// # Errors
///
/// If one of them is not an endpoint.
async fn each<T>(
    client: &Client,
    endpoints: Vec<String>,
    what: &str,
    ask: impl AsyncFn(&Client) -> Result<T, Failure>,
) -> Result<Outcomes<T>, Failure> {
    let clients = endpoints.iter().map(|endpoint| client.at(vec![endpoint.clone()]));
    let clients: Vec<Client> = clients.collect::<Result<_, Failure>>()?;
    let answers = join_all(clients.iter().map(|client| ask(client))).await;
    let mut outcomes = (Vec::new(), None);
    for (endpoint, answer) in endpoints.into_iter().zip(answers) {
        match answer {
            Ok(answer) => outcomes.0.push((endpoint, answer)),
            Err(failure) => {
                let line = format!("Failed to get the {what} of endpoint {endpoint} ({failure})");
                output::print_to_stderr(&line);
                outcomes.1 = Some(failure);
            }
        }
    }
    Ok(outcomes)
}

/// The health of one endpoint.
struct Health {
    endpoint: String,
    took: Duration,
    /// The reason why it is unhealthy; empty if it is healthy.
    error: String,
    /// The troubles of any member that it knows, which also explain an alarm. etcd reports none.
    warnings: Vec<String>,
}

async fn health(client: &Client, endpoints: Vec<String>, printer: Printer) -> Result<(), Failure> {
    let clients = endpoints.iter().map(|endpoint| client.at(vec![endpoint.clone()]));
    let clients: Vec<Client> = clients.collect::<Result<_, Failure>>()?;
    let healths = join_all(
        clients
            .iter()
            .zip(endpoints)
            .map(|(client, endpoint)| examine(client, endpoint)),
    );
    let healths = Healths(healths.await);
    let unhealthy = || healths.0.iter().filter(|health| !health.error.is_empty());
    if printer.is_simple() {
        for health in unhealthy() {
            let Health { endpoint, error, .. } = health;
            output::print_to_stderr(&format!(
                "{endpoint} is unhealthy: failed to commit proposal: {error}"
            ));
        }
        // All endpoints tell the same troubles, with slightly different times, so one account is enough.
        let accounts = healths.0.iter().map(|health| &health.warnings);
        for warning in accounts
            .max_by_key(|warnings| warnings.len())
            .into_iter()
            .flatten()
        {
            output::print_to_stderr(&format!("Warning: {warning}"));
        }
    }
    printer.print(&healths)?;
    match unhealthy().next() {
        None => Ok(()),
        Some(_) => Err(Failure::error("unhealthy cluster")),
    }
}

async fn examine(client: &Client, endpoint: String) -> Health {
    let started = Instant::now();
    let answer = client.range(Keys::one("health").request()).await;
    let took = started.elapsed();
    let mut warnings = Vec::new();
    let error = match answer {
        // A denied permission is a healthy answer: only a cluster with a leader can give it.
        Err(failure) if failure.message() != EtcdError::PermissionDenied.message() => failure.to_string(),
        Ok(_) | Err(_) => match alarms(client).await {
            Ok((alarms, troubles)) if alarms.is_empty() => {
                warnings = troubles;
                String::new()
            }
            Ok((alarms, troubles)) => {
                warnings = troubles;
                let named = alarms.iter().map(alarm_name).map(|name| format!("{name} "));
                format!("Active Alarm(s): {}", named.collect::<String>())
            }
            Err(_) => "Unable to fetch the alarm list".to_string(),
        },
    };
    Health {
        endpoint,
        took,
        error,
        warnings,
    }
}

/// The alarms, and the troubles that a Quorate member sends with them.
async fn alarms(client: &Client) -> Result<(Vec<AlarmMember>, Vec<String>), Failure> {
    let list = async |service| {
        // The default action is to list them.
        let response = maintenance(service).alarm(AlarmRequest::default()).await?;
        let lines = response.metadata().get_all_bin("quorate-health-bin").iter();
        let lines = lines.filter_map(|line| line.to_bytes().ok());
        let troubles = lines
            .map(|line| String::from_utf8_lossy(&line).replace(char::is_control, " "))
            .collect();
        Ok(response.map(|listed| (listed.alarms, troubles)))
    };
    client.ask(Idempotency::Idempotent, list).await
}

/// The name of an alarm, such as `NOSPACE`.
pub(super) fn alarm_name(alarm: &AlarmMember) -> &'static str {
    AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |alarm| alarm.as_str_name())
}

struct Healths(Vec<Health>);

impl Report for Healths {
    fn simple(&self, text: &mut Text) {
        for health in self.0.iter().filter(|health| health.error.is_empty()) {
            let took = duration::show(health.took);
            let endpoint = &health.endpoint;
            text.line(format_args!(
                "{endpoint} is healthy: successfully committed proposal: took = {took}"
            ));
        }
    }

    fn fields(&self, text: &mut Text) {
        for health in &self.0 {
            text.quoted("Endpoint", health.endpoint.as_bytes());
            text.field("Health", health.error.is_empty());
            text.field("Took", duration::show(health.took));
            text.field("Error", &health.error);
            text.line("");
        }
    }

    fn json(&self, _: bool) -> String {
        json::list(self.0.iter().map(|health| {
            Object::new()
                .always("endpoint", json::text(&health.endpoint))
                .always("health", health.error.is_empty())
                .always("took", json::text(&duration::show(health.took)))
                .text("error", &health.error)
                .end()
        }))
    }

    fn table(&self) -> Option<Table> {
        let row = |health: &Health| {
            vec![
                health.endpoint.clone(),
                health.error.is_empty().to_string(),
                duration::show(health.took),
                health.error.clone(),
            ]
        };
        Some(Table {
            header: vec!["ENDPOINT", "HEALTH", "TOOK", "ERROR"],
            rows: self.0.iter().map(row).collect(),
        })
    }
}

struct Statuses(Vec<(String, StatusResponse)>);

fn status_row(endpoint: &str, status: &StatusResponse) -> Vec<String> {
    let member = status.header.as_ref().map_or(0, |header| header.member_id);
    vec![
        endpoint.to_string(),
        format!("{member:x}"),
        status.version.clone(),
        size(status.db_size),
        (status.leader == member).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
    ]
}

/// A size that a server has reported, for people.
fn size(bytes: i64) -> String {
    output::size(u64::try_from(bytes).unwrap_or_default())
}

impl Report for Statuses {
    fn simple(&self, text: &mut Text) {
        for (endpoint, status) in &self.0 {
            text.line(status_row(endpoint, status).join(", "));
        }
    }

    fn fields(&self, text: &mut Text) {
        for (endpoint, status) in &self.0 {
            text.header(status.header);
            text.quoted("Version", status.version.as_bytes());
            text.field("DBSize", status.db_size);
            text.field("Leader", status.leader);
            text.field("IsLearner", status.is_learner);
            text.field("RaftIndex", status.raft_index);
            text.field("RaftTerm", status.raft_term);
            text.field("RaftAppliedIndex", status.raft_applied_index);
            text.field("Errors", format_args!("[{}]", status.errors.join(" ")));
            text.quoted("Endpoint", endpoint.as_bytes());
            text.line("");
        }
    }

    fn json(&self, _: bool) -> String {
        json::list(self.0.iter().map(|(endpoint, status)| {
            let status = Object::with_header(status.header)
                .text("version", &status.version)
                .number("dbSize", status.db_size)
                .number("leader", status.leader)
                .number("raftIndex", status.raft_index)
                .number("raftTerm", status.raft_term)
                .number("raftAppliedIndex", status.raft_applied_index)
                .list("errors", status.errors.iter().map(|error| json::text(error)))
                .number("dbSizeInUse", status.db_size_in_use)
                .flag("isLearner", status.is_learner);
            Object::new()
                .always("Endpoint", json::text(endpoint))
                .always("Status", status.end())
                .end()
        }))
    }

    fn table(&self) -> Option<Table> {
        Some(Table {
            header: vec![
                "ENDPOINT",
                "ID",
                "VERSION",
                "DB SIZE",
                "IS LEADER",
                "IS LEARNER",
                "RAFT TERM",
                "RAFT INDEX",
                "RAFT APPLIED INDEX",
                "ERRORS",
            ],
            rows: self
                .0
                .iter()
                .map(|(endpoint, status)| status_row(endpoint, status))
                .collect(),
        })
    }
}

struct Hashes(Vec<(String, HashKvResponse)>);

impl Hashes {
    /// The responses, unless they come from several clusters.
    fn of_one_cluster(&self) -> impl Iterator<Item = &HashKvResponse> + Clone {
        let responses = self.0.iter().map(|(_, response)| response);
        let clusters = responses
            .clone()
            .map(|response| response.header.map(|header| header.cluster_id));
        let is_one = BTreeSet::from_iter(clusters).len() == 1;
        responses.filter(move |_| is_one)
    }

    /// The lowest revision of the members, if it is not the revision of all.
    fn lagging_revision(&self) -> Option<i64> {
        let revisions = BTreeSet::from_iter(self.of_one_cluster().map(hashed_revision));
        revisions.first().copied().filter(|_| revisions.len() > 1)
    }

    /// Only hashes of the same range of revisions are comparable. `requested` is 0 for the latest revision.
    fn prove_divergence(&self, requested: i64) -> bool {
        let range = |response: &HashKvResponse| {
            let last = if requested > 0 {
                requested
            } else {
                hashed_revision(response)
            };
            (response.compact_revision, last)
        };
        self.of_one_cluster().any(|one| {
            self.of_one_cluster()
                .any(|other| range(one) == range(other) && one.hash != other.hash)
        })
    }
}

/// The header can have a later revision, but etcd before 3.6 reports no other.
fn hashed_revision(response: &HashKvResponse) -> i64 {
    match response.hash_revision {
        0 => response.header.map_or(0, |header| header.revision),
        revision => revision,
    }
}

impl Report for Hashes {
    fn simple(&self, text: &mut Text) {
        for (endpoint, hash) in &self.0 {
            text.line(format_args!("{endpoint}, {}", hash.hash));
        }
    }

    fn fields(&self, text: &mut Text) {
        for (endpoint, hash) in &self.0 {
            text.header(hash.header);
            text.quoted("Endpoint", endpoint.as_bytes());
            text.field("Hash", hash.hash);
            text.line("");
        }
    }

    fn json(&self, _: bool) -> String {
        json::list(self.0.iter().map(|(endpoint, hash)| {
            let hash = Object::with_header(hash.header)
                .number("hash", hash.hash)
                .number("compact_revision", hash.compact_revision);
            Object::new()
                .always("Endpoint", json::text(endpoint))
                .always("HashKV", hash.end())
                .end()
        }))
    }

    fn table(&self) -> Option<Table> {
        let row = |(endpoint, hash): &(String, HashKvResponse)| vec![endpoint.clone(), hash.hash.to_string()];
        Some(Table {
            header: vec!["ENDPOINT", "HASH"],
            rows: self.0.iter().map(row).collect(),
        })
    }
}

/// How long `--cluster` waits for a linearizable member list.
const QUORUM_WAIT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_etcd_api::etcdserverpb::ResponseHeader;

    #[test]
    fn only_comparable_hashes_are_compared() {
        let hashes = |responses: [(u64, i64, i64, u32); 2]| {
            let response = |(cluster_id, hash_revision, compact_revision, hash)| HashKvResponse {
                header: Some(ResponseHeader {
                    cluster_id,
                    revision: 10,
                    ..Default::default()
                }),
                hash,
                compact_revision,
                hash_revision,
            };
            Hashes(responses.map(|fields| (String::new(), response(fields))).into())
        };
        assert_eq!(hashes([(1, 9, 0, 1), (1, 7, 0, 2)]).lagging_revision(), Some(7));
        assert_eq!(hashes([(1, 9, 0, 1), (2, 7, 0, 2)]).lagging_revision(), None);
        assert!(hashes([(1, 9, 0, 1), (1, 9, 0, 2)]).prove_divergence(0));
        assert!(!hashes([(1, 9, 0, 1), (1, 8, 0, 2)]).prove_divergence(0));
        assert!(!hashes([(1, 9, 0, 1), (1, 9, 0, 1)]).prove_divergence(0));
        assert!(!hashes([(1, 9, 0, 1), (1, 9, 5, 2)]).prove_divergence(0));
        assert!(!hashes([(1, 9, 0, 1), (2, 9, 0, 2)]).prove_divergence(0));
    }

    #[test]
    fn a_negative_size_is_zero() {
        assert_eq!(size(-1), "0 B");
    }
}
