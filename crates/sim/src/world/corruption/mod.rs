//! Faults that aim at the storage engine: steps that break in their middle, and files that rot.
//!
//! Only one node of a run has a disk that rots, so the others always have what it loses. Those must never find damage:
//! a repair would hide that a crash has cost them data.

pub(super) mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_node::storage::{SEGMENTS_DIR, SNAPSHOTS_DIR, StorageError};
use quorate_node::transfer::TransferError;
use quorate_raft::NodeId;
use quorate_wal::{Disk, DiskOp, MemDisk, OpenMode};

use super::cluster::Cluster;
use super::environment::Environment;
use super::events::ScheduledEvent;
use crate::invariant::{Invariant, Violation};
use crate::rng::Rng;
use crate::server::Death;

/// The damage that was done, and that is still to come.
#[derive(Debug, Default)]
pub(super) struct Corruption {
    rotting: Option<NodeId>,
    has_rotten_snapshot: bool,
    /// The nodes that were sent a snapshot in which a record is lost.
    heirs: BTreeSet<NodeId>,
    /// The kinds of step of which the next one breaks, on whichever node.
    breaking: BTreeMap<StorageStep, (Duration, Rng)>,
}

/// Work that makes several calls to the disk in one event. A crash between events never interrupts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StorageStep {
    Background,
    FinishSnapshot,
    Receive,
    Start,
}

/// What the others replace while a damaged node is away.
#[derive(Clone, Copy, Debug)]
pub(super) enum Overwrite {
    Values,
    History,
}

/// The byte of a file that is to be corrupted.
pub(super) struct RotTarget {
    pub(super) node: NodeId,
    pub(super) is_snapshot: bool,
    disk: MemDisk,
    path: PathBuf,
    length: u64,
    offset: u64,
}

impl Corruption {
    /// Asserts that a sender has a reason for failing to read its snapshot.
    pub(super) fn check_unsendable(
        &self,
        env: &mut Environment,
        node: NodeId,
        error: &TransferError,
        cause: &io::Error,
    ) {
        assert!(
            self.may_have_damage(node) || is_pruned(cause),
            "{node} failed to send its snapshot although no corruption was injected: {error}"
        );
        env.note(format!("{node} failed to send its snapshot: {error}"));
    }

    pub(super) fn break_a_step(&mut self, lasts: Duration, rng: &mut Rng) {
        let step = *rng.pick(&[
            StorageStep::Background,
            StorageStep::FinishSnapshot,
            StorageStep::Receive,
            StorageStep::Start,
        ]);
        self.breaking.insert(step, (lasts, rng.clone()));
    }

    /// Begins a step. If it is to break, the disk fails or fills up at one of the next calls.
    pub(super) fn enter(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        node: NodeId,
        step: StorageStep,
    ) {
        let planned = self.breaking.remove(&step);
        let Some((lasts, mut rng)) = planned.filter(|_| !env.are_faults_over()) else {
            return;
        };
        if rng.below(3) == 0 {
            let room = rng.log_between(1, 8_000);
            env.note(format!(
                "limited free disk space on {node} to {room} bytes before storage step {step:?}"
            ));
            cluster.server_mut(node).leave_room(room);
            env.schedule(lasts, ScheduledEvent::Room(node));
        } else {
            let op = *rng.pick(&BREAKING);
            let nth = rng.between(1, 3);
            env.note(format!(
                "scheduled a disk error on {node} for {op:?} call number {nth} after the start of storage \
                 step {step:?}"
            ));
            // A failed sync loses data that can still be read. Only a power failure ends that state.
            let death = if op != DiskOp::Sync && rng.coin() {
                Death::Killed
            } else {
                Death::PowerLost
            };
            cluster.server_mut(node).fail_nth(op, nth, death);
        }
    }

    /// Chooses a byte of a segment or snapshot, always on the same node. Returns `None` if there is no such file.
    pub(super) fn draw_rot_target(
        &mut self,
        cluster: &Cluster,
        struck: NodeId,
        rng: &mut Rng,
    ) -> Option<RotTarget> {
        let node = self.rotting.unwrap_or(struck);
        let disk = cluster.server(node).disk.clone();
        let is_snapshot = rng.below(6) == 0;
        let (path, length) = any_file(&disk, if is_snapshot { SNAPSHOTS_DIR } else { SEGMENTS_DIR }, rng)?;
        self.rotting = Some(node);
        self.has_rotten_snapshot |= is_snapshot;
        // Lists, tables and dictionaries are at the ends of their files.
        let reach = if rng.below(3) == 0 {
            length.min(400)
        } else {
            length
        };
        let offset = length - 1 - rng.below(reach);
        Some(RotTarget {
            node,
            is_snapshot,
            disk,
            path,
            length,
            offset,
        })
    }

