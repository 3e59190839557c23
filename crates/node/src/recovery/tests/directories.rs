//! Inspection and the participant, on data directories in memory.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{Entry, GroupId, HardState, Payload, Write, WriteSeq};
use quorate_wal::{Disk, DiskOp, Folder, MemDisk, OpenMode};

use super::*;
use crate::codec::Incarnation;
use crate::managed::Directory;
use crate::storage::{Identity, Options, Storage, StorageError, bootstrap, whole_file};

#[test]
fn inspection_reports_the_extent_of_a_log() {
    assert!(inspect::stopped(&shared(&MemDisk::new())).unwrap().is_empty());
    let expected = LogSummary {
        cluster: OLD,
        last: entry(3, 2),
        committed: Index(2),
        term_starts: vec![entry(1, 1), entry(2, 2)],
    };
    let data = current(&old_member());
    assert_eq!(data.log, Some(expected));
    assert_eq!(data.condition, Condition::Intact);
    assert!((WAL_FILE_BYTES..2 * WAL_FILE_BYTES).contains(&data.required_bytes));
}

#[test]
fn inspection_distinguishes_readable_from_corrupt_data() {
    type Harm = fn(&MemDisk);
    let rows: [(Harm, Condition, Option<u64>); 9] = [
        (
            |disk| open(disk).progress_file().retire("old copy").unwrap(),
            Condition::Retired,
            Some(3),
        ),
        (|disk| corrupt(disk, "PROGRESS"), Condition::Retired, Some(3)),
        (|disk| corrupt(disk, "IDENTITY"), Condition::Retired, Some(3)),
        (|disk| remove(disk, "IDENTITY"), Condition::Retired, None),
        (
            |disk| roll_back(disk, &file_in(disk, "wal")),
            Condition::Retired,
            Some(3),
        ),
        (|disk| roll_back(disk, "PROGRESS"), Condition::Corrupt, Some(4)),
        (
            |disk| corrupt(disk, &file_in(disk, "snapshots")),
            Condition::Corrupt,
            Some(3),
        ),
        (
            |disk| remove(disk, &file_in(disk, "snapshots")),
            Condition::Corrupt,
            Some(3),
        ),
        (
            |disk| remove(disk, &file_in(disk, "wal")),
            Condition::Corrupt,
            Some(1),
        ),
    ];
    for (row, (harm, condition, last)) in rows.into_iter().enumerate() {
        let disk = old_member();
        harm(&disk);
        let data = current(&disk);
        assert_eq!(data.condition, condition, "row {row}");
        assert_eq!(data.last().map(|last| last.index.0), last, "row {row}");
    }
}

#[test]
fn inspection_reports_a_dispute_and_refuses_an_unfinished_move() {
    let disk = old_member();
    open(&disk).progress_file().dispute(Index(2)).unwrap();
    assert!(current(&disk).is_disputed);
    disk.create_dir(Path::new("set-aside/leaving")).unwrap();
    assert!(matches!(
        inspect::stopped(&shared(&disk)),
        Err(inspect::InspectError::UnfinishedMove)
    ));
}

#[test]
fn crash_during_installation_leaves_a_fenced_old_member_or_the_new_cluster() {
    for operation in [
        DiskOp::Create,
        DiskOp::Write,
        DiskOp::Sync,
        DiskOp::Rename,
        DiskOp::Remove,
        DiskOp::SyncDir,
    ] {
        for nth in 1.. {
            let disk = old_member();
            let (mut builder, build) = building(&disk);
            let failing = disk.count(operation) + nth;
            disk.fail_nth(operation, nth);
            let is_installed = builder.end_build(&build, Ok(())).unwrap_or(false);
            for seed in 0..8_u64 {
                let crashed = disk.fork();
                let mut draws =
                    (1..).map(|draw: u64| (seed * draw).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32);
                crashed.crash(&mut || draws.next().unwrap());
                crashed.clear_faults();
                let has_new_cluster = check_restart(&crashed);
                assert!(has_new_cluster || !is_installed, "{operation:?} {nth}");
            }
            if disk.count(operation) < failing {
                assert!(is_installed);
                break;
            }
        }
    }
}

