//! Snapshots that list segments: crashes, transfers and repairs, without threads.

mod layers;
mod member;
mod shelf;
mod transfer;

use std::path::Path;
use std::time::Duration;

use member::{Member, Outcome};
use proptest::prelude::*;
use quorate_node::codec::Fetch;
use quorate_node::maintenance::Maintenance;
use quorate_node::tuning::{PACE, Pace, SNAPSHOT_RETRY_LATEST};
use quorate_raft::GroupId;
use quorate_segments::{Load, Position};
use quorate_wal::{Disk, DiskOp, MemDisk, OpenMode};
use shelf::{Shelf, at, numbers};

const ALL: usize = usize::MAX;
const HISTORY: [(u64, u64); 4] = [(200, 1), (260, 2), (400, 1), (420, 4)];
/// The calls of the disk that the crash tests let fail.
const CHANGING_OPS: [DiskOp; 5] = [
    DiskOp::Write,
    DiskOp::Sync,
    DiskOp::SyncDir,
    DiskOp::Rename,
    DiskOp::Remove,
];

/// The records after some commands of the history.
fn after(commands: u64) -> Vec<u64> {
    let applied = &HISTORY[..usize::try_from(commands).unwrap()];
    let last = applied.last().map_or(0, |command| command.0);
    (1..=last)
        .filter(|number| {
            applied
                .iter()
                .all(|(last, kept)| number >= last || number % kept == 0)
        })
        .collect()
}

