//! Tests for the procedure that passes a backup location to a successor.

use quorate_node::recovery::{SourceId, Successor, TakeoverTerms};
use quorate_raft::Index;

use super::*;
use crate::Takeover;

const SUCCESSOR: ClusterId = ClusterId(0xabc);
const RECOVERY: Successor = Successor::Recovery(0x5eed);

#[test]
fn silent_owner_is_replaced_and_stays_restorable() {
    let backup = watched_backup();
    let takeover = claim(&backup, &confirmed()).unwrap();
    assert_eq!(takeover.objection_window(), Duration::from_secs(5));
    assert_eq!(takeover.check(), Ok(()));
    takeover.complete(RECOVERY, 1000).unwrap();

    assert_eq!(backup.chunk(6).successor, Some(RECOVERY));
    assert_eq!(backup.restore(Moment::Latest), Ok(30));
    assert_eq!(backup.replay(Moment::Latest).unwrap().highest_revision, 1000);
}

#[test]
fn any_chunk_after_the_claim_is_an_objection() {
    let backup = watched_backup();
    let takeover = claim(&backup, &confirmed()).unwrap();
    backup.put_chunk(6, &heartbeat_after(&backup.chunk(5)));

    assert_eq!(takeover.check(), Err(objection(&backup)));
    assert_eq!(takeover.complete(RECOVERY, 1000), Err(objection(&backup)));
    assert!(backup.archive.tips(&[LINEAGE]).unwrap()[0].is_open);
}

#[test]
fn owner_that_wins_the_name_of_the_closing_chunk_has_objected_unless_it_is_overruled() {
    for overrules_held in [false, true] {
        let backup = watched_backup();
        let terms = TakeoverTerms {
            held: [owner(&backup)].into(),
            overrules_held,
            ..confirmed()
        };
        let takeover = claim(&backup, &terms).unwrap();
        // An owner that is overruled gets no claim.
        let last = 5 - u64::from(overrules_held);
        let (tip, next) = (LINEAGE.log_object(last), LINEAGE.log_object(last + 1));
        let heartbeat = heartbeat_after(&backup.chunk(last)).encode();
        let sealed = backup.archive.keys.seal(&next, &heartbeat).unwrap();
        backup.after_read(move |read, objects| {
            if read == tip {
                objects.insert(next.clone(), sealed.clone());
            }
        });

        let outcome = takeover.complete(RECOVERY, 1000);
        assert_eq!(outcome.err(), (!overrules_held).then(|| objection(&backup)));
        assert_eq!(
            backup.archive.tips(&[LINEAGE]).unwrap()[0].is_open,
            !overrules_held
        );
    }
}

#[test]
fn entries_that_the_plan_has_not_seen_are_an_objection() {
    let backup = watched_backup();
    let planned_until = |index| TakeoverTerms {
        planned_ends: [(owner(&backup), Index(index))].into(),
        ..confirmed()
    };
    assert_eq!(claim(&backup, &planned_until(29)).err(), Some(objection(&backup)));
    claim(&backup, &planned_until(30)).unwrap();
}

#[test]
fn entries_of_a_closed_lineage_are_no_objection() {
    let backup = closed_backup();
    let terms = TakeoverTerms {
        planned_ends: [(owner(&backup), Index(29))].into(),
        ..confirmed()
    };
    claim(&backup, &terms).unwrap();
}

#[test]
fn unexamined_location_of_another_cluster_is_not_written_to() {
    let backup = TestBackup::load();
    let terms = TakeoverTerms {
        held: [SUCCESSOR].into(),
        ..TakeoverTerms::default()
    };
    let refusal = backup.archive.claim(&terms, 7).err();
    assert_eq!(refusal, Some(ArchiveError::OtherCluster(owner(&backup).0)));
}

#[test]
fn idle_leader_of_an_earlier_release_has_its_whole_lease_to_object() {
    let backup = TestBackup::load();
    backup.put_chunk(4, &heartbeat_after(&backup.chunk(3)));
    assert_eq!(claim(&backup, &confirmed()).unwrap().objection_window(), HOUR);
}

