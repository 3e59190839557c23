//! Faults that aim at the storage engine: steps that break in their middle, and files that rot.
//!
//! Only one node of a run has a disk that rots, so the others always have what it loses. Those must never find damage:
//! a repair would hide that a crash has cost them data.

mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_node::apply::ApplyFailure;
use quorate_node::storage::{SEGMENTS_DIR, SNAPSHOTS_DIR};
use quorate_node::transfer::TransferError;
use quorate_raft::{Limits, NodeId};
use quorate_wal::{Disk, DiskOp, MemDisk, OpenMode};

use super::World;
use super::events::ScheduledEvent;
use crate::invariant::{Invariant, Violation};
use crate::liveness::ServiceRule;
use crate::rng::Rng;
use crate::server::Death;

/// The damage that was done, and that is still to come.
#[derive(Debug, Default)]
pub(super) struct DamageState {
    rotting: Option<NodeId>,
    has_rotten_snapshot: bool,
    /// The nodes that were sent a snapshot in which a record is lost.
    pub(super) heirs: BTreeSet<NodeId>,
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

impl World {
    pub(super) fn break_a_step(&mut self, lasts: Duration, rng: &mut Rng) {
        let step = *rng.pick(&[
            StorageStep::Background,
            StorageStep::FinishSnapshot,
            StorageStep::Receive,
            StorageStep::Start,
        ]);
        self.damage.breaking.insert(step, (lasts, rng.clone()));
    }

    /// Begins a step. If it is to break, the disk fails or fills up at one of the next calls.
    pub(super) fn enter(&mut self, node: NodeId, step: StorageStep) {
        let planned = self.damage.breaking.remove(&step);
        let Some((lasts, mut rng)) = planned.filter(|_| !self.are_faults_over()) else {
            return;
        };
        if rng.below(3) == 0 {
            let room = rng.log_between(1, 8_000);
            self.note(format!(
                "limited free disk space on {node} to {room} bytes before storage step {step:?}"
            ));
            self.server(node).leave_room(room);
            self.schedule.after(lasts, ScheduledEvent::Room(node));
        } else {
            let (op, nth) = (*rng.pick(&BREAKING), rng.between(1, 3));
            self.note(format!(
                "scheduled a disk error on {node} for {op:?} call number {nth} after the start of storage \
                 step {step:?}"
            ));
            // A failed sync loses data that can still be read. Only a power failure ends that state.
            let death = if op != DiskOp::Sync && rng.coin() {
                Death::Killed
            } else {
                Death::PowerLost
            };
            self.server(node).fail_nth(op, nth, death);
        }
    }

    /// Damages a segment or a snapshot.
    pub(super) fn rot(&mut self, struck: NodeId, lasts: Duration, rng: &mut Rng) {
        let node = self.damage.rotting.unwrap_or(struck);
        let disk = self.servers[&node].disk.clone();
        let is_snapshot = rng.below(6) == 0;
        let Some((path, length)) =
            any_file(&disk, if is_snapshot { SNAPSHOTS_DIR } else { SEGMENTS_DIR }, rng)
        else {
            return;
        };
        self.damage.rotting = Some(node);
        self.damage.has_rotten_snapshot |= is_snapshot;
        // Lists, tables and dictionaries are at the ends of their files.
        let reach = if rng.below(3) == 0 {
            length.min(400)
        } else {
            length
        };
        let offset = length - 1 - rng.below(reach);
        let shown = path.display();
        let has_long_logs = self.profile.node.limits.retained_entries == Limits::default().retained_entries;
        if !is_snapshot && has_long_logs && self.servers[&node].process.is_some() {
            self.stay_away(node);
            self.rot_segments(node, rng);
        }
        if is_snapshot || rng.below(6) > 0 {
            self.note(format!(
                "flipped a bit in {shown} on {node} (byte {offset} of {length})"
            ));
            disk.flip(&path, offset, 1 << rng.below(8))
                .expect("the file has that byte");
            return;
        }
        self.restart(node, Death::Killed, lasts);
        let other = self.servers[&struck]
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
        self.note(format!("file {shown} on {node} was {what} (result: {done:?})"));
    }

    /// Flips several bits, because one seldom hits a value that is needed soon.
    pub(super) fn rot_segments(&mut self, node: NodeId, rng: &mut Rng) {
        self.damage.rotting = Some(node);
        let disk = &self.servers[&node].disk;
        for _ in 0..SEVERAL_BITS {
            if let Some((path, length)) = any_file(disk, SEGMENTS_DIR, rng) {
                disk.flip(&path, rng.below(length), 1)
                    .expect("the file has that byte");
            }
        }
    }

