//! Tests for what a starting member learns from the backup.

use quorate_node::codec::Incarnation;
use quorate_node::recovery::Successor;
use quorate_node::startup::{BackupAnswer, BackupCheck, Claimant};
use quorate_raft::Index;

use super::takeover::{claim, confirmed, watched_backup};
use super::*;

const COMMITTED: BackupAnswer = BackupAnswer::Committed(Index(30));

#[test]
fn only_the_closing_chunk_of_a_takeover_replaces_the_owner() {
    let backup = watched_backup();
    let takeover = claim(&backup, &confirmed()).unwrap();
    assert_eq!(answer(&backup, owner(&backup)), COMMITTED);
    takeover.complete(Successor::Recovery(1), 0).unwrap();
    assert_eq!(answer(&backup, owner(&backup)), BackupAnswer::Replaced);
}

#[test]
fn lineage_that_the_cluster_has_closed_itself_does_not_replace_it() {
    let backup = watched_backup();
    backup.put_chunk(5, &closing_chunk_after(&backup.chunk(4)));
    assert_eq!(answer(&backup, owner(&backup)), COMMITTED);
}

#[test]
fn takeover_does_not_concern_another_cluster_with_the_same_id() {
    let backup = watched_backup();
    let takeover = claim(&backup, &confirmed()).unwrap();
    takeover.complete(Successor::Recovery(1), 0).unwrap();
    let namesake = Claimant {
        directories: Some(vec![Incarnation(99)]),
        ..owner(&backup)
    };
    assert_eq!(answer(&backup, namesake), BackupAnswer::Nothing);
}

#[test]
fn successor_without_a_lineage_is_replaced_by_the_next_takeover() {
    let backup = watched_backup();
    let created_by = |nonce| Claimant {
        cluster: ClusterId(100 + nonce),
        directories: None,
        recovery: Some(nonce),
    };
    for nonce in [1, 2] {
        let takeover = claim(&backup, &confirmed()).unwrap();
        takeover.complete(Successor::Recovery(nonce), 0).unwrap();
        assert_eq!(answer(&backup, created_by(nonce)), BackupAnswer::Nothing);
    }
    assert_eq!(answer(&backup, created_by(1)), BackupAnswer::Replaced);
}

#[test]
fn takeover_by_an_earlier_release_replaces_the_owner() {
    let backup = TestBackup::load();
    backup.put_chunk(4, &closing_chunk_after(&backup.chunk(3)));
    assert_eq!(answer(&backup, owner(&backup)), COMMITTED);
    let first = foreign_heartbeat_after(&backup.chunk(0));
    backup.put(Lineage(2).log_object(0), &first.encode());
    assert_eq!(answer(&backup, owner(&backup)), BackupAnswer::Replaced);
}

fn owner(backup: &TestBackup) -> Claimant {
    let writer = backup.chunk(0).writer;
    Claimant {
        cluster: writer.cluster,
        directories: Some(writer.directories),
        recovery: None,
    }
}

fn answer(backup: &TestBackup, claimant: Claimant) -> BackupAnswer {
    backup.archive.answer(&BackupCheck::Start(claimant)).unwrap()
}
