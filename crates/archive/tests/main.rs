//! A seeded simulation of the continuous backup, and backups of its first format.
//!
//! ```text
//! world ─┬─ member    the real storage and applier, with a shipper and an upkeep as a node drives them
//!        ├─ bucket    objects in memory, and calls that fail
//!        ├─ model     the history of each cluster, and the machine
//!        ├─ judge     what must be true of each restore and survey
//!        └─ ending    what must be true once the faults have ended
//! ```
//!
//! `QUORATE_SEEDS=7..8` runs the seeds of that range. A failure prints the events of its seed.
//!
//! Left out: the consensus core. A cluster is a list of committed entries, of which each member has a beginning.

#![expect(clippy::unwrap_used, reason = "a failure ends the test")]

mod bucket;
mod ending;
mod golden;
mod judge;
mod member;
mod model;
mod world;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use world::World;

#[test]
fn seeds_keep_all_rules_and_reach_all_rare_paths() {
    let chosen = std::env::var("QUORATE_SEEDS").ok().map(|range| {
        let (first, end) = range.split_once("..").unwrap();
        first.parse().unwrap()..end.parse().unwrap()
    });
    let is_long = std::env::var_os("QUORATE_LONG_TESTS").is_some();
    let (mut marks, mut failed) = (BTreeMap::<_, u64>::new(), Vec::new());
    for seed in chosen.clone().unwrap_or(0..if is_long { 1000 } else { 30 }) {
        let world = World::new(seed);
        if catch_unwind(AssertUnwindSafe(|| world.run())).is_err() {
            if failed.is_empty() {
                println!("{}", world.trace.borrow().join("\n"));
            }
            println!("seed {seed} has failed: {:?}", world.profile);
            failed.push(seed);
        }
        for (mark, count) in world.marks.take() {
            *marks.entry(mark).or_default() += count;
        }
    }
    println!("{marks:#?}");
    assert_eq!(failed, [0; 0], "these seeds have failed");
    for mark in RARE.iter().filter(|_| chosen.is_none()) {
        assert!(marks.contains_key(mark), "no seed has reached this: {mark}");
    }
}

#[test]
fn a_seed_is_one_run() {
    let [first, second] = [3, 3].map(|seed| {
        let world = World::new(seed);
        world.run();
        world.trace.take()
    });
    assert_eq!(first, second);
}

const RARE: [&str; 16] = [
    "a wait for silence",
    "a restore that asks",
    "a time that is not known",
    "a safe write after a deletion",
    "a step between two calls",
    "a late object",
    "a later lineage of the same cluster",
    "a lineage of a successor",
    "refused: another cluster",
    "refused: diverged",
    "refused: the key",
    "refused: the bucket overwrites",
    "a restore by time",
    "a loss",
    "an expired revision",
    "caught up",
];
