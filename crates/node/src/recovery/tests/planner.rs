//! Each row is a [`survey`] and the plan that follows from it.

use super::*;

#[test]
fn repair_uses_the_source_that_loses_the_fewest_writes() {
    check(
        &Intent::Repair,
        &[
            ("a 11|, b 11|1, c", "build b, rejoin a c"),
            ("a 11|1, b 111|", "build a, rejoin b"),
            ("a 11|, backup 111|", "build backup"),
            ("a 11|11, backup 111|", "build a"),
            ("a 111|, backup 12| new", "build backup"),
            ("a 111|, backup 111|", "build a"),
            ("a, b, c, backup 1|", "build backup, rejoin b c"),
            ("a 1|, b 11| retired aside", "build b, rejoin a"),
            ("a 1|, b 11|, c 111| retired", "build c, rejoin a b"),
            ("a 1|, b 1|, c 1|, backup 11|", "build backup, rejoin b c"),
            ("a 11| full, b 11|", "build b, rejoin a"),
            ("a 1|, b 111| corrupt", "build a, rejoin b, 2 newer in b"),
            ("a 11|, b 1| corrupt", "build a, rejoin b, unknown in b"),
        ],
    );
}

#[test]
fn rollback_is_reported_only_if_a_quorum_lacks_what_the_backup_had_earlier() {
    for (reports, is_rolled_back) in [
        ("a 1| serving, b 1| serving, c 1| serving, backup 111|", true),
        ("a 12| serving, b 12| serving, c 1| serving, backup 111|", true),
        ("a 1| serving, b 1| serving, c 1|11 serving, backup 111|", false),
        ("a 1| serving, b 1| serving, backup 111|", false),
        ("a 1| serving, b 1| serving, c 1| serving, backup 111| new", false),
    ] {
        let mut survey = survey(reports);
        assert_eq!(survey.proof_of_rollback(), None, "{reports}");
        survey.was_backup_read_first = true;
        let cause = diagnose(&survey).map(|finding| finding.cause.name());
        assert_eq!(cause, is_rolled_back.then_some("rolled_back"), "{reports}");
    }
}

#[test]
fn later_term_wins_unless_it_lacks_committed_entries() {
    check(
        &Intent::Repair,
        &[
            ("a 1|11, b 1|2", "build b, rejoin a, conflict in a"),
            ("a 122|, b 1|3", "build a, rejoin b, conflict in b"),
            (
                "a 1|2, b 1|3, c 124| corrupt",
                "build a, rejoin b c, conflict in b, 1 newer in c",
            ),
            (
                "a 1|1111, b 12|, c 122|2 corrupt compacted",
                "build b, rejoin a c, conflict in a, 2 newer in c",
            ),
        ],
    );
}

#[test]
fn repair_refuses_when_it_is_unnecessary_or_ambiguous() {
    check(
        &Intent::Repair,
        &[
            ("a 1| serving, b", "Healthy"),
            ("a 1|, b 11|, c 1|", "QuorumIntact"),
            ("a 1|, b busy", "Busy"),
            ("a, b 1| corrupt", "NoSource"),
            ("a 11| full, b 1|", "NoSpace"),
            ("a 1|, backup 1| foreign", "DifferentClusters"),
            ("a 1|, b 11| retired nameless", "Incomparable"),
            ("a 11|, b 12|", "SplitBrain"),
            ("a 111|, b 111|, c 111|, backup 12| new restored", "SplitBrain"),
            (
                "a 2| new restored unused, b 11| serving, c 11| serving",
                "SplitBrain",
            ),
            ("a 111| compacted, b 12| compacted", "SplitBrain"),
            ("a 1| serving, b 11| disputed", "SplitBrain"),
            ("a 12| new serving, b 111| serving", "SplitBrain"),
            ("a 12| new serving, b 111|1", "SplitBrain"),
            ("a 12| new retired aside, b 1111|", "SplitBrain"),
            ("b 1| fenced, c 1| fenced, d 1|", "BuilderUnreachable"),
        ],
    );
}

