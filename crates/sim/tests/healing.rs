//! Seeds of the profiles `healing`, `backup`, `recovery` and `startup`.
//!
//! A seed replays a situation only until the protocol or the simulator changes, so each test asserts its events.

use quorate_sim::{Marks, Options, Report, Scenario};

fn run(seed: u64, trace_lines: usize) -> Report {
    run_in("healing", seed, trace_lines)
}

fn run_in(profile: &str, seed: u64, trace_lines: usize) -> Report {
    let (scenario, _) = Scenario::of_profile(profile).unwrap();
    let options = Options {
        trace_lines,
        ..Options::default()
    };
    scenario
        .run(seed, &options)
        .unwrap_or_else(|failure| panic!("{failure}"))
}

fn has_reached(report: &Report, mark: &str) -> bool {
    report
        .marks
        .of_healing()
        .any(|(name, count)| name == mark && count > 0)
}

#[test]
fn a_few_seeds_keep_all_rules_and_reach_all_rare_paths() {
    let mut marks = Marks::new();
    for seed in [6, 9, 37, 55, 150, 368, 873, 2389, 3150] {
        marks.add(&run(seed, 0).marks);
    }
    for seed in [2, 15, 27, 29, 31, 33, 143, 242, 931, 1309, 1386, 14509] {
        marks.add(&run_in("backup", seed, 0).marks);
    }
    for seed in [5, 37] {
        marks.add(&run_in("recovery", seed, 0).marks);
    }
    let (reached, missing): (Vec<_>, Vec<_>) = marks.of_healing().partition(|(_, count)| *count > 0);
    assert!(!reached.is_empty());
    assert_eq!(
        missing,
        [],
        "add seeds that reach these; `quorate sim run --profile healing` counts them"
    );
}

#[test]
fn recovery_seeds_keep_all_rules_and_reach_all_rare_paths() {
    let mut marks = Marks::new();
    for seed in [
        19, 37, 38, 55, 63, 84, 86, 248, 259, 343, 410, 502, 791, 176, 10, 35, 45, 9, 12, 114, 1064, 36,
    ] {
        marks.add(&run_in("recovery", seed, 0).marks);
    }
    let (reached, missing): (Vec<_>, Vec<_>) = marks.of_recovery().partition(|(_, count)| *count > 0);
    assert!(!reached.is_empty());
    assert_eq!(
        missing,
        [],
        "add seeds that reach these; `quorate sim run --profile recovery` counts them"
    );
}

#[test]
fn startup_seeds_keep_all_rules_and_reach_all_rare_paths() {
    let mut marks = Marks::new();
    for seed in [1, 2, 5, 13, 70, 72] {
        marks.add(&run_in("startup", seed, 0).marks);
    }
    let (reached, missing): (Vec<_>, Vec<_>) = marks.of_startup().partition(|(_, count)| *count > 0);
    assert!(!reached.is_empty());
    assert_eq!(
        missing,
        [],
        "add seeds that reach these; `Marks::of_startup` counts them"
    );
}

#[test]
fn a_seed_is_one_run_with_or_without_its_trace() {
    let plain = run(9, 0);
    let traced = run(9, usize::MAX);
    assert!(has_reached(&plain, "recovered") && !traced.lines.is_empty());
    assert_eq!((plain.hash, plain.marks), (traced.hash, traced.marks));
}

/// The backup moves to a copy, in a run in which another cluster also takes over a lineage.
#[test]
fn relocation_does_not_mix_backups_of_two_clusters() {
    for seed in [0, 6] {
        let report = run_in("backup", seed, 0);
        assert!(
            has_reached(&report, "bucket-moved") && has_reached(&report, "lineage-taken-over"),
            "{report}"
        );
    }
}

/// Old copies took part while the backup was unreachable, and were held behind it after their next start.
#[test]
fn operator_continues_with_the_backup_if_used_copies_are_held() {
    let report = run_in("backup", 37, 0);
    assert!(has_reached(&report, "backup-chosen"), "{report}");
}

/// Old copies made the logs diverge, and writes were lost in a recovery or were missing at the end.
#[test]
fn rollback_exemptions_are_counted() {
    let mut marks = Marks::new();
    for seed in [96, 336] {
        marks.add(&run_in("recovery", seed, 0).marks);
    }
    let of_rollbacks = marks.exemptions().filter(|(name, _)| name.contains("roll"));
    let (applied, unused): (Vec<_>, Vec<_>) = of_rollbacks.partition(|(_, count)| *count > 0);
    assert!(!applied.is_empty());
    assert_eq!(
        unused,
        [],
        "add seeds that apply these; `quorate sim run --profile recovery` counts them"
    );
}
