//! Opening a data directory that may be damaged (docs/internals/design/storage.md).
//!
//! Flipped bits in the small files and in the log are corrected. In place of a damaged or missing snapshot the node
//! takes the first of these that it can get: an older one of its own, another member's, or the damaged one with a bit
//! corrected.

use std::sync::Arc;

use quorate_raft::{EntryId, MemberKind};
use quorate_wal::flipped::FlippedBit;
use quorate_wal::{Disk, OpenError};

use super::{
    Opened, Options, SnapshotRepair, Snapshots, Storage, StorageError, correct_log, correct_small_files,
};
use crate::contract::Machine;

/// The startup steps that the caller provides, because they need random numbers, the network or logging.
pub trait Starter {
    /// The error of a start.
    type Error: From<StorageError>;

    /// The settings for one attempt to open the directory. Each attempt needs a new random incarnation.
    ///
    /// # Errors
    /// If there are no random numbers.
    fn options(&mut self) -> Result<Options, Self::Error>;

    /// Runs a [`Search`](crate::transfer::Search) for a snapshot that reaches `repair.least`, and receives it into
    /// `repair.snapshots`, where the caller then looks for it.
    fn fetch_snapshot(&mut self, repair: &SnapshotRepair);

    /// True if the machine starts from a store of its own, so that a large snapshot need not be read.
    fn has_store(&self) -> bool {
        false
    }

    /// Tells the operator of damage, and of what was done about it.
    fn report(&mut self, healing: Healing);
}

/// A step by which a start gets around damage.
#[derive(Debug, derive_more::Display)]
pub enum Healing {
    /// A flipped bit was corrected.
    #[display("{_0} was corrected using the checksum; check the disk and memory for hardware faults")]
    Corrected(FlippedBit),
    /// The node cannot start from its newest snapshot, for this reason.
    #[display("cannot start from the latest snapshot; looking for another snapshot: {_0}")]
    NeedsSnapshot(String),
    /// The node starts from this snapshot instead.
    #[display("replaced the unusable snapshot with snapshot {_0}; check the disk for errors")]
    Replaced(EntryId),
}

impl Storage {
    /// As [`Storage::open`], and heals the damage that can be healed. `machine` only says how it keeps its segments.
    ///
    /// # Errors
    /// As [`Storage::open`]. If no other snapshot is found, the error names the damaged one.
    pub fn open_healing<M: Machine, S: Starter>(
        disk: &Arc<dyn Disk>,
        machine: &M,
        starter: &mut S,
    ) -> Result<(Self, Opened), S::Error> {
        let options = starter.options()?;
        let directory = options.directory.clone();
        let within = |error: StorageError| error.within(&directory);
        report(starter, correct_small_files(disk.as_ref()).map_err(within)?);
        let has_store = starter.has_store();
        let opened = with_whole_log(disk, starter, options, |options| {
            if !has_store {
                Snapshots::of(Arc::clone(disk)).check_newest()?;
            }
            Self::open(Arc::clone(disk), options)
        });
        let damage = match opened {
            Err(damage) if damage.needs_other_snapshot() => within(damage),
            opened => return Ok(opened.map_err(within)?),
        };
        let options = starter.options()?;
        let begin = |options| SnapshotRepair::begin(Arc::clone(disk), options);
        let repair = with_whole_log(disk, starter, options, begin).map_err(within)?;
        let problem = damage
            .damage()
            .map_or_else(|| damage.to_string(), |damage| damage.problem);
        starter.report(Healing::NeedsSnapshot(problem));
        let id = replace_snapshot(repair, machine, starter).map_err(within)?;
        starter.report(Healing::Replaced(id.ok_or(damage)?));
        Ok(Self::open(Arc::clone(disk), starter.options()?).map_err(within)?)
    }
}

/// Calls `open`, and once more if it has found the log damaged by flipped bits.
fn with_whole_log<T>(
    disk: &Arc<dyn Disk>,
    starter: &mut impl Starter,
    options: Options,
    open: impl Fn(Options) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let opened = open(options.clone());
    if matches!(opened, Err(StorageError::Open(OpenError::Damaged { .. }))) {
        let bits = correct_log(disk)?;
        if !bits.is_empty() {
            report(starter, bits);
            return open(options);
        }
    }
    opened
}

/// Returns the snapshot that the node can start from, if there is one.
fn replace_snapshot(
    repair: SnapshotRepair,
    machine: &impl Machine,
    starter: &mut impl Starter,
) -> Result<Option<EntryId>, StorageError> {
    if let Some(older) = repair.finish()? {
        return Ok(Some(older));
    }
    if repair.members.kind(repair.identity.node) == MemberKind::Full {
        repair.open_segments(machine)?;
    }
    starter.fetch_snapshot(&repair);
    if let Some(fetched) = repair.finish()? {
        return Ok(Some(fetched));
    }
    report(starter, repair.snapshots.correct_bits()?);
    repair.finish()
}

fn report(starter: &mut impl Starter, bits: Vec<FlippedBit>) {
    bits.into_iter()
        .for_each(|bit| starter.report(Healing::Corrected(bit)));
}
