//! The settings and the fault mix of runs with managed members.

use std::time::Duration;

use quorate_raft::Limits;

use super::LETTERS;
use super::backup::ContinuousBackup;
use crate::fault::Fault;
use crate::profile::{Losses, Options, Profile, Size};
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;

/// Makes a healing run of an ordinary one, of which it keeps the delays and the losses.
pub(crate) fn manage(profile: &mut Profile, (seed, scenario): (u64, Scenario), options: &Options) {
    let rng = &mut Rng::new(seed, Stream::Workload);
    let drawn = if scenario == Scenario::Recovery {
        *rng.pick(&[3, 3, 3, 4, 4, 5, 5, 6])
    } else {
        *rng.pick(&[1, 3, 3, 3, 3, 3, 4, 5, 5])
    };
    profile.nodes = match options.size {
        Size::Drawn => drawn,
        // No list has two members.
        Size::Exactly(2) => 3,
        Size::Exactly(nodes) => nodes.clamp(1, LETTERS.len() as u64),
    };
    profile.faults = FAULTS
        .into_iter()
        .filter(|fault| rng.coin() || *fault == Fault::LostDirectory)
        .collect();
    let strikes = |fault: &Fault| *fault == Fault::Duplicate || *fault != Fault::DiskStall && fault.strikes();
    profile.strikes = profile.faults.iter().copied().filter(strikes).collect();
    profile
        .faults
        .retain(|fault| !options.edits.without.contains(fault));
    let mut chance = |fault, most| {
        let drawn = u32::try_from(rng.log_between(2_000, most)).expect("below a million");
        Chance(drawn * u32::from(profile.faults.contains(&fault)))
    };
    let network = &mut profile.network;
    network.drop = chance(Fault::Drop, 100_000);
    network.slow = chance(Fault::SlowTail, 300_000);
    network.duplicate = Chance::NEVER;
    network.corrupt = Chance::NEVER;
    network.replay = Chance::NEVER;
    network.break_transfer = Chance::NEVER;
    profile.strike_every = Duration::from_millis(rng.between(1_000, 6_000));
    profile.strike_lasts = Duration::from_millis(*rng.pick(&[500, 3_000, 12_000, 20_000]));
    profile.losses = *rng.pick(&[Losses::Tolerable, Losses::Tolerable, Losses::Any]);
    // Half of the runs of the backup keep their cluster for longer.
    if ContinuousBackup::new(seed, scenario).exists()
        && (scenario == Scenario::Healing || seed.is_multiple_of(2))
    {
        profile.losses = Losses::Any;
    }
    profile.witnesses = *rng.pick(&[Chance::NEVER, Chance::NEVER, Chance::percent(100)]);
    profile.wanted = Chance::NEVER;

    configure_processes(profile, rng);
    if is_unstable(seed, scenario) {
        // The log is compacted early, so that new members need a snapshot.
        profile.node.snapshot_every = 5;
        profile.client.think = Duration::from_millis(500);
    }
    if has_rollbacks(seed, scenario) {
        // The cluster must live long enough to back up writes that the snapshots lack.
        profile.losses = Losses::Tolerable;
        profile.client.think = Duration::from_secs(1);
    }
    if has_scarce_space(seed, scenario) {
        // The log must fill files, which a member with little space deletes early.
        profile.node.is_space_scarce = true;
        profile.node.segment_bytes = 8 << 10;
        profile.client.think = Duration::from_millis(100);
        profile.strike_every *= 4;
    }
    if scenario == Scenario::Recovery {
        configure_disasters(profile, options);
    } else if has_records(seed) {
        // A member without a snapshot would get the values from the log.
        profile.node.snapshot_every = 20;
        profile.node.segment_bytes = 32 << 10;
        profile.strikes = vec![Fault::Rot, Fault::Crash];
        profile.nodes = 3;
        profile.faults = profile.strikes.iter().copied().collect();
        profile.strike_lasts = Duration::from_secs(1);
        profile.witnesses = Chance::percent(100 * u32::from(!seed.is_multiple_of(4)));
    }
}