/// Lets each call of the disk fail in turn, and crashes there. The newest snapshot must be whole afterwards.
fn crash_everywhere(work: impl Fn(&mut Member) -> Outcome) {
    let (start, mut crashes) = (Member::with(&HISTORY[..1]).disk, 0);
    for op in CHANGING_OPS {
        for nth in 1.. {
            let mut member = Member::open(start.fork(), 1).unwrap();
            let failing = member.disk.count(op) + nth;
            member.disk.fail_nth(op, nth);
            let outcome = work(&mut member);
            if member.disk.count(op) < failing {
                outcome.unwrap();
                break;
            }
            for mut seed in 0..6u64 {
                let disk = member.disk.fork();
                disk.clear_faults();
                if seed % 2 == 0 {
                    // Only the process dies at first, and the next one removes what it takes for garbage.
                    let next = Member::open(disk.clone(), 1).unwrap();
                    while next.records.reclaim(3000, Load::Idle).unwrap() {}
                }
                disk.crash(&mut || {
                    seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(nth);
                    seed >> 33
                });
                let again = Member::open(disk, 1).unwrap();
                let applied = again.applier.applied().index.0;
                assert!(
                    applied > 0 && numbers(&again.segments()) == after(applied),
                    "{op:?} {nth}"
                );
                crashes += 1;
            }
        }
    }
    assert!(crashes > 100);
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_crash_while_snapshots_free_the_disk_loses_nothing() {
    crash_everywhere(|member| {
        member.apply(HISTORY[1])?;
        member.snapshot()?;
        member.idle()?;
        member.apply(HISTORY[2])?;
        member.snapshot_during(|member| member.apply(HISTORY[3]))?;
        member.snapshot()?;
        member.idle()
    });
}

#[test]
fn a_start_makes_a_renamed_snapshot_durable_before_it_removes_segments() {
    let mut member = Member::with(&[(400, 4)]);
    while member.records.reclaim(3000, Load::Idle).unwrap() {}
    // The first sync is that of the segments' names. The second follows the rename.
    member
        .snapshot_during(|member| {
            member.disk.fail_nth(DiskOp::SyncDir, 2);
            Ok(())
        })
        .unwrap_err();
    let files = member.files().len();
    member.disk.kill_process();
    let member = Member::open(member.disk, 1).unwrap();
    while member.records.reclaim(3000, Load::Idle).unwrap() {}
    assert!(member.files().len() < files);
    member.disk.sync_dir(Path::new("segments")).unwrap();
    assert_eq!(numbers(&member.restart().segments()).len(), 100);
}

#[test]
fn a_crash_during_a_transfer_leaves_the_old_state_or_the_new() {
    let sender = Member::with(&HISTORY[..3]);
    crash_everywhere(|member| member.receive(&sender, ALL).and_then(|_| member.idle()));
}

#[test]
fn an_idle_member_removes_an_older_snapshot_that_contains_all_records() {
    let member = Member::with(&HISTORY[..1]);
    // Release 0.1.0 had no segments, and wrote the records into the snapshot.
    let meta = member.snapshots.newest().unwrap().unwrap();
    let chunks = member.snapshots.read(meta.id).unwrap().map(Result::unwrap);
    let segments = member.segments();
    let records = segments
        .from(Position::START)
        .unwrap()
        .map(|(_, read)| read.unwrap());
    let member = Member::with(&[]);
    let mut writer = member.snapshots.create(&meta).unwrap();
    for chunk in chunks.chain(records) {
        writer.write_chunk(&chunk).unwrap();
    }
    writer.finish().unwrap();

    let mut member = member.restart();
    member.apply(HISTORY[2]).unwrap();
    member.snapshot().unwrap();
    let both = member.snapshots.ids().unwrap();
    assert_eq!(both.len(), 2);

    member.idle().unwrap();
    assert_eq!(member.snapshots.ids().unwrap(), both[1..]);
}

#[test]
fn a_snapshot_that_found_no_room_leaves_nothing_in_the_next() {
    let mut member = Member::with(&[]);
    member.apply(HISTORY[0]).unwrap();
    let refused = member.snapshot_during(|member| {
        member.disk.set_capacity(0);
        member
            .apply(HISTORY[1])
            .and(member.apply(HISTORY[2]))
            .unwrap_err();
        Ok(())
    });
    refused.unwrap_err();
    member.applier.snapshot_put_off();
    member.disk.clear_faults();
    member.snapshot().unwrap();
    assert_eq!(numbers(&member.restart().segments()), after(3));
}

#[test]
fn snapshots_write_a_quarter_of_the_log() {
    let mut member = Member::with(&HISTORY[..1]);
    let file = member.snapshots.disk_room().unwrap().snapshot;
    let mut log = 0;
    while !member.applier.snapshot_due() {
        member.apply(HISTORY[0]).unwrap();
        log += 32;
    }
    // Half of so small a file is its header and trailer.
    assert!(
        (file..4 * file).contains(&log),
        "{log} bytes of log, {file} of snapshot"
    );
}

#[test]
fn snapshots_wait_for_a_receiver_to_catch_up() {
    let mut sender = Member::with(&HISTORY[..1]);
    Member::with(&[]).receive(&sender, ALL).unwrap();
    let intervals = [(); 4].map(|()| {
        let entries = (1..).find(|_| sender.apply(HISTORY[0]).is_ok() && sender.applier.snapshot_due());
        sender.snapshot().unwrap();
        entries.unwrap()
    });
    assert!(
        intervals[0] > 3 * intervals[3] && intervals[2] == intervals[3],
        "{intervals:?}"
    );
}

#[test]
fn a_replaced_engine_stays_readable_and_finishes_its_snapshot() {
    let mut member = Member::with(&HISTORY[..1]);
    member.apply(HISTORY[1]).unwrap();
    let (old, id) = (member.segments(), member.applier.applied());
    member
        .snapshot_during(|member| member.receive(&Member::with(&HISTORY), ALL).map(drop))
        .unwrap();
    assert_eq!(
        numbers(&member.snapshots.segments(id).unwrap().unwrap()),
        after(2)
    );
    member.idle().unwrap();
    assert_eq!(numbers(&old), after(2));
    assert_eq!(numbers(&member.restart().segments()), after(4));
}

#[test]
fn a_receiver_gets_only_what_it_lacks_even_after_a_restart() {
    let sender = Member::with(&[(900, 1), (1000, 1)]);
    let whole = Member::with(&[]).receive(&sender, ALL).unwrap();
    assert_eq!(whole as u64, sender.segments().usage().live_bytes);
    assert!(Member::with(&[(900, 1)]).receive(&sender, ALL).unwrap() < whole / 8);

    let mut member = Member::with(&[]);
    let first = member.receive(&sender, 30).unwrap();
    member.disk.kill_process();
    let mut member = Member::open(member.disk, 1).unwrap();
    member.idle().unwrap();
    assert!(first > whole / 8 && first < whole);
    assert_eq!(first + member.receive(&sender, ALL).unwrap(), whole);
    assert_eq!(numbers(&member.restart().segments()).len(), 1000);
}

#[test]
fn wrong_records_are_the_fault_of_the_sender() {
    let (sender, member) = (Member::with(&HISTORY), Member::with(&[]));
    let meta = sender.snapshots.newest().unwrap().unwrap();
    let outgoing = sender.snapshots.send(meta.id).unwrap();
    for case in 0..4 {
        let mut incoming = member.snapshots.receive(&meta, outgoing.chunks()).unwrap();
        while let Some(fetch @ Fetch::Chunks { .. }) = incoming.wanted() {
            incoming
                .take(&fetch, &outgoing.answer(&fetch, 10, &mut 0).unwrap())
                .unwrap();
        }
        let fetch = incoming.wanted().unwrap();
        let mut parts = outgoing.answer(&fetch, 2000, &mut 0).unwrap();
        match case {
            0 => parts.clear(),
            1 => parts[1].clear(),
            2 => parts[1] = parts[1].slice(..parts[1].len() - 1),
            _ => parts[1] = sender.snapshots.copies(&[at(8)], 1).remove(0),
        }
        assert!(incoming.take(&fetch, &parts).unwrap_err().is_senders_fault());
        assert!(incoming.finish().is_err() && member.snapshots.ids().unwrap().is_empty());
    }
}

#[test]
fn a_lost_file_is_refused_alone_and_fetched_among_others() {
    let (peer, other) = (Member::with(&HISTORY[..3]), Member::with(&[(150, 3)]));
    let foreign = other.disk.contents(&other.files()[1]).unwrap();
    for case in 0..3 {
        let (disk, path) = (peer.disk.fork(), &peer.files()[0]);
        let file = disk.open(path, OpenMode::ReadWrite).unwrap();
        match case {
            0 => peer.files().iter().try_for_each(|path| disk.remove(path)),
            1 => file.set_len(1000),
            _ => file.set_len(0).and(file.write_at(0, &foreign)),
        }
        .unwrap();
        let (refusal, name) = (
            Member::open(disk.clone(), 1).err().unwrap().to_string(),
            path.to_str().unwrap(),
        );
        assert!(refusal.contains(name) && refusal.contains("backup"), "{refusal}");

        let mut member = Member::open(disk, 3).unwrap();
        assert!(member.records.store().notices()[0].contains(name));
        member.idle().unwrap();
        assert!(member.segments().place(at(2)).unwrap().unwrap().read().is_err());
        assert!(
            case == 0 || member.files().contains(path),
            "it may be the last copy"
        );
        let damaged = member.segments().usage().damaged_records as u64;
        member.repair_from(&peer);
        member.idle().unwrap();
        let usage = member.segments().usage();
        assert_eq!((usage.damaged_records, usage.repaired_records), (0, damaged));
        assert_eq!(numbers(&member.restart().segments()), after(3));
    }
}

#[test]
fn a_sender_passes_on_no_damage() {
    let (sender, peer) = (Member::with(&HISTORY[..1]).restart(), Member::with(&HISTORY[..1]));
    sender.disk.flip(&sender.files()[0], 100, 1).unwrap();
    let mut early = Member::open(MemDisk::new(), 3).unwrap();
    early.receive(&sender, ALL).unwrap();
    assert!(!early.records.store().repair());
    assert_eq!(early.segments().lost().len(), 1, "the record is marked as lost");

    sender.repair_from(&peer);
    let mut member = Member::open(MemDisk::new(), 3).unwrap();
    member.receive(&sender, ALL).unwrap();
    assert_eq!(numbers(&member.restart().segments()), after(1));
}

proptest! {
    /// The members have removed different records, and another sender's transfer broke before.
    #[test]
    fn a_receiver_ends_with_exactly_the_records_of_the_sender(
        histories in prop::array::uniform3((prop::array::uniform3((1u64..600, 1u64..4)), any::<bool>())),
        broken in 0usize..12,
    ) {
        let [mut member, earlier, sender] = [0, 1, 2].map(|number| {
            let (commands, rewrites) = histories[number];
            let mut member = Member::with(&commands[..=number]);
            if rewrites { member.idle().unwrap(); }
            member
        });
        member.receive(&earlier, broken).unwrap();
        member.receive(&sender, ALL).unwrap();
        let expected = numbers(&sender.segments());
        prop_assert_eq!(member.segments().usage().live_records, expected.len());
        member.idle().unwrap();
        prop_assert_eq!(numbers(&member.restart().segments()), expected);
    }
}

#[test]
fn a_snapshot_that_does_not_fit_is_tried_again_when_there_is_space_or_after_a_while() {
    let mut member = Member::with(&HISTORY[..1]);
    member.apply(HISTORY[1]).unwrap();
    member.applier.request_snapshot();
    member.disk.set_capacity(0);
    // `None` if no snapshot is begun, and otherwise whether it is saved.
    let poll = |member: &mut Member, now| {
        let step = member.applier.poll_snapshot(now)?;
        Some(member.save(step, now, |_| Ok(())).unwrap())
    };
    assert_eq!(poll(&mut member, Duration::ZERO), Some(false));
    let soon = member.applier.next_poll().unwrap();
    assert_eq!(poll(&mut member, soon), None, "the disk is still full");
    assert_eq!(poll(&mut member, SNAPSHOT_RETRY_LATEST), Some(false));
    member.disk.clear_faults();
    let soon = member.applier.next_poll().unwrap();
    assert_eq!(poll(&mut member, soon), Some(true));
    assert_eq!(member.applier.next_poll(), None);
    assert_eq!(numbers(&member.restart().segments()), after(2));
}

#[test]
fn rewriting_yields_to_appends_and_catches_up_after_them() {
    // The steps of a millisecond each that rewrite within a second, beginning at `start`.
    let steps = |start: Duration| {
        let member = Member::with(&HISTORY[..2]);
        let (pace, mut used) = (
            Pace {
                reclaim_bytes: 1,
                ..PACE
            },
            Duration::ZERO,
        );
        let mut maintenance = Maintenance::new(&member.snapshots, Duration::ZERO, &pace).unwrap();
        // This step sees the appends of the history.
        let mut now = start.max(
            maintenance
                .step(Duration::ZERO, &pace, || (Duration::ZERO, used))
                .unwrap()
                .next,
        );
        maintenance
            .step(PACE.check_every.min(now), &pace, || (Duration::ZERO, used))
            .unwrap();
        let mut steps = 0;
        while now < start + Duration::from_secs(1) {
            let clocks = || {
                used += Duration::from_millis(1);
                (now, used)
            };
            let done = maintenance.step(now, &pace, clocks).unwrap();
            steps += u32::from(done.has_reclaimed);
            now = done.next;
        }
        steps
    };
    let (busy, idle) = (steps(Duration::ZERO), steps(2 * PACE.busy_for));
    assert!(
        (1..=5).contains(&busy) && idle > 10 * busy,
        "{busy} steps while busy, {idle} while idle"
    );
}
