//! Power failures: every prefix, every torn sector, crashes at every step, and a comparison with a naive model.
//!
//! The rule is always the same. The recovered log is a prefix of the appended records, with at least everything
//! that was synced. What was recovered once is recovered ever after.

use std::path::Path;
use std::sync::Arc;

use crate::common::*;
use proptest::prelude::*;
use quorate_wal::DiskOp::{Allocate, Create, Remove, Rename, SetLen, Sync, SyncDir, Write};
use quorate_wal::{DiskOp, MemDisk, Record, Wal, read_log};

/// Batches of records. The first `synced` of them were synced together, the others not.
struct Scenario {
    disk: MemDisk,
    batches: Vec<Vec<Record>>,
    synced: usize,
}

impl Scenario {
    fn new(disk: MemDisk, batches: Vec<Vec<Record>>, synced: usize) -> Scenario {
        let (mut wal, _) = open(&disk).unwrap();
        for (number, batch) in batches.iter().enumerate() {
            if number == synced {
                wal.sync().unwrap();
            }
            wal.append(batch).unwrap();
        }
        Scenario {
            disk,
            batches,
            synced,
        }
    }

    /// Recovers the log on `disk` twice, checks the result, and checks that the log can be continued.
    fn check(&self, disk: &MemDisk) -> usize {
        let looked_at = read_log(Arc::new(disk.clone()), Path::new(DIR)).unwrap();
        let seen = contents_of(&looked_at.reader, &looked_at.recovered);
        let (found, first) = recover(disk).unwrap();
        assert!(
            looked_at.damage.is_none() && seen == found,
            "whoever only reads sees the same"
        );
        let models: Vec<Model> = (self.synced..=self.batches.len())
            .map(|batches| Model::of(self.batches[..batches].iter().flatten()))
            .collect();
        let kept = models
            .iter()
            .position(|model| *model == found)
            .expect("a prefix of the batches");
        disk.lose_unsynced();
        let (mut wal, again) = open(disk).unwrap();
        assert_eq!(contents(&wal, &again), found, "what was found must be durable");
        assert_eq!(again.cut, None, "a tail is cut once: {:?}", first.cut);
        self.go_on(&mut wal, disk, &found);
        self.synced + kept
    }

    fn go_on(&self, wal: &mut Wal, disk: &MemDisk, found: &Model) {
        let mut expected = found.clone();
        let next = found.0.get(&1).map_or(0, |group| last_of(group).index);
        for record in [entry(next + 1, 9, body(77, 900)), state("after the crash")] {
            durably(wal, std::slice::from_ref(&record));
            expected.apply(&record);
        }
        disk.lose_unsynced();
        assert_eq!(recover(disk).unwrap().0, expected);
    }
}

/// Returns batches that take one, three, two and one sectors.
fn small_batches() -> Vec<Vec<Record>> {
    vec![
        vec![state("term 1"), entry(1, 1, body(1, 700))],
        vec![entry(2, 1, "b")],
        vec![
            state("term 2"),
            entry(3, 2, body(3, 500)),
            entry(4, 2, body(4, 500)),
        ],
        vec![entry(5, 2, body(5, 600))],
        vec![entry(4, 3, "replaces")],
    ]
}

/// Returns a disk whose next segments are recycled ones, full of old records.
fn disk_with_spares() -> MemDisk {
    let (disk, mut wal) = new_log();
    for index in 1..=60 {
        let len = 150 + usize::try_from(index).unwrap() * 9;
        durably(&mut wal, &[entry(index, 1, body(index, len))]);
    }
    durably(&mut wal, &[reset(0, 0), state("")]);
    assert_eq!(wal.stats().spares, 2);
    // The rest of the last segment is used up, so that the next append begins a recycled one.
    let before = wal.stats().reclaimed;
    while wal.stats().reclaimed == before {
        durably(&mut wal, &[state("filler")]);
    }
    durably(&mut wal, &[state(""), reset(0, 0)]);
    disk
}

fn in_a_fresh_segment() -> Scenario {
    Scenario::new(MemDisk::new(), small_batches(), 1)
}

fn in_a_recycled_segment() -> Scenario {
    let mut batches = small_batches();
    batches[0].splice(0..0, [state(""), reset(0, 0)]);
    Scenario::new(disk_with_spares(), batches, 1)
}

#[test]
fn every_set_of_torn_sectors_in_a_fresh_segment_leaves_a_prefix() {
    let scenario = in_a_fresh_segment();
    let kept = every_outcome(&scenario);
    assert_eq!(kept, [1, 2, 3, 4, 5].into(), "every prefix comes up");
}