/// Returns true if the member restarts in the new cluster.
fn check_restart(disk: &MemDisk) -> bool {
    let changes = || [DiskOp::Rename, DiskOp::Remove].map(|operation| disk.count(operation));
    let before = changes();
    Participant::read(directory(disk)).unwrap();
    assert_eq!(changes(), before);

    let duty = participant(disk).duty();
    let data = inspect::stopped(&shared(disk)).unwrap();
    let has_new_cluster = data[&Slot::Current].cluster() == Some(NEW);
    assert_eq!(data[&Slot::Current].condition, Condition::Intact);
    assert_eq!(duty, if has_new_cluster { Duty::Run } else { Duty::Hold });
    let old = data.values().find(|data| data.cluster() == Some(OLD)).unwrap();
    assert!(old.is_restorable());
    assert_eq!(old.last(), Some(entry(3, 2)));
    has_new_cluster
}

#[test]
fn superseded_or_incomplete_build_is_not_installed() {
    let interferences: [fn(&mut Participant, &MemDisk); 2] = [
        |builder, _| builder.on_instruction(fence(2, "b")).unwrap(),
        |_, disk| remove(disk, &format!("{}/IDENTITY", Build::directory(attempt(1)))),
    ];
    for interfere in interferences {
        let disk = old_member();
        let (mut builder, build) = building(&disk);
        interfere(&mut builder, &disk);
        assert!(!builder.end_build(&build, Ok(())).unwrap());
        assert!(!check_restart(&disk));
        assert!(disk.list(Path::new("set-aside")).unwrap().is_empty());
    }
}

#[test]
fn late_or_concurrent_instructions_neither_release_nor_stop_a_member() {
    let cancel = |number| Instruction::Cancel(attempt(number));
    let resume = |number| Instruction::Resume(attempt(number));
    let hold = |number| Instruction::Fence {
        attempt: attempt(number),
        builder: None,
    };
    let rejoin = Instruction::Rejoin {
        attempt: attempt(1),
        cluster: NEW,
        peers: [].into(),
    };
    for (instructions, expected) in [
        (vec![fence(1, "a"), cancel(1)], Duty::Run),
        (vec![hold(1), rejoin, hold(2), cancel(2)], Duty::Hold),
        (vec![cancel(1), fence(1, "a")], Duty::Run),
        (vec![fence(1, "a"), resume(1), fence(1, "a")], Duty::Run),
        (vec![fence(1, "a"), fence(2, "b"), resume(2)], Duty::Run),
        (vec![fence(1, "a"), fence(2, "b"), cancel(2)], Duty::Hold),
        (vec![fence(2, "b"), fence(1, "a"), resume(1)], Duty::Hold),
    ] {
        let disk = old_member();
        let mut member = participant(&disk);
        for instruction in instructions.clone() {
            let _ = member.on_instruction(instruction);
        }
        disk.lose_unsynced();
        assert_eq!(participant(&disk).duty(), expected, "{instructions:?}");
    }
}

#[test]
fn corrupt_fence_holds_the_member_until_a_recovery_takes_over() {
    let disk = old_member();
    participant(&disk).on_instruction(fence(7, "a")).unwrap();
    corrupt(&disk, Fence::FILE);
    let mut member = participant(&disk);
    assert_eq!(member.duty(), Duty::Hold);
    member.on_instruction(fence(1, "a")).unwrap();
    member.on_instruction(Instruction::Cancel(attempt(1))).unwrap();
    assert_eq!(member.duty(), Duty::Hold);
}

#[test]
fn fence_of_a_later_release_is_refused() {
    let disk = old_member();
    whole_file::replace(&disk, Fence::FILE, "quorate fence\nformat 3\n").unwrap();
    let refusal = Participant::open(directory(&disk)).err();
    assert!(
        matches!(refusal, Some(StorageError::NewerFormat { .. })),
        "{refusal:?}"
    );
}

