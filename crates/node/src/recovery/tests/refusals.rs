//! Plans that would split a running cluster, or cancel an interrupted recovery.

use super::*;
use crate::health::Cause;

#[test]
fn rebuild_leaves_only_absent_or_abandoned_members_behind() {
    for (liveness, cause) in [
        (Liveness::Absent, Cause::NoMajority),
        (Liveness::Unknown, Cause::NoMajority),
        (Liveness::Running, Cause::LinkCut),
    ] {
        let mut survey = survey("a 11| leaderless, backup 1|");
        survey.liveness.insert("b".to_owned(), liveness);
        survey.unreachable.push(Unreachable {
            id: SourceId::Member("b".to_owned(), Slot::Current),
            reason: "the reason".to_owned(),
            is_older_release: false,
        });
        assert_eq!(diagnose(&survey).unwrap().cause, cause);

        let refusal = PlanError::MayBeRunning([("b".to_owned(), "the reason".to_owned())].into());
        let expected = (liveness != Liveness::Absent).then_some(refusal);
        for intent in [
            Intent::Repair,
            rollback(),
            Intent::Keep(SourceId::Backup(Some(1))),
        ] {
            assert_eq!(start_over(&survey, &intent).err(), expected);
        }
        survey.abandoned.insert("b".to_owned());
        assert!(plan(&survey, &Intent::Repair).is_ok());
    }
}

#[test]
fn repair_is_refused_until_the_interrupted_request_has_taken_effect() {
    for (reports, is_refused) in [
        (ALL_FENCED, true),
        ("a 111| fenced, backup 11|", true),
        ("a 111| serving, b 111| fenced, backup 11|", true),
        ("a 12| new serving, b 111| fenced, backup 11|", false),
        ("a 12| new, b fenced, backup 11|", false),
    ] {
        let repair = plan(&during_rollback(reports), &Intent::Repair);
        assert_eq!(
            matches!(repair, Err(PlanError::Interrupted(_))),
            is_refused,
            "{reports}"
        );
    }
}

#[test]
fn interrupted_request_can_be_repeated_or_overridden() {
    let mut survey = during_rollback(ALL_FENCED);
    assert!(plan(&survey, &rollback()).unwrap().rebuild().is_some());
    assert_eq!(start_over(&survey, &Intent::Repair).unwrap().resuming.len(), 3);

    let fence = survey.reports.get_mut("b").unwrap().fence.as_mut().unwrap();
    fence.attempt = attempt(2);
    fence.record_request(&[]);
    assert_eq!(survey.interrupted(), None);
}

#[test]
fn member_that_has_missed_a_later_attempt_does_not_ask_for_a_second_rollback() {
    let mut survey = during_rollback("a 12| new serving, b 111| fenced, backup 11|");
    let builder = survey.reports.get_mut("a").unwrap();
    builder.data.get_mut(&Slot::Current).unwrap().ancestry.recovery = Some(attempt(2));
    assert_eq!(survey.interrupted(), None);
}

fn during_rollback(reports: &str) -> Survey {
    let before = survey("a 111|, backup 11|");
    let coordinator = Coordinator::new(&before, plan(&before, &rollback()).unwrap(), 1);
    let mut survey = survey(reports);
    for fence in survey
        .reports
        .values_mut()
        .filter_map(|report| report.fence.as_mut())
    {
        fence.record_request(coordinator.request());
    }
    survey
}

fn rollback() -> Intent {
    Intent::PointInTime("noon".to_owned())
}

const ALL_FENCED: &str = "a 111| fenced, b 111| fenced, c 111| fenced, backup 11|";