    /// Flips several bits, because one seldom hits a value that is needed soon.
    pub(super) fn rot_segments(&mut self, cluster: &Cluster, node: NodeId, rng: &mut Rng) {
        self.rotting = Some(node);
        let disk = &cluster.server(node).disk;
        for _ in 0..SEVERAL_BITS {
            if let Some((path, length)) = any_file(disk, SEGMENTS_DIR, rng) {
                disk.flip(&path, rng.below(length), 1)
                    .expect("the file has that byte");
            }
        }
    }

    pub(super) fn has_rot(&self) -> bool {
        self.rotting.is_some()
    }

    fn has_rotted(&self, node: NodeId) -> bool {
        self.rotting == Some(node)
    }

    /// True if a node's disk rots, or it has inherited a loss.
    pub(super) fn may_have_damage(&self, node: NodeId) -> bool {
        self.has_rotted(node) || self.heirs.contains(&node)
    }

    /// Checks that a receiver finds fault only with what a sender has read from a disk that rots.
    pub(super) fn check_not_wrong(&self, sender: NodeId, error: &TransferError) -> Result<(), Violation> {
        let is_excused = !matches!(error, TransferError::Wrong(_)) || self.may_have_damage(sender);
        Invariant::RecordsReadable.require(is_excused, || {
            format!("{sender} sent an invalid snapshot although no corruption was injected: {error}")
        })
    }

    pub(super) fn has_rotten_snapshot(&self, node: NodeId) -> bool {
        self.has_rotted(node) && self.has_rotten_snapshot
    }

    /// Checks that a node whose disk does not rot has found no damage.
    pub(super) fn check_undamaged(&self, cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
        let Some(records) = cluster.records_of(node).filter(|_| !self.may_have_damage(node)) else {
            return Ok(());
        };
        let has_asked = cluster
            .keyspace_member(node)
            .is_some_and(|member| member.peers.has_asked());
        let is_sound = !has_asked && records.segments().usage().damaged_records == 0;
        Invariant::RecordsReadable.require(is_sound, || {
            let damages = records.segments().damages();
            let notices = records.store().notices();
            format!(
                "{node} detected corruption although none was injected: {:?} {notices:?}",
                damages.first()
            )
        })
    }

    /// Records that a node was sent a snapshot in which a record is lost.
    pub(super) fn note_inherited_loss(&mut self, node: NodeId) {
        self.heirs.insert(node);
    }
}

/// Deletes the file, truncates it, or replaces it with the file of the same name on `struck`.
pub(super) fn destroy_file(
    env: &mut Environment,
    cluster: &Cluster,
    target: RotTarget,
    struck: NodeId,
    rng: &mut Rng,
) {
    let RotTarget {
        node,
        disk,
        path,
        offset,
        ..
    } = target;
    let shown = path.display();
    let other = cluster
        .server(struck)
        .disk
        .contents(&path)
        .ok()
        .filter(|_| struck != node);
    let (what, done) = match (rng.below(3), other) {
        (0, _) => ("deleted", disk.remove(&path)),
        (1, Some(other)) => (
            "replaced with another member's copy",
            replace_end(&disk, &path, 0, &other),
        ),
        _ => ("truncated", replace_end(&disk, &path, offset, &[])),
    };
    // A full disk may refuse the new content, which leaves the file cut.
    env.note(format!("file {shown} on {node} was {what} (result: {done:?})"));
}

pub(super) fn flip_bit(env: &mut Environment, target: RotTarget, rng: &mut Rng) {
    let RotTarget {
        node,
        disk,
        path,
        length,
        offset,
        ..
    } = target;
    let shown = path.display();
    env.note(format!(
        "flipped a bit in {shown} on {node} (byte {offset} of {length})"
    ));
    disk.flip(&path, offset, 1 << rng.below(8))
        .expect("the file has that byte");
}

/// True if a newer snapshot has replaced the one that the core asked for.
fn is_pruned(error: &io::Error) -> bool {
    let cause = error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<StorageError>());
    cause.is_some_and(|cause| cause.damage().is_none())
}

/// A file that is not empty, and its length.
fn any_file(disk: &MemDisk, dir: &str, rng: &mut Rng) -> Option<(PathBuf, u64)> {
    let names = disk.list(Path::new(dir)).ok().filter(|names| !names.is_empty())?;
    let path = Path::new(dir).join(rng.pick(&names));
    let length = disk.contents(&path).ok()?.len() as u64;
    (length > 0).then_some((path, length))
}

fn replace_end(disk: &MemDisk, path: &Path, offset: u64, end: &[u8]) -> io::Result<()> {
    let file = disk.open(path, OpenMode::ReadWrite)?;
    file.set_len(offset)?;
    file.write_at(offset, end)?;
    file.sync_data()
}

const BREAKING: [DiskOp; 6] = [
    DiskOp::Create,
    DiskOp::Write,
    DiskOp::Sync,
    DiskOp::Rename,
    DiskOp::Remove,
    DiskOp::SyncDir,
];
const SEVERAL_BITS: usize = 12;
