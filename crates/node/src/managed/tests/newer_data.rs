//! Tests for the comparison of a member's data with the backup and with waiting peers.

use std::ops::Range;

use super::late_mount::open_storage;
use super::*;
use crate::source::{Data, LogSummary, Source, SourceId};
use crate::startup::{BackupFailure, Hold, Start, StartPlan};
use crate::storage::ancestry::Ancestry;
use crate::succession::Provenance;

const CLUSTER: ClusterId = ClusterId(8);

fn set_backup(process: &mut Lifecycle, result: Result<Vec<Source>, BackupFailure>) {
    process.set_backup_reader(Box::new(move |_| result.clone()));
}

fn list_with_line() -> Wanted {
    "a=h:1,b=h:2,c=h:3,recover a 8 12@3".parse().unwrap()
}

fn survivor() -> Lifecycle {
    let disk = MemDisk::new();
    let progress = open_storage(&disk, CLUSTER).progress_file();
    let mut process = Lifecycle::new("a", directory(&disk));
    process.on_started((CLUSTER, &status()), progress, Duration::from_secs(1), 0);
    process
}

fn follows_line(process: &mut Lifecycle, answers: &Answers, seconds: Range<u64>) -> bool {
    seconds.map(Duration::from_secs).any(|now| {
        let actions = process.reconcile(&status(), &list_with_line(), answers, now);
        actions.stop.is_some()
    })
}

#[test]
fn wrong_key_blocks_a_recover_line_until_the_backup_has_been_read() {
    let answers = Answers::default();
    let mut process = survivor();
    set_backup(&mut process, Err(BackupFailure::Key("wrong key".to_owned())));
    assert!(!follows_line(&mut process, &answers, 0..60));
    set_backup(&mut process, Err(BackupFailure::Unavailable));
    assert!(!follows_line(&mut process, &answers, 60..120));
    set_backup(&mut process, Ok(Vec::new()));
    assert!(follows_line(&mut process, &answers, 120..180));
}

#[test]
fn unreachable_backup_does_not_block_a_recover_line() {
    let mut process = survivor();
    set_backup(&mut process, Err(BackupFailure::Unavailable));
    assert!(follows_line(&mut process, &Answers::default(), 0..60));
}

#[test]
fn waiting_peer_that_may_have_newer_data_blocks_a_recover_line_and_its_result() {
    let wanted = list_with_line();
    let newer = Provenance {
        cluster: CLUSTER,
        last: EntryId::new(Index(13), Term(3)),
        ..Provenance::default()
    };
    for data in [HeldData::Idle(newer), HeldData::Busy] {
        let mut answers = Answers::default();
        answers.insert_held("h:2".to_owned(), data);
        let mut process = survivor();
        assert!(!follows_line(&mut process, &answers, 0..60));

        assert!(follows_line(&mut process, &Answers::default(), 60..120));
        assert_eq!(
            process.start(&wanted).unwrap(),
            Some(Next::Recover(Some(CLUSTER)))
        );
        assert!(!process.end_recovery(true, &wanted, &answers).unwrap());
    }
}

#[test]
fn member_starts_once_the_backup_no_longer_shows_a_successor() {
    let wanted: Arc<Wanted> = Arc::new("a=h:1".parse().unwrap());
    let disk = MemDisk::new();
    drop(open_storage(&disk, CLUSTER));
    let mut process = Lifecycle::new("a", directory(&disk));
    let data = Data {
        log: Some(LogSummary {
            cluster: ClusterId(9),
            ..LogSummary::default()
        }),
        ancestry: Ancestry::default().of_successor(CLUSTER, EntryId::ZERO),
        ..Data::default()
    };
    let lineages = vec![Source {
        id: SourceId::Backup(Some(2)),
        data,
    }];
    set_backup(&mut process, Ok(lineages.clone()));
    assert_eq!(process.start(&wanted).unwrap(), None);

    for (second, backup, expected) in [
        (0, Ok(lineages.clone()), None),
        (60, Ok(lineages), None),
        (120, Err(BackupFailure::Unavailable), None),
        (180, Ok(Vec::new()), Some(Next::Retry)),
    ] {
        set_backup(&mut process, backup);
        let inputs = Inputs {
            wanted: Arc::clone(&wanted),
            now: Duration::from_secs(second),
            fresh_id: NodeId(7),
            backup: Backup::Absent,
            expects_cluster: false,
        };
        assert_eq!(process.decide(&inputs, &Answers::default()).unwrap(), expected);
    }
    assert!(matches!(process.start(&wanted).unwrap(), Some(Next::Open(_))));
}

#[test]
fn member_behind_the_backup_starts_with_a_hold_and_still_obeys_a_recover_line() {
    let plan = StartPlan {
        cluster: CLUSTER,
        node: NodeId(1),
        start: Start::Join,
        members: None,
        hold: Some(Hold::Behind {
            last: Index::ZERO,
            backed_up: Index(5),
        }),
    };
    let without_line: Wanted = "a=h:1,b=h:2,c=h:3".parse().unwrap();
    let open = Some(Next::Open(plan));

    let disk = MemDisk::new();
    drop(open_storage(&disk, CLUSTER));
    let mut process = Lifecycle::new("b", directory(&disk));
    let log = LogSummary {
        cluster: CLUSTER,
        committed: Index(5),
        ..LogSummary::default()
    };
    let data = Data {
        log: Some(log),
        ..Data::default()
    };
    let id = SourceId::Backup(Some(1));
    set_backup(&mut process, Ok(vec![Source { id, data }]));
    assert_eq!(process.start(&without_line).unwrap(), open);

    assert_eq!(process.start(&list_with_line()).unwrap(), None);
    let canceled = Inputs {
        wanted: Arc::new(without_line),
        now: Duration::ZERO,
        fresh_id: NodeId(7),
        backup: Backup::Absent,
        expects_cluster: false,
    };
    assert_eq!(process.decide(&canceled, &Answers::default()).unwrap(), open);
}
