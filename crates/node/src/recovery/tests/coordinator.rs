//! The coordinator's reaction to surveys that differ from the confirmed one.

use super::*;

#[test]
fn build_waits_until_all_participants_are_fenced_and_stopped() {
    for (reports, expected) in [
        ("a 11| fenced", Stage::Fencing),
        ("a 11| fenced, b 1|", Stage::Fencing),
        ("a 11| fenced, b 1| fenced leaderless", Stage::Fencing),
        ("a 11| fenced, b 1| fenced, c", Stage::Fencing),
        (FENCED, Stage::Building),
    ] {
        let mut coordinator = confirmed();
        coordinator.step(&survey(reports)).unwrap();
        assert_eq!(coordinator.stage(), expected, "{reports}");
    }
}

#[test]
fn write_before_the_fence_changes_the_builder() {
    let step = confirmed().step(&survey("a 11| fenced, b 111| fenced")).unwrap();
    assert_eq!(step.send, to_both(&fence(1, "b")));
}

#[test]
fn plan_that_is_worse_or_no_longer_needed_is_canceled() {
    for reports in [
        "a fenced, b 1| fenced",
        "a 11| fenced corrupt, b 1| fenced",
        "a 11| fenced, b 1| fenced, c 1|",
    ] {
        let mut coordinator = confirmed();
        assert_eq!(
            coordinator.step(&survey(reports)),
            Err(Aborted::Changed),
            "{reports}"
        );
        assert_eq!(coordinator.cancel(), to_both(&Instruction::Cancel(attempt(1))));
    }
}

#[test]
fn build_can_be_canceled_only_after_it_has_failed() {
    for (reports, cancellations) in [(FENCED, 0), ("a 11| fenced failed, b 1| fenced", 2)] {
        let mut coordinator = confirmed();
        coordinator.step(&survey(FENCED)).unwrap();
        let _ = coordinator.step(&survey(reports));
        assert_eq!(coordinator.cancel().len(), cancellations, "{reports}");
    }
}

#[test]
fn revision_of_a_running_node_is_remembered_after_it_stops() {
    let mut coordinator = confirmed();
    coordinator.step(&survey(FENCED)).unwrap();
    assert_eq!(coordinator.plan().rebuild().unwrap().highest_revision, REVISION);
}

#[test]
fn replacing_the_leader_waits_for_an_election() {
    let before = survey("a 1| serving, b 1| serving, c 1| serving, d 1| serving");
    let plan = plan(&before, &Intent::Replace("a".to_owned())).unwrap();
    let mut coordinator = Coordinator::new(&before, plan, 1);
    coordinator
        .step(&survey("a 1| fenced, b 1|, c 1|, d 1|"))
        .unwrap();
    assert_eq!(coordinator.stage(), Stage::Fencing);
    coordinator
        .step(&survey(
            "a 1| fenced, b 12| serving, c 12| serving, d 12| serving",
        ))
        .unwrap();
    assert_eq!(coordinator.stage(), Stage::Joining(OLD));
}

#[test]
fn member_that_joins_the_kept_cluster_just_before_its_fence_resumes() {
    let before = survey("a 1111| new serving, b 1111| new serving, c 111|, d 111|");
    let plan = plan(
        &before,
        &Intent::Keep(SourceId::Member("a".to_owned(), Slot::Current)),
    )
    .unwrap();
    let without_leader = |c| {
        survey(&format!(
            "a 1111| new leaderless, b 1111| new leaderless, c {c} fenced, d 111| fenced"
        ))
    };

    let mut coordinator = Coordinator::new(&before, plan.clone(), 1);
    coordinator.step(&without_leader("1111| new")).unwrap();
    assert_eq!(coordinator.stage(), Stage::Joining(NEW));
    assert_eq!(coordinator.plan().resuming, ["c".to_owned()].into());
    assert_eq!(coordinator.plan().rejoining, ["d".to_owned()].into());

    // If resuming would not restore the quorum, the operator must confirm a new cluster.
    let step = Coordinator::new(&before, plan.clone(), 1).step(&without_leader("111|"));
    assert_eq!(step, Err(Aborted::Changed));

    // Resuming is also unsafe if an unreachable member may be running a cluster of an earlier attempt.
    let mut with_builder = without_leader("1111| new");
    let fence = with_builder.reports.get_mut("c").unwrap().fence.as_mut().unwrap();
    fence.builders.insert((attempt(0), "e".to_owned()));
    let step = Coordinator::new(&before, plan.clone(), 1).step(&with_builder);
    assert!(step.is_err(), "{step:?}");

    // If the operator has not confirmed that the cluster continues, `--keep` builds a new one.
    let unconfirmed = start_over(&without_leader("1111| new"), &plan.intent).unwrap();
    assert!(unconfirmed.rebuild().is_some(), "{unconfirmed:?}");
}

/// Returns the first attempt to build a cluster from "a", which "b" then joins.
fn confirmed() -> Coordinator {
    let mut survey = survey("a 11| leaderless, b 1| leaderless");
    let report = survey.reports.get_mut("a").unwrap();
    report.data.get_mut(&Slot::Current).unwrap().revision = Some(REVISION);
    Coordinator::new(&survey, plan(&survey, &Intent::Repair).unwrap(), 1)
}

fn to_both(instruction: &Instruction) -> [(String, Instruction); 2] {
    ["a", "b"].map(|name| (name.to_owned(), instruction.clone()))
}

const FENCED: &str = "a 11| fenced, b 1| fenced";
const REVISION: u64 = 42;
