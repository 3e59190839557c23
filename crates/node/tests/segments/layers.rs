//! Snapshots that have only their changes, and share the rest.

use quorate_node::saver::Saver;
use quorate_raft::Index;

use super::shelf::Saving;
use super::*;
use crate::golden::{self, hex, unhex};

fn open(disk: MemDisk) -> Member {
    Member::open_saving(disk, 1, Saving::Changes).unwrap()
}

/// A member with a snapshot after each of these numbers of records. The first is a single file, and the second a layer.
fn with(lasts: &[u64]) -> Member {
    let mut member = open(MemDisk::new());
    lasts
        .iter()
        .try_for_each(|last| grow(&mut member, *last))
        .unwrap();
    member
}

fn grow(member: &mut Member, last: u64) -> Outcome {
    member.apply((last, 1))?;
    member.snapshot()
}

fn layers(member: &Member) -> Vec<String> {
    let mut names = member.disk.list(Path::new("snapshots")).unwrap();
    names.retain(|name| name.starts_with("layer-"));
    names.sort();
    names
}

fn contents(member: &Member, name: &str) -> Vec<u8> {
    member.disk.contents(&Path::new("snapshots").join(name)).unwrap()
}

#[test]
fn a_snapshot_writes_its_changes_and_old_layers_go() {
    let mut member = with(&[990, 1000]);
    let whole = layers(&member).remove(0);
    for last in (1010..1500).step_by(10) {
        if last % 70 == 0 {
            member = member.restart();
        }
        grow(&mut member, last).unwrap();
        // The older snapshot keeps the layers that the newer one has merged.
        for id in member.snapshots.ids().unwrap() {
            assert!(member.snapshots.read(id).unwrap().all(|chunk| chunk.is_ok()));
        }
        let layers = layers(&member);
        let newest = contents(&member, layers.last().unwrap());
        assert!(layers.len() < 8, "{layers:?}");
        assert!(
            last > 1400 || layers[0] == whole && newest.len() < 600,
            "after {last}"
        );
    }
    (1500..1504)
        .try_for_each(|last| grow(&mut member, last + 100))
        .unwrap();
    assert!(!layers(&member).contains(&whole));
    assert_eq!(numbers(&member.restart().segments()).len(), 1603);
}

#[test]
fn a_crash_at_any_call_of_the_disk_leaves_a_whole_snapshot() {
    let start = with(&[90, 100, 110]).disk;
    for op in CHANGING_OPS {
        for nth in 1.. {
            let mut member = open(start.fork());
            member.disk.fail_nth(op, nth);
            // The snapshot of 120 is made twice, and that of 200 replaces all layers.
            let mut saved = 110;
            let outcome = [120, 120, 160, 200, 200].into_iter().try_for_each(|last| {
                match last == saved {
                    true => member.snapshot(),
                    false => grow(&mut member, last),
                }
                .map(|()| saved = last)
            });
            member.disk.clear_faults();
            let mut again = member.restart();
            assert!(again.segments().last().main >= saved, "{op:?} {nth}");
            (201..204).try_for_each(|last| grow(&mut again, last)).unwrap();
            assert!(layers(&again).len() <= 5, "{op:?} {nth}: {:?}", layers(&again));
            if outcome.is_ok() {
                assert!(nth > 1, "{op:?} was never called");
                break;
            }
        }
    }
}

#[test]
fn a_layer_that_does_not_fit_on_the_disk_is_removed_and_the_next_one_has_its_changes() {
    let mut member = with(&[990, 1000, 1010]);
    member.apply((1020, 1)).unwrap();
    let before = layers(&member);
    let full = |member: &mut Member| {
        member.disk.set_capacity(0);
        Ok(())
    };
    assert!(member.snapshot_during(full).is_err());
    assert_eq!(layers(&member), before);
    member.disk.set_capacity(u64::MAX);
    grow(&mut member, 1030).unwrap();
    assert_eq!(member.restart().segments().last().main, 1030);
}

#[test]
fn a_missing_or_damaged_layer_is_damage_and_a_flipped_bit_in_it_is_corrected() {
    let member = with(&[990, 1000, 1010]);
    let path = Path::new("snapshots").join(&layers(&member)[0]);
    member.disk.flip(&path, 500, 4).unwrap();
    assert!(
        member
            .snapshots
            .check_newest()
            .unwrap_err()
            .needs_other_snapshot()
    );
    assert_eq!(member.snapshots.correct_bits().unwrap().len(), 1);
    member.snapshots.check_newest().unwrap();
    member.disk.remove(&path).unwrap();
    let error = member.snapshots.check_newest().unwrap_err();
    assert!(
        error.needs_other_snapshot() && error.to_string().contains("layer-"),
        "{error}"
    );
}

#[test]
fn a_running_member_finds_a_damaged_layer_and_saves_its_state_anew() {
    for is_removed in [false, true] {
        let mut member = with(&[990, 1000, 1010]);
        let mut saver = Saver::new(member.snapshots.clone(), None);
        let mut wants_snapshot = || (0..9).any(|_| !saver.check_space(Index::ZERO).unwrap().is_empty());
        assert!(!wants_snapshot());
        let path = Path::new("snapshots").join(&layers(&member)[0]);
        match is_removed {
            true => member.disk.remove(&path).unwrap(),
            false => member.disk.flip(&path, 500, 0xff).unwrap(),
        }
        // It goes on asking, because a snapshot may be under way.
        assert!(wants_snapshot() && wants_snapshot());
        assert!(member.records.store().notices()[0].contains("layer-"));
        member.snapshot().unwrap();
        assert!(!wants_snapshot());
        assert_eq!(member.restart().segments().last().main, 1010);
    }
}

#[test]
fn snapshots_with_layers_are_read_as_ever() {
    let golden = golden::read("layers-v1.txt", || {
        let (disk, mut lines) = (with(&[3, 6, 7]).disk, String::new());
        for dir in ["segments", "snapshots"] {
            for name in disk.list(Path::new(dir)).unwrap() {
                let bytes = disk.contents(&Path::new(dir).join(&name)).unwrap();
                lines += &format!("{dir}/{name} {}\n", hex(&bytes));
            }
        }
        lines
    });
    let disk = MemDisk::new();
    for line in golden.lines() {
        let (path, hex) = line.split_once(' ').unwrap();
        disk.create_dir(Path::new(path).parent().unwrap()).unwrap();
        let file = disk.open(Path::new(path), OpenMode::CreateNew).unwrap();
        file.write_at(0, &unhex(hex)).unwrap();
    }
    let member = open(disk);
    assert_eq!(
        (numbers(&member.segments()), layers(&member).len()),
        (Vec::from_iter(1..=7), 2)
    );
}
