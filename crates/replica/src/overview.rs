//! The status, members and health of a node, as one value to print or to serialize.

use std::fmt;

use quorate_raft::{MemberKind, NodeId, Status};
use serde::{Deserialize, Serialize};

use crate::health::State;
use crate::managed::is_standby;
use crate::{Machine, MemberContext, Replica};

/// A summary of cluster status, membership and health, as reported by one member. The `Display`
/// implementation prints a short multi-line report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The cluster ID. For a managed cluster, this is the configured ID rather than the random ID generated
    /// at bootstrap.
    pub cluster: u64,
    /// The ID of the reporting member.
    pub node: u64,
    /// The ID of the current leader, if known.
    pub leader: Option<u64>,
    /// The state machine version that is active in the cluster.
    pub version: Option<u32>,
    /// Whether the reporting member can serve writes.
    pub serves: bool,
    /// The cluster members, sorted by ID.
    pub members: Vec<MemberOverview>,
    /// A human-readable description of each detected health problem.
    pub findings: Vec<String>,
}

/// The status of one member in an [`Overview`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberOverview {
    /// The member ID.
    pub id: u64,
    /// The member name, which may be empty.
    pub name: String,
    /// The member's peer addresses.
    pub addresses: Vec<String>,
    /// The member's role: `"leader"`, `"follower"`, `"witness"`, `"standby"` or `"learner"`.
    pub role: String,
    /// The [name](State::name) of the member's health status.
    pub health: String,
    /// The member's applied index, or `None` if the member has not sent a recent health report.
    pub applied: Option<u64>,
}

impl<M: Machine> Replica<M> {
    /// Returns a summary of cluster status, membership and health. This method does not block and works
    /// without a leader.
    #[must_use]
    pub fn overview(&self) -> Overview {
        let status = self.shared.status.borrow().clone();
        let verdict = self.health();
        let member = |node: NodeId| {
            let info = status.configuration.info(node);
            let health = verdict.members.get(&node);
            let MemberContext { name, addresses } = MemberContext::of(&info);
            MemberOverview {
                id: node.0,
                name,
                addresses,
                role: role(&status, node).to_owned(),
                health: health.map_or(State::Unknown, |it| it.state).name().to_owned(),
                applied: health.filter(|it| it.has_report).map(|it| it.applied_index.0),
            }
        };
        let label = |node: NodeId| match MemberContext::of(&status.configuration.info(node)).name {
            name if name.is_empty() => node.to_string(),
            name => format!("member {name:?}"),
        };
        Overview {
            cluster: self.shared.cluster_alias.unwrap_or(self.shared.cluster).0,
            node: status.id.0,
            leader: status.leader.map(|leader| leader.0),
            version: self.version(),
            serves: verdict.serves(),
            members: status.configuration.members().into_iter().map(member).collect(),
            findings: verdict
                .findings
                .iter()
                .map(|finding| finding.describe(label))
                .collect(),
        }
    }
}

/// Returns the name of a member's role.
pub(crate) fn role(status: &Status, node: NodeId) -> &'static str {
    let members = &status.configuration;
    match members.kind(node) {
        _ if status.leader == Some(node) => "leader",
        _ if is_standby(members, node) => "standby",
        _ if !members.is_voter(node) => "learner",
        MemberKind::Full => "follower",
        MemberKind::Witness => "witness",
    }
}

impl fmt::Display for Overview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let serves = if self.serves {
            "can serve writes"
        } else {
            "cannot serve writes"
        };
        write!(f, "{} {serves}", NodeId(self.node))?;
        if let Some(version) = self.version {
            write!(f, "; state machine version {version} is active")?;
        }
        for member in &self.members {
            let id = NodeId(member.id);
            let addresses = member.addresses.join(",");
            let role = &member.role;
            let health = &member.health;
            let name = &member.name;
            let applied = member.applied.map_or("?".to_owned(), |index| index.to_string());
            let line = format!("{id}  {role:8}  {health:8}  applied {applied}  {addresses}  {name}");
            write!(f, "\n{}", line.trim_end())?;
        }
        for finding in &self.findings {
            write!(f, "\n{finding}")?;
        }
        Ok(())
    }
}
