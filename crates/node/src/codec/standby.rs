//! The mark that distinguishes a standby from other learners in a Raft configuration.

use prost::Message as _;
use quorate_raft::{Configuration, MemberInfo, NodeId};

/// Returns true if `node` is a standby: a member of the inactive site, which replicates but does not vote. After a
/// failover or switchover, these are the members without the `standby` keyword.
#[must_use]
pub fn is_standby(members: &Configuration, node: NodeId) -> bool {
    members.learners().contains(&node) && is_marked(&members.info(node))
}

/// Adds the mark of a standby. It has no meaning on a voter, so a promotion leaves it in place.
pub(crate) fn marked(info: MemberInfo) -> MemberInfo {
    if is_marked(&info) {
        return info;
    }
    let mark = Mark { is_set: true }.encode_to_vec();
    let context = [&info.context[..], &mark].concat().into();
    MemberInfo { context, ..info }
}

pub(crate) fn is_marked(info: &MemberInfo) -> bool {
    Mark::decode(&info.context[..]).is_ok_and(|mark| mark.is_set)
}

/// A field that is appended to the encoded [`super::MemberContext`]. Older releases ignore it, and see an ordinary learner.
#[derive(Clone, PartialEq, prost::Message)]
struct Mark {
    #[prost(bool, tag = "3")]
    is_set: bool,
}
