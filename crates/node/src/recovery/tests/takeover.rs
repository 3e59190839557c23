//! The terms on which a recovery takes over the backup location, and its reaction to the result.

use super::*;
use crate::storage::archived::url_checksum;

const URL: &str = "/backup";
const FENCED: &str = "a 11| fenced, b 1| fenced";

#[test]
fn nothing_is_built_before_the_takeover() {
    let (mut coordinator, survey) = taking_over(&format!("{FENCED}, backup 1|"));
    assert_eq!(coordinator.takeover().unwrap().successor, Successor::Recovery(1));
    assert_eq!(coordinator.step(&survey), Ok(Step::default()));

    coordinator.on_takeover(Ok(()));
    assert_eq!(ordered_build(&mut coordinator, &survey).pending_takeover, None);
}

#[test]
fn objection_or_failure_lets_the_fenced_members_resume() {
    for (failure, expected) in [
        (TakeoverFailure::Objection(OLD), Aborted::Objection(OLD)),
        (
            TakeoverFailure::Unavailable("denied".into()),
            Aborted::TakeoverFailed("denied".into()),
        ),
    ] {
        let (mut coordinator, survey) = taking_over(&format!("{FENCED}, backup 1|"));
        coordinator.on_takeover(Err(failure));
        assert_eq!(coordinator.step(&survey), Err(expected));
        assert_eq!(coordinator.cancel().len(), 2);
    }
}

#[test]
fn takeover_of_an_unreachable_location_is_left_to_the_new_cluster() {
    let (mut coordinator, survey) = taking_over(FENCED);
    assert!(!coordinator.takeover().unwrap().terms.covers(NEW));
    coordinator.on_takeover(Err(TakeoverFailure::Unavailable("timeout".into())));
    let build = ordered_build(&mut coordinator, &survey);
    assert_eq!(build.pending_takeover, Some(url_checksum(URL)));
}

#[test]
fn owner_is_overruled_only_if_all_missing_members_are_abandoned_and_a_member_has_its_data() {
    for (reports, abandoned, is_overruled) in [
        ("a 11|, b 1|, backup 1|", &["c", "d", "e"][..], true),
        ("a 11|, b 1|, backup 1|", &["c", "d"], false),
        ("a, b, backup 1|", &["c", "d", "e"], false),
    ] {
        let mut survey = with_own_backup(reports);
        survey.abandoned = abandoned.iter().map(|&name| name.to_owned()).collect();
        let terms = plan(&survey, &Intent::Repair).unwrap().takeover(&survey).unwrap();
        assert_eq!(
            terms.overrules(OLD),
            is_overruled,
            "{reports} without {abandoned:?}"
        );
    }
}

#[test]
fn members_without_a_backup_location_take_over_nothing() {
    let survey = survey("a, b, backup 1|");
    assert_eq!(plan(&survey, &Intent::Repair).unwrap().takeover(&survey), None);
}

fn with_own_backup(reports: &str) -> Survey {
    let mut survey = survey(reports);
    for source in &mut survey.external {
        source.data.upload = Some(Upload {
            cluster: OLD,
            last: source.data.last().unwrap().index,
            addresses: [].into(),
        });
    }
    survey.set_own_backup(URL);
    survey
}

/// Returns a recovery that has fenced the members, and its last survey.
fn taking_over(reports: &str) -> (Coordinator, Survey) {
    let before = with_own_backup(&reports.replace(" fenced", ""));
    let mut coordinator = Coordinator::new(&before, plan(&before, &Intent::Repair).unwrap(), 1);
    let fenced = with_own_backup(reports);
    coordinator.step(&fenced).unwrap();
    assert_eq!(coordinator.stage(), Stage::TakingOver);
    (coordinator, fenced)
}

fn ordered_build(coordinator: &mut Coordinator, survey: &Survey) -> Build {
    match coordinator.step(survey).unwrap().send.pop() {
        Some((_, Instruction::Build(build))) => *build,
        other => panic!("no build was ordered: {other:?}"),
    }
}
