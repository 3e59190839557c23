//! Small disks that large values fill, and the operator who then deletes and compacts everything (S3).
//!
//! The space alarm runs in limping runs (`space_alarms`). Here, clients stop writing while any disk is nearly full.

use std::time::Duration;

use quorate_kv::Proposal;
use quorate_node::health::{Cause, Monitor, Sample, SpaceGauge};
use quorate_raft::NodeId;
use quorate_wal::Disk;

use super::cluster::Cluster;
use super::cluster::health::SPACE_NEEDS;
use super::environment::Environment;
use super::keyspace::KeyspaceWorkload;
use crate::invariant::Violation;
use crate::liveness::ServiceRule;
use crate::rng::Rng;
use crate::schedule::Time;
use crate::server::Server;

/// The workload that alternates between filling the disks and emptying them.
pub(super) struct DiskFiller {
    /// `None` unless the disks are small.
    stage: Option<Filling>,
}

/// The stage of a run of [`crate::Scenario::Filling`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Filling {
    /// Clients write.
    Writing,
    /// The operator deletes and compacts, and waits for room.
    Emptying { since: Time },
    /// The faults are over, and the room has come back.
    Over,
}

/// The request that the workload sends next.
pub(super) enum FillStep {
    Wait,
    RandomCommand,
    Propose(Proposal),
}

impl DiskFiller {
    pub(super) fn new(env: &Environment) -> Self {
        Self {
            stage: env.has_small_disks().then_some(Filling::Writing),
        }
    }

    /// Checks the free space, advances the stage, and chooses the next request.
    pub(super) fn next_step(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        keyspace: &mut KeyspaceWorkload,
        rng: &mut Rng,
    ) -> Result<FillStep, Violation> {
        let free = |server: &Server| (server.disk.free().unwrap_or(0), server.id);
        let (least, fullest) = cluster.servers().map(free).min().expect("there is a node");
        let nearly_full = NEARLY_FULL * env.profile().node.segment_bytes;
        match self.stage {
            Some(Filling::Writing) if least < nearly_full || env.are_faults_over() => {
                env.note(format!(
                    "operator is deleting all keys to free disk space: {fullest} has {least} bytes free"
                ));
                self.stage = Some(Filling::Emptying { since: env.now() });
                if least < nearly_full {
                    check_space_warning(env, cluster, fullest)?;
                }
            }
            Some(Filling::Writing) => return Ok(draw_write(keyspace, rng)),
            Some(Filling::Emptying { since }) => {
                let step = keyspace.model().and_then(|model| model.step_to_empty());
                if step.is_none() && least >= CAPACITY / 2 {
                    env.note(format!(
                        "disk space was reclaimed: {fullest} has {least} bytes free"
                    ));
                    self.stage = Some(if env.are_faults_over() {
                        Filling::Over
                    } else {
                        Filling::Writing
                    });
                    return Ok(FillStep::Wait);
                }
                let waited = env.now().since(since.max(env.faults_end()));
                ServiceRule::SpaceComesBack.require(waited < LIMIT, || {
                    let files = cluster.server(fullest).files();
                    format!(
                        "disk space was not reclaimed in time: {fullest} has {least} of {CAPACITY} bytes \
                         free (files: {files:?}; pending cleanup step: {step:?})"
                    )
                })?;
                if let Some(proposal) = step.filter(|_| rng.below(8) == 0) {
                    return Ok(FillStep::Propose(proposal));
                }
            }
            Some(Filling::Over) | None => {}
        }
        Ok(FillStep::Wait)
    }

    /// True until the space has been reclaimed after the faults. Always false if the disks are not small.
    pub(super) fn is_unfinished(&self) -> bool {
        self.stage.is_some_and(|stage| stage != Filling::Over)
    }
}

/// V2: health warns of a nearly full disk.
fn check_space_warning(env: &Environment, cluster: &Cluster, node: NodeId) -> Result<(), Violation> {
    let Some(process) = &cluster.server(node).process else {
        return Ok(());
    };
    let mut gauge = SpaceGauge::new(env.profile().node.segment_bytes);
    if gauge
        .measure(&process.log.storage.snapshots(), SPACE_NEEDS)
        .is_err()
    {
        return Ok(());
    }
    let status = process.driver.status();
    let now = env.elapsed();
    let mut sample = Sample::new(&status, now);
    sample.space = Some(gauge);
    let verdict = Monitor::new(env.profile().node.election_timeout(), now).tick(now, &sample);
    let mut causes = verdict.findings.iter().map(|finding| finding.cause);
    let warns = causes.any(|cause| matches!(cause, Cause::DiskLow | Cause::DiskFull));
    ServiceRule::TroubleNamed.require(warns, || {
        format!(
            "the disk of {node} is nearly full, but its health status has no disk space warning: \
             \"{verdict}\""
        )
    })
}

fn draw_write(keyspace: &mut KeyspaceWorkload, rng: &mut Rng) -> FillStep {
    match rng.below(8) {
        0 => FillStep::RandomCommand,
        1..=3 => keyspace
            .draw_large_put()
            .map_or(FillStep::Wait, FillStep::Propose),
        _ => FillStep::Wait,
    }
}

/// The size of each disk: that of 24 files of the log.
pub(super) const CAPACITY: u64 = 768 << 10;
/// The files of the log for which a disk must have room, or clients stop.
const NEARLY_FULL: u64 = 4;
const LIMIT: Duration = Duration::from_secs(20);