#[test]
fn later_takeover_takes_the_name_with_which_the_earlier_successor_would_start() {
    let backup = closed_backup();
    claim(&backup, &confirmed())
        .unwrap()
        .complete(RECOVERY, 2000)
        .unwrap();

    let first = backup.archive.chunk(Lineage(2), 0).unwrap().unwrap();
    assert_eq!(
        (first.successor, first.closed_for),
        (Some(RECOVERY), Some(Lineage(3)))
    );
    assert_eq!(backup.restore(Moment::Latest), Ok(30));
}

#[test]
fn lineage_without_an_intact_chunk_does_not_prevent_a_takeover() {
    let backup = TestBackup::load();
    (0..=3).for_each(|number| backup.truncate_chunk(number));
    claim(&backup, &confirmed())
        .unwrap()
        .complete(RECOVERY, 0)
        .unwrap();

    let closing = backup.archive.chunk(Lineage(2), 0).unwrap().unwrap();
    assert_eq!(closing.successor, Some(RECOVERY));
    assert!(closing.highest_before >= 30);
}

#[test]
fn earlier_successor_objects_by_starting_its_lineage() {
    let backup = closed_backup();
    let takeover = claim(&backup, &confirmed()).unwrap();
    start_successor(&backup);
    let outcome = takeover.complete(RECOVERY, 2000);
    assert_eq!(outcome, Err(ArchiveError::OwnerRunning(SUCCESSOR.0)));
}

#[test]
fn restored_cluster_is_visible_before_its_first_full_backup() {
    let backup = closed_backup();
    for has_lineage in [false, true] {
        if has_lineage {
            start_successor(&backup);
        }
        let [successor, _] = &backup.archive.sources().unwrap()[..] else {
            panic!("expected one source for each cluster");
        };
        assert_eq!(successor.id, SourceId::Backup(Some(2)));
        assert_eq!(successor.data.cluster(), Some(SUCCESSOR));
        assert_eq!(successor.data.revision, Some(1000));
        let uploaded = successor.data.upload.as_ref().map(|upload| upload.last);
        assert_eq!(uploaded, has_lineage.then(|| backup.chunk(3).last()));
        assert_eq!(backup.restore(Moment::Latest), Ok(30));
    }
}

#[test]
fn claim_and_closing_chunk_match_the_golden_file() {
    let backup = watched_backup();
    claim(&backup, &confirmed())
        .unwrap()
        .complete(RECOVERY, 1000)
        .unwrap();
    let lines = [5, 6].map(|number| format!("{:x}\n", bytes::Bytes::from(backup.chunk(number).encode())));
    assert_eq!(lines.concat(), include_str!("../../tests/golden/takeover-v1.hex"));
}

/// Returns a backup whose chunk 4 is from a leader that looks for claims.
pub(super) fn watched_backup() -> TestBackup {
    let backup = TestBackup::load();
    let mut heartbeat = heartbeat_after(&backup.chunk(3));
    heartbeat.watches_for_claims = true;
    backup.put_chunk(4, &heartbeat);
    backup
}

pub(super) fn claim(backup: &TestBackup, terms: &TakeoverTerms) -> Result<Takeover, ArchiveError> {
    backup.allow_writes();
    backup.archive.claim(terms, 7)
}

/// The terms of a plan that has shown the location's contents.
pub(super) fn confirmed() -> TakeoverTerms {
    TakeoverTerms {
        covers_any_owner: true,
        ..TakeoverTerms::default()
    }
}

fn closed_backup() -> TestBackup {
    let backup = watched_backup();
    let takeover = claim(&backup, &confirmed()).unwrap();
    takeover.complete(Successor::Cluster(SUCCESSOR), 1000).unwrap();
    backup
}

fn start_successor(backup: &TestBackup) {
    let mut first = heartbeat_after(&backup.chunk(3));
    first.writer.cluster = SUCCESSOR;
    backup.put(Lineage(2).log_object(0), &first.encode());
}

fn owner(backup: &TestBackup) -> ClusterId {
    backup.chunk(0).writer.cluster
}

fn objection(backup: &TestBackup) -> ArchiveError {
    ArchiveError::OwnerRunning(owner(backup).0)
}
