//! Small models, explored whole; `cargo run --release -p quorate-rig -- model` explores larger ones.

use quorate_raft::NodeId;
use quorate_sim::Invariant;
use quorate_sim::model::{
    Bounds, Coverage, Findings, Flaw, Order, Start, explore, explore_from, explore_reads,
};

fn one_election() -> Bounds {
    Bounds {
        nodes: 3,
        terms: 2,
        timeouts: 1,
        heartbeats: 0,
        proposals: 0,
        crashes: 0,
        losses: 0,
        repeats: 0,
        order: Order::Streams,
        states: 1_000_000,
    }
}

fn check_whole(bounds: &Bounds) -> Findings {
    check_sound(bounds, explore(bounds, Flaw::None))
}

fn check_sound(bounds: &Bounds, findings: Findings) -> Findings {
    if let Some(counterexample) = &findings.counterexample {
        panic!("{bounds}\n{counterexample}");
    }
    assert_eq!(findings.coverage, Coverage::Whole, "{findings}");
    findings
}

#[test]
fn a_single_node_leads_and_commits_alone() {
    let findings = check_whole(&Bounds {
        nodes: 1,
        timeouts: 2,
        proposals: 2,
        crashes: 1,
        ..one_election()
    });
    assert_eq!(findings.leaders, [(1, NodeId(1)), (2, NodeId(1))]);
    // An entry of each leader's own, and two commands.
    assert_eq!(findings.committed, 4);
}

#[test]
fn an_election_and_a_command_with_every_crash_and_loss() {
    let findings = check_whole(&Bounds {
        proposals: 1,
        losses: 1,
        ..one_election()
    });
    assert_eq!(findings.committed, 2, "{findings}");
    check_whole(&Bounds {
        crashes: 1,
        repeats: 1,
        ..one_election()
    });
}

#[test]
fn an_election_of_two_in_any_order() {
    let findings = check_whole(&Bounds {
        nodes: 2,
        timeouts: 2,
        order: Order::Any,
        ..one_election()
    });
    assert!(findings.leaders.contains(&(2, NodeId(2))), "{findings}");
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_fetched_log_breaks_no_promise_to_a_leader_that_comes_back() {
    for bounds in Bounds::of_fetched_logs() {
        check_sound(&bounds, explore_from(Start::LogToFetch, &bounds, Flaw::None));
    }
}

#[test]
fn no_answer_about_a_log_is_sent_after_a_fetched_one_has_replaced_it() {
    let bounds = &Bounds::of_fetched_logs()[0];
    check_sound(bounds, explore_from(Start::AnswerWaits, bounds, Flaw::None));
}

#[test]
fn reads_beside_a_write_are_never_stale() {
    let (bounds, reads) = Bounds::of_reads()[0];
    assert_eq!(check_sound(&bounds, explore_reads(&bounds, reads)).committed, 2);
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn reads_during_a_leader_change_are_never_stale() {
    for (bounds, reads) in &Bounds::of_reads()[1..] {
        let findings = check_sound(bounds, explore_reads(bounds, *reads));
        println!("{reads} reads: {findings}");
        assert!(findings.leaders.contains(&(2, NodeId(2))), "{findings}");
    }
}

fn check_found(bounds: &Bounds, flaw: Flaw, wanted: Invariant) {
    let findings = explore(bounds, flaw);
    let counterexample = findings.counterexample.expect("the flaw is found");
    assert_eq!(counterexample.invariant, wanted, "{counterexample}");
    let shown = counterexample.to_string();
    assert!(shown.contains("n1 reaches its election timeout"), "{shown}");
    assert!(
        shown.contains("n1@0 -> n2 RequestPreVote term=1 last=0@0"),
        "{shown}"
    );
}

#[test]
fn a_disk_that_forgets_its_vote_is_found_out() {
    let bounds = Bounds {
        timeouts: 2,
        crashes: 1,
        ..one_election()
    };
    check_found(&bounds, Flaw::ForgottenVote, Invariant::Monotone);
}

#[test]
fn a_log_that_reports_too_early_is_found_out() {
    check_found(&one_election(), Flaw::EarlyPersist, Invariant::DurablePromise);
}
