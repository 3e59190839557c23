//! Seeds of the profiles `healing`, `backup`, `recovery` and `startup`.
//!
//! A seed replays a specific situation only until the protocol or the simulator changes. The comments describe what
//! each seed once exposed. Its current run may not reach that situation, so it does not replace a direct test.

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

#[test]
fn a_few_seeds_keep_all_rules_and_reach_all_rare_paths() {
    let mut marks = Marks::new();
    for seed in [
        0, 1, 5, 7, 17, 19, 29, 37, 66, 86, 91, 140, 163, 183, 2155, 2389, 15, 4, 149, 121, 649, 4505, 102,
        873,
    ] {
        marks.add(&run(seed, 0).marks);
    }
    // Those from 94 on have found bugs of owners, of the lag, of expiry and of dates.
    for seed in [
        6, 55, 57, 208, 769, 94, 224, 711, 1286, 1386, 2523, 5523, 9161, 19365, 26468, 27698, 27079, 26606,
        15664, 30993, 49969, 3571, 394, 931, 37, 242,
    ] {
        marks.add(&run_in("backup", seed, 0).marks);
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
        19, 37, 38, 55, 63, 84, 86, 248, 259, 343, 410, 502, 791, 176, 10, 35, 45,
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
    let plain = run(7, 0);
    let traced = run(7, usize::MAX);
    assert_eq!((plain.hash, plain.marks), (traced.hash, traced.marks));
    assert!(traced.lines.iter().any(|line| line.contains("recover ")));
}

/// The backup moved to an empty copy, where a second cluster claimed lineage 1.
#[test]
fn relocation_does_not_mix_backups_of_two_clusters() {
    // The operator's second copy was then due.
    for seed in [1583, 3324, 3607] {
        run_in("backup", seed, 0);
    }
    // A request to the old location was still in flight.
    run_in("backup", 2635, 0);
}

/// The location was swapped while a restored cluster waited for the lease, and the owner reused a chunk number.
#[test]
fn another_chunk_with_the_same_number_restarts_the_lease_wait() {
    run_in("backup", 3369, 0);
}

/// The survivor had an uncommitted write at an index where the lost cluster had committed another entry.
#[test]
fn backup_need_not_contain_a_write_that_only_a_recovery_replayed() {
    run_in("backup", 104_038, 0);
}

/// The witness's host ran on a copy of a full member's data directory.
#[test]
fn operator_does_not_name_a_witness_as_the_survivor() {
    run_in("backup", 103_330, 0);
}

/// The only full voter that was left had an empty log, and did not know the learners that had the data.
#[test]
fn operator_recovers_if_no_voter_can_fetch_the_log() {
    run(102_000_100, 0);
}

/// A recovered member waited for another recovered cluster, whose disks were then lost.
#[test]
fn restart_releases_a_member_whose_sibling_is_lost() {
    run_in("recovery", 102_002_958, 0);
}

/// While a member was isolated, another host ran on a copy of its directory, and was elected.
#[test]
fn original_is_outdated_once_its_copy_has_taken_part() {
    run_in("backup", 102_000_258, 0);
}

/// An incorrect `recover` line made an unlisted witness give up its ID, and its cluster had no quorum without it.
#[test]
fn operator_does_not_count_on_a_member_that_has_left() {
    run(103_000_078, 0);
}

/// Two new clusters wrote their first chunks in the same millisecond, and their locations were then swapped.
#[test]
fn head_of_another_cluster_is_not_mistaken_for_the_own() {
    run_in("backup", 103_000_078, 0);
}

/// A member ran on an old copy beneath its mount point, and then on its own volume again.
#[test]
fn unmounted_original_is_outdated_once_its_copy_has_taken_part() {
    run(103_004_392, 0);
    run(103_004_935, 0);
}

/// The new leader had met none of the members that the last log chunk listed.
#[test]
fn backup_continues_after_all_members_were_replaced_during_an_outage() {
    run_in("backup", 102_947, 0);
}

/// The operator copied a backup over an older one that had more chunks.
#[test]
fn leftover_chunks_do_not_hide_restorable_revisions() {
    run_in("backup", 109_452, 0);
}

/// A leader closed the lineage after a corrupt chunk, which the operator then replaced with an intact copy.
#[test]
fn closing_chunk_does_not_hide_repaired_chunk() {
    run_in("backup", 110_595, 0);
}

/// The operator copied a closing chunk into the middle of a log, right after a missing heartbeat.
#[test]
fn closing_chunk_does_not_hide_restorable_revisions() {
    run_in("backup", 100_002_995, 0);
}

/// A client repeated a lost write in the restored cluster, which thereby reached the same state.
#[test]
fn repeated_write_belongs_to_the_restored_cluster() {
    run_in("backup", 99_000_623, 0);
}

/// The recovered members ran in the place of the lost ones.
#[test]
fn successor_of_a_fenced_cluster_need_not_wait_for_its_lease() {
    run(99_000_057, 0);
}

/// Two members were rolled back to before the first backup, and elected a leader that the third one refused.
#[test]
fn refused_leader_does_not_make_outdated_data_readable() {
    run_in("recovery", 100_000_552, 0);
}

/// Old copies took part while the backup was unreachable, and were held behind it after their next start.
#[test]
fn operator_continues_with_the_backup_if_used_copies_are_held() {
    for seed in [14_389, 14_509] {
        let marks = run_in("backup", seed, 0).marks;
        assert!(marks.of_healing().any(|mark| mark == ("backup-chosen", 1)));
    }
}

/// A copy of the only member wrote to the backup, so the member stopped writing and its lease expired.
#[test]
fn successor_may_take_over_from_a_leader_that_a_copy_has_displaced() {
    run_in("backup", 4_000_401, 0);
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

/// The member was paused for half a minute, in which the others created a cluster and its backup.
#[test]
fn paused_joiner_does_not_trust_an_earlier_empty_backup() {
    run_in("backup", 4_002_735, 0);
}

/// The last member stopped because it detected that it had lost entries.
#[test]
fn run_continues_after_all_members_have_stopped() {
    run_in("startup", 100_007_807, 0);
}
