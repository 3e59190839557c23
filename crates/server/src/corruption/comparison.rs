//! The hashes that members have published, and the results of comparing them.
//!
//! Each comparison belongs to one position in the log. Members that have applied the same commands have the
//! same state there, regardless of later writes. So different hashes for one position mean different states.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_kv::{CheckReason, MemberId, Revision, StateHash};

/// The latest comparisons. A hash for an older one is ignored.
#[derive(Debug, Default)]
pub(crate) struct Comparisons {
    recent: VecDeque<Comparison>,
    /// The hashes of this member's own state that it has not published yet.
    untold: Vec<StateHash>,
}

/// The hashes of all members for the state at one position in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// The position in the log of the command that requested the comparison.
    pub(crate) asked_at: u64,
    pub(crate) asked_by: MemberId,
    pub(crate) occasion: CheckReason,
    /// The revision of the state; `None` until the first hash arrives.
    pub(crate) revision: Option<Revision>,
    hashes: BTreeMap<MemberId, u32>,
}

/// The result of a comparison so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Agreement {
    /// All hashes are equal, but fewer than a majority have arrived.
    Open,
    /// All hashes are equal, and they are a majority.
    Alike,
    /// These members have another state than the majority.
    Differ(BTreeSet<MemberId>),
    /// There are different hashes and none has a majority. If `is_complete` is false, the missing hashes may
    /// still decide.
    Undecided { is_complete: bool },
}

impl Comparisons {
    /// Starts a comparison of the states at this position in the log.
    pub(crate) fn begin(&mut self, asked_at: u64, asked_by: MemberId, occasion: CheckReason) {
        if self.recent.len() == MOST {
            self.recent.pop_front();
        }
        self.recent.push_back(Comparison {
            asked_at,
            asked_by,
            occasion,
            revision: None,
            hashes: BTreeMap::new(),
        });
    }

    /// Records the hash that a member has published.
    pub(crate) fn add(&mut self, member: MemberId, state: StateHash) {
        let mut recent = self.recent.iter_mut();
        if let Some(comparison) = recent.find(|comparison| comparison.asked_at == state.asked_at) {
            comparison.revision.get_or_insert(state.revision);
            comparison.hashes.insert(member, state.hash);
        }
    }

    /// Queues the hash of this member's own state for publication.
    pub(crate) fn tell(&mut self, state: StateHash) {
        if self
            .recent
            .iter()
            .any(|comparison| comparison.asked_at == state.asked_at)
        {
            self.untold.push(state);
        }
    }

    /// Removes and returns the hashes that must be published.
    pub(crate) fn take_untold(&mut self) -> Vec<StateHash> {
        std::mem::take(&mut self.untold)
    }

    /// The latest comparisons in the order of the log.
    pub(crate) fn recent(&self) -> impl Iterator<Item = &Comparison> {
        self.recent.iter()
    }
}

impl Comparison {
    /// True if the member has the state of the majority of `members`; `None` while that is not known.
    pub(crate) fn is_right(&self, member: MemberId, members: &BTreeSet<MemberId>) -> Option<bool> {
        // A majority may be complete long before this member has published its hash.
        self.hashes.get(&member)?;
        match self.agreement(members) {
            Agreement::Alike => Some(true),
            Agreement::Differ(wrong) => Some(!wrong.contains(&member)),
            Agreement::Open | Agreement::Undecided { .. } => None,
        }
    }

    /// The number of these members that have published a hash.
    pub(crate) fn count(&self, members: &BTreeSet<MemberId>) -> usize {
        self.hashes
            .keys()
            .filter(|member| members.contains(member))
            .count()
    }

    /// The result of the comparison among `members`, which must all keep a state.
    pub(crate) fn agreement(&self, members: &BTreeSet<MemberId>) -> Agreement {
        let mut alike: BTreeMap<u32, BTreeSet<MemberId>> = BTreeMap::new();
        for (member, hash) in self.hashes.iter().filter(|(member, _)| members.contains(member)) {
            alike.entry(*hash).or_default().insert(*member);
        }
        let told: usize = alike.values().map(BTreeSet::len).sum();
        // A majority of all members and not of the answers, because those that are silent may differ.
        let majority = alike.values().find(|alike| alike.len() > members.len() / 2);
        match (majority, alike.len()) {
            (Some(_), 1) => Agreement::Alike,
            (None, 0 | 1) => Agreement::Open,
            (None, _) => Agreement::Undecided {
                is_complete: told == members.len(),
            },
            (Some(majority), _) => {
                let others = alike.values().filter(|alike| *alike != majority);
                Agreement::Differ(others.flatten().copied().collect())
            }
        }
    }
}

