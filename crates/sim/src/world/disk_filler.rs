//! Small disks that large values fill, and the operator who then deletes and compacts everything (S3).
//!
//! The space alarm runs in limping runs (`space_alarms`). Here, clients stop writing while any disk is nearly full.

use std::time::Duration;

use quorate_node::health::{Cause, Monitor, Sample, SpaceGauge};
use quorate_raft::NodeId;
use quorate_wal::Disk;

use super::World;
use super::cluster::health::SPACE_NEEDS;
use crate::invariant::Violation;
use crate::liveness::ServiceRule;
use crate::rng::Rng;
use crate::schedule::Time;
use crate::server::Server;

/// The stage of a run of [`crate::Scenario::Filling`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Filling {
    /// Clients write.
    Writing,
    /// The operator deletes and compacts, and waits for room.
    Emptying { since: Time },
    /// The faults are over, and the room has come back.
    Over,
}

impl World {
    /// Lets the clients or the operator of a node take a step.
    pub(super) fn fill_or_empty(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        let free = |server: &Server| (server.disk.free().unwrap_or(0), server.id);
        let (least, fullest) = self.servers.values().map(free).min().expect("there is a node");
        let nearly_full = NEARLY_FULL * self.profile.node.segment_bytes;
        match self.filling {
            Some(Filling::Writing) if least < nearly_full || self.are_faults_over() => {
                self.note(format!(
                    "operator is deleting all keys to free disk space: {fullest} has {least} bytes free"
                ));
                self.filling = Some(Filling::Emptying { since: self.now() });
                if least < nearly_full {
                    self.check_space_warning(fullest)?;
                }
            }
            Some(Filling::Writing) => return self.fill(node, rng),
            Some(Filling::Emptying { since }) => {
                let step = self.keyspace.as_ref().and_then(|run| run.model.step_to_empty());
                if step.is_none() && least >= CAPACITY / 2 {
                    self.note(format!(
                        "disk space was reclaimed: {fullest} has {least} bytes free"
                    ));
                    self.filling = Some(if self.are_faults_over() {
                        Filling::Over
                    } else {
                        Filling::Writing
                    });
                    return Ok(());
                }
                let waited = self.now().since(since.max(self.faults_end));
                ServiceRule::SpaceComesBack.require(waited < LIMIT, || {
                    let files = self.servers[&fullest].files();
                    format!(
                        "disk space was not reclaimed in time: {fullest} has {least} of {CAPACITY} bytes \
                         free (files: {files:?}; pending cleanup step: {step:?})"
                    )
                })?;
                if let Some(proposal) = step.filter(|_| rng.below(8) == 0) {
                    return self.propose(node, &proposal);
                }
            }
            Some(Filling::Over) | None => {}
        }
        Ok(())
    }

    /// V2: health warns of a nearly full disk.
    fn check_space_warning(&self, node: NodeId) -> Result<(), Violation> {
        let Some(process) = &self.servers[&node].process else {
            return Ok(());
        };
        let mut gauge = SpaceGauge::new(self.profile.node.segment_bytes);
        if gauge
            .measure(&process.log.storage.snapshots(), SPACE_NEEDS)
            .is_err()
        {
            return Ok(());
        }
        let status = process.driver.status();
        let now = self.elapsed();
        let mut sample = Sample::new(&status, now);
        sample.space = Some(gauge);
        let verdict = Monitor::new(self.profile.node.election_timeout(), now).tick(now, &sample);
        let mut causes = verdict.findings.iter().map(|finding| finding.cause);
        let warns = causes.any(|cause| matches!(cause, Cause::DiskLow | Cause::DiskFull));
        ServiceRule::TroubleNamed.require(warns, || {
            format!(
                "the disk of {node} is nearly full, but its health status has no disk space warning: \
                 \"{verdict}\""
            )
        })
    }

    fn fill(&mut self, node: NodeId, rng: &mut Rng) -> Result<(), Violation> {
        match (rng.below(8), &mut self.keyspace) {
            (0, _) => self.propose_commands(node, 1),
            (1..=3, Some(run)) => {
                let proposal = run.workload.large_put();
                self.propose(node, &proposal)
            }
            _ => Ok(()),
        }
    }
}

/// The size of each disk: that of 24 files of the log.
pub(super) const CAPACITY: u64 = 768 << 10;
/// The files of the log for which a disk must have room, or clients stop.
const NEARLY_FULL: u64 = 4;
const LIMIT: Duration = Duration::from_secs(20);
