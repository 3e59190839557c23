//! Ends the faults, waits for the cluster to converge, and audits its storage.

use std::collections::BTreeSet;
use std::error::Error;

use quorate_raft::{NodeId, Precondition, Stage};

use crate::invariant::{Invariant, Violation};
use crate::world::convergence::{schedule_look, unsettled_reason, unsettled_reason_of};
use crate::world::keyspace::storage::{finish_maintenance, read_back};
use crate::world::transfers::Transfers;
use crate::world::{Wiring, World};

impl World {
    /// Ends every fault. From now on clients begin nothing new.
    pub(in crate::world) fn heal(&mut self) -> Result<(), Violation> {
        self.env.end_faults();
        self.convergence.begin_healing(&self.env);
        if self.env.is_managed() {
            self.undo_mistakes()?;
        } else {
            self.clients.finish_up();
            schedule_look(&mut self.env);
        }
        if self.env.wiring() == Wiring::EndlessFaults {
            self.cluster.network_mut().break_down();
            return Ok(());
        }
        self.cluster.network_mut().heal();
        let now = self.env.now();
        for node in self.cluster.remaining_nodes() {
            self.cluster.end_server_faults(node, now);
            self.start(node)?;
        }
        Ok(())
    }

    /// Checks if the cluster has come to rest, and goes on to the next phase if so.
    pub(in crate::world) fn look(&mut self) -> Result<(), Violation> {
        schedule_look(&mut self.env);
        if self.oracle.have_guarantees_ended() && self.amnesia.needs_operator(&self.cluster) {
            // The cluster need not come to rest: which of the differing logs is right is for an operator to
            // decide.
            self.convergence.finish();
            return Ok(());
        }
        let unsettled_reason = self
            .settle_members()?
            .or_else(|| unsettled_reason(&self.cluster, &self.clients, &self.probes, &self.filler));
        match self.convergence.advance(
            &mut self.env,
            &self.cluster,
            &self.oracle,
            &mut self.clients,
            unsettled_reason,
        )? {
            Some(members) => self.audit_keyspaces(members),
            None => Ok(()),
        }
    }

    /// The reason why the members are not settled: a change under way, or a lost member. An operator removes the
    /// lost ones, but only once the others have come to rest without help.
    fn settle_members(&mut self) -> Result<Option<String>, Violation> {
        let Some(leader) = self.cluster.leader() else {
            return Ok(None);
        };
        let members = leader.configuration;
        let is_lost = |node: &NodeId| self.cluster.server(*node).is_lost;
        let (lost, left): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            members.members().into_iter().partition(is_lost);
        if !lost.is_empty()
            && let Some(unsettled_reason) = unsettled_reason_of(&self.cluster, &left)
        {
            return Ok(Some(unsettled_reason));
        }
        if let Some(target) = self
            .operator
            .plan_removal(&self.env, &self.clients, &members, &lost)
        {
            self.reconfigure(leader.id, target, Precondition::Any)?;
        }
        let is_settled = matches!(members.stage(), Stage::Settled) && lost.is_empty();
        if is_settled {
            return Ok(None);
        }
        Ok(Some(format!(
            "a membership change is still pending (configuration: {members}; permanently lost members: \
             {lost:?})"
        )))
    }

    /// Checks the members of a cluster that is at rest. Damage excuses nothing any more.
    pub(in crate::world) fn audit_keyspaces(&mut self, members: BTreeSet<NodeId>) -> Result<(), Violation> {
        if !self.env.has_keyspace() {
            return Ok(());
        }
        self.transfers = Transfers::default();
        let mut first = None;
        for node in members {
            let life = self.cluster.server(node).life;
            self.cluster.server_mut(node).disk.clear_faults();
            self.cluster.prepare_keyspace(&self.env, node);
            self.finish_saving(node)?;
            let Some(versions) = self
                .keyspace
                .drain(&mut self.env, &mut self.cluster, node, life)?
            else {
                continue;
            };
            // The files come first: the scrub must find damage without the help of reads.
            self.audit_files(node, versions)?;
            self.keyspace
                .audit_member(&mut self.env, &mut self.cluster, node, &mut first)?;
            self.corruption.check_undamaged(&mut self.cluster, node)?;
        }
        Ok(())
    }

    /// Lets the background work come to its end. Then a snapshot must survive a power failure with all its records and
    /// without help, and the directory must hold no other segments.
    fn audit_files(&mut self, node: NodeId, versions: usize) -> Result<(), Violation> {
        let failed = |error: Box<dyn Error>| {
            Invariant::RecordsReadable.violation(format!("the final storage check failed on {node}: {error}"))
        };
        let records = self.cluster.records_of(node).expect("a keyspace has records");
        let abandoned = self.cluster.running(node).receiver.lock().abandon();
        abandoned.map_err(|error| failed(error.into()))?;
        // The first snapshot finishes the last segment, and the second one lists what was rewritten.
        self.save_now(node)?;
        finish_maintenance(&self.corruption, node, &records).map_err(failed)?;
        self.save_now(node)?;
        let (usage, files) = read_back(&mut self.cluster, node, &records).map_err(failed)?;
        Invariant::Reclaimed.require(
            (usage.live_records, usage.segments) == (versions, files.len()),
            || {
                format!(
                    "the snapshot on {node} should reference exactly {versions} live key versions and every \
                     segment file on disk, but the counts differ (snapshot usage: {usage:?}; segment files \
                     on disk: {files:?})"
                )
            },
        )
    }
}