/// Leaves only the faults that interrupt a recovery. The disasters are what destroys data.
fn configure_disasters(profile: &mut Profile, options: &Options) {
    let replaced = [
        Fault::Pause,
        Fault::LostDirectory,
        Fault::Rot,
        Fault::OldCopy,
        Fault::Duplicate,
        Fault::Reconfigure,
    ];
    profile.faults.retain(|fault| !replaced.contains(fault));
    profile.strikes.retain(|fault| !replaced.contains(fault));
    profile.strikes.push(Fault::Crash);
    if !options.edits.without.contains(&Fault::Crash) {
        profile.faults.insert(Fault::Crash);
    }
    profile.strike_every *= 3;
    profile.strike_lasts /= 4;
    // Sources differ only if there are writes between their failures.
    profile.client.think = Duration::from_millis(400);
    profile.client.patience = Duration::from_secs(1);
}

/// Draws the settings of the nodes and the client.
fn configure_processes(profile: &mut Profile, rng: &mut Rng) {
    let node = &mut profile.node;
    // The election timeout is that of production. Ticks are longer, because they are most of the work of a run.
    node.tick = TICK;
    node.heartbeat_ticks = 1;
    node.election_ticks = 5;
    node.leases = None;
    node.drift = 0;
    node.turn = Duration::ZERO;
    node.segment_bytes = 16 << 10;
    node.chunk_bytes = 1 << 10;
    node.snapshot_every = *rng.pick(&[5, 10_000]);
    node.limits = Limits {
        max_message_bytes: *rng.pick(&[200, 1 << 20]),
        retained_entries: 2,
        ..Limits::default()
    };

    let client = &mut profile.client;
    client.clients = client.clients.min(1);
    client.readers = 0;
    client.sessions = None;
    client.reads = Chance::percent(10);
    client.patience = Duration::from_secs(2);
    client.think = Duration::from_secs(*rng.pick(&[1, 3, 10]));
}

/// Each run has about half of them, and always lost directories.
const FAULTS: [Fault; 16] = [
    Fault::ClockJump,
    Fault::Pause,
    Fault::Drop,
    Fault::SlowTail,
    Fault::DiskStall,
    Fault::DiskError,
    Fault::Crash,
    Fault::PowerLoss,
    Fault::LostDirectory,
    Fault::Rot,
    Fault::OldCopy,
    Fault::Duplicate,
    Fault::Reconfigure,
    Fault::Halves,
    Fault::Isolate,
    Fault::OneWay,
];
pub(super) const TICK: Duration = Duration::from_millis(200);

/// True for the seeds of such runs. They have no backup and no mistakes.
pub(crate) fn has_records(seed: u64) -> bool {
    seed % 39 == 8
}

/// True for the runs in which the volumes of all or most members are rolled back together.
pub(super) fn has_rollbacks(seed: u64, scenario: Scenario) -> bool {
    scenario == Scenario::Backup && seed % 8 == 5 && !has_records(seed)
}

/// True for the runs in which all members are low on disk space.
fn has_scarce_space(seed: u64, scenario: Scenario) -> bool {
    scenario == Scenario::Backup && seed % 16 == 3 && !has_records(seed)
}

/// True for the runs that have enough spare machines to replace all members at once.
pub(super) fn has_moves(seed: u64, scenario: Scenario) -> bool {
    scenario != Scenario::Recovery && seed % 5 == 1
}

/// True for the runs in which leadership keeps moving during a replacement.
pub(super) fn is_unstable(seed: u64, scenario: Scenario) -> bool {
    scenario == Scenario::Healing && seed % UNSTABLE_EVERY == UNSTABLE_REMAINDER
}

pub(super) const UNSTABLE_EVERY: u64 = 16;
const UNSTABLE_REMAINDER: u64 = 9;
