//! Deterministic simulation testing for state machines that are replicated with Quorate.
//!
//! This crate runs your state machine and Quorate's production code on simulated clocks, networks and disks. It
//! injects crashes and network partitions, and can also test rolling upgrades. Each run is generated from a seed,
//! so a failure can be replayed. See [`Simulation`] for an example.

// The hidden items test Quorate itself.
//
// A run is a cluster of one to five nodes with its clients and faults, in one thread and in virtual time. One
// seed decides all of it. The consensus core, the driver around it, the log, the snapshots, the apply side and
// the peer protocol's codec are those of production. The clocks, the network, the disks and the clients are
// simulated.
//
// run ─ world ─┬─ schedule            what happens next
//              ├─ server × n          Driver, Storage over a MemDisk, Applier over Sessions of Registers
//              ├─ network, faults     what goes wrong
//              ├─ clients ─ history   what was asked and answered ─ linearizable
//              ├─ safety ─ mirror     what must be true, after every step
//              ├─ liveness            whether each member serves, under the true conditions
//              ├─ keyspace            the real keyspace on segments beside the registers, and its model
//              └─ executions          what was carried out, and what local reads may find
//
// - One seed is one run: two runs of a seed have the same `Report::hash`, over every event.
// - Each swarm leaves out about half of the faults (`profile`), so that rare combinations occur.
// - Each fault of a run can be left out by itself (`Edits`), to find those that matter for a failure.
// - Rare branches are counted (`Marks`): many runs together must reach every one.
// - Each use of an exemption from a check is counted too (`exemption`).
// - After the faults everything heals. The cluster must then come to rest, with a leader, every request answered
//   and all nodes equal. If so many disks are lost that the remaining nodes can elect no leader, it must halt
//   instead.
// - In two `Scenario`s nothing dies for good, but time, bandwidth or space are short. There the members must keep
//   the promises of `ServiceRule`.
// - In `Scenario::Healing` the processes manage their members, and a careless person edits their lists.
// - In `Scenario::Startup` unmanaged members ask their peers and their backup before they start on emptied or old
//   disks.
//
// `model` needs no seed: it explores every state of a small cluster.
//
// Reading order: `run()`, `profile`, `world`, `safety`, `linearizable`.
//
// Left out: damage to the synced part of the log, and the server's services around the keyspace.

#![forbid(unsafe_code)]

mod campaign_deadline;
mod clients;
mod clock;
mod cut;
mod digest;
mod disruption;
mod draw;
mod executions;
mod exemption;
mod expected_log;
mod fault;
#[doc(hidden)]
pub mod history;
mod incident;
mod invariant;
mod keyspace;
#[doc(hidden)]
pub mod linearizable;
mod liveness;
mod marks;
#[doc(hidden)]
pub mod model;
mod name;
mod network;
mod ports;
#[doc(hidden)]
pub mod profile;
mod read_quorum;
mod registers;
mod replicated;
mod requirement;
mod rng;
mod run;
mod safety;
mod scenario;
mod schedule;
mod server;
mod shrink;
mod soak;
mod spec_trace;
mod stall_handover;
mod testkit;
mod trace;
mod uplink;
mod witness_copies;
mod world;

pub use testkit::{Counterexample, InvariantResult, Random, Simulation, Summary};
#[doc(hidden)]
pub use {
    clients::Counts,
    digest::Digest,
    fault::Fault,
    incident::{Edits, Incident, Kept, NoIncident},
    invariant::Invariant,
    liveness::ServiceRule,
    marks::{Mark, Marks, NeverReached},
    name::UnknownName,
    profile::{Kind, Load, Losses, Options, Profile, SessionProfile, Size},
    rng::Chance,
    run::{Failure, Report, run, spec_trace},
    scenario::Scenario,
    schedule::Time,
    shrink::{Smallest, shrink},
    soak::{Verdict, soak, soak_with},
};