#[test]
fn member_leaves_missed_writes_behind_only_if_the_operator_chooses_a_side() {
    let keep = Intent::Keep(SourceId::Member("a".to_owned(), Slot::Current));
    for (returning, refusal, loss) in [
        ("1111| retired aside", "SplitBrain", "history"),
        ("1111| retired aside |", "SplitBrain", "history"),
        ("1111| retired aside 1|", "SplitBrain", "history"),
        ("1111| retired nameless", "DifferentClusters", "unknown"),
    ] {
        let reports = format!("a 12| new serving, b {returning}");
        check(&Intent::Repair, &[(&reports, refusal)]);
        check(&keep, &[(&reports, &format!("continue, rejoin b, {loss} in b"))]);
    }
    check(
        &Intent::Repair,
        &[
            ("a 12| new serving, b 1111| retired aside | new", "Healthy"),
            ("a 12| new serving, b 12| new retired nameless", "Healthy"),
            (
                "a 12| new serving, b 1| retired nameless fenced",
                "continue, rejoin b, unknown in b",
            ),
        ],
    );
}

#[test]
fn successor_that_is_given_up_makes_no_history_obsolete() {
    let mut survey = survey("a 12| new foreign serving, b 1111|, backup 12| new");
    survey.external[0]
        .data
        .ancestry
        .ancestors
        .insert(OLD, entry(4, 1));
    assert!(matches!(
        plan(&survey, &Intent::Repair),
        Err(PlanError::SplitBrain(_))
    ));
}

#[test]
fn repair_continues_a_cluster_that_can_run() {
    check(
        &Intent::Repair,
        &[
            ("a 1| serving, b unmanaged", "continue, rejoin b"),
            ("a 12| new serving, b 111|", "continue, rejoin b"),
            ("a 12| new serving, b 111| retired aside", "continue, rejoin b"),
            ("a 1| fenced, b 1| fenced, c 1|", "continue, resume a b"),
            (
                "a 1|, b 1| leaderless, c 1| leaderless, d, e",
                "continue, resume a",
            ),
        ],
    );
}

#[test]
fn keep_rebuilds_unless_the_chosen_side_has_the_higher_revisions() {
    check(
        &Intent::Keep(SourceId::Member("a".to_owned(), Slot::Current)),
        &[
            (
                "a 12| new serving, b 1111| serving",
                "continue, rejoin b, history in b",
            ),
            (
                "a 1111| serving, b 12| new serving",
                "build a, rejoin b, history in b",
            ),
            ("a 111|, b 1111|, c 12| new", "build b, rejoin a c, history in c"),
            ("a 1| retired nameless, b 1|", "build a, rejoin b, unknown in b"),
            ("b 1|", "Unavailable"),
        ],
    );
}

#[test]
fn keep_rebuilds_if_the_log_of_a_side_without_a_node_may_have_higher_revisions() {
    let keep = Intent::Keep(SourceId::Member("a".to_owned(), Slot::Current));
    for (revision, expected) in [
        (4, "build a, rejoin b, history in b"),
        (5, "continue, rejoin b, history in b"),
    ] {
        // No node has run on "b" since its process started, so it reports no revision.
        let mut survey = survey("a 11111| serving, b 1111| foreign");
        let own = &mut survey.reports.get_mut("a").unwrap().data;
        own.get_mut(&Slot::Current).unwrap().revision = Some(revision);
        assert_eq!(describe(&plan(&survey, &keep).unwrap()), expected);
    }
}