#[test]
fn every_set_of_torn_sectors_in_a_recycled_segment_leaves_a_prefix() {
    let scenario = in_a_recycled_segment();
    let kept = every_outcome(&scenario);
    assert_eq!(kept, [1, 2, 3, 4, 5].into(), "every prefix comes up");
}

/// Tries all combinations of unsynced sectors that do or do not reach the disk.
fn every_outcome(scenario: &Scenario) -> std::collections::BTreeSet<usize> {
    let mut questions = 0;
    scenario.disk.fork().crash_choosing(&mut |choices| {
        questions += 1;
        assert_eq!(choices, 2, "a sector that was not synced is not written twice");
        0
    });
    assert!((7..16).contains(&questions), "{questions} sectors");
    let outcomes = (0..1_u32 << questions).map(|subset| {
        let disk = scenario.disk.fork();
        let mut asked = 0;
        disk.crash_choosing(&mut |_| {
            asked += 1;
            usize::from(subset >> (asked - 1) & 1 == 1)
        });
        scenario.check(&disk)
    });
    outcomes.collect()
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn every_prefix_of_the_bytes_leaves_a_prefix_of_the_batches() {
    let scenario = Scenario::new(MemDisk::new(), small_batches(), 0);
    scenario.disk.kill_process();
    let file = scenario.disk.contents(Path::new(FIRST)).unwrap();
    let end = file.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1;
    let mut most = 0;
    for length in DATA..=end {
        let disk = scenario.disk.fork();
        let zeros = vec![0; usize::try_from(end - length).unwrap()];
        write(&disk, FIRST, length, &zeros);
        let kept = scenario.check(&disk);
        assert!(kept >= most, "a longer prefix of {length} bytes keeps no less");
        most = kept;
    }
    assert_eq!(most, scenario.batches.len());
}

/// Makes the calls of `op` fail one after the other, in a log of several segments. After each failure, the power
/// fails too.
fn fail_every(op: DiskOp) {
    for nth in 1.. {
        let disk = MemDisk::new();
        disk.fail_nth(op, nth);
        let (records, synced, failed) = run_until_failure(&disk);
        let mut numbers = Numbers(nth);
        for outcome in 0..5 {
            let disk = disk.fork();
            match outcome {
                0 => disk.lose_unsynced(),
                1 => disk.kill_process(),
                2 => {
                    // Only the process is gone. Everything that the disk was asked for has happened.
                    disk.crash_choosing(&mut |choices| choices - 1);
                }
                _ => disk.crash(&mut || numbers.next()),
            }
            check_prefix(&disk, &records, synced);
        }
        if !failed {
            return;
        }
    }
}

/// Appends, syncs and compacts until something fails. Returns the appended records, the number of them that were
/// synced, and true if something failed.
fn run_until_failure(disk: &MemDisk) -> (Vec<Record>, usize, bool) {
    let (mut records, mut synced) = (Vec::new(), 0);
    for start in [1, 41] {
        let Ok((mut wal, _)) = open(disk) else {
            return (records, synced, true);
        };
        for index in start..start + 40 {
            records.push(entry(index, index / 7, body(index, 600)));
            let mut batch = 1;
            if index % 8 == 0 {
                records.push(state(body(index, 20)));
                records.push(compact(index - 2, (index - 2) / 7));
                batch = 3;
            }
            let done = wal.append(&records[records.len() - batch..]);
            if done.is_err() {
                return (records, synced, true);
            }
            if index % 3 == 0 {
                if wal.sync().is_err() {
                    return (records, synced, true);
                }
                synced = records.len();
            }
        }
    }
    (records, synced, false)
}

/// Checks that the log holds a prefix of `records`, with at least those that were synced. Returns its length.
fn check_prefix(disk: &MemDisk, records: &[Record], synced: usize) -> usize {
    let (found, _) = recover(disk).unwrap();
    disk.lose_unsynced();
    assert_eq!(recover(disk).unwrap().0, found, "what was found must be durable");
    let mut model = Model::of(&records[..synced]);
    for kept in synced..=records.len() {
        if model == found {
            return kept;
        }
        if let Some(record) = records.get(kept) {
            model.apply(record);
        }
    }
    panic!(
        "not a prefix with {synced} or more of {} records: {found:?}",
        records.len()
    );
}

#[test]
fn a_crash_after_any_failed_call_leaves_a_prefix() {
    let ops = [Create, Write, Allocate, SetLen, Sync, Rename, Remove, SyncDir];
    ops.into_iter().for_each(fail_every);
}

#[test]
fn a_crash_while_opening_changes_nothing_that_the_next_open_finds() {
    for scenario in [in_a_fresh_segment(), in_a_recycled_segment()] {
        let mut numbers = Numbers(5);
        let mut failures = 0;
        for seed in 0..60 {
            for op in [Write, Sync, SyncDir, Rename, SetLen, Create] {
                let disk = scenario.disk.fork();
                let mut tears = Numbers(seed);
                disk.crash(&mut || tears.next());
                disk.fail_nth(op, 1 + numbers.below(3));
                failures += usize::from(open(&disk).is_err());
                disk.crash(&mut || numbers.next());
                scenario.check(&disk);
            }
        }
        assert!(failures > 100, "only {failures} opens failed");
    }
}

#[derive(Debug, Clone)]
enum LogOp {
    Put {
        group: u64,
        back: u64,
        term: u64,
        len: usize,
    },
    State {
        group: u64,
        len: usize,
    },
    Compact {
        group: u64,
        back: u64,
    },
    Reset {
        group: u64,
        ahead: u64,
    },
    Sync,
    Crash {
        seed: u64,
    },
}

fn step() -> impl Strategy<Value = LogOp> {
    let group = 1..4_u64;
    prop_oneof![
        12 => (group.clone(), prop_oneof![6 => Just(0), 1 => 1..5_u64], 0..3_u64, 0..1500_usize)
            .prop_map(|(group, back, term, len)| LogOp::Put { group, back, term, len }),
        2 => (group.clone(), 0..200_usize).prop_map(|(group, len)| LogOp::State { group, len }),
        2 => (group.clone(), 0..6_u64).prop_map(|(group, back)| LogOp::Compact { group, back }),
        1 => (group, 0..9_u64).prop_map(|(group, ahead)| LogOp::Reset { group, ahead }),
        5 => Just(LogOp::Sync),
        1 => any::<u64>().prop_map(|seed| LogOp::Crash { seed }),
    ]
}

/// Turns a step into a record that fits the present state of the log.
fn record_for(model: &Model, step: &LogOp, number: u64) -> Option<Record> {
    let nothing = GroupModel::default();
    let head = |group: &u64| {
        let group = model.0.get(group).unwrap_or(&nothing);
        let last = last_of(group);
        (group.base, last.index, last.term)
    };
    Some(match step {
        LogOp::Put {
            group,
            back,
            term,
            len,
        } => {
            let (base, last, last_term) = head(group);
            let index = (last + 1).saturating_sub(*back).max(base.index + 1);
            let term = if *back == 0 {
                last_term + term / 2
            } else {
                last_term + 1
            };
            entry_of(*group, index, term, body(number, *len))
        }
        LogOp::State { group, len } => Record::State {
            group: *group,
            body: body(number, *len),
        },
        LogOp::Compact { group, back } => {
            let (_, last, term) = head(group);
            let index = last.saturating_sub(*back);
            let known = model.0.get(group).and_then(|group| group.entries.get(&index));
            compact_of(*group, index, known.map_or(term, |(term, _)| *term))
        }
        LogOp::Reset { group, ahead } => {
            let (_, last, term) = head(group);
            reset_of(*group, last + ahead, term + 1)
        }
        LogOp::Sync | LogOp::Crash { .. } => return None,
    })
}

fn run_against_twin(steps: &[LogOp]) {
    let (disk, mut wal) = new_log();
    let (mut records, mut synced) = (Vec::new(), 0);
    let mut model = Model::default();
    for (number, step) in steps.iter().enumerate() {
        match step {
            LogOp::Sync => {
                wal.sync().unwrap();
                synced = records.len();
            }
            LogOp::Crash { seed } => {
                let mut numbers = Numbers(*seed);
                disk.crash(&mut || numbers.next());
                records.truncate(check_prefix(&disk, &records, synced));
                synced = records.len();
                model = Model::of(&records);
                wal = open(&disk).unwrap().0;
            }
            LogOp::Put { .. } | LogOp::State { .. } | LogOp::Compact { .. } | LogOp::Reset { .. } => {
                let record = record_for(&model, step, number as u64).unwrap();
                wal.append(std::slice::from_ref(&record)).unwrap();
                model.apply(&record);
                records.push(record);
            }
        }
    }
    disk.kill_process();
    check_prefix(&disk, &records, records.len());
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn it_is_its_naive_twin_through_crashes(steps in prop::collection::vec(step(), 1..120)) {
        run_against_twin(&steps);
    }
}
