//! Checks that a recovery keeps the acknowledged writes that it could reach (G17).
//!
//! The state machine hashes every command that it applies, so the states of all clusters form a tree. A write is named
//! by the state after it, and a copy has the writes on the path to the state that replaying it gives. The log summaries
//! on which the planner relies are not used.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{Action, Intent, Loss, Plan, SourceId};
use quorate_raft::{EntryId, Index, NodeId};

use crate::digest::Digest;
use crate::liveness::ServiceRule;
use crate::scenario::Scenario;
use crate::world::environment::Environment;
use crate::world::managed::{Checked, HealingMark};

/// All states and acknowledged writes of a run.
#[derive(Default)]
pub(in crate::world) struct Ledger {
    parents: BTreeMap<Digest, Digest>,
    /// The state that each machine has most recently had at each index.
    applied: BTreeMap<(NodeId, Index), Digest>,
    acknowledged: BTreeMap<Digest, (ClusterId, EntryId)>,
    /// The state with which each recovered cluster has started.
    origins: BTreeMap<ClusterId, Digest>,
    /// The writes whose loss an operator has confirmed.
    given_up: BTreeSet<Digest>,
}

/// What a source really contains.
#[derive(Clone, Copy, Debug)]
pub(in crate::world::managed) struct Contents {
    pub(in crate::world::managed) cluster: ClusterId,
    pub(in crate::world::managed) last: EntryId,
    pub(in crate::world::managed) committed: Index,
    /// The state after all entries. A witness has none.
    pub(in crate::world::managed) state: Option<Digest>,
}

pub(in crate::world::managed) type Sources = BTreeMap<SourceId, Contents>;

impl Ledger {
    pub(in crate::world) fn note_applied(
        &mut self,
        env: &Environment,
        machine: NodeId,
        index: Index,
        states: [Digest; 2],
    ) {
        if env.scenario() == Scenario::Recovery {
            self.note_transition(states);
            self.applied.insert((machine, index), states[1]);
        }
    }

    pub(super) fn note_transition(&mut self, [before, after]: [Digest; 2]) {
        self.parents.insert(after, before);
    }

    pub(super) fn note_acknowledged(&mut self, machine: NodeId, cluster: ClusterId, entry: EntryId) {
        if let Some(state) = self.applied.get(&(machine, entry.index)) {
            self.acknowledged.insert(*state, (cluster, entry));
        }
    }

    pub(in crate::world::managed) fn note_origin(&mut self, cluster: ClusterId, state: Digest) {
        self.origins.insert(cluster, state);
    }

    /// Stops tracking the writes of clusters in which old copies have overwritten committed entries. An entry ID no
    /// longer identifies a write there, so no planner could compare their logs.
    pub(in crate::world::managed) fn forget_writes_of(&mut self, has_diverged: impl Fn(ClusterId) -> bool) {
        self.acknowledged
            .retain(|_, (cluster, _)| !has_diverged(*cluster));
    }

    /// Checks a plan that has become final, against the sources that its survey has reached.
    pub(in crate::world::managed) fn check_plan(
        &mut self,
        env: &mut Environment,
        plan: &Plan,
        sources: &Sources,
    ) -> Checked {
        let Some(rebuild) = plan.rebuild() else {
            return self.check_continuation(plan, sources);
        };
        let chosen = sources
            .get(&rebuild.source.id)
            .filter(|chosen| chosen.state.is_some());
        let Some(chosen) = chosen else {
            return RULE.require(false, || {
                format!("the plan uses {}, which has no state", rebuild.source.id)
            });
        };
        let kept = self.writes_in(chosen.state);

        for (id, source) in sources {
            let listed = listed_loss(plan, id);
            for write in &self.writes_in(source.state) - &kept {
                let (_, entry) = self.acknowledged[&write];
                let is_same_cluster = source.cluster == chosen.cluster;
                let is_requested = if let Intent::Keep(SourceId::Member(..)) = plan.intent {
                    !is_same_cluster
                } else {
                    plan.intent != Intent::Repair
                };
                // Paper, figure 8: an entry of a later term beats one that no reachable source knows to be committed.
                let is_known_committed = sources
                    .values()
                    .any(|other| other.cluster == chosen.cluster && other.committed >= entry.index);
                let is_undecidable = matches!(listed, Some(Loss::Conflicting(_)))
                    && chosen.last.term > source.last.term
                    && !is_known_committed;
                let was_given_up = !is_same_cluster && self.given_up.contains(&write);
                RULE.require(
                    (is_requested && listed.is_some()) || is_undecidable || was_given_up,
                    || format!("the acknowledged write {entry} in {id} is lost by {plan:?}"),
                )?;
            }
            if source.state.is_some() && !kept.is_subset(&self.writes_in(source.state)) {
                env.reach_healing(if matches!(id, SourceId::Backup(_)) {
                    HealingMark::OlderBackupSkipped
                } else {
                    HealingMark::LaggingMemberSkipped
                });
            }
        }

        for (id, source) in sources {
            if plan.intent.is_point_in_time() {
                self.give_up(source, &BTreeSet::new());
            } else if listed_loss(plan, id).is_some() {
                self.give_up(source, &kept);
            }
        }
        Ok(())
    }