#[test]
fn keep_considers_the_revisions_of_the_cluster_that_an_unused_side_replaces() {
    let keep = Intent::Keep(SourceId::Member("a".to_owned(), Slot::Current));
    for (revision, rebuilds) in [(4, true), (5, false)] {
        let mut survey = survey("a 11111| foreign serving, b 1111| aside 1| new unused");
        let own = &mut survey.reports.get_mut("a").unwrap().data;
        own.get_mut(&Slot::Current).unwrap().revision = Some(revision);
        assert_eq!(plan(&survey, &keep).unwrap().rebuild().is_some(), rebuilds);
    }
}

#[test]
fn keep_considers_the_first_revision_of_an_unused_side_whose_predecessor_is_lost() {
    let keep = Intent::Keep(SourceId::Member("a".to_owned(), Slot::Current));
    for (revision, rebuilds) in [(100, true), (101, false)] {
        let mut survey = survey("a 11111| foreign serving, b 1| new unused");
        let own = &mut survey.reports.get_mut("a").unwrap().data;
        own.get_mut(&Slot::Current).unwrap().revision = Some(revision);
        let other = &mut survey.reports.get_mut("b").unwrap().data;
        other.get_mut(&Slot::Current).unwrap().ancestry.first_revision = 100;
        assert_eq!(plan(&survey, &keep).unwrap().rebuild().is_some(), rebuilds);
    }
}

#[test]
fn point_in_time_recovery_replaces_only_its_own_cluster() {
    check(
        &Intent::PointInTime("noon".to_owned()),
        &[
            ("a 111| serving, backup 11|", "build backup, 1 newer in a"),
            ("a 1| serving", "Unavailable"),
            ("a 1| serving, backup 1| foreign", "DifferentClusters"),
            ("a 12| new serving, b 111| fenced, backup 11|", "OtherRecovery"),
        ],
    );
}

#[test]
fn member_that_must_rejoin_does_not_count_toward_a_quorum() {
    let mut survey = survey("a 11| fenced, b 1| fenced, c 11| fenced");
    // The others list "b" as a voter, but its own copy is from before it stored its addition.
    let data = &mut survey.reports.get_mut("b").unwrap().data;
    let (_, members) = data.get_mut(&Slot::Current).unwrap().membership.as_mut().unwrap();
    *members = Configuration::unknown();

    let plan = plan(&survey, &Intent::Repair).unwrap();
    assert_eq!(describe(&plan), "build a, rejoin b c");
}

#[test]
fn replace_needs_a_quorum_of_other_members() {
    check(
        &Intent::Replace("a".to_owned()),
        &[
            (
                "a 1|, b 1| serving, c 1| serving, d 1| serving",
                "continue, rejoin a",
            ),
            ("a 1| serving, b 1| serving, c 1| serving", "NoQuorum"),
        ],
    );
}

#[test]
fn repeated_request_only_completes_its_recovery() {
    let other = Intent::PointInTime("midnight".to_owned());
    for (intent, when_complete) in [
        (Intent::PointInTime("noon".to_owned()), PlanError::AlreadyDone),
        (Intent::Keep(SourceId::Backup(Some(1))), PlanError::AlreadyDone),
        (
            Intent::Keep(SourceId::Member("b".to_owned(), Slot::Current)),
            PlanError::Healthy,
        ),
    ] {
        let first = plan(&survey("a 111|, b 111|, backup 11|"), &intent).unwrap();
        let after_build = |reports| {
            let mut survey = survey(reports);
            let builder = survey.reports.get_mut("a").unwrap();
            builder.data.get_mut(&Slot::Current).unwrap().ancestry.intent =
                first.rebuild().unwrap().ancestry.intent;
            survey
        };

        let unfinished = after_build("a 12| new serving, b 111| fenced, backup 11|");
        assert_eq!(
            describe(&plan(&unfinished, &intent).unwrap()),
            "continue, rejoin b"
        );
        assert_eq!(plan(&unfinished, &other), Err(PlanError::OtherRecovery));
        let forced = start_over(&unfinished, &other).unwrap();
        assert!(forced.revise(&unfinished).unwrap().rebuild().is_some());

        let complete = after_build("a 12| new serving, b 12| new serving, backup 11|");
        assert_eq!(plan(&complete, &intent), Err(when_complete));
        assert!(plan(&complete, &other).unwrap().rebuild().is_some());
    }
}

