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
use crate::exemption::Exemption;
use crate::liveness::ServiceRule;
use crate::marks::Marks;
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
    /// The writes whose loss an operator has confirmed, or that an earlier plan has lost because of a rollback.
    given_up: BTreeSet<Digest>,
    /// The writes that the source of some plan had.
    recovered: BTreeSet<Digest>,
    /// The clusters whose backup location a recovery has taken over.
    replaced: BTreeSet<ClusterId>,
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

/// Tells whether old copies have rolled back an entry of a cluster, or have given it a rival at its index.
type IsAffected<'a> = &'a dyn Fn(ClusterId, EntryId) -> bool;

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

    pub(in crate::world::managed) fn note_replaced(&mut self, clusters: impl Iterator<Item = ClusterId>) {
        self.replaced.extend(clusters);
    }

    /// Checks a plan that has become final, against the sources that its survey has reached.
    pub(in crate::world::managed) fn check_plan(
        &mut self,
        env: &mut Environment,
        plan: &Plan,
        sources: &Sources,
        is_affected: IsAffected<'_>,
    ) -> Checked {
        let Some(rebuild) = plan.rebuild() else {
            return self.check_continuation(env, plan, sources, is_affected);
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
                // An overruled cluster uploads writes until the takeover wins, after the plan was made.
                let was_overruled = !is_same_cluster
                    && matches!(id, SourceId::Backup(_))
                    && self.replaced.contains(&source.cluster)
                    && !self.recovered.contains(&write);
                if (is_requested && listed.is_some()) || was_given_up || was_overruled {
                    continue;
                }
                if is_undecidable {
                    env.exempt(Exemption::UndecidableConflict);
                    continue;
                }
                RULE.require(self.is_lost_to_rollback(write, chosen, is_affected), || {
                    format!("the acknowledged write {entry} in {id} is lost by {plan:?}")
                })?;
                env.exempt(Exemption::RolledBackSource);
                self.given_up.insert(write);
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
        self.recovered.extend(kept);
        Ok(())
    }

    /// Checks that the leader of the only remaining cluster has all writes of that cluster up to its commit index.
    pub(in crate::world::managed) fn check_final_state(
        &self,
        marks: &mut Marks,
        leader: &Contents,
        is_affected: IsAffected<'_>,
    ) -> Checked {
        let kept = self.writes_in(leader.state);
        for (write, (cluster, entry)) in &self.acknowledged {
            let is_expected = *cluster == leader.cluster && entry.index <= leader.committed;
            if is_expected && !kept.contains(write) {
                let is_exempt = self.is_lost_to_rollback(*write, leader, is_affected);
                ServiceRule::WritesAreKept.require(is_exempt, || {
                    format!("cluster {cluster} has lost its acknowledged write {entry}")
                })?;
                marks.exempt(Exemption::RolledBackWrite);
            }
        }
        Ok(())
    }

    /// True if `write` and `survivor` are on different sides of a fork that old copies have caused. Terms and indexes
    /// do not order such logs, so no planner could compare them.
    fn is_lost_to_rollback(&self, write: Digest, survivor: &Contents, is_affected: IsAffected<'_>) -> bool {
        let (owner, _) = self.acknowledged[&write];
        let on_one_side = &self.writes_in(Some(write)) ^ &self.writes_in(survivor.state);
        let entries = on_one_side.iter().map(|write| self.acknowledged[write]);
        // The survivor's side may consist of entries that no client was told of.
        entries
            .chain([(survivor.cluster, survivor.last)])
            .any(|(cluster, entry)| cluster == owner && is_affected(cluster, entry))
    }

    /// A member of another cluster may leave writes behind only if the operator has chosen that.
    fn check_continuation(
        &mut self,
        env: &mut Environment,
        plan: &Plan,
        sources: &Sources,
        is_affected: IsAffected<'_>,
    ) -> Checked {
        let Action::Continue(cluster) = plan.action else {
            return Ok(());
        };
        let continuing = sources.values().filter(|source| source.cluster == cluster);
        let survivors = Vec::from_iter(continuing.filter(|source| source.state.is_some()));
        let kept = BTreeSet::from_iter(survivors.iter().flat_map(|source| self.writes_in(source.state)));
        let left_behind = sources.iter().filter(|(id, source)| {
            let is_rejoining = matches!(id, SourceId::Member(name, _) if plan.rejoining.contains(name));
            is_rejoining && source.cluster != cluster
        });
        for (id, source) in left_behind.clone() {
            if matches!(plan.intent, Intent::Keep(_)) && listed_loss(plan, id).is_some() {
                self.give_up(source, &kept);
            }
        }
        // If only a witness of the cluster was reached, the sources do not show what the cluster has.
        let Some(survivor) = survivors.first() else {
            return Ok(());
        };
        for (id, source) in left_behind {
            let lost = &self.writes_in(source.state) - &kept;
            for write in lost.difference(&self.given_up) {
                RULE.require(self.is_lost_to_rollback(*write, survivor, is_affected), || {
                    format!("acknowledged writes in {id} are lost by {plan:?}")
                })?;
                env.exempt(Exemption::RolledBackSource);
            }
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

#[cfg(test)]
mod tests {
    use quorate_raft::Term;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(1);

    /// Acknowledges a write that follows `before`, and returns the contents of a member that has applied it.
    fn write(ledger: &mut Ledger, before: Option<&Contents>, term: u64, index: u64) -> Contents {
        let last = EntryId {
            term: Term(term),
            index: Index(index),
        };
        let before = before.and_then(|before| before.state).unwrap_or(Digest::EMPTY);
        let after = before.number(term).number(index);
        ledger.note_transition([before, after]);
        ledger.acknowledged.insert(after, (CLUSTER, last));
        Contents {
            cluster: CLUSTER,
            last,
            committed: last.index,
            state: Some(after),
        }
    }

    /// Old copies have replaced the write at index 2. Returns the state after the write that follows its rival.
    fn diverge(ledger: &mut Ledger) -> Contents {
        let common = write(ledger, None, 1, 1);
        write(ledger, Some(&common), 1, 2);
        let rival = write(ledger, Some(&common), 2, 2);
        write(ledger, Some(&rival), 2, 3)
    }

    fn is_affected(_: ClusterId, entry: EntryId) -> bool {
        entry.index == Index(2)
    }

    #[test]
    fn rolled_back_write_is_exempt_and_counted() {
        let mut ledger = Ledger::default();
        let leader = diverge(&mut ledger);
        let mut marks = Marks::new();
        assert_eq!(
            ledger.check_final_state(&mut marks, &leader, &is_affected),
            Ok(())
        );
        assert_eq!(marks.exemptions().map(|(_, count)| count).sum::<u64>(), 1);
    }

    #[test]
    fn later_write_of_a_diverged_cluster_must_be_kept() {
        let mut ledger = Ledger::default();
        let before = diverge(&mut ledger);
        write(&mut ledger, Some(&before), 2, 4);
        let leader = write(&mut ledger, Some(&before), 3, 5);
        let checked = ledger.check_final_state(&mut Marks::new(), &leader, &is_affected);
        assert!(
            checked
                .unwrap_err()
                .detail
                .contains("has lost its acknowledged write")
        );
    }

    #[test]
    fn lagging_source_on_the_same_side_of_a_fork_is_not_exempt() {
        let mut ledger = Ledger::default();
        let lagging = diverge(&mut ledger);
        let newer = write(&mut ledger, Some(&lagging), 2, 4);
        assert!(!ledger.is_lost_to_rollback(newer.state.unwrap(), &lagging, &is_affected));
    }
}