#[test]
fn probe_detects_a_failing_disk_and_leaves_no_file() {
    let disk = old_member();
    let files = disk.list(Path::new("")).unwrap();
    let mut member = participant(&disk);
    member.on_instruction(Instruction::Probe).unwrap();
    disk.fail_nth(DiskOp::Write, 1);
    assert!(member.on_instruction(Instruction::Probe).is_err());
    assert_eq!(disk.list(Path::new("")).unwrap(), files);
}

/// Returns a participant whose new data is ready to be installed.
fn building(disk: &MemDisk) -> (Participant, Build) {
    let build = Build {
        attempt: attempt(1),
        input: BuildInput::Own(Slot::Current),
        ancestry: Ancestry::default().of_successor(OLD, entry(3, 2)),
        highest_revision: 0,
        pending_takeover: None,
    };
    let mut builder = participant(disk);
    builder.on_instruction(fence(1, "a")).unwrap();
    builder
        .on_instruction(Instruction::Build(Box::new(build.clone())))
        .unwrap();
    create(&Folder::of(&shared(disk), Build::directory(build.attempt)), NEW);
    (builder, build)
}

fn participant(disk: &MemDisk) -> Participant {
    Participant::open(directory(disk)).unwrap()
}

fn directory(disk: &MemDisk) -> Arc<Directory> {
    Arc::new(Directory::new(
        shared(disk),
        "data".into(),
        Box::new(|| Ok(Box::new(()))),
    ))
}

fn old_member() -> MemDisk {
    let disk = MemDisk::new();
    create(&shared(&disk), OLD);
    append(&disk, 2);
    append(&disk, 3);
    disk
}

fn create(disk: &Arc<dyn Disk>, cluster: ClusterId) {
    disk.create_dir(Path::new("")).unwrap();
    bootstrap(
        disk,
        options(cluster),
        &[],
        &mut [Ok(Bytes::from("state"))].into_iter(),
    )
    .unwrap();
}

/// Runs a node that appends one entry, and commits the one before it.
fn append(disk: &MemDisk, index: u64) {
    let write = Write {
        seq: WriteSeq(1),
        reset: None,
        hard_state: Some(HardState {
            term: Term(2),
            vote: None,
        }),
        entries: vec![Entry {
            id: entry(index, 2),
            payload: Payload::Noop,
        }],
    };
    let mut storage = open(disk);
    storage.append_with(&[write], &[(0, Index(index - 1))]).unwrap();
    storage.end().unwrap();
}

/// Appends an entry, and then restores one file from an earlier copy.
fn roll_back(disk: &MemDisk, file: &str) {
    let earlier = disk.contents(Path::new(file)).unwrap();
    append(disk, 4);
    remove(disk, file);
    disk.open(Path::new(file), OpenMode::CreateNew)
        .unwrap()
        .write_at(0, &earlier)
        .unwrap();
}

fn corrupt(disk: &MemDisk, file: &str) {
    disk.flip(Path::new(file), 0, 0x0f).unwrap();
}

fn remove(disk: &MemDisk, file: &str) {
    disk.remove(Path::new(file)).unwrap();
}

fn file_in(disk: &MemDisk, directory: &str) -> String {
    format!("{directory}/{}", disk.list(Path::new(directory)).unwrap()[0])
}

fn current(disk: &MemDisk) -> Data {
    inspect::copy(&shared(disk)).unwrap().unwrap()
}

fn open(disk: &MemDisk) -> Storage {
    Storage::open(shared(disk), options(OLD)).unwrap().0
}

fn shared(disk: &MemDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

fn options(cluster: ClusterId) -> Options {
    let incarnation = Incarnation(cluster.0.into());
    Options {
        directory: "data".to_owned(),
        identity: Identity {
            cluster,
            node: NodeId(1),
            incarnation,
        },
        group: GroupId(1),
        configuration: Configuration::new([NodeId(1)], []).unwrap(),
        wal: quorate_wal::Options {
            segment_bytes: WAL_FILE_BYTES,
            ..quorate_wal::Options::new(incarnation.0)
        },
    }
}

const WAL_FILE_BYTES: u64 = 64 << 10;
