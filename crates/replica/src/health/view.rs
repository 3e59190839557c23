//! One member's view of its cluster, as the member sends it and as the `status` commands read it.
//!
//! - Both sides use these types, so they cannot disagree about a field.
//! - A field has a default if an older release, or the answer to a caller without a login, can lack it.
//! - The JSON form is stable across releases. The Rust types are for Quorate's own crates, and may change in any
//!   release.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

use quorate_raft::{NodeId, Status};
use serde::{Deserialize, Serialize};

use super::{Cause, MemberHealth};
use crate::overview::role;

/// The `diagnosis` report, which extends the public [`Verdict`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct View {
    /// The part that needs no login.
    #[serde(flatten)]
    pub verdict: Verdict,
    /// The release of the reporting member.
    pub version: Option<String>,
    /// True if a quorum has just confirmed a read.
    pub has_quorum: bool,
    /// The role and lag of each member, by member ID.
    pub replication: BTreeMap<String, Replication>,
    /// The expiry of the reporting member's certificates in seconds since the Unix epoch, by description.
    pub certificates: BTreeMap<String, i64>,
    /// The problems of a live migration's replicator. They can name keys and users.
    pub replicator_problems: Vec<String>,
    /// The member's cluster secret and clients.
    pub security: Security,
}

/// The health status in `/health?verbose`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Verdict {
    /// The ID of the reporting member, in hexadecimal.
    pub id: Option<String>,
    /// The ID of its cluster, in hexadecimal.
    pub cluster_id: Option<String>,
    /// The name of a [`super::State`].
    pub state: String,
    /// How many more voting members can fail without stopping writes.
    pub failures_tolerated: Option<usize>,
    /// The age of the oldest write that the continuous backup lacks, in seconds.
    pub backup_lag: Option<f64>,
    /// The state of a live migration, in the form that predates [`Self::migration`].
    pub following: Option<Following>,
    /// The state of a live migration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration: Option<Migration>,
    /// The problems of all members, the most severe first.
    pub findings: Vec<Finding>,
    /// The security warnings about the reporting member.
    #[serde(default)]
    pub warnings: Vec<Warning>,
    /// All members, including the reporting one.
    pub members: Vec<Member>,
}

/// A [`super::Finding`].
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Finding {
    /// The ID of the affected member.
    pub member: Option<String>,
    /// The name of the cause.
    pub cause: String,
    /// The name of the effect.
    pub effect: String,
    /// The description.
    pub text: String,
    /// The recommended action.
    pub advice: String,
}

/// A security warning about one member.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Warning {
    /// The name of the cause.
    pub cause: String,
    /// Does not name the member, so that equal warnings of several members can be merged.
    pub text: String,
    /// The recommended action.
    pub advice: String,
    /// The only field that may contain user names, client addresses or file paths.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
}

/// A [`super::MemberHealth`]. Durations are in seconds, and are `None` without a recent health report.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// The member ID, in hexadecimal.
    pub id: String,
    /// The member name.
    pub name: String,
    /// The name of a [`super::State`].
    pub state: String,
    /// The time since the member started.
    pub uptime: Option<f64>,
    /// The age of its oldest pending disk operation.
    pub disk_wait: Option<f64>,
    /// Its typical WAL sync latency.
    pub sync: Option<f64>,
    /// Its disk usage.
    pub disk: Option<Disk>,
    /// The age of its oldest uncommitted log entry.
    pub commit_wait: Option<f64>,
}

/// A [`super::DiskSpace`].
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Disk {
    /// The free space available to the member.
    pub free_bytes: u64,
    /// The sum of used and free space.
    pub total_bytes: u64,
    /// The size of the member's data. `None` on a witness.
    pub data_bytes: Option<u64>,
    /// True if deleting data would free little space.
    pub is_data_negligible: bool,
}

/// A member's part in replication.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Replication {
    /// `leader`, `follower`, `witness`, `learner` or `standby`.
    pub role: String,
    /// The committed entries that the member lacks. Only the leader knows this.
    pub lag: Option<u64>,
}

/// The state of a live migration.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Migration {
    /// `loading`, `replicating` or `ended`.
    pub stage: String,
    /// The cluster that clients write to: `old` or `new`.
    pub source: String,
    /// True if this cluster rejects the writes of clients.
    pub read_only: bool,
    /// The revisions that the replica lacks, unless that number may be stale.
    pub lag_revisions: Option<i64>,
    /// True if verification has found different data.
    pub diverged: bool,
    /// The writes per second to which clients are throttled.
    pub write_limit: Option<u64>,
    /// A description in one clause.
    pub summary: String,
}

/// The state of a live migration's replication.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Following {
    /// True if this cluster is fenced.
    pub closed: bool,
    /// The last measured lag in revisions.
    pub lag: i64,
    /// True if the replicator is not running or has a problem.
    pub failing: bool,
}

/// What a member knows about its cluster secret and its clients.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Security {
    /// The `SecretStage` in use. `None` without a cluster file.
    pub secret: Option<String>,
    /// The reason why the member ignores the secret in its cluster file.
    pub secret_problem: Option<String>,
    /// True if the member runs with `--allow-plaintext`.
    pub allows_plaintext: bool,
    /// The certificates in use. `None` if the caller may not see them.
    pub clients: Option<Vec<Client>>,
    /// The addresses of connected plaintext clients. `None` if the caller may not see them.
    pub plaintext_clients: Option<Vec<String>>,
    /// True if clients may be missing from this report.
    pub is_truncated: bool,
    /// A description of each active client that cannot connect.
    pub locked_out: Vec<String>,
    /// The users who have only credentials from the old secret, and may have used them before this member began to
    /// record its clients.
    pub unobserved_users: Vec<String>,
}

