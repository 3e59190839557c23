//! Plans that would split a running cluster, or cancel an interrupted recovery.

use super::*;
use crate::codec::MemberContext;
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

#[test]
fn rollback_into_a_replaced_lineage_lists_the_successor_as_a_loss() {
    let mut survey = survey("a, b, c, backup 111|, backup 12| new");
    survey.external[1].id = SourceId::Backup(Some(2));
    survey.requested_lineage = Some(1);
    let plan = plan(&survey, &rollback()).unwrap();
    assert_eq!(plan.rebuild().unwrap().source.id, SourceId::Backup(Some(1)));
    assert_eq!(plan.losses, [Loss::OtherHistory(SourceId::Backup(Some(2)))]);
}

#[test]
fn rollback_into_an_earlier_lineage_does_not_undo_a_failover() {
    let mut survey = survey("a, b, c, d, e, backup 111|, backup 12| new");
    survey.peers.get_mut("e").unwrap().site = Site::Standby;
    let standby = (NodeId(5), MemberContext::at("e", "e:1").into_info());
    let members = Configuration::new([NodeId(5)], [])
        .unwrap()
        .with_info([standby])
        .unwrap();
    let successor = &mut survey.external[1];
    successor.id = SourceId::Backup(Some(2));
    successor.data.membership = Some((NodeId(5), members));

    survey.requested_lineage = Some(1);
    let plan = plan(&survey, &rollback()).unwrap();
    assert_eq!(plan.rebuild().unwrap().source.id, SourceId::Backup(Some(1)));
    assert_eq!(plan.rebuild().unwrap().site, Site::Standby);
}

#[test]
fn member_that_waits_for_a_stopped_one_needs_no_recovery() {
    let mut survey = survey("a 11|, b 111|, c 11|, d 11|, e 11|, backup 111|");
    assert_eq!(plan(&survey, &Intent::Repair).unwrap().resuming.len(), 5);
    survey.reports.get_mut("b").unwrap().activity = Activity::Stopped;
    assert_eq!(plan(&survey, &Intent::Repair), Err(PlanError::QuorumIntact));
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

#[test]
fn old_and_new_log_of_a_witness_are_no_split_brain() {
    let mut survey = survey("a, b, c 1112| new leaderless");
    let witness = survey.reports.get_mut("c").unwrap();
    witness.data.insert(Slot::SetAside(1), data_with_log("c", "111|"));
    for data in witness.data.values_mut() {
        let (node, members) = data.membership.as_mut().unwrap();
        let info = quorate_raft::MemberInfo {
            kind: MemberKind::Witness,
            ..members.info(*node).clone()
        };
        *members = members.clone().with_info([(*node, info)]).unwrap();
    }

    assert_eq!(plan(&survey, &Intent::Repair), Err(PlanError::NoSource));
}
