//! The same log over real files, and the lock on the directory.

use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::common::*;
use quorate_wal::{DirLock, Disk, LockError, OpenMode, Options, OsDisk, Wal};

fn real_disk() -> (tempfile::TempDir, Arc<OsDisk>) {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(OsDisk::open(dir.path().join("data")).unwrap());
    (dir, disk)
}

/// Keeps the tests that start processes apart from one that frees a lock. Until a new process has loaded its
/// program, it has the open files of this one, and holds their locks.
fn one_at_a_time() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn a_log_on_real_files_is_found_again() {
    let (_dir, disk) = real_disk();
    let mut records = vec![state("v")];
    for round in 0..4 {
        let (mut wal, recovered) = Wal::open(disk.clone(), Path::new("node/log"), options()).unwrap();
        if round > 0 {
            assert_eq!(contents(&wal, &recovered), Model::of(&records));
        }
        let mut from = if round == 0 { 0 } else { records.len() };
        for index in round * 50 + 1..=round * 50 + 50 {
            records.push(entry(index, 1, body(index, 500)));
            durably(&mut wal, &records[from..]);
            from = records.len();
        }
        records.push(compact(round * 50 + 40, 1));
        durably(&mut wal, &records[from..]);
        assert!(wal.stats().reclaimed > 0);
    }
}

#[test]
fn a_file_is_made_read_and_cut_as_the_trait_says() {
    let (dir, disk) = real_disk();
    let path = Path::new("f");
    let refusal = |mode| disk.open(path, mode).err().unwrap().kind();
    assert_eq!(refusal(OpenMode::Read), ErrorKind::NotFound);
    let file = disk.open(path, OpenMode::CreateNew).unwrap();
    assert_eq!(refusal(OpenMode::CreateNew), ErrorKind::AlreadyExists);
    assert!(file.is_empty().unwrap());
    file.allocate(10_000).unwrap();
    file.write_at(9_998, b"ab").unwrap();
    file.sync_data().unwrap();
    let mut buf = [9; 5];
    assert_eq!(file.read_at(9_997, &mut buf).unwrap(), 3);
    assert_eq!(buf, [0, b'a', b'b', 9, 9]);
    assert!(!file.read_cached(9_997, &mut buf), "a short read is a miss");
    file.set_len(5).unwrap();
    file.allocate(0).unwrap();
    assert_eq!(file.len().unwrap(), 0);
    let read_only = disk.open(path, OpenMode::Read).unwrap();
    assert!(read_only.write_at(0, b"x").is_err());
    drop(read_only);
    disk.rename(path, Path::new("g")).unwrap();
    disk.sync_dir(Path::new("")).unwrap();
    assert_eq!(disk.list(Path::new("")).unwrap(), ["g"]);
    disk.remove(Path::new("g")).unwrap();
    assert!(disk.list(Path::new("")).unwrap().is_empty());
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &std::fs::metadata(dir.path().join("data")).unwrap().permissions(),
    );
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn a_directory_is_locked_once_and_free_again_when_dropped() {
    let _turn = one_at_a_time();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let lock = DirLock::acquire(&data).unwrap();
    let Err(error @ LockError::Held { .. }) = DirLock::acquire(&data) else {
        panic!("locked twice")
    };
    let text = error.to_string();
    assert!(
        text.contains(data.to_str().unwrap()) && text.contains("another process"),
        "{text}"
    );
    drop(lock);
    DirLock::acquire(&data).unwrap();
    let file = dir.path().join("not a directory");
    std::fs::write(&file, "").unwrap();
    assert!(matches!(DirLock::acquire(&file), Err(LockError::Io { .. })));
}

/// Not a test by itself. It is the process that the next test starts and kills.
#[test]
fn child_that_holds_the_lock() {
    let Ok(dir) = std::env::var("QUORATE_TEST_LOCK_DIR") else {
        return;
    };
    let _lock = DirLock::acquire(Path::new(&dir)).unwrap();
    std::fs::write(Path::new(&dir).join("held"), "").unwrap();
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).unwrap();
}

#[test]
fn a_lock_is_free_again_when_its_process_is_killed() {
    let _turn = one_at_a_time();
    let dir = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "os_disk::child_that_holds_the_lock"])
        .env("QUORATE_TEST_LOCK_DIR", dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    while !dir.path().join("held").exists() {
        assert!(child.try_wait().unwrap().is_none(), "the child has ended");
        std::thread::yield_now();
    }
    assert!(matches!(
        DirLock::acquire(dir.path()),
        Err(LockError::Held { .. })
    ));
    child.kill().unwrap();
    child.wait().unwrap();
    DirLock::acquire(dir.path()).unwrap();
}

/// Not a test by itself. It is the process that the next test interrupts.
#[test]
fn child_that_allocates() {
    let Ok(dir) = std::env::var("QUORATE_TEST_ALLOCATE_DIR") else {
        return;
    };
    let disk = OsDisk::open(dir).unwrap();
    let file = disk.open(Path::new("f"), OpenMode::CreateNew).unwrap();
    for _ in 0..100 {
        file.allocate(32 << 20).unwrap();
        file.allocate(0).unwrap();
    }
}