/// A client certificate that is in use. Times are in seconds since the Unix epoch.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Client {
    /// The common name, or empty if there is none.
    pub user: String,
    /// The serial number, in hexadecimal.
    pub serial: String,
    /// The end of the validity period.
    pub expires: i64,
    /// The generation of the cluster secret that issued the certificate. `None` for other CAs.
    pub generation: Option<u32>,
    /// The source of the latest connection.
    pub address: String,
    /// The number of open connections.
    pub connections: usize,
    /// The last time at which a connection was opened or closed.
    pub last_seen: i64,
    /// The seconds since the latest connection was opened. Unlike timestamps, ages are comparable between members.
    pub handshake_age: f64,
}

impl Verdict {
    /// Describes what all programs report. `name` returns a member's name, and `advice` the next step for a cause.
    pub fn new(
        health: &super::Verdict,
        raft: &Status,
        name: impl Fn(NodeId) -> String,
        advice: fn(Cause) -> &'static str,
    ) -> Self {
        let finding = |finding: &super::Finding| Finding {
            member: finding.member.map(hex),
            cause: finding.cause.name().to_owned(),
            effect: finding.effect.name().to_owned(),
            text: finding.describe(|id| format!("member \"{}\"", name(id))),
            advice: advice(finding.cause).to_owned(),
        };
        let member = |(id, health): (&NodeId, &MemberHealth)| Member::new(*id, name(*id), health);
        Self {
            id: Some(hex(health.node)),
            state: health.state.name().to_owned(),
            failures_tolerated: Some(health.failures_tolerated(&raft.configuration)),
            backup_lag: health.backup_lag.map(|lag| lag.as_secs_f64()),
            findings: health.findings.iter().map(finding).collect(),
            members: health.members.iter().map(member).collect(),
            ..Self::default()
        }
    }
}

impl Member {
    fn new(id: NodeId, name: String, health: &MemberHealth) -> Self {
        let seconds = |time: Duration| health.has_report.then_some(time.as_secs_f64());
        Self {
            id: hex(id),
            name,
            state: health.state.name().to_owned(),
            uptime: seconds(health.uptime),
            disk_wait: seconds(health.disk_wait),
            sync: seconds(health.sync),
            disk: health.disk_space.map(|disk| Disk {
                free_bytes: disk.free_bytes,
                total_bytes: disk.total_bytes,
                data_bytes: disk.data_bytes,
                is_data_negligible: disk.is_data_negligible(),
            }),
            commit_wait: seconds(health.commit_wait),
        }
    }
}

impl Replication {
    /// Returns the value of [`View::replication`].
    pub fn of_members(raft: &Status) -> BTreeMap<String, Self> {
        let describe = |id| {
            let is_leader = raft.leader == Some(id);
            let lag = if is_leader { Some(0) } else { lag(raft, id) };
            let role = role(raft, id).to_owned();
            (hex(id), Self { role, lag })
        };
        raft.configuration.members().into_iter().map(describe).collect()
    }
}

impl View {
    /// The topic of the query on the peer port, and the name of the report on the server's client port.
    pub const TOPIC: &str = "diagnosis";

    /// Returns the name of the reporting member.
    pub fn name(&self) -> Option<&str> {
        self.name_of(self.id.as_deref()?)
    }

    /// Returns the name of the member with this ID.
    pub fn name_of(&self, id: &str) -> Option<&str> {
        self.members
            .iter()
            .find(|member| member.id == id)
            .map(|member| member.name.as_str())
    }

    /// True if writes through the reporting member succeed, or would if the cluster were not a read-only replica. A
    /// witness answers for the other members, because it accepts no writes itself.
    pub fn accepts_writes(&self) -> bool {
        let failing = super::State::Failing.name();
        let is_witness = |id: &String| self.replication.get(id).is_some_and(|it| it.role == "witness");
        let can_serve = |member: &Member| member.state != failing && !is_witness(&member.id);
        let is_only_witness_left =
            self.id.as_ref().is_some_and(is_witness) && !self.members.iter().any(can_serve);
        self.has_quorum && self.state != failing && !is_only_witness_left
    }

    /// True if the reporting member is the leader.
    pub fn is_of_leader(&self) -> bool {
        self.id
            .as_ref()
            .and_then(|id| self.replication.get(id))
            .is_some_and(|own| own.role == "leader")
    }
}

impl Deref for View {
    type Target = Verdict;

    fn deref(&self) -> &Verdict {
        &self.verdict
    }
}

/// The number of committed entries that a member lacks. Only a leader knows it.
pub fn lag(raft: &Status, id: NodeId) -> Option<u64> {
    // A new leader knows nothing of a member that has not answered it yet.
    let progress = raft.progress.get(&id).filter(|peer| peer.match_index.0 > 0)?;
    Some(raft.commit_index.0.saturating_sub(progress.match_index.0))
}

fn hex(id: NodeId) -> String {
    format!("{:x}", id.0)
}
