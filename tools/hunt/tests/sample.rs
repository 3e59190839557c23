//! A sample of the deliberate bugs that the simulator must find: some of each area, each known to be found by one
//! of the first seeds. `cargo run -p xtask -- mutants` looks for all of them.
//!
//! A panic of the code under test is a finding here, so its output is expected.

use quorate_hunt::{hunt, hunt_in_machine, hunt_in_model, hunt_stale_read};
use quorate_mutants::{Area, Mutant};

fn check_caught(mutant: Mutant) {
    // Limping and healing runs have few faults of each kind, so it takes more of them to meet a certain one.
    let has_few_faults = matches!(mutant.area(), Area::Limping | Area::Healing);
    let seeds = MOST_SEEDS * if has_few_faults { 3 } else { 1 };
    let hunt = hunt(mutant, 1..seeds + 1);
    assert!(hunt.unsound.is_empty(), "without any bug: {:?}", hunt.unsound);
    assert!(
        hunt.caught.is_some(),
        "{seeds} seeds missed {mutant}: {}",
        mutant.what()
    );
}

macro_rules! sample {
    ($($name:ident $mutant:ident;)*) => {
        $(#[test] fn $name() { check_caught(Mutant::$mutant); })*
    };
}

sample! {
    votes_before_they_are_durable_are_found M2;
    votes_without_a_look_at_the_log_are_found M4;
    pre_votes_that_change_the_term_are_found M6;
    impatient_followers_are_found M13;
    acknowledgments_before_they_are_durable_are_found M15;
    leaders_that_count_their_own_memory_are_found M16;
    truncation_below_the_commit_index_is_found M20;
    acknowledgments_taken_for_more_are_found M21;
    half_a_cluster_for_a_quorum_is_found M24;
    heartbeats_that_commit_too_much_are_found M26;
    acknowledgments_after_a_hole_are_found M28;
    snapshots_without_a_sync_are_found M32;
    clocks_in_apply_are_found M35;
    members_in_effect_too_late_are_found M37;
    two_changes_at_once_are_found M38;
    newcomers_that_vote_too_early_are_found M40;
    commands_applied_twice_are_found M62;
    sessions_left_out_of_snapshots_are_found M31;
    commands_forgotten_with_a_snapshot_are_found M63;
    sessions_that_end_by_a_clock_are_found M64;
    joint_members_that_count_by_half_are_found M71;
    campaigns_on_a_mere_report_are_found M73;
    logs_that_open_without_their_end_are_found M77;
    commands_taken_for_their_equals_are_found M81;
    skipped_commands_are_found M85;
    rights_lost_with_a_snapshot_are_found M87;
    listed_segments_that_are_removed_are_found M88;
    early_reports_of_progress_are_found M89;
    repeated_events_are_found M91;
    deletions_lost_in_a_compaction_are_found M94;
    events_before_the_start_of_a_watch_are_found M97;
    segments_without_a_sync_are_found M99;
    split_revisions_are_found M103;
    watchers_canceled_without_reason_are_found M104;
    segments_that_stay_for_ever_are_found M105;
    wrong_epochs_of_leases_are_found M106;
    heartbeats_behind_entries_are_found M107;
    members_that_wait_for_a_hung_disk_are_found M108;
    waits_for_an_earlier_life_are_found M109;
    logs_that_keep_a_disk_full_are_found M110;
    members_that_end_for_one_damaged_value_are_found M111;
    verdicts_that_ignore_waits_are_found M113;
    clusters_without_silent_members_are_found M114;
    ids_that_return_without_their_data_are_found M117;
    uncommitted_assignments_are_found M118;
    old_data_deleted_too_early_is_found M119;
    twins_that_take_turns_are_found M120;
    agreements_that_never_end_are_found M122;
    survivors_that_delete_their_data_are_found M123;
    writes_that_are_called_safe_too_early_are_found M147;
    alarms_for_one_full_disk_are_found M158;
    missing_space_alarms_are_found M159;
    merged_live_revisions_are_found M165;
    unnoticed_deletions_are_found M168;
    mixed_directories_are_found M172;
    restarted_replacements_are_found M177;
    expiry_of_young_copies_is_found M156;
    follower_reads_without_a_quorum_are_found M204;
    reads_confirmed_by_an_earlier_round_are_found M205;
    endless_deferrals_are_found M207;
    assumed_logs_of_voters_are_found M208;
    needless_handovers_are_found M210;
    renewals_outside_a_window_are_found M212;
    repeated_snapshot_answers_are_found M215;
    single_copies_beside_a_witness_are_found M218;
    handovers_without_a_successor_are_found M219;
    empty_starts_without_asking_are_found M220;
    remembered_addresses_that_start_empty_are_found M221;
    bootstraps_beside_a_backup_are_found M222;
    logs_behind_the_backup_are_found M223;
    ignored_successors_are_found M226;
    replaced_clusters_that_ignore_their_successor_are_found M143;
    replaced_clusters_that_ignore_the_backup_are_found M229;
    gaps_from_a_full_disk_are_found M230;
}

/// This bug is too rare for the first seeds. If the seed stops finding it, search for another one.
#[test]
fn idle_logs_that_keep_their_files_are_found() {
    let hunt = hunt(Mutant::M194, 1_397..1_398);
    assert!(hunt.unsound.is_empty(), "without any bug: {:?}", hunt.unsound);
    assert!(hunt.caught.is_some(), "the seed missed: {}", Mutant::M194.what());
}

fn check_found_in_model(mutant: Mutant) {
    let counterexample = hunt_in_model(mutant).unwrap_or_else(|| panic!("missed: {}", mutant.what()));
    println!("{counterexample}");
}

#[test]
fn leaders_that_count_on_replaced_entries_are_found() {
    check_found_in_model(Mutant::M84);
}

#[test]
fn answers_about_a_replaced_log_are_found() {
    check_found_in_model(Mutant::M83);
}

#[test]
fn stale_reads_are_found_in_the_model() {
    for mutant in [Mutant::M55, Mutant::M205] {
        assert!(hunt_stale_read(mutant).is_some(), "missed: {}", mutant.what());
    }
}

#[test]
fn a_time_that_follows_one_clock_is_found() {
    let found = hunt_in_machine(Mutant::M146).expect("a seed finds it");
    assert!(found.problem.contains("follows one wrong clock"), "{found}");
}

const MOST_SEEDS: u64 = 40;