#[test]
#[cfg(target_os = "linux")]
fn an_allocation_that_a_signal_interrupts_goes_on() {
    let _turn = one_at_a_time();
    // In a file system in memory, any signal interrupts an allocation.
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "os_disk::child_that_allocates"])
        .env("QUORATE_TEST_ALLOCATE_DIR", dir.path().join("data"))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let script = "for i in $(seq 200); do kill -STOP $0 && kill -CONT $0; sleep 0.002; done";
    let signals = Command::new("sh")
        .args(["-c", script, &child.id().to_string()])
        .status();
    assert!(signals.unwrap().success());
    assert!(child.wait().unwrap().success());
}

#[test]
fn the_room_that_is_left_is_told() {
    let (_dir, disk) = real_disk();
    let free = disk.free().unwrap();
    assert!(free > 1 << 20 && free < 1 << 60, "{free}");
}

/// Else the system reads the rest of a page from the disk, while a commit waits.
#[test]
fn an_append_overwrites_the_stale_rest_of_its_page() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(OsDisk::open(dir.path()).unwrap());
    // The last page is not whole.
    let options = Options {
        segment_bytes: 12_800,
        ..Options::new(1)
    };
    let open = || Wal::open(disk.clone(), Path::new("log"), options.clone()).unwrap();
    let (mut wal, _) = open();
    let file = disk
        .open(Path::new("log/00000001.wal"), OpenMode::ReadWrite)
        .unwrap();
    file.write_at(4096, &[0xaa; 8704]).unwrap();
    for (index, stale) in (1..).zip([4608; 8].into_iter().chain([512; 8]).chain([0])) {
        wal.append(&[entry(index, 1, "entry")]).unwrap();
        let bytes = std::fs::read(dir.path().join("log/00000001.wal")).unwrap();
        let found = bytes.chunks(512).filter(|sector| **sector == [0xaa; 512]).count() * 512;
        assert_eq!((bytes.len(), found), (12_800, stale), "after entry {index}");
    }
    drop(wal);
    assert_eq!(open().1.groups[&1].last.index, 17);
}

/// A rename has the same effect on the path as a mount.
#[test]
fn a_directory_that_takes_over_the_path_is_not_touched() {
    let (dir, disk) = real_disk();
    let data = dir.path().join("data");
    let moved = dir.path().join("moved");
    let at = Path::new;
    disk.open(at("old"), OpenMode::CreateNew).unwrap();
    std::fs::rename(&data, &moved).unwrap();
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("old"), "other").unwrap();

    disk.remove(at("old")).unwrap();
    disk.create_dir(at("a/b")).unwrap();
    disk.open(at("a/b/new"), OpenMode::CreateNew).unwrap();
    disk.rename(at("a/b/new"), at("new")).unwrap();
    assert_eq!(disk.list(at("")).unwrap(), ["a", "new"]);
    assert_eq!(OsDisk::open(&data).unwrap().list(at("")).unwrap(), ["old"]);
    assert!(moved.join("new").exists());
}

#[test]
fn device_check_does_not_modify_the_file() {
    let (dir, disk) = real_disk();
    let file = disk.open(Path::new("probe"), OpenMode::CreateNew).unwrap();
    file.write_at(0, b"block").unwrap();
    file.sync_data().unwrap();
    let path = dir.path().join("data/probe");
    let long_ago = std::time::UNIX_EPOCH;
    std::fs::File::open(&path)
        .unwrap()
        .set_modified(long_ago)
        .unwrap();

    if let Err(error) = file.check_device() {
        assert_eq!(error.kind(), ErrorKind::Unsupported);
    }
    // A new modification time alone would cost a journal commit.
    assert_eq!(path.metadata().unwrap().modified().unwrap(), long_ago);
    assert_eq!(std::fs::read(&path).unwrap(), b"block");
}

#[cfg(target_os = "linux")]
#[test]
fn unsynced_bytes_are_read_from_the_page_cache() {
    use rustix::io::{ReadWriteFlags, preadv2};

    let (dir, disk) = real_disk();
    let file = disk.open(Path::new("f"), OpenMode::CreateNew).unwrap();
    file.write_at(0, b"abcdef").unwrap();

    // Some file systems and emulators do not support reads that must not wait.
    let same_file = std::fs::File::open(dir.path().join("data/f")).unwrap();
    let mut buf = [0; 3];
    let buffers = &mut [std::io::IoSliceMut::new(&mut buf)];
    let is_supported = preadv2(same_file, buffers, 0, ReadWriteFlags::NOWAIT).is_ok();

    let read = file.read_cached(2, &mut buf).then_some(buf);
    assert_eq!(read, is_supported.then_some(*b"cde"));
}
