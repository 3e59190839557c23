//! Other programs add, delete and overwrite files in the data directory.

use std::path::PathBuf;

use quorate_node::storage::layout::{Contents, DIRECTORIES, move_data};
use quorate_wal::{DiskOp, Folder};

use super::*;

fn files(disk: &MemDisk) -> Vec<PathBuf> {
    Contents::of(disk, Path::new("")).unwrap().data
}

fn put(disk: &MemDisk, path: &Path, bytes: &[u8]) {
    disk.create_dir(path.parent().unwrap()).unwrap();
    let _ = disk.remove(path);
    disk.open(path, OpenMode::CreateNew)
        .unwrap()
        .write_at(0, bytes)
        .unwrap();
}

fn unpack(archive: &MemDisk, disk: &MemDisk) {
    for path in files(archive) {
        put(disk, &path, &archive.contents(&path).unwrap());
    }
}

fn delete_everything(disk: &MemDisk) {
    for path in files(disk) {
        disk.remove(&path).unwrap();
    }
    for directory in DIRECTORIES {
        let _ = disk.remove_dir(directory.as_ref());
    }
    disk.sync_dir("".as_ref()).unwrap();
}

fn commit(storage: &mut Storage, indexes: std::ops::RangeInclusive<u64>) {
    for index in indexes {
        storage
            .append_with(&[write(index, vec![command(index, 1)])], &[(1, Index(index))])
            .unwrap();
        storage.sync().unwrap();
    }
}

#[test]
fn a_node_works_on_deleted_files_and_rewrites_them_at_its_stop() {
    let (disk, mut storage) = with_entries(5);
    save_snapshot(&storage.snapshots(), &meta(4, 1), &["state"]);
    delete_everything(&disk);
    assert_eq!(storage.snapshots().newest().unwrap(), Some(meta(4, 1)));
    commit(&mut storage, 6..=60);
    save_snapshot(&storage.snapshots(), &meta(50, 1), &["later"]);
    storage.snapshots().prune().unwrap();
    storage.compact(id(50, 1)).unwrap();
    storage.end().unwrap();
    storage.guard().close();
    disk.lose_unsynced();
    let (storage, opened) = open(&disk);
    assert_eq!(opened.stored.last, id(60, 1));
    assert_eq!(storage.snapshots().ids().unwrap(), [id(4, 1), id(50, 1)]);
}

#[test]
fn a_rewrite_that_fails_at_any_call_is_retried() {
    for op in [
        DiskOp::Create,
        DiskOp::Read,
        DiskOp::Write,
        DiskOp::Sync,
        DiskOp::Rename,
        DiskOp::SyncDir,
    ] {
        for nth in 1..10 {
            let (disk, mut storage) = with_entries(5);
            delete_everything(&disk);
            disk.fail_nth(op, nth);
            storage.guard().rewrite_missing();
            disk.clear_faults();
            commit(&mut storage, 6..=6);
            storage.guard().rewrite_missing();
            commit(&mut storage, 7..=7);
            disk.lose_unsynced();
            assert_eq!(open(&disk).1.stored.last, id(7, 1), "{op:?} {nth}");
        }
    }
}

#[test]
fn deleted_files_wait_for_free_space() {
    let (disk, mut storage) = with_entries(5);
    commit(&mut storage, 6..=30);
    save_snapshot(&storage.snapshots(), &meta(30, 1), &["state"]);
    delete_everything(&disk);
    disk.set_capacity(0);
    storage.compact(id(30, 1)).unwrap();
    commit(&mut storage, 31..=31);
    assert!(
        storage
            .guard()
            .rewrite_missing()
            .iter()
            .any(|rewrite| rewrite.error.is_some())
    );
    disk.clear_faults();
    storage.guard().rewrite_missing();
    disk.lose_unsynced();
    assert_eq!(open(&disk).1.stored.last, id(31, 1));
}

#[test]
fn a_copy_unpacked_over_a_running_node_loses_no_write_and_is_kept() {
    let (disk, mut storage) = with_entries(5);
    unpack(&disk.fork(), &disk);
    commit(&mut storage, 6..=7);
    storage.guard().rewrite_missing();
    assert_eq!(open(&disk).1.stored.last, id(7, 1));
    disk.contents("wal/00000001.wal.displaced-1".as_ref()).unwrap();
}

#[test]
fn a_copy_written_into_the_open_files_stops_the_node() {
    let (disk, mut storage) = with_entries(5);
    let path = Path::new("PROGRESS");
    let older = disk.contents(path).unwrap();
    commit(&mut storage, 6..=8);
    storage.progress().write().unwrap();

    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    file.set_len(0).unwrap();
    file.write_at(0, &older).unwrap();
    assert!(matches!(
        storage.progress().write(),
        Err(StorageError::Overwritten)
    ));
    assert!(matches!(storage.end(), Err(StorageError::Overwritten)));
}

