//! What a gate knows about its data directory, and the report that it derives from that.
//!
//! A coordinator takes the data in a `Waiting` report as final. The process therefore reports `Waiting` only if it has
//! seen its current duty while no node was running, and only with data that was read since then.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_node::managed::Directory;
use quorate_node::recovery::inspect::{self, InspectError};
use quorate_node::recovery::{Duty, Participant};
use quorate_raft::NodeId;
use quorate_wal::{DirId, Disk};

use super::node::RunningNode;
use super::{Gate, Role};
use crate::config::ClusterId;
use crate::managed::open_directory;
use crate::recovery::{Activity, Condition, Data, Fence, MemberReport, Peer, Slot};
use crate::storage::{Identity, StorageError, identity};

pub(super) struct State {
    pub(super) participant: Participant,
    pub(super) directory: Arc<Directory>,
    directory_id: DirId,
    /// The duty under which the process is known to leave its data unchanged.
    pub(super) idle_under: Option<Duty>,
    /// True if the participant has followed an instruction since the process last passed the gate.
    pub(super) was_instructed: bool,
    /// The bytes that came with the instruction for the current duty.
    pub(super) build_context: Bytes,
    /// The copies that no node uses, and the owner of the current data at the time at which they were read.
    cache: Option<(Option<Identity>, BTreeMap<Slot, Data>)>,
    observations: BTreeMap<(ClusterId, NodeId), Observation>,
}

/// What the process has learned about a copy by using it, and that reading its log would not show.
#[derive(Clone, Copy, Default)]
pub(super) struct Observation {
    /// The revision at which its node stopped.
    pub(super) revision: Option<u64>,
    /// True if a managed member has given up its ID.
    pub(super) is_retired: bool,
    /// True if a build has failed to read it.
    pub(super) is_corrupt: bool,
}

impl Gate {
    /// Reports `Busy` from now on, because the data is about to change. Returns the duty.
    pub(crate) async fn begin_transition(&self) -> Result<Duty, StorageError> {
        self.with_state(|state| {
            state.forget_data();
            state.participant.duty()
        })
        .await
    }

    /// Reports `Waiting` for as long as the duty is `duty`. Call it in every round, to notice a replaced directory.
    pub(crate) async fn note_idle(&self, duty: &Duty) -> Result<(), StorageError> {
        let duty = duty.clone();
        self.with_state(|state| state.idle_under = Some(duty)).await
    }

    /// Records that no node can run on the current data, so that no plan counts on its vote.
    pub(crate) async fn note_retired(&self) -> Result<(), StorageError> {
        self.with_state(|state| state.observe(Slot::Current, |seen| seen.is_retired = true))
            .await
    }

    /// Describes a stopped member without changing its directory. Blocks.
    pub(in crate::recovery) fn read_report(&self) -> Result<MemberReport, InspectError> {
        State::load(&self.data_dir(), Participant::read)?.report(self)
    }

    pub(super) async fn report(&self) -> Result<MemberReport, InspectError> {
        let gate = self.clone();
        self.with_state(move |state| state.report(&gate)).await?
    }
}

impl State {
    pub(super) fn open(path: &Path) -> Result<Self, StorageError> {
        Self::load(path, Participant::open)
    }

    fn load(
        path: &Path,
        open: fn(Arc<Directory>) -> Result<Participant, StorageError>,
    ) -> Result<Self, StorageError> {
        let (directory, directory_id) = open_directory(path)?;
        let directory = Arc::new(directory);
        let participant = open(Arc::clone(&directory)).map_err(|error| {
            crate::storage::examine(path)
                .err()
                .unwrap_or_else(|| error.within(&path.display().to_string()))
        })?;
        Ok(Self {
            participant,
            directory,
            directory_id,
            idle_under: None,
            was_instructed: false,
            build_context: Bytes::new(),
            cache: None,
            observations: BTreeMap::new(),
        })
    }

    pub(super) fn is_at(&self, path: &Path) -> bool {
        DirId::at(path) == Some(self.directory_id)
    }

