//! Tests for a member whose corrupt data cannot be moved to `set-aside`, because the log is on another file system
//! and a copy does not fit. The member must not offer a new member ID that it could not start, and must not exit.

use std::io;

use quorate_wal::DiskFile;

use super::*;
use crate::storage::{Damage, Remedy};

#[test]
fn member_without_space_retries_the_repair() {
    let WaitingMember {
        mut process,
        mut inputs,
        ..
    } = waiting_for_space();
    inputs.now += Duration::from_secs(60);
    let next = process.decide(&inputs, &Answers::default()).unwrap();
    assert_eq!(next, Some(Next::Retry));
    // The data is examined again. It has no readable identity here.
    assert_eq!(process.start().unwrap(), Some(Next::Diagnose));
}

#[test]
fn member_asks_to_join_once_space_returns() {
    let WaitingMember {
        disk,
        mut process,
        inputs,
    } = waiting_for_space();
    disk.set_capacity(1 << 30);
    let next = process.decide(&inputs, &Answers::default()).unwrap();
    assert_eq!(next, Some(Next::Retry));
    assert_eq!(process.start().unwrap(), None);
    process.addresses_to_poll(&inputs);
    assert!(process.process_status(&inputs.wanted).is_some());
}

struct WaitingMember {
    disk: MemDisk,
    process: Lifecycle,
    inputs: Inputs,
}

fn waiting_for_space() -> WaitingMember {
    let disk = MemDisk::new();
    write_node_files(&disk, "", "corrupt");
    disk.set_capacity(1_000);
    let directory = Directory::new(
        Arc::new(SeparateLogDisk(disk.clone())),
        "data".into(),
        Box::new(|| Ok(Box::new(()))),
    );
    let inputs = Inputs {
        wanted: Arc::new("a=h:1,b=h:2,c=h:3".parse().unwrap()),
        now: Duration::ZERO,
        fresh_id: NodeId(1),
        backup: Backup::Restorable,
        expects_cluster: false,
    };
    let damage = Damage {
        problem: "the log is corrupt".into(),
        remedy: Remedy::ReplaceMember,
    };
    let mut process = Lifecycle::new("a", directory);
    assert!(process.on_damage(&damage, &inputs.wanted));
    assert_eq!(process.start().unwrap(), None);
    process.addresses_to_poll(&inputs);
    assert_eq!(process.decide(&inputs, &Answers::default()).unwrap(), None);
    // Without a status, the leader cannot admit a new member ID.
    assert!(process.process_status(&inputs.wanted).is_none());
    WaitingMember {
        disk,
        process,
        inputs,
    }
}

/// Reports `wal` as a file system of its own.
struct SeparateLogDisk(MemDisk);

impl Disk for SeparateLogDisk {
    fn file_system_id(&self, dir: &Path) -> io::Result<u64> {
        Ok(u64::from(dir.starts_with("wal")))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn free(&self) -> io::Result<u64> {
        self.0.free()
    }
}
