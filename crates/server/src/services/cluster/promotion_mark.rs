//! The mark of a member that was added as a learner, and whose promotion no client has asked for yet.
//!
//! etcd's clients add a learner and then promote it, and some of them, such as kubeadm, never accept the answer that
//! it is no learner any more. The mark is a field behind the member's [`MemberContext`] in the configuration. So every
//! member and every later leader has it, and earlier releases skip it.

use prost::Message;
use quorate::MemberContext;
use quorate::members::MemberInfo;

#[derive(Clone, PartialEq, Message)]
struct Mark {
    /// The number is far from those of the context's own fields.
    #[prost(bool, tag = "100")]
    is_set: bool,
}

pub(super) fn is_set(info: &MemberInfo) -> bool {
    Mark::decode(info.context.clone()).is_ok_and(|mark| mark.is_set)
}

pub(super) fn set(info: MemberInfo) -> MemberInfo {
    let mark = Mark { is_set: true }.encode_to_vec();
    let context = [&info.context[..], &mark].concat().into();
    MemberInfo { context, ..info }
}

pub(super) fn cleared(info: &MemberInfo) -> MemberInfo {
    let context = MemberContext::of(info).encode();
    MemberInfo {
        context,
        ..info.clone()
    }
}