    /// Keeps a node down while the others use its values, overwrite them and compact them.
    fn stay_away(&mut self, node: NodeId) {
        self.die(node, Death::Killed);
        for (after, step) in [(AWAY / 8, Overwrite::Values), (AWAY / 4, Overwrite::History)] {
            self.schedule.after(after, ScheduledEvent::Overwrite(step));
        }
        self.schedule.after(AWAY, ScheduledEvent::Restart(node));
    }

    pub(super) fn overwrite(&mut self, step: Overwrite) -> Result<(), Violation> {
        let leader = self.newest_leader().filter(|_| !self.are_faults_over());
        let Some((leader, run)) = leader.zip(self.keyspace.as_ref()) else {
            return Ok(());
        };
        let proposal = match step {
            Overwrite::Values => run.model.use_of_all_values(),
            Overwrite::History => run.model.compaction(),
        };
        self.propose(leader, &proposal)
    }

    pub(super) fn has_rot(&self) -> bool {
        self.damage.rotting.is_some()
    }

    fn has_rotted(&self, node: NodeId) -> bool {
        self.damage.rotting == Some(node)
    }

    /// True if a node's disk rots, or it has inherited a loss.
    pub(super) fn may_have_damage(&self, node: NodeId) -> bool {
        self.has_rotted(node) || self.damage.heirs.contains(&node)
    }

    /// Checks that a receiver finds fault only with what a sender has read from a disk that rots.
    pub(super) fn check_not_wrong(&self, sender: NodeId, error: &TransferError) -> Result<(), Violation> {
        let is_excused = !matches!(error, TransferError::Wrong(_)) || self.may_have_damage(sender);
        Invariant::RecordsReadable.require(is_excused, || {
            format!("{sender} sent an invalid snapshot although no corruption was injected: {error}")
        })
    }

    pub(super) fn has_rotten_snapshot(&self, node: NodeId) -> bool {
        self.has_rotted(node) && self.damage.has_rotten_snapshot
    }

    /// Checks that a node whose disk does not rot has found no damage.
    pub(super) fn check_undamaged(&mut self, node: NodeId) -> Result<(), Violation> {
        let Some(records) = self.records_of(node).filter(|_| !self.may_have_damage(node)) else {
            return Ok(());
        };
        let has_asked = self
            .keyspace_of(node)
            .is_some_and(|(member, ..)| member.peers.has_asked());
        let is_sound = !has_asked && records.segments().usage().damaged_records == 0;
        Invariant::RecordsReadable.require(is_sound, || {
            let (damages, notices) = (records.segments().damages(), records.store().notices());
            format!(
                "{node} detected corruption although none was injected: {:?} {notices:?}",
                damages.first()
            )
        })
    }

    /// Stops a node that cannot apply, and checks that it has reason to. It `has_asked` for a snapshot, or not.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a new kind of failure has no excuse"
    )]
    pub(super) fn apply_failed(
        &mut self,
        node: NodeId,
        error: &ApplyFailure,
        has_asked: bool,
    ) -> Result<(), Violation> {
        let detail = format!("{node} failed to apply committed entries: {error}");
        let has_missed = self
            .keyspace_of(node)
            .is_some_and(|(member, ..)| member.peers.has_missed());
        let is_armed = self.keyspace.is_some() && self.servers[&node].is_armed;
        let reaches_all = self
            .servers
            .keys()
            .all(|peer| *peer == node || self.can_ask(node, *peer));
        match error {
            _ if is_armed && !matches!(error, ApplyFailure::Panicked(_)) => {
                return self.stop_failed(node, error);
            }
            ApplyFailure::Apply(_) if has_missed && self.may_have_damage(node) => {
                // All others have compacted the value away, so each further start would end here too.
                ServiceRule::DamageHeals.require(has_asked || !reaches_all, || {
                    format!("{detail}; the node did not request a snapshot to repair its data")
                })?;
                self.restart_later(node, detail);
            }
            _ if self.has_rotten_snapshot(node) && error.damage().is_some() => {
                self.restart_later(node, detail)
            }
            _ => {
                return Err(Invariant::Assertion.violation(detail));
            }
        }
        Ok(())
    }

    fn restart_later(&mut self, node: NodeId, why: String) {
        self.note(why);
        self.restart(node, Death::Killed, self.profile.strike_lasts);
    }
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

/// Long enough for the others to rewrite their segments.
const AWAY: Duration = Duration::from_secs(4);
const BREAKING: [DiskOp; 6] = [
    DiskOp::Create,
    DiskOp::Write,
    DiskOp::Sync,
    DiskOp::Rename,
    DiskOp::Remove,
    DiskOp::SyncDir,
];
const SEVERAL_BITS: usize = 12;
