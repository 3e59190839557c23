//! Fixed seeds of the real keyspace on segments.

use quorate_sim::{Kind, Mark, Marks, Options, Report, run};

fn check(seed: u64, trace_lines: usize) -> Report {
    let options = Options {
        kind: Kind::Keyspace,
        trace_lines,
        ..Options::default()
    };
    run(seed, &options).unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn the_keyspace_survives_drawn_faults_and_reaches_its_rare_paths() {
    let mut marks = Marks::new();
    (1..=80).for_each(|seed| marks.add(&check(seed, 0).marks));
    for mark in Mark::KEYSPACE {
        let is_too_rare = mark == Mark::RecordLost;
        let is_reached = marks.iter().any(|(other, count)| other == mark && count > 0);
        assert!(is_reached || is_too_rare, "never reached: {mark}");
    }
    let renewals = marks.of_keyspace().next();
    assert!(
        renewals.is_some_and(|(_, count)| count > 0),
        "never reached: {renewals:?}"
    );
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_seed_is_one_run() {
    for seed in 1..=6 {
        assert_eq!(check(seed, 0).hash, check(seed, 10).hash, "seed {seed}");
    }
}
