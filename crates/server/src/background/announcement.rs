//! Publishes a member's name, addresses and features through the log.

use std::time::Duration;

use quorate::members::Configuration;
use quorate::unanimity::full_members;
use quorate_kv::{Announcement, Caller, Command, Features, Member, MemberId, StateCheck};
use tonic::Status;

use crate::keyspace::machine::Query;
use crate::node::{Node, answer};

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

fn is_announced(node: &Node, own: &Member) -> bool {
    node.announced().features.lock().get(&own.id) == Some(&Features::OWN)
}

pub(super) const PUBLISH_AGAIN_AFTER: Duration = Duration::from_millis(500);
