//! The status, members and health of a node, as one value to print or to serialize.

use std::fmt;

use quorate_raft::{MemberKind, NodeId};
use serde::{Deserialize, Serialize};

use crate::health::State;
use crate::{Machine, MemberContext, Replica};

/// A cluster as one of its members sees it. It prints as a few lines of text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The id of the cluster. For a managed one, that of its settings.
    pub cluster: u64,
    /// The id of the member that has answered.
    pub node: u64,
    /// The id of the leader, if one is known.
    pub leader: Option<u64>,
    /// The version of the state machine that is in effect.
    pub version: Option<u32>,
    /// False while writes through this member fail.
    pub serves: bool,
    /// The members, in the order of their ids.
    pub members: Vec<MemberOverview>,
    /// A sentence for each trouble.
    pub findings: Vec<String>,
}

/// One member in an [`Overview`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberOverview {
    /// Its id.
    pub id: u64,
    /// Its name, which may be empty.
    pub name: String,
    /// The addresses at which its peers reach it.
    pub addresses: Vec<String>,
    /// "leader", "follower", "witness" or "learner".
    pub role: String,
    /// The [name](State::name) of its health.
    pub health: String,
    /// The last entry that it has applied, if it has reported that lately.
    pub applied: Option<u64>,
}

impl<M: Machine> Replica<M> {
    /// The status, members and health of the cluster. The call waits for nothing, and needs no leader.
    #[must_use]
    pub fn overview(&self) -> Overview {
        let (status, verdict) = (self.shared.status.borrow().clone(), self.health());
        let member = |node: NodeId| {
            let (info, health) = (status.configuration.info(node), verdict.members.get(&node));
            let MemberContext { name, addresses } = MemberContext::of(&info);
            let role = match info.kind {
                _ if status.leader == Some(node) => "leader",
                _ if !status.configuration.is_voter(node) => "learner",
                MemberKind::Full => "follower",
                MemberKind::Witness => "witness",
            };
            MemberOverview {
                id: node.0,
                name,
                addresses,
                role: role.to_owned(),
                health: health.map_or(State::Unknown, |it| it.state).name().to_owned(),
                applied: health.filter(|it| it.has_report).map(|it| it.applied_index.0),
            }
        };
        Overview {
            cluster: self.shared.cluster_alias.unwrap_or(self.shared.cluster).0,
            node: status.id.0,
            leader: status.leader.map(|leader| leader.0),
            version: self.version(),
            serves: verdict.serves(),
            members: status.configuration.members().into_iter().map(member).collect(),
            findings: verdict.findings.iter().map(ToString::to_string).collect(),
        }
    }
}

impl fmt::Display for Overview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let serves = if self.serves { "serves" } else { "does not serve" };
        write!(f, "{} {serves}", NodeId(self.node))?;
        self.version
            .iter()
            .try_for_each(|version| write!(f, "; version {version} is in effect"))?;
        for member in &self.members {
            let (id, addresses) = (NodeId(member.id), member.addresses.join(","));
            let (role, health, name) = (&member.role, &member.health, &member.name);
            let applied = member.applied.map_or("?".to_owned(), |index| index.to_string());
            let line = format!("{id}  {role:8}  {health:8}  applied {applied}  {addresses}  {name}");
            write!(f, "\n{}", line.trim_end())?;
        }
        self.findings
            .iter()
            .try_for_each(|finding| write!(f, "\n{finding}"))
    }
}
