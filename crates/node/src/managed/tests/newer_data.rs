//! Tests for the comparison of a member's data with the backup.

use super::late_mount::open_storage;
use super::*;
use crate::startup::{BackupAnswer, BackupFailure, Hold, Start, StartPlan};

const CLUSTER: ClusterId = ClusterId(8);

fn set_backup(process: &mut Lifecycle, result: Result<BackupAnswer, BackupFailure>) {
    process.set_backup_reader(Box::new(move |_| result.clone()));
}

#[test]
fn member_that_has_read_its_replacement_stays_stopped_without_the_backup() {
    let disk = MemDisk::new();
    drop(open_storage(&disk, CLUSTER));
    let inputs = Inputs {
        wanted: Arc::new("a=h:1".parse().unwrap()),
        now: Duration::ZERO,
        fresh_id: NodeId(7),
        backup: Backup::Absent,
        expects_cluster: false,
    };
    for backup in [
        Ok(BackupAnswer::Replaced),
        Err(BackupFailure::Unavailable),
        Ok(BackupAnswer::Nothing),
    ] {
        let mut process = Lifecycle::new("a", directory(&disk));
        set_backup(&mut process, backup);
        assert_eq!(process.start().unwrap(), None);
        assert_eq!(process.decide(&inputs, &Answers::default()).unwrap(), None);
        assert_eq!(process.replaced_cluster(), Some(CLUSTER));
        disk.crash_choosing(&mut |_| 0);
    }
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
    set_backup(&mut process, Ok(BackupAnswer::Committed(Index(5))));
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