    /// Checks that `state`, which the only remaining cluster has reached, has all writes of that cluster up to `applied`.
    pub(in crate::world::managed) fn check_final_state(
        &self,
        cluster: ClusterId,
        applied: Index,
        state: Digest,
    ) -> Checked {
        let kept = self.writes_in(Some(state));
        for (write, (owner, entry)) in &self.acknowledged {
            let is_expected = *owner == cluster && entry.index <= applied;
            ServiceRule::WritesAreKept.require(!is_expected || kept.contains(write), || {
                format!("cluster {cluster} has lost its acknowledged write {entry}")
            })?;
        }
        Ok(())
    }

    /// A member of another cluster may leave writes behind only if the operator has chosen that.
    fn check_continuation(&mut self, plan: &Plan, sources: &Sources) -> Checked {
        let Action::Continue(cluster) = plan.action else {
            return Ok(());
        };
        let continuing = sources.values().filter(|source| source.cluster == cluster);
        let states = Vec::from_iter(continuing.filter_map(|source| source.state));
        let kept = BTreeSet::from_iter(states.iter().flat_map(|state| self.writes_in(Some(*state))));
        let left_behind = sources.iter().filter(|(id, source)| {
            let is_rejoining = matches!(id, SourceId::Member(name, _) if plan.rejoining.contains(name));
            is_rejoining && source.cluster != cluster
        });
        for (id, source) in left_behind.clone() {
            if matches!(plan.intent, Intent::Keep(_)) && listed_loss(plan, id).is_some() {
                self.give_up(source, &kept);
            }
        }
        for (id, source) in left_behind {
            let lost = &self.writes_in(source.state) - &kept;
            // If only a witness of the cluster was reached, the sources do not show what the cluster has.
            RULE.require(states.is_empty() || lost.is_subset(&self.given_up), || {
                format!("acknowledged writes in {id} are lost by {plan:?}")
            })?;
        }
        Ok(())
    }

    /// A witness stands for the writes whose entries it has, and for those with which its cluster has started.
    fn give_up(&mut self, source: &Contents, kept: &BTreeSet<Digest>) {
        let origin = self.origins.get(&source.cluster).copied();
        let mut writes = self.writes_in(source.state.or(origin));
        for (write, (cluster, entry)) in &self.acknowledged {
            if source.state.is_none() && *cluster == source.cluster && *entry <= source.last {
                writes.extend(self.writes_in(Some(*write)));
            }
        }
        self.given_up.extend(&writes - kept);
    }

    fn writes_in(&self, state: Option<Digest>) -> BTreeSet<Digest> {
        let path = std::iter::successors(state, |state| self.parents.get(state).copied());
        path.filter(|state| self.acknowledged.contains_key(state))
            .collect()
    }
}

fn listed_loss<'a>(plan: &'a Plan, source: &SourceId) -> Option<&'a Loss> {
    plan.losses.iter().find(|loss| {
        matches!(loss, Loss::Newer(id, _) | Loss::Conflicting(id) | Loss::OtherHistory(id) | Loss::Unknown(id) if id == source)
    })
}

const RULE: ServiceRule = ServiceRule::RecoveryKeepsWrites;
