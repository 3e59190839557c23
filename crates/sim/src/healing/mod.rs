//! The scenario [`Healing`](crate::Scenario::Healing): processes that manage their members from a list.
//!
//! The decisions are those of production: `Applicant`, `Keeper`, the consensus core, the encoding of standings, the
//! roster and the record of the peers' starts. The rest is a small model of `quorate::managed`, so that a seed takes milliseconds.
//!
//! ```text
//! world ─┬─ process    starts, rounds of questions, and what the decisions lead to
//!        ├─ member     a running core and its disk
//!        ├─ links      connections and their handshakes
//!        ├─ volume     what outlasts a process
//!        ├─ bucket     the continuous backup, and the applicants' looks at it
//!        ├─ faults     what goes wrong, and the person who edits the lists
//!        ├─ mistakes   wrong lists and copied directories
//!        ├─ judge      what must be true at each decision and commit
//!        └─ ending     what must be true once the faults have ended
//! ```
//!
//! Left out: snapshots, leases, the files of a directory, and members that move to another address.

mod bucket;
mod ending;
mod faults;
mod judge;
mod links;
mod mark;
mod member;
mod mistakes;
mod process;
mod volume;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

pub(crate) use mark::HealingMark;

use crate::invariant::{Invariant, Violation};
use crate::profile::Options;
use crate::run::{Failure, Report, message_of, replay};
use crate::scenario::Scenario;
use crate::soak::Verdict;
use world::World;

/// Runs `seed`: first with faults, and then until the cluster has the wanted members or waits for a person.
pub(crate) fn run(seed: u64, options: &Options) -> Verdict {
    let mut world = World::new(seed, options);
    let verdict = catch_unwind(AssertUnwindSafe(|| world.run())).unwrap_or_else(|panic| {
        Err(Violation {
            invariant: Invariant::Assertion,
            detail: message_of(panic.as_ref()),
        })
    });
    let (time, hash) = (world.now(), world.hash);
    let lines = world.trace.lines().map(str::to_owned).collect();
    let profile = Box::new(world.profile);
    match verdict {
        Ok(()) => Ok(Report {
            seed,
            profile,
            time,
            events: world.events,
            faults: world.faults.counts,
            marks: world.marks,
            operations: world.operations,
            hash,
            lines,
        }),
        Err(Violation { invariant, detail }) => Err(Box::new(Failure {
            seed,
            profile,
            invariant,
            detail,
            time,
            hash,
            incidents: world.faults.incidents.happened().to_vec(),
            lines,
            replay: replay(seed, options, Scenario::Healing),
        })),
    }
}
