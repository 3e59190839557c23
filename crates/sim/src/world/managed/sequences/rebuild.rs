//! The operator's remedy for quorum loss outside the scenario `recovery`: a new cluster from one member's data.
//!
//! After the takeover of the backup location, the rebuild is one step here, and the other members are not told of it.
//! The scenario `recovery` runs the whole
//! procedure of `quorate recover`, with interruptions.

use std::time::Duration;

use quorate_node::managed::Directory;
use quorate_node::recovery::Source;

use super::restore::NewClusterSource;
use crate::server::Death;
use crate::world::World;
use crate::world::managed::hosts::recovery::rebuild_attempt;
use crate::world::managed::{Checked, HealingMark, machine};
use quorate_node::recovery::{Successor, TakeoverFailure, TakeoverTerms};

impl World {
    /// Rebuilds the cluster if it cannot continue, and the backup has no newer data. Returns true if it did.
    pub(super) fn rebuild_lost_cluster(&mut self) -> Checked<bool> {
        let Some(host) = self.halted_survivor() else {
            return Ok(false);
        };
        if self.has_newer_backup(host) || self.backup.needs_other_key() {
            return Ok(false);
        }
        if !self.take_over_for_rebuild(host)? {
            return Ok(false);
        }
        let node = self.cluster.node(host).expect("a survivor runs a node");
        let members = node.driver.status().configuration;
        if members.has_quorum(|member| self.checker.runs(&self.cluster, member)) {
            self.env.reach_healing(HealingMark::WitnessAhead);
        }

        self.restart(machine(host), Death::Stopped, Duration::ZERO);
        self.cluster.server(machine(host)).disk.clear_faults();
        let directory = self.cluster.directory(host);
        let is_installed = directory.clear_scratch().is_ok()
            && self.make_cluster(host, NewClusterSource::OwnData)?
            && directory.install(Directory::NEW_DATA).is_ok();
        if is_installed {
            self.env.reach_healing(HealingMark::Recovered);
        }
        self.survey(host)?;
        Ok(is_installed)
    }

    /// Takes the next step of the takeover. Returns true once the rebuild may follow.
    fn take_over_for_rebuild(&mut self, host: usize) -> Checked<bool> {
        if !self.backup.exists() {
            return Ok(true);
        }
        let Some(claimed) = self.backup.claimed(host).take() else {
            let terms = TakeoverTerms {
                covers_any_owner: true,
                ..TakeoverTerms::default()
            };
            let claimed = self.backup.claim(&mut self.env, host, &terms);
            // Operators pass `--ignore-backup` if the location will never work.
            let is_useless = claimed
                .as_ref()
                .is_err_and(|failure| *failure == TakeoverFailure::Empty || self.backup.is_unusable());
            *self.backup.claimed(host) = claimed.ok();
            return Ok(is_useless);
        };
        if self.env.now() < claimed.due {
            *self.backup.claimed(host) = Some(claimed);
            return Ok(false);
        }
        let attempt = rebuild_attempt(self.cluster.server(machine(host)).owner.1);
        let world = (&self.cluster, &self.hosts);
        let completed = self.backup.complete(
            &mut self.env,
            world,
            &claimed,
            (Successor::Recovery(attempt.nonce), 0),
        )?;
        Ok(completed.is_ok())
    }

    /// The member from which the cluster would be rebuilt, once it has logged the quorum loss.
    pub(super) fn halted_survivor(&self) -> Option<usize> {
        self.admin
            .halted_survivor(&self.env, &self.cluster, &self.hosts, &self.checker)
    }

    /// True if the backup has later entries than the running node of `host`, or a successor of its cluster.
    pub(super) fn has_newer_backup(&self, host: usize) -> bool {
        let Some(lineages) = self.backup.catalog(&self.env, host) else {
            return false;
        };
        let cluster = self.cluster.server(machine(host)).owner.0;
        let last = self.cluster.node(host).expect("the node runs").view().last;
        let is_newer = |lineage: &Source| {
            let mut logs = lineage.data.log.iter().filter(|log| log.cluster == cluster);
            let is_longer = logs.any(|log| log.last > last || log.last.index > last.index);
            is_longer || lineage.data.ancestry.replaces(cluster)
        };
        lineages.iter().any(is_newer)
    }
}