    pub(super) fn fence(&self) -> Option<Fence> {
        let mut report = MemberReport::default();
        self.participant.describe(&mut report);
        report.fence
    }

    pub(super) fn forget_data(&mut self) {
        self.idle_under = None;
        self.cache = None;
    }

    pub(super) fn observation(&mut self, cluster: ClusterId, node: NodeId) -> &mut Observation {
        self.observations.entry((cluster, node)).or_default()
    }

    pub(super) fn observe(&mut self, slot: Slot, change: impl FnOnce(&mut Observation)) {
        if let Some(owner) = identity::owner(self.directory.subdirectory(&slot.path()).as_ref()) {
            change(self.observation(owner.cluster, owner.node));
        }
    }

    fn report(&mut self, gate: &Gate) -> Result<MemberReport, InspectError> {
        let node = gate.running_node();
        let duty = self.participant.duty();
        let mut report = gate.report_without_data(Activity::Busy);
        if let Some(node) = &node {
            self.describe_node(node, &mut report)?;
        } else if matches!(gate.0.role, Role::StandIn(_)) && !matches!(duty, Duty::Build(_)) {
            report.activity = Activity::Stopped;
            report.data = self.cached(inspect::stopped)?;
        } else if self.idle_under == Some(duty) {
            report.activity = Activity::Waiting;
            report.data = self.cached(inspect::stopped)?;
        }
        report
            .data
            .values_mut()
            .for_each(|data| self.add_observation(data));
        report.free_bytes = self.directory.disk().free().ok();
        self.participant.describe(&mut report);

        // The settings of an unmanaged member only describe the cluster at its first start.
        if !report.is_managed
            && let Some((own, members)) = report.current().and_then(|data| data.membership.as_ref())
            && members.is_member(*own)
        {
            report.peers = Peer::recorded_in(members, |member| {
                if member == *own {
                    Some(gate.0.name.clone())
                } else {
                    node.as_ref()?.name_of(member)
                }
            });
        }
        Ok(report)
    }

    fn describe_node(&mut self, node: &RunningNode, report: &mut MemberReport) -> Result<(), InspectError> {
        report.data = self.cached(inspect::set_aside)?;
        // A managed member deletes the data that it no longer needs.
        report
            .data
            .retain(|slot, _| self.directory.disk().list(&slot.path()).is_ok());

        let status = node.status();
        let mut data = inspect::running(self.directory.disk(), node.cluster, &status)?;
        data.revision = node.revision();
        report.data.insert(Slot::Current, data);
        report.diverged_lineage = node.control.upgrade().and_then(|node| node.diverged_lineage());
        // Followers and learners forget a leader that is silent for an election timeout.
        if status.leader.is_some() {
            report.activity = Activity::Serving;
            // A serving node repairs corrupt records from its peers.
            self.observation(node.cluster, status.id).is_corrupt = false;
        } else {
            report.activity = Activity::Leaderless;
        }
        self.observation(node.cluster, status.id).is_retired = false;
        Ok(())
    }

    fn cached(
        &mut self,
        read: impl FnOnce(&Arc<dyn Disk>) -> Result<BTreeMap<Slot, Data>, InspectError>,
    ) -> Result<BTreeMap<Slot, Data>, InspectError> {
        // An operator may delete or restore the data while the process waits.
        let owner = identity::owner(self.directory.disk().as_ref());
        if let Some((cached_owner, data)) = &self.cache
            && *cached_owner == owner
        {
            return Ok(data.clone());
        }
        let data = read(self.directory.disk())?;
        self.cache = Some((owner, data.clone()));
        Ok(data)
    }

    fn add_observation(&self, data: &mut Data) {
        let key = data
            .cluster()
            .zip(data.membership.as_ref().map(|(node, _)| *node));
        let Some(seen) = key.and_then(|key| self.observations.get(&key)) else {
            return;
        };
        data.revision = data.revision.or(seen.revision);
        if seen.is_corrupt {
            data.condition = Condition::Corrupt;
        } else if seen.is_retired && data.condition == Condition::Intact {
            data.condition = Condition::Retired;
        }
    }
}
