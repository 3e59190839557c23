//! Seeds of the profile `healing`.

use quorate_sim::{Marks, Options, Report, Scenario};

fn run(seed: u64, trace_lines: usize) -> Report {
    let (scenario, _) = Scenario::of_profile("healing").unwrap();
    let options = Options {
        trace_lines,
        ..Options::default()
    };
    scenario
        .run(seed, &options)
        .unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
fn a_few_seeds_keep_all_rules_and_reach_all_rare_paths() {
    let mut marks = Marks::new();
    for seed in [
        0, 1, 2, 3, 4, 8, 10, 12, 13, 16, 20, 24, 28, 29, 33, 37, 126, 11_468,
    ] {
        marks.add(&run(seed, 0).marks);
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
fn a_seed_is_one_run_with_or_without_its_trace() {
    let (plain, traced) = (run(10, 0), run(10, usize::MAX));
    assert_eq!((plain.hash, plain.marks), (traced.hash, traced.marks));
    assert!(traced.lines.iter().any(|line| line.contains("recover ")));
}

/// The survivor's old copy stayed a member of the old cluster for ever.
#[test]
fn an_old_copy_of_a_survivor_joins_the_recovered_cluster() {
    let report = run(3545, 0);
    assert!(report.marks.of_healing().any(|mark| mark == ("healed", 1)));
}

/// All that a returning member knew had lost their volumes, and it refused the newer members for ever.
#[test]
fn a_member_that_is_behind_learns_of_the_others_from_its_list() {
    let report = run(28_688, 0);
    assert!(report.marks.of_healing().any(|mark| mark == ("healed", 1)));
}

/// A cluster of one began with another member's address. A newcomer dialed that for ever, and its owner got no place.
#[test]
fn a_newcomer_finds_a_leader_whose_address_was_corrected() {
    let report = run(4764, 0);
    assert!(report.marks.of_healing().any(|mark| mark == ("healed", 1)));
}
