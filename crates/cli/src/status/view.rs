//! One running member's view of its cluster: the server's `diagnosis` report, or the public part of it.
//!
//! All fields have defaults, because older releases and callers without a login get fewer of them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct View {
    /// The ID of the reporting member.
    pub(super) id: Option<String>,
    pub(super) version: Option<String>,
    pub(super) state: String,
    /// True if a quorum has just confirmed a read.
    pub(super) has_quorum: bool,
    pub(super) failures_tolerated: Option<usize>,
    pub(super) backup_lag: Option<f64>,
    pub(super) migration: Option<Migration>,
    /// Left out of the support bundle, because they can name keys and users.
    #[serde(skip_serializing)]
    pub(super) replicator_problems: Vec<String>,
    pub(super) findings: Vec<ViewFinding>,
    /// Left out of the support bundle, because they can name users. The status in the bundle has a redacted copy.
    #[serde(skip_serializing)]
    pub(super) warnings: Vec<ViewWarning>,
    pub(super) members: Vec<ViewMember>,
    /// By member ID.
    pub(super) replication: BTreeMap<String, Replication>,
    /// The expiry of the reporting member's certificates in seconds since the Unix epoch, by description.
    pub(super) certificates: BTreeMap<String, i64>,
}

/// The state of a live migration. The serialized form is part of the documented JSON output.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all(deserialize = "camelCase"))]
pub(super) struct Migration {
    stage: String,
    source: String,
    pub(super) read_only: bool,
    lag_revisions: Option<i64>,
    diverged: bool,
    write_limit: Option<u64>,
    pub(super) summary: String,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct ViewFinding {
    /// The ID of the affected member.
    pub(super) member: Option<String>,
    pub(super) cause: String,
    pub(super) effect: String,
    pub(super) text: String,
    pub(super) advice: String,
}

/// A security warning about the reporting member.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ViewWarning {
    pub(super) cause: String,
    pub(super) text: String,
    pub(super) details: Vec<String>,
    pub(super) advice: String,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ViewMember {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) state: String,
    pub(super) disk: Option<Disk>,
    uptime: Option<f64>,
    sync: Option<f64>,
    disk_wait: Option<f64>,
    commit_wait: Option<f64>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Disk {
    pub(super) free_bytes: u64,
    total_bytes: u64,
    data_bytes: u64,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Replication {
    pub(super) role: String,
    pub(super) lag: Option<u64>,
}

impl View {
    /// Returns the name of the reporting member.
    pub(super) fn name(&self) -> Option<&str> {
        self.name_of(self.id.as_deref()?)
    }

    pub(super) fn name_of(&self, id: &str) -> Option<&str> {
        self.members
            .iter()
            .find(|member| member.id == id)
            .map(|member| member.name.as_str())
    }

    /// True if writes through the reporting member succeed, or would if the cluster were not a read-only replica.
    pub(super) fn accepts_writes(&self) -> bool {
        self.has_quorum && self.state != quorate::health::State::Failing.name()
    }

    pub(super) fn is_of_leader(&self) -> bool {
        self.id
            .as_ref()
            .and_then(|id| self.replication.get(id))
            .is_some_and(|own| own.role == "leader")
    }
}
