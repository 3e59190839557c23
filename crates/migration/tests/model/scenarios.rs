//! The explorations of the correct protocol. Pass `--nocapture` to see the number of states.

use std::ops::Range;

use fastrand::Rng;
use quorate_migration::Side::{New, Old};

use crate::explore::Explorer;
use crate::operators::Command::*;
use crate::properties::Milestone::{self, *};
use crate::world::Fault::{self, *};
use crate::world::Scenario;

#[test]
fn evaluation_does_not_affect_clients() {
    let scenario = Scenario::new(Old, &[Register(1), Finish]).proxies(1, &["a", "b"]);
    exhaust(scenario.faults(2, &[Outage, ProxyCrash]), &[Registered, Finished]);
}

#[test]
fn cutover_survives_any_fault() {
    exhaust(
        Scenario::new(Old, &[Cutover]).faults(1, ALL_FAULTS).writes(1),
        &[
            CutoverCommitted,
            DrainAborted,
            UnacknowledgedCommit,
            ReplacedReplicatorTriedToCommit,
            ReplicaDiverged,
        ],
    );
}

#[test]
fn rollback_survives_any_fault() {
    exhaust(
        Scenario::new(New, &[Rollback]).faults(1, ALL_FAULTS).writes(1),
        &[RollbackCommitted, DrainAborted, StaleCopyRejected],
    );
}

#[test]
fn forced_cutover_survives_an_outage() {
    exhaust(
        Scenario::new(Old, &[ForceCutover]).faults(1, &[Outage]).writes(1),
        &[CutoverCommitted, ForcedCutoverCommitted, WriteDiscardedByForce],
    );
}

#[test]
fn forced_cutover_needs_a_proxy_if_etcd_is_running() {
    let scenario = Scenario::new(Old, &[ForceCutover, Abandon(0)]).proxies(1, &["a"]);
    exhaust(scenario.faults(1, &[ProxyCrash]), &[DrainAborted]);
}

#[test]
fn forced_rollbacks_can_be_concurrent_or_interrupted() {
    exhaust(
        Scenario::new(New, &[ForceRollback, ForceRollback]).faults(1, &[OperatorCrash, ProxyCrash]),
        &[
            ConcurrentForcedRollbacks,
            ForcedRollbackInterrupted,
            PairingOverridden,
            AbandonedProxyReturned,
        ],
    );
}

#[test]
fn recovery_during_a_cutover_serves_the_clients() {
    exhaust(
        Scenario::new(Old, &[Cutover, Recover])
            .faults(1, &[ProxyCrash])
            .writes(1),
        &[RecoveredClusterFollowed, CutoverUndoneAfterRecovery],
    );
}

#[test]
fn recovery_can_race_with_the_commands_that_follow_a_cutover() {
    for command in [Rollback, ForceRollback, Finish] {
        let scenario = Scenario::new(New, &[command, Recover]).faults(1, &[ProxyCrash]);
        exhaust(scenario.writes(1), &[RecoveredClusterFollowed]);
    }
}

#[test]
fn proxy_that_registers_after_a_rollback_agrees_with_the_others_after_a_recovery() {
    let scenario = Scenario::new(New, &[Rollback, Register(1), Recover]).proxies(1, &["a", "b"]);
    exhaust(scenario.writes(0), &[RollbackCommitted, Registered]);
}

#[test]
fn random_walks_with_a_recovery_find_no_violation() {
    let mut explorer = Explorer::default();
    for seed in 0..1_000 {
        let mut scenario = random_scenario(seed);
        scenario.commands.push(Recover);
        if let Err(counterexample) = explorer.walk(&scenario, seed) {
            panic!("seed {seed}: {counterexample}");
        }
    }
    explorer.assert_reached(&[
        RecoveredClusterFollowed,
        CutoverUndoneAfterRecovery,
        RollbackCommitted,
    ]);
}

