//! The agreement to bootstrap a cluster.

use super::*;

impl Joiner {
    /// Works towards an empty or a restored cluster. All wanted members are without data, and have the same list.
    pub(super) fn agree(&mut self, wanted: &Wanted, answers: &Answers) -> JoinDecision {
        let unjoined = |member| match self.state_of(member, wanted, answers)? {
            State::Unjoined(unjoined) => Some((unjoined.candidate, (member, unjoined.agreed))),
            State::Member(_) => None,
        };
        let all: BTreeMap<_, _> = wanted.members().iter().filter_map(unjoined).collect();
        let restores = self.backup == Backup::Restorable;
        // A restore gets a different cluster id, so that agreeing to it is not mistaken for agreeing to start empty.
        let offset = CLUSTER_OFFSET + u64::from(restores);
        let cluster = ClusterId(all.keys().fold(offset, |sum, node| sum.wrapping_add(node.0)));
        let agreements = || all.values().map(|(_, agreed)| *agreed);
        match &self.agreed {
            Some((assignment, list)) if assignment.cluster != cluster || *list != wanted.checksum() => {
                return JoinDecision::Withdraw;
            }
            Some((assignment, _)) if agreements().all(|agreed| agreed == Some(cluster)) => {
                let mut members = wanted.members().iter();
                return match members.find(|member| restores && member.kind == MemberKind::Full) {
                    None => JoinDecision::Bootstrap(assignment.clone()),
                    Some(first) if first.name == self.name => JoinDecision::Restore,
                    Some(first) => JoinDecision::Wait(Wait::ForRestore(first.name.clone())),
                };
            }
            // Whoever has agreed to another cluster is about to change its id.
            None if all.len() == wanted.members().len()
                && agreements().flatten().all(|agreed| agreed == cluster) =>
            {
                let described = all.iter().map(|(node, (member, _))| (*node, member.info()));
                let members = Configuration::new(all.keys().copied(), [])
                    .and_then(|members| members.with_info(described));
                let node = self.candidate;
                self.agreed = members.ok().map(|members| {
                    (
                        Assignment {
                            cluster,
                            node,
                            members,
                        },
                        wanted.checksum(),
                    )
                });
            }
            Some(_) | None => {}
        }
        JoinDecision::Wait(Wait::ForAgreement)
    }
}

/// It keeps the id of a cluster of one member apart from the id of that member.
const CLUSTER_OFFSET: u64 = 0x9e37_79b9_7f4a_7c15;
