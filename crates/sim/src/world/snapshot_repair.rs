//! The replacement of a rotten snapshot before a node starts.

use std::sync::Arc;

use quorate_node::sessions::Sessions;
use quorate_node::storage::{SnapshotRepair, Snapshots, StorageError};
use quorate_raft::{Index, NodeId};

use super::{ScheduledEvent, World};
use crate::invariant::Violation;
use crate::keyspace::draw_budget;
use crate::marks::Mark;
use crate::registers::{MachineFlaw, Registers};
use crate::replicated::Replicated;
use crate::server::NotStarted;

impl World {
    /// Replaces a node's newest snapshot if it is damaged. Returns false if the node cannot start this time.
    pub(super) fn repair_snapshot(&mut self, node: NodeId) -> Result<bool, Violation> {
        let snapshots = Snapshots::of(Arc::new(self.servers[&node].disk.clone()));
        if !self.has_rotten_snapshot(node) || snapshots.check_newest().is_ok() {
            return Ok(true);
        }
        match self
            .replace_snapshot(node)
            .map_err(|error| self.servers[&node].not_started(error))
        {
            Ok(true) => {
                self.marks.reach(Mark::SnapshotRepaired);
                return Ok(true);
            }
            Ok(false) => {
                self.note(|| format!("{node} gets no other snapshot"));
                self.schedule
                    .after(self.profile.strike_lasts, ScheduledEvent::Restart(node));
            }
            Err(NotStarted::DiskFailed(error)) => self.stop_failed(node, &error)?,
            Err(NotStarted::Refused(detail)) => self.refused_to_start(node, detail)?,
        }
        Ok(false)
    }

    fn replace_snapshot(&mut self, node: NodeId) -> Result<bool, StorageError> {
        let profile = self.profile.node.clone();
        let server = self.server(node);
        let repair = SnapshotRepair::begin(Arc::new(server.disk.clone()), server.storage_options(&profile))?;
        if repair.finish()?.is_some() {
            return Ok(true);
        }
        repair.open_segments(&Replicated {
            sessions: Sessions::new(Registers::new(MachineFlaw::None), profile.sessions),
            keyspace: self.new_keyspace(node),
        })?;
        for peer in Vec::from_iter(self.servers.keys().copied()) {
            if self.can_ask(node, peer)
                && self.records_of(peer).is_some()
                && self.fetch_snapshot(&repair, peer)?
            {
                break;
            }
        }
        Ok(repair.finish()?.is_some())
    }

    /// Returns false if the peer has to make a snapshot first.
    fn fetch_snapshot(&mut self, repair: &SnapshotRepair, peer: NodeId) -> Result<bool, StorageError> {
        let process = self.running(peer);
        let newest = process.snapshots.newest()?;
        let Some(meta) = newest.filter(|meta| meta.id.index >= repair.least.max(Index(1))) else {
            process.apply.applier.request_snapshot();
            return Ok(false);
        };
        let outgoing = process.snapshots.send(meta.id)?;
        let (node, id) = (repair.identity.node, meta.id);
        self.note(|| format!("{node} fetches snapshot {id} from {peer}"));
        let has_data = self.servers[&node].kind == quorate_raft::MemberKind::Full;
        if has_data && outgoing.is_listed() {
            let mut incoming = repair.snapshots.receive(&meta, outgoing.chunks())?;
            while let Some(fetch) = incoming.wanted() {
                let parts = outgoing.answer(&fetch, draw_budget(&mut self.server(node).rng));
                incoming.take(&fetch, &parts.expect(ONE_DISK))?;
            }
            incoming.finish()?;
        } else {
            let mut writer = repair.snapshots.create(&meta)?;
            for number in (0..outgoing.chunks()).filter(|_| has_data) {
                writer.write_chunk(&outgoing.chunk(number).expect(ONE_DISK))?;
            }
            writer.finish()?;
        }
        Ok(true)
    }
}

const ONE_DISK: &str = "only one disk rots";
