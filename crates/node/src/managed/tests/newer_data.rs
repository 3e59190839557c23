//! Tests for the comparison of a member's data with the backup.

use super::late_mount::open_storage;
use super::*;
use crate::source::{Data, LogSummary, Source, SourceId};
use crate::startup::{BackupFailure, Hold, Start, StartPlan};
use crate::storage::ancestry::Ancestry;

const CLUSTER: ClusterId = ClusterId(8);

fn set_backup(process: &mut Lifecycle, result: Result<Vec<Source>, BackupFailure>) {
    process.set_backup_reader(Box::new(move |_| result.clone()));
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
    assert_eq!(process.start().unwrap(), None);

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
    assert!(matches!(process.start().unwrap(), Some(Next::Open(_))));
}

#[test]
fn member_behind_the_backup_starts_with_a_hold() {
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
    assert_eq!(process.start().unwrap(), open);
}

/// While a joiner is paused, the others may create a cluster and its backup.
#[test]
fn empty_backup_is_trusted_only_briefly() {
    assert_eq!(Backup::Absent.after(Duration::from_secs(5)), Backup::Absent);
    assert!(matches!(
        Backup::Absent.after(Duration::from_secs(30)),
        Backup::Unknown(_)
    ));
    assert_eq!(
        Backup::Restorable.after(Duration::from_secs(30)),
        Backup::Restorable
    );
}
