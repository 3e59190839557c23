//! Checks that no recovery lets clients see a revision twice (G23).
//!
//! The registers have no revisions, so an entry's revision is its index plus the first revision of its cluster. A build
//! raises the revision as the server does. The production code under test decides from which revision it starts, and
//! whether a cluster may continue without a build.

use std::collections::BTreeMap;

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{Action, Intent, Plan, SourceId};
use quorate_node::storage::ancestry::Attempt;
use quorate_raft::Index;

use super::ledger::{Contents, Sources};
use crate::liveness::ServiceRule;
use crate::world::managed::Checked;

/// The revisions of all clusters of a run.
#[derive(Default)]
pub(in crate::world::managed) struct Revisions {
    /// The first revision of each recovered cluster.
    first: BTreeMap<ClusterId, u64>,
    /// The highest index that each cluster has acknowledged to a client.
    acknowledged: BTreeMap<ClusterId, Index>,
    /// For each attempt with a final plan, the highest revision that clients of the surveyed clusters have seen.
    seen: BTreeMap<Attempt, u64>,
}

impl Revisions {
    pub(in crate::world::managed) fn at(&self, cluster: ClusterId, index: Index) -> u64 {
        self.first.get(&cluster).copied().unwrap_or(0) + index.0
    }

    pub(super) fn note_acknowledged(&mut self, cluster: ClusterId, index: Index) {
        let highest = self.acknowledged.entry(cluster).or_default();
        *highest = index.max(*highest);
    }

    /// Returns the first revision of `cluster`, which is built from `source` for a plan with this `highest_revision`.
    pub(in crate::world::managed) fn bump(
        &mut self,
        cluster: ClusterId,
        source: &Contents,
        highest_revision: u64,
    ) -> u64 {
        let first = self.at(source.cluster, source.last.index).max(highest_revision) + BUMP;
        self.first.insert(cluster, first);
        first
    }

    /// Checks a plan that has become final, against the sources that its survey has reached.
    pub(in crate::world::managed) fn check_plan(
        &mut self,
        attempt: Attempt,
        plan: &Plan,
        sources: &Sources,
    ) -> Checked {
        // A member that has received nothing yet cannot know the revisions of its cluster.
        let with_entries = sources.values().filter(|source| source.last.index > Index::ZERO);
        let seen = with_entries.filter_map(|source| self.seen_up_to(source.cluster, Index(u64::MAX)));
        self.seen.insert(attempt, seen.max().unwrap_or(0));

        let (Intent::Keep(_), Action::Continue(kept)) = (&plan.intent, &plan.action) else {
            return Ok(());
        };
        let continuing = sources.values().filter(|source| source.cluster == *kept);
        let Some(reached) = continuing.map(|source| self.at(*kept, source.last.index)).max() else {
            return Ok(());
        };
        for (id, source) in sources {
            let is_rejoining = matches!(id, SourceId::Member(name, _) if plan.rejoining.contains(name));
            let seen = self.seen_up_to(source.cluster, source.committed);
            RULE.require(!is_rejoining || source.cluster == *kept || seen <= Some(reached), || {
                format!("cluster {kept} continues at revision {reached}, but clients of {id} have seen {seen:?}")
            })?;
        }
        Ok(())
    }

    /// Checks the cluster that `attempt` has installed.
    pub(in crate::world::managed) fn check_installed(
        &self,
        attempt: Attempt,
        first_revision: u64,
    ) -> Checked {
        let seen = self.seen[&attempt];
        RULE.require(first_revision > seen, || {
            format!("a recovered cluster starts at revision {first_revision}, but clients have seen revision {seen}")
        })
    }

    /// Returns the highest revision that clients of `cluster` have seen among the entries up to `limit`.
    fn seen_up_to(&self, cluster: ClusterId, limit: Index) -> Option<u64> {
        let index = self.acknowledged.get(&cluster)?;
        Some(self.at(cluster, limit.min(*index)))
    }
}

const RULE: ServiceRule = ServiceRule::RevisionsOnlyGrow;
/// More than the entries of any run.
const BUMP: u64 = 1_000_000;
