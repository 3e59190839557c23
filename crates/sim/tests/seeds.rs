//! Fixed seeds: each must pass, and give the same run every time.
//!
//! A seed replays a situation only until the protocol or the simulator changes, so a test that pins one asserts
//! its event.

use std::time::Duration;

use quorate_sim::{Edits, Kept, Kind, Load, Mark, Marks, Options, Report, Scenario, Size, run};

fn short() -> Options {
    Options {
        duration: Duration::from_secs(8),
        ..Options::default()
    }
}

fn traced(trace_lines: usize) -> Options {
    Options {
        trace_lines,
        ..Options::default()
    }
}

fn check(seed: u64, options: &Options) -> Report {
    run(seed, options).unwrap_or_else(|failure| panic!("{failure}"))
}

fn check_all(seeds: std::ops::Range<u64>, size: Size) {
    let options = Options { size, ..short() };
    let mut answered = 0;
    for seed in seeds {
        answered += check(seed, &options).operations.answered;
    }
    assert!(answered > 100, "clients were hardly answered: {answered}");
}

#[test]
fn drawn_clusters_survive_drawn_faults() {
    let seeds = if option_env!("QUORATE_LONG_TESTS").is_some() {
        24
    } else {
        3
    };
    check_all(0..seeds, short().size);
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn three_nodes_survive_drawn_faults() {
    check_all(1_000..1_012, Size::Exactly(3));
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn five_nodes_survive_drawn_faults() {
    check_all(2_000..2_006, Size::Exactly(5));
}

#[test]
fn without_faults_clients_are_answered() {
    let options = Options {
        kind: Kind::Calm,
        duration: Duration::from_secs(5),
        ..Options::default()
    };
    for seed in 0..3 {
        let report = check(seed, &options);
        assert!(report.faults.is_empty(), "{report}");
        assert!(report.operations.answered > 100, "{report}");
    }
}

#[test]
fn an_idle_cluster_keeps_its_leader() {
    let options = Options {
        size: Size::Exactly(5),
        kind: Kind::Calm,
        load: Load::Idle,
        duration: Duration::from_secs(30),
        ..Options::default()
    };
    let report = check(1, &options);
    for unwanted in [Mark::LeaderReplaced, Mark::QuorumLost] {
        let count = report.marks.iter().find(|(mark, _)| *mark == unwanted);
        assert_eq!(count, Some((unwanted, 0)), "{report}");
    }
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_seed_is_one_run() {
    for seed in [3, 7, 11] {
        let first = check(seed, &Options::default());
        let second = check(seed, &traced(10));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.events, second.events, "seed {seed}");
        assert_eq!(first.time, second.time, "seed {seed}");
        assert_eq!(second.lines.len(), 10);
    }
    assert_ne!(
        check(3, &Options::default()).hash,
        check(7, &Options::default()).hash
    );
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn every_kind_of_run_passes_and_reaches_what_it_is_about() {
    let mut marks = Marks::new();
    for seed in 0..36 {
        let options = Options {
            kind: Kind::of_seed(seed),
            ..short()
        };
        marks.add(&check(seed, &options).marks);
    }
    let reached = |wanted: Mark| marks.iter().any(|(mark, count)| mark == wanted && count > 0);
    for wanted in [
        Mark::JointEntered,
        Mark::FrameRefused,
        Mark::DiskFailed,
        Mark::PeerGone,
    ] {
        assert!(reached(wanted), "{wanted} was never reached");
    }
}

#[test]
fn what_is_left_out_of_a_run_does_not_happen() {
    let whole = check(4, &Options::default());
    let fault = *whole.faults.keys().next().expect("seed 4 has faults");
    let edits = |kept| Edits {
        kept,
        without: [fault].into(),
        ..Edits::default()
    };
    let without = |kept| Options {
        edits: edits(kept),
        ..Options::default()
    };
    assert!(!check(4, &without(Kept::All)).faults.contains_key(&fault));
    let nothing = check(4, &without(Kept::Only([].into())));
    assert!(nothing.faults.is_empty(), "{nothing}");
}

fn of_kind(kind: Kind) -> Options {
    Options {
        kind,
        ..Options::default()
    }
}

#[track_caller]
fn assert_reached(report: &Report, wanted: &[Mark]) {
    for mark in wanted {
        assert!(
            report.marks.missing().all(|missing| missing != *mark),
            "{mark} was not reached: {report}"
        );
    }
}

#[track_caller]
fn assert_exempted(report: &Report, wanted: &str) {
    let is_applied = report
        .marks
        .exemptions()
        .any(|(name, count)| name == wanted && count > 0);
    assert!(is_applied, "{wanted} was not applied: {report}");
}

/// Sessions are named by indexes, and a loss lets an index be used twice.
#[test]
fn clients_that_share_a_session_after_a_loss_are_excused() {
    for seed in [5_500_729, 5_500_892] {
        let report = check(seed, &of_kind(Kind::Forgetting));
        assert_reached(&report, &[Mark::ForgottenUnnoticed, Mark::CommandRepeated]);
        assert_exempted(&report, "excused-history");
    }
}

/// A leader answered a write and went back to an old copy before any other node knew of the commit
/// (docs/internals/design/membership.md).
#[test]
fn a_commit_that_only_the_forgetting_node_knew_of_is_excused() {
    let options = Options {
        kind: Kind::Forgetting,
        duration: Duration::from_secs(1),
        ..Options::default()
    };
    assert_exempted(&check(45_539, &options), "undetected-data-loss");
}

/// A segment that a recovery had shortened was taken for a reserve.
#[test]
fn a_full_disk_after_a_crash_stops_no_log() {
    let report = check(8_800_004, &of_kind(Kind::Disk));
    assert_reached(&report, &[Mark::StartFull, Mark::LogFull, Mark::ResumedWithRoom]);
}

fn check_scenario(scenario: Scenario, seeds: &[u64]) {
    let run = |seed: u64, trace_lines| {
        let outcome = scenario.run(seed, &traced(trace_lines));
        outcome.unwrap_or_else(|failure| panic!("{failure}"))
    };
    let hashes: Vec<_> = seeds.iter().map(|seed| run(*seed, 0).hash).collect();
    assert_eq!(run(seeds[0], 10).hash, hashes[0], "a seed is one run");
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn members_that_limp_serve_whenever_they_can() {
    check_scenario(Scenario::Limping, &[1, 2, 3, 4, 5, 6, 7, 8]);
}

/// A member whose disk hung kept a leader in office that reached too few others to commit.
#[test]
fn a_leader_that_cannot_commit_hands_over_to_a_member_that_can() {
    let report = Scenario::Limping.run(38_290, &Options::default());
    assert_reached(
        &report.unwrap_or_else(|failure| panic!("{failure}")),
        &[Mark::TransferDone],
    );
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn small_disks_have_room_again_after_deleting_and_compacting() {
    check_scenario(Scenario::Filling, &[1, 2, 3, 4]);
}

#[test]
fn profiles_name_scenarios_as_well_as_kinds() {
    assert_eq!(Scenario::of_profile("disk"), Ok((Scenario::Ordinary, Kind::Disk)));
    assert_eq!(
        Scenario::of_profile("filling").map(|(scenario, _)| scenario),
        Ok(Scenario::Filling)
    );
    let error = Scenario::of_profile("limp").unwrap_err().to_string();
    assert!(error.contains("swarm") && error.contains("limping"), "{error}");
}

/// A stalled follower returned while the leader was reading entries for the witness from its disk.
#[test]
fn witness_limit_applies_to_entries_that_were_read_from_the_disk() {
    let report = check(700_171, &of_kind(Kind::Partial));
    assert_reached(&report, &[Mark::LogRead, Mark::WitnessVoted]);
}
