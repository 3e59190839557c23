//! Tests that old data outlasts a repair of the new copy that is not durable yet.

use bytes::Bytes;
use quorate_raft::SnapshotMeta;
use quorate_segments::{Options, Position};

use super::*;

#[test]
fn old_data_is_kept_if_an_already_scanned_record_is_repaired_only_in_memory() {
    let disk = MemDisk::new();
    let directory = Arc::new(directory(&disk));
    let cluster = ClusterId(8);
    write_node_files(&disk, "set-aside/1", "old");
    write_identity(directory.subdirectory(Path::new("set-aside/1")).as_ref(), cluster);
    let status = Status {
        leader: Some(NodeId(2)),
        ..status()
    };

    // The scan needs two steps for these records, and passes the first record in the first step.
    disk.create_dir(Path::new("snapshots")).unwrap();
    let snapshots = Snapshots::open(Arc::new(disk.clone())).unwrap();
    let records = snapshots.open_records(Options::default()).unwrap();
    let live = records.segments();
    let first = Position::new(1, 0);
    let value = Bytes::from_static(b"the first record");
    live.append(first, value.clone()).unwrap();
    for revision in 2..22 {
        live.append(Position::new(revision, 0), vec![0; 1 << 20].into())
            .unwrap();
        while records.write(1 << 20).unwrap() {}
    }
    let meta = SnapshotMeta {
        id: status.last,
        configuration: Arc::clone(&status.configuration),
    };
    let writer = snapshots.create_own(&meta).unwrap();
    records.cut(meta.id).unwrap();
    writer.finish().unwrap();

    let mut old_data = old_data::OldData::new(directory, cluster, 0);
    let mut deletes_in_next_round = || {
        let mut actions = Actions::default();
        old_data.end_round(&status, &Answers::default(), &mut actions);
        if let Some(mut examination) = actions.examination {
            examination.step(&status, &snapshots);
            old_data.on_examined(examination);
        }
        actions.has_deleted
    };
    assert!(!deletes_in_next_round());

    invert_byte_of(&disk, &value);
    assert!(live.repair(first, value).unwrap());
    assert!(!(0..6).any(|_| deletes_in_next_round()));

    // Once the snapshot's record is intact again, the scan completes.
    invert_byte_of(&disk, b"\x8bhe first record");
    assert!((0..6).any(|_| deletes_in_next_round()));
}

/// Inverts the first byte of `value`, wherever a segment file contains it.
fn invert_byte_of(disk: &MemDisk, value: &[u8]) {
    let segments = Path::new("segments");
    for name in disk.list(segments).unwrap() {
        let path = segments.join(name);
        let bytes = disk.contents(&path).unwrap();
        if let Some(offset) = bytes.windows(value.len()).position(|window| window == value) {
            return disk.flip(&path, offset as u64, 0xff).unwrap();
        }
    }
    panic!("no segment contains the value");
}