/// The number of comparisons to remember.
const MOST: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(members: impl IntoIterator<Item = u64>) -> BTreeSet<MemberId> {
        members.into_iter().map(MemberId).collect()
    }

    fn said(asked_at: u64, hash: u32) -> StateHash {
        StateHash {
            asked_at,
            revision: Revision(7),
            hash,
        }
    }

    /// The result for a cluster of this size, with the hashes of members 1, 2 and so on.
    fn agreement(members: u64, hashes: &[u32]) -> Agreement {
        let mut comparisons = Comparisons::default();
        comparisons.begin(5, MemberId(1), CheckReason::Periodic);
        for (member, hash) in (1..).zip(hashes) {
            comparisons.add(MemberId(member), said(5, *hash));
        }
        comparisons.recent[0].agreement(&ids(1..=members))
    }

    #[test]
    fn the_majority_is_right() {
        assert_eq!(agreement(3, &[7, 7, 7]), Agreement::Alike);
        assert_eq!(agreement(3, &[7, 7, 8]), Agreement::Differ(ids([3])));
        assert_eq!(agreement(5, &[8, 7, 7, 9, 7]), Agreement::Differ(ids([1, 4])));
        assert_eq!(agreement(1, &[7]), Agreement::Alike);
    }

    #[test]
    fn without_a_majority_nobody_is_named() {
        let undecided = |is_complete| Agreement::Undecided { is_complete };
        assert_eq!(agreement(2, &[7, 8]), undecided(true));
        assert_eq!(agreement(3, &[7, 8]), undecided(false));
        assert_eq!(agreement(3, &[7, 8, 9]), undecided(true));
        assert_eq!(agreement(4, &[7, 7, 8, 8]), undecided(true));
        // Two equal hashes among four members are no majority yet.
        assert_eq!(agreement(4, &[7, 7]), Agreement::Open);
        assert_eq!(agreement(3, &[]), Agreement::Open);
    }

    #[test]
    fn a_member_is_right_only_once_it_has_said_what_its_state_is() {
        let mut comparisons = Comparisons::default();
        comparisons.begin(5, MemberId(3), CheckReason::Start);
        let mut is_right = |member, hash| {
            comparisons.add(MemberId(member), said(5, hash));
            comparisons.recent[0].is_right(MemberId(3), &ids(1..=3))
        };
        assert_eq!(is_right(1, 7), None);
        assert_eq!(is_right(2, 7), None, "the others are alike");
        assert_eq!(is_right(3, 8), Some(false));
        assert_eq!(is_right(3, 7), Some(true));
    }

    #[test]
    fn who_is_no_member_any_more_does_not_count() {
        let mut comparisons = Comparisons::default();
        comparisons.begin(5, MemberId(1), CheckReason::Periodic);
        for (member, hash) in [(1, 7), (2, 7), (3, 8)] {
            comparisons.add(MemberId(member), said(5, hash));
        }
        let comparison = &comparisons.recent[0];
        assert_eq!(comparison.agreement(&ids([1, 2, 4])), Agreement::Alike);
    }

    #[test]
    fn only_what_is_remembered_is_told() {
        let mut comparisons = Comparisons::default();
        comparisons.tell(said(4, 1));
        (5..20).for_each(|asked_at| comparisons.begin(asked_at, MemberId(1), CheckReason::Start));
        comparisons.tell(said(5, 1));
        comparisons.tell(said(19, 2));
        comparisons.add(MemberId(2), said(5, 1));
        assert_eq!(comparisons.take_untold(), [said(19, 2)]);
        assert!(comparisons.take_untold().is_empty());
        assert_eq!(comparisons.recent().count(), MOST);
    }
}