#[test]
fn restoring_a_lineage_is_a_new_request_once_it_has_other_writes() {
    let keep = |lineage| Intent::Keep(SourceId::Backup(Some(lineage)));
    let first = plan(&survey("a, backup 111|"), &keep(1)).unwrap();
    for (others, lineage, expected) in [
        ("backup 111|", 1, Err(PlanError::AlreadyDone)),
        ("backup 12| new", 2, Err(PlanError::AlreadyDone)),
        ("backup 1111|", 1, Ok("build backup, history in a")),
        ("backup 1| foreign", 1, Ok("build backup, history in a")),
        ("b fenced, backup 1111|", 1, Ok("continue, rejoin b")),
    ] {
        let mut survey = survey(&format!("a 12| new serving, {others}"));
        survey.external[0].id = SourceId::Backup(Some(lineage));
        let data = &mut survey.reports.get_mut("a").unwrap().data;
        data.get_mut(&Slot::Current).unwrap().ancestry.intent = first.rebuild().unwrap().ancestry.intent;
        let outcome = plan(&survey, &keep(lineage)).map(|plan| describe(&plan));
        assert_eq!(outcome, expected.map(str::to_owned), "{others}");
    }
}

#[test]
fn unreachable_builder_blocks_every_rebuild_until_it_is_abandoned() {
    for intent in [
        Intent::Repair,
        Intent::PointInTime("noon".to_owned()),
        Intent::Keep(SourceId::Member("b".to_owned(), Slot::Current)),
    ] {
        let mut survey = survey("b 1| fenced, backup 1|");
        survey.local = "b".to_owned();
        assert_eq!(
            plan(&survey, &intent),
            Err(PlanError::BuilderUnreachable("a".to_owned()))
        );
        survey.abandoned.insert("a".to_owned());
        assert!(plan(&survey, &intent).is_ok());
    }
}

#[test]
fn empty_member_of_a_lost_cluster_accounts_for_no_entries() {
    let plan = plan(&survey("a 1|, b | new"), &Intent::Repair).unwrap();
    assert_eq!(plan.rebuild().unwrap().ancestry.ancestors[&OLD], entry(1, 1));
}

fn check(intent: &Intent, rows: &[(&str, &str)]) {
    for (reports, expected) in rows {
        let outcome = match plan(&survey(reports), intent) {
            Ok(plan) => describe(&plan),
            Err(error) => format!("{error:?}")
                .chars()
                .take_while(char::is_ascii_alphabetic)
                .collect(),
        };
        assert_eq!(outcome, *expected, "{reports}");
    }
}

fn describe(plan: &Plan) -> String {
    let name = |id: &SourceId| match id {
        SourceId::Member(name, _) | SourceId::Path(name) => name.clone(),
        SourceId::Backup(_) => "backup".to_owned(),
    };
    let mut parts = vec![match plan.rebuild() {
        Some(rebuild) => format!("build {}", name(&rebuild.source.id)),
        None => "continue".to_owned(),
    }];
    for (verb, names) in [("rejoin", &plan.rejoining), ("resume", &plan.resuming)] {
        if !names.is_empty() {
            parts.push(format!("{verb} {}", Vec::from_iter(names.clone()).join(" ")));
        }
    }
    parts.extend(plan.losses.iter().map(|loss| match loss {
        Loss::Newer(id, entries) => format!("{entries} newer in {}", name(id)),
        Loss::Conflicting(id) => format!("conflict in {}", name(id)),
        Loss::OtherHistory(id) => format!("history in {}", name(id)),
        Loss::Unknown(id) => format!("unknown in {}", name(id)),
    }));
    parts.join(", ")
}