#[test]
fn an_older_copy_is_used_only_if_no_later_data_remains() {
    for (last, has_snapshot) in [(8, false), (8, true), (40, false), (200, true)] {
        let (disk, mut storage) = with_entries(5);
        storage.end().unwrap();
        let archive = disk.fork();
        let (mut storage, _) = open(&disk);
        commit(&mut storage, 6..=last);
        if has_snapshot {
            save_snapshot(&storage.snapshots(), &meta(last, 1), &["state"]);
            storage.compact(id(last, 1)).unwrap();
            storage.sync().unwrap();
        }
        unpack(&archive, &disk);
        for _ in 0..2 {
            if last == 8 && !has_snapshot {
                assert_eq!(open(&disk).1.stored.last, id(5, 1));
            } else {
                check_refused(&disk, options(7), "mix of old and new files");
            }
        }
    }
}

#[test]
fn a_copy_from_the_same_process_run_is_recognized() {
    let (disk, mut storage) = with_entries(5);
    let archive = disk.fork();
    commit(&mut storage, 6..=8);
    save_snapshot(&storage.snapshots(), &meta(8, 1), &["state"]);
    storage.progress().write().unwrap();
    unpack(&archive, &disk);
    check_refused(&disk, options(7), "mix of old and new files");
}

#[test]
fn the_error_for_a_watermark_left_by_an_earlier_release_names_a_remedy_that_works() {
    let (disk, _) = with_entries(5);
    let is_watermark = |path: &PathBuf| path.to_str().unwrap().starts_with("WATERMARK");
    let own = files(&disk).into_iter().find(is_watermark).unwrap();
    let stale = PathBuf::from(format!("WATERMARK-{}-9-900", Incarnation(8)));
    disk.rename(&own, &stale).unwrap();
    check_refused(&disk, options(7), "after a rollback, delete that file");
    disk.remove(&stale).unwrap();
    assert_eq!(open(&disk).1.stored.last, id(5, 1));
}

#[test]
fn an_interrupted_copy_is_refused() {
    let (whole, mut storage) = with_entries(5);
    commit(&mut storage, 6..=40);
    storage.end().unwrap();
    let only_identity = MemDisk::new();
    put(
        &only_identity,
        "IDENTITY".as_ref(),
        &whole.contents("IDENTITY".as_ref()).unwrap(),
    );
    check_refused(&only_identity, options(7), "incomplete");
    for path in ["PROGRESS", "wal/00000002.wal"] {
        whole.remove(path.as_ref()).unwrap();
    }
    check_refused(&whole, options(7), "incomplete");
}

#[test]
fn only_a_data_store_prevents_the_first_start() {
    let etcd_log = "wal/0000000000000000-0000000000000000.wal";
    for path in [
        "PG_VERSION",
        "member/snap/db",
        "default/member/wal/0",
        "a/IDENTITY",
        "wal/00000001.wal",
        etcd_log,
    ] {
        let disk = MemDisk::new();
        put(&disk, path.as_ref(), b"data");
        check_refused(&disk, options(7), path.split('/').next().unwrap());
        assert_eq!(disk.list("".as_ref()).unwrap().len(), 1);
    }
    for path in [
        ".snapshot/IDENTITY",
        "member/list",
        "wal/notes.wal",
        "snapshots/mine.ckpt.tmp",
    ] {
        let disk = MemDisk::new();
        put(&disk, path.as_ref(), b"foreign");
        open(&disk);
        assert_eq!(disk.contents(path.as_ref()).unwrap(), b"foreign");
    }
}

#[test]
fn a_move_that_is_interrupted_at_any_call_can_be_completed() {
    let target = Path::new("moved");
    for op in [DiskOp::Rename, DiskOp::SyncDir] {
        for nth in 1..10 {
            let (disk, _) = with_entries(5);
            disk.create_dir(target)
                .and_then(|()| disk.sync_dir("".as_ref()))
                .unwrap();
            disk.fail_nth(op, nth);
            let _ = move_data(&disk, "".as_ref(), target);
            disk.lose_unsynced();
            disk.clear_faults();
            move_data(&disk, "".as_ref(), target).unwrap();
            let moved = Folder::of(&(Arc::new(disk) as _), target);
            assert_eq!(Storage::open(moved, options(7)).unwrap().1.stored.last, id(5, 1));
        }
    }
}

#[test]
fn the_watermark_has_its_released_name() {
    let (disk, mut storage) = with_entries(5);
    commit(&mut storage, 6..=12);
    storage.end().unwrap();
    let released = include_str!("../golden/watermark-v1.txt");
    assert_eq!(disk.contents(released.trim().as_ref()).unwrap(), b"");
}
