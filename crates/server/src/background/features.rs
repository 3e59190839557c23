//! Cluster features: kinds of commands that may be proposed only if every member understands them.
//!
//! A member stops if it finds an unknown command in the log, because it cannot know the effect on the other
//! members. A release that adds a command must therefore not propose it until all members have that release
//! or a later one. Each member announces the features that it understands ([`Feature`]), and
//! [`Node::members_without`] must be empty before a new kind of command is proposed.
//!
//! - It lists members that have never been started, or have announced nothing, as those of release 0.1.0 do.
//! - A member restarted with an earlier release announces that release, which puts it on the list again. Such a
//!   member must still apply the earlier entries of its log, so downgrade it only after a snapshot by the
//!   newer release.
//! - Witnesses apply no commands and are not counted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate::unanimity::full_members;
use quorate::{Configuration, NodeId};
use quorate_kv::{Announcement, Caller, Command, Feature, Features, Member, MemberId, StateCheck};
use tonic::Status;

use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::{CLUSTER_VERSION, OLDEST_CLUSTER_VERSION};

impl Node {
    /// The members that apply commands and do not understand `feature`, each with the reason, for the log.
    pub(crate) fn members_without(&self, feature: Feature) -> Vec<String> {
        let features = self.announced().features.borrow();
        let members = appliers(&self.raft().configuration).filter_map(|member| {
            let reason = match features.get(&member) {
                Some(known) if known.has(feature) => return None,
                Some(_) => "runs an older release without this feature",
                None => "not started yet",
            };
            Some(format!("\"{}\" ({reason})", self.name_of(NodeId(member.0))))
        });
        members.collect()
    }

    /// The members that have announced a release without `feature`.
    pub(crate) fn started_members_without(&self, feature: Feature) -> Vec<NodeId> {
        let features = self.announced().features.borrow();
        appliers(&self.raft().configuration)
            .filter(|member| features.get(member).is_some_and(|known| !known.has(feature)))
            .map(|member| NodeId(member.0))
            .collect()
    }

    /// The etcd version of the whole cluster: the lowest among the members that have been started.
    pub(crate) fn cluster_version(&self) -> &'static str {
        let features = self.announced().features.borrow();
        let mut started = appliers(&self.raft().configuration).filter_map(|member| features.get(&member));
        // Members of release 0.1.0 publish themselves without any feature.
        match started.any(|known| !known.has(Feature::StateHash)) {
            true => OLDEST_CLUSTER_VERSION,
            false => CLUSTER_VERSION,
        }
    }
}

/// A version without its patch number.
pub(crate) fn minor(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _patch)| minor)
}

/// The members that apply commands, which is all but the witnesses.
pub(crate) fn appliers(members: &Configuration) -> impl Iterator<Item = MemberId> + use<> {
    full_members(members).into_iter().map(|node| MemberId(node.0))
}

/// Publishes the member's entry and its features through the log, unless the keyspace already has both.
pub(crate) async fn publish(node: &Node, own: &Member) -> Result<(), Status> {
    let members = answer!(node.read(Query::Members).await?, Members);
    // The read was linearizable, so all entries from before the start are applied.
    node.announced().set_current();
    match members.contains(own) && is_announced(node, own) {
        true => Ok(()),
        false => announce(node, own, None).await,
    }
}

/// Publishes the member's entry, its features and, for a comparison of states, a remark.
pub(crate) async fn announce(
    node: &Node,
    own: &Member,
    state_check: Option<StateCheck>,
) -> Result<(), Status> {
    let announcement = Announcement {
        member: own.clone(),
        features: Features::OWN,
        state_check,
    };
    let announcement = Command::Announce(announcement);
    node.propose(Caller::Member, announcement).await.map(drop)
}

/// Publishes this member again whenever the cluster has forgotten its features, for example after a snapshot
/// from a member of release 0.1.0. Ends when the server stops.
pub(crate) async fn keep_published(node: Arc<Node>, own: Member) {
    let mut features = node.announced().features.subscribe();
    let is_published = |known: &BTreeMap<MemberId, Features>| known.get(&own.id) == Some(&Features::OWN);
    // `readiness` publishes the member first. This task only repairs what is lost after that.
    while features.wait_for(is_published).await.is_ok() {
        if features.wait_for(|known| !is_published(known)).await.is_err() {
            return;
        }
        while let Err(status) = publish(&node, &own).await {
            tracing::debug!(%status, "failed to republish member attributes to the cluster; retrying");
            tokio::time::sleep(PUBLISH_AGAIN_AFTER).await;
        }
    }
}

fn is_announced(node: &Node, own: &Member) -> bool {
    node.announced().features.borrow().get(&own.id) == Some(&Features::OWN)
}

pub(super) const PUBLISH_AGAIN_AFTER: Duration = Duration::from_millis(500);
