//! Passes what the nodes do to the safety checkers, for as long as Raft's guarantees hold.
//!
//! The guarantees end permanently when a node that has lost data takes part undetected, or a second history begins.

use std::collections::BTreeSet;

use quorate_raft::{Index, MemberKind, NodeId};

use super::cluster::Cluster;
use super::corruption::Corruption;
use super::environment::Environment;
use crate::executions::{Execution, Executions};
use crate::history::{Key, Value};
use crate::invariant::{Invariant, Violation};
use crate::ports::Task;
use crate::replicated::content;
use crate::safety::Safety;
use crate::server::Life;

/// The safety checkers, and the conditions under which they apply.
pub(super) struct Oracle {
    safety: Safety,
    executions: Executions,
    /// The machines that run on a copied directory or in a test cluster. They are not members of the checked cluster.
    copies: BTreeSet<NodeId>,
    has_several_histories: bool,
    /// True once a node that has lost data takes part undetected.
    has_undetected_loss: bool,
}

impl Oracle {
    pub(super) fn new(env: &Environment, cluster: &Cluster) -> Self {
        let mut safety = Safety::new(env.profile().node.limits.clone());
        for server in cluster.servers() {
            if server.kind == MemberKind::Witness {
                safety.keeps_no_data(server.id);
            }
        }
        Self {
            safety,
            executions: Executions::default(),
            copies: BTreeSet::new(),
            has_several_histories: false,
            has_undetected_loss: false,
        }
    }

    fn is_copy(&self, machine: NodeId) -> bool {
        self.copies.contains(&machine)
    }

    /// H4: a request is executed at one index at most.
    pub(super) fn check_execution(&mut self, node: NodeId, execution: Execution) -> Result<(), Violation> {
        if !self.have_guarantees_ended() && !self.is_copy(node) {
            self.executions.ran(node, execution)?;
        }
        Ok(())
    }

    /// Checks that a task applies committed entries, in order.
    pub(super) fn check_task(
        &mut self,
        cluster: &Cluster,
        node: NodeId,
        task: &Task,
    ) -> Result<(), Violation> {
        let mut entries = task.entries.iter().peekable();
        if let Some(meta) = &task.restore {
            while let Some(entry) = entries.next_if(|entry| entry.id.index <= meta.id.index) {
                self.check_safety(cluster, node, |safety, node| safety.applying(node, entry))?;
            }
            self.check_safety(cluster, node, |safety, node| safety.restoring(node, meta.id))?;
        }
        for entry in entries {
            self.check_safety(cluster, node, |safety, node| safety.applying(node, entry))?;
        }
        Ok(())
    }

    /// True if Raft's promises have ended, because a member that has forgotten something takes part.
    pub(super) fn have_guarantees_ended(&self) -> bool {
        self.has_undetected_loss || self.has_several_histories
    }

    /// Makes a check that relies on Raft's promises, unless these have ended. It gets the id of the machine's node.
    pub(super) fn check_safety(
        &mut self,
        cluster: &Cluster,
        machine: NodeId,
        check: impl FnOnce(&mut Safety, NodeId) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        if self.have_guarantees_ended() || self.is_copy(machine) {
            return Ok(());
        }
        check(&mut self.safety, cluster.server(machine).owner.1)
    }

    pub(super) fn synced_changes(
        &mut self,
        cluster: &Cluster,
        node: NodeId,
        changes: usize,
    ) -> Result<(), Violation> {
        self.check_safety(cluster, node, |safety, node| {
            safety.synced(node, changes);
            Ok(())
        })
    }

    /// After a few of the syncs, checks what a start would find if the power failed now.
    pub(super) fn check_disk(
        &mut self,
        env: &Environment,
        cluster: &mut Cluster,
        corruption: &Corruption,
        node: NodeId,
    ) -> Result<(), Violation> {
        let profile = env.profile().node.clone();
        let server = cluster.server_mut(node);
        if server.disk_rng.below(SYNCS_PER_LOOK) != 0 || corruption.has_rotten_snapshot(node) {
            return Ok(());
        }
        let stored = cluster.server_mut(node).found_if_power_failed(&profile);
        let stored = stored.map_err(|detail| Invariant::Recovery.violation(detail))?;
        self.check_safety(cluster, node, |safety, node| safety.holds_on_disk(node, &stored))
    }

    /// True if the checks that know one history have ended.
    pub(super) fn has_several_histories(&self) -> bool {
        self.has_several_histories
    }

    /// Compares the state of a running node with that of the others at the index of its snapshot.
    pub(super) fn check_state(
        &mut self,
        cluster: &mut Cluster,
        node: NodeId,
        index: Index,
    ) -> Result<(), Violation> {
        let machine = cluster.running(node).apply.applier.machine();
        let state = machine.machine().state();
        let content = content(machine);
        self.check_safety(cluster, node, |safety, node| safety.in_state(node, index, state))?;
        self.check_safety(cluster, node, |safety, node| safety.holds(node, index, content))
    }

    pub(super) fn note_witness(&mut self, node: NodeId) {
        self.safety.keeps_no_data(node);
    }

    /// Excludes a machine from the checks.
    pub(super) fn note_copy(&mut self, machine: NodeId) {
        self.copies.insert(machine);
    }

    /// Records that managed members have created a second cluster, or that one has been given an old directory.
    pub(super) fn note_second_history(&mut self) {
        self.has_several_histories = true;
    }

    pub(super) fn note_undetected_loss(&mut self) {
        self.has_undetected_loss = true;
    }

    /// Records the commit index that a new process found on its disk.
    pub(super) fn note_restart(&mut self, node: NodeId, life: Life, committed: Index) {
        self.executions.restarted((node, life), committed);
    }

    /// H5: a local read returns a value that the key has had, and never an older one than before.
    pub(super) fn check_local_read(
        &mut self,
        node: NodeId,
        life: Life,
        key: Key,
        found: Option<Value>,
    ) -> Result<(), Violation> {
        if self.have_guarantees_ended() {
            return Ok(());
        }
        self.executions.read_locally((node, life), key, found)
    }

    pub(super) fn safety(&self) -> &Safety {
        &self.safety
    }

    pub(super) fn executions(&self) -> &Executions {
        &self.executions
    }
}

const SYNCS_PER_LOOK: u64 = 1_000;
