//! Tests for a data directory that is exchanged while a node runs.

use super::*;
use crate::startup::Conflict;
use crate::storage::ancestry::Ancestry;
use crate::storage::{Options, Storage};

const ORIGINAL: ClusterId = ClusterId(1);
const RESTORED: ClusterId = ClusterId(2);

pub(super) fn open_storage(disk: &MemDisk, cluster: ClusterId) -> Storage {
    let options = Options {
        directory: "data".to_owned(),
        identity: Identity {
            cluster,
            node: NodeId(1),
            incarnation: Incarnation(1),
        },
        group: GroupId(1),
        configuration: Configuration::clone(&status().configuration),
        wal: quorate_wal::Options {
            segment_bytes: 64 << 10,
            ..quorate_wal::Options::new(1)
        },
    };
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Storage::open(disk, options).unwrap().0
}

#[test]
fn crash_after_a_late_mount_waits_or_continues_the_restored_cluster() {
    for nth in 1.. {
        let hidden = MemDisk::new();
        let mut process = Lifecycle::new("a", directory(&hidden));
        assert_eq!(process.start().unwrap(), None);
        let progress = open_storage(&hidden, RESTORED).progress_file();
        Ancestry::default()
            .of_successor(ORIGINAL, EntryId::ZERO)
            .write(&hidden)
            .unwrap();
        process.on_started((RESTORED, &status()), progress, Duration::from_secs(1), 0);

        let volume = MemDisk::new();
        drop(open_storage(&volume, ORIGINAL));
        volume.fail_nth(DiskOp::Rename, nth);
        process.mount(directory(&volume));
        let is_complete = process.start().is_ok();
        volume.clear_faults();
        volume.lose_unsynced();

        let mut process = Lifecycle::new("a", directory(&volume));
        if let Some(Next::Open(_)) = process.start().unwrap() {
            drop(open_storage(&volume, RESTORED));
            let kept = directory(&volume).subdirectory(Path::new("set-aside/1"));
            assert_eq!(identity::owner(kept.as_ref()).unwrap().cluster, ORIGINAL);
        } else {
            assert!(!is_complete);
            assert!(matches!(
                process.blocker(),
                Some(Blocker::Contested(Conflict::Mounted(ORIGINAL)))
            ));
            assert_eq!(identity::owner(&hidden).unwrap().cluster, RESTORED);
        }
        if is_complete {
            break;
        }
    }
}

#[test]
fn unmounted_volume_keeps_its_data_and_starts_when_it_returns() {
    let volume = MemDisk::new();
    let progress = open_storage(&volume, ORIGINAL).progress_file();
    let mut process = Lifecycle::new("a", directory(&volume));
    assert!(matches!(process.start().unwrap(), Some(Next::Open(_))));
    process.on_started((ORIGINAL, &status()), progress, Duration::from_secs(1), 0);

    let beneath = MemDisk::new();
    drop(open_storage(&beneath, RESTORED));
    process.mount(directory(&beneath));
    assert_eq!(process.start().unwrap(), None);

    process.mount(directory(&volume));
    assert!(matches!(process.start().unwrap(), Some(Next::Open(_))));
    assert_eq!(identity::owner(&volume).unwrap().cluster, ORIGINAL);
}