#[test]
fn random_walks_find_no_violation() {
    walk(0..1_000);
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn many_random_walks_find_no_violation() {
    walk(1_000..40_000);
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn rollback_survives_any_two_faults() {
    exhaust(
        Scenario::new(New, &[Rollback]).faults(2, ALL_FAULTS).writes(1),
        &[
            RollbackCommitted,
            UnacknowledgedCommit,
            ReplacedReplicatorTriedToCommit,
        ],
    );
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn forced_rollback_can_race_with_other_commands() {
    let scenarios = [
        Scenario::new(Old, &[ForceRollback, ForceCutover]).faults(1, &[Outage]),
        Scenario::new(New, &[ForceRollback, Rollback]),
        Scenario::new(New, &[ForceRollback, Abandon(1), Finish]).faults(1, &[ProxyCrash]),
    ];
    for scenario in scenarios {
        exhaust(scenario.writes(1), &[PairingOverridden, WriteDiscardedByForce]);
    }
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn round_trip_survives_any_fault() {
    for source in [Old, New] {
        let scenario = Scenario::new(source, &[Cutover, Rollback]).faults(1, ALL_FAULTS);
        exhaust(scenario.writes(1), &[CutoverCommitted, RollbackCommitted]);
    }
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn abandoned_proxies_can_return_during_forced_rollbacks() {
    let scenarios = [
        Scenario::new(Old, &[Abandon(1), Cutover, ForceRollback]),
        Scenario::new(New, &[Abandon(1), Rollback, ForceRollback]),
        Scenario::new(New, &[Abandon(1), ForceRollback, ForceRollback]),
        Scenario::new(New, &[Abandon(1), ForceRollback]).proxies(3, &["a", "b", "c"]),
    ];
    for scenario in scenarios {
        exhaust(
            scenario.faults(1, &[ProxyCrash]),
            &[AbandonedProxyReturned, PairingOverridden],
        );
    }
}

fn exhaust(scenario: Scenario, milestones: &[Milestone]) {
    let mut explorer = Explorer::default();
    match explorer.exhaust(&scenario) {
        Ok(states) => eprintln!("{states} states in {scenario:?}"),
        Err(counterexample) => panic!("{counterexample}"),
    }
    explorer.assert_reached(milestones);
}

fn walk(seeds: Range<u64>) {
    let mut explorer = Explorer::default();
    for seed in seeds {
        if let Err(counterexample) = explorer.walk(&random_scenario(seed), seed) {
            panic!("seed {seed}: {counterexample}");
        }
    }
    explorer.assert_reached(&[
        CutoverCommitted,
        RollbackCommitted,
        DrainAborted,
        Finished,
        Registered,
        ForcedCutoverCommitted,
        ForcedRollbackCommitted,
        ForcedRollbackDuringDrain,
        PairingOverridden,
        AbandonedProxyReturned,
        StaleStoreRejected,
        StaleCopyRejected,
    ]);
}

fn random_scenario(seed: u64) -> Scenario {
    let mut rng = Rng::with_seed(!seed);
    let mut commands = vec![
        Cutover,
        Rollback,
        ForceCutover,
        ForceRollback,
        ForceRollback,
        Register(1),
        Register(2),
        Abandon(0),
        Abandon(1),
        Abandon(2),
        Finish,
    ];
    commands.retain(|_| rng.bool());
    commands.extend([Cutover, Rollback]);
    let source = if rng.bool() { Old } else { New };
    let faults = match rng.u8(..4) {
        0 => &[ProxyCrash, OperatorCrash][..],
        1 => &[LeaderChange, Timeout, Outage, DelayedCopy],
        _ => ALL_FAULTS,
    };
    let scenario = Scenario::new(source, &commands)
        .faults(rng.u8(1..=10), faults)
        .writes(6);
    match rng.u8(1..5) {
        1 => scenario.proxies(3, &["a", "b", "c"]),
        2 => scenario.proxies(2, &["a", "b", "c"]),
        // The third proxy can replace the second.
        3 => scenario.proxies(2, &["a", "b", "b"]),
        _ => scenario,
    }
}

const ALL_FAULTS: &[Fault] = &[
    ProxyCrash,
    ReplicatorCrash,
    OperatorCrash,
    LeaderChange,
    Timeout,
    Outage,
    DelayedCopy,
    LateWrite,
    LeaseExpiry,
];
