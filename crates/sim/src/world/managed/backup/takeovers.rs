//! Runs production's takeover of the backup location, and checks that the replaced cluster then stops (G18).

use std::time::Duration;

use quorate_archive::Takeover;
use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{FirstBackup, Successor, TakeoverFailure, TakeoverTerms};
use quorate_raft::{RoleKind, Status};

use super::ContinuousBackup;
use super::store::{lineage_of, log_number};
use crate::liveness::ServiceRule;
use crate::schedule::Time;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::{Checked, HealingMark};

/// A takeover that waits for an objection.
pub(in crate::world::managed) struct Claimed {
    takeover: Takeover,
    host: usize,
    overrules: bool,
    /// The end of the wait.
    pub(in crate::world::managed) due: Time,
}

impl ContinuousBackup {
    /// Claims the backup location of `host`.
    pub(in crate::world::managed) fn claim(
        &mut self,
        env: &mut Environment,
        host: usize,
        terms: &TakeoverTerms,
    ) -> Result<Claimed, TakeoverFailure> {
        self.store.lock().now = env.now();
        let takeover = self
            .connect_host(host, TAKEOVER)
            .claim(terms, self.rng.number())?;
        Ok(Claimed {
            due: env.now() + takeover.objection_window(),
            takeover,
            host,
            overrules: terms.overrules_held,
        })
    }

    /// Checks that no owner has objected.
    pub(in crate::world::managed) fn check_claim(
        &self,
        env: &Environment,
        claimed: &Claimed,
    ) -> Result<(), TakeoverFailure> {
        self.store.lock().now = env.now();
        Ok(claimed.takeover.check()?)
    }

    /// Completes a takeover, while the leaders' loops run between its calls.
    pub(in crate::world::managed) fn complete(
        &mut self,
        env: &mut Environment,
        (cluster, hosts): (&Cluster, &Hosts),
        claimed: &Claimed,
        (successor, revision): (Successor, u64),
    ) -> Checked<Result<(), TakeoverFailure>> {
        self.check_bucket_changes(env, cluster, hosts)?;
        let offered = self.begin_interleaving(env, cluster, hosts);
        let result = claimed.takeover.complete(successor, revision);
        super::end_interleaving(env, offered);

        let changes = self.store.lock().changes.clone();
        let closings = changes
            .iter()
            .filter(|change| change.by == TAKEOVER && log_number(&change.name).is_some());
        for closing in closings {
            let Some((owner, _)) = closing.owner else { continue };
            env.reach_healing(HealingMark::LineageTakenOver);
            let could_object = self.has_lively_leader(env, cluster, hosts, owner) && !claimed.overrules;
            let is_home = self.parts[claimed.host].location == 0;
            ServiceRule::BackupHasOwner.require(!(could_object && is_home), || {
                format!(
                    "lineage {} was taken from cluster {owner}, which has a leader",
                    lineage_of(&closing.name)
                )
            })?;
            if is_home {
                self.ledger.replaced.entry(owner).or_insert(env.now());
            }
        }
        self.check_bucket_changes(env, cluster, hosts)?;
        Ok(result.map_err(TakeoverFailure::from))
    }

    /// The takeover that the process on `host`, or its operator, has begun.
    pub(in crate::world::managed) fn claimed(&mut self, host: usize) -> &mut Option<Claimed> {
        &mut self.parts[host].claimed
    }

    /// What a recovery on `host` learns about the first backup of `cluster`.
    pub(in crate::world::managed) fn first_backup_of(
        &self,
        env: &Environment,
        host: usize,
        cluster: ClusterId,
    ) -> Option<FirstBackup> {
        self.store.lock().now = env.now();
        self.connect_host(host, TAKEOVER).first_backup_of(cluster).ok()
    }

    /// True if no takeover can succeed, because the bucket overwrites objects or its newest lineage is unreadable.
    pub(in crate::world::managed) fn is_unusable(&self) -> bool {
        let overwrites = self.store.lock().overwrites;
        overwrites || self.ledger.harmed_at.is_some()
    }

    /// Makes the bucket unreachable from `host` for a while.
    pub(in crate::world::managed) fn partition(&mut self, env: &Environment, host: usize, lasts: Duration) {
        self.store
            .lock()
            .partitioned_until
            .insert(host, env.now() + lasts);
    }

    pub(super) fn is_reachable(&self, env: &Environment, host: usize) -> bool {
        env.now() >= self.store.lock().unreachable_until(Some(host))
    }

    /// True if every call of `host` to the unharmed bucket succeeds now.
    pub(in crate::world::managed) fn is_dependable(&self, env: &Environment, host: usize) -> bool {
        self.exists() && self.is_reachable(env, host) && self.is_calm()
    }

    /// Returns the cluster that was created first.
    pub(in crate::world::managed) fn older_of(&self, one: ClusterId, other: ClusterId) -> ClusterId {
        let created = |cluster: &ClusterId| self.ledger.heirs.get(cluster).map(|heir| heir.created);
        std::cmp::min_by_key(one, other, created)
    }

    /// True if `cluster` has written to the bucket.
    pub(in crate::world::managed) fn has_lineage_of(&self, cluster: ClusterId) -> bool {
        let store = self.store.lock();
        store.locations[0]
            .owners
            .values()
            .any(|(owner, _)| *owner == cluster)
    }

    /// True if the unharmed bucket has the record of a takeover from `cluster`.
    pub(in crate::world::managed) fn shows_replacement_of(&self, cluster: ClusterId) -> bool {
        self.ledger.replaced.contains_key(&cluster) && self.ledger.harmed_at.is_none()
    }

    /// True if the node on `host` has found its replacement in the backup.
    pub(in crate::world::managed) fn has_found_replacement(&self, host: usize) -> bool {
        let running = self.parts[host].running.as_ref();
        running.is_some_and(|running| running.loops.shipping.borrow().is_replaced())
    }

    /// A leader, or a member without one, stops soon after a takeover if it can reach the bucket.
    pub(super) fn check_replaced(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        host: usize,
        status: &Status,
    ) -> Checked {
        let now = env.now();
        let must_watch = status.role == RoleKind::Leader || status.leader.is_none();
        let can_watch = must_watch && self.is_dependable(env, host) && self.parts[host].location == 0;
        let [since, last] = &mut self.part(host).watching;
        // A paused process takes no steps.
        if !can_watch || now.since(*last) > Duration::from_secs(1) {
            *since = now;
        }
        *last = now;
        let since = *since;

        let own = cluster.cluster_of(host).expect("the node runs");
        let Some(replaced_at) = self.ledger.replaced.get(&own) else {
            return Ok(());
        };
        let is_in_time = now.since(since.max(*replaced_at)) <= STOPS_WITHIN;
        ServiceRule::OneClusterIsLive.require_of(host, is_in_time, || {
            format!(
                "still runs cluster {own}, although the backup has shown its replacement since {replaced_at}"
            )
        })
    }
}

/// Stands for a cluster in the calls of a process that runs no node.
pub(super) const TAKEOVER: ClusterId = ClusterId(0);

/// The time within which one of two clusters stops, once they share a network or a backup.
pub(in crate::world::managed) const STOPS_WITHIN: Duration = Duration::from_secs(10);
