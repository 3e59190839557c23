//! The protocol that moves clients between two clusters during a live migration. It performs no I/O and reads no clock.
//!
//! The *old* cluster is usually etcd, and the *new* one is Quorate. Clients write to the *source*, and a *replicator*
//! copies their writes to the *replica*. A *cutover* makes the new cluster the source, and a *rollback* reverses that.
//!
//! The protocol maintains two invariants:
//!
//! 1. Clients can write to at most one cluster.
//! 2. A cutover or rollback loses no acknowledged write, unless an operator forces it.
//!
//! Both follow from one order of steps: *fence* the source, verify that the replica has the source's final revision,
//! and then commit the change with a compare-and-swap of the [`Pairing`], a record in the new cluster. That record also
//! fences the new cluster. etcd has no read-only mode, so it is fenced by the *proxies* that own its client addresses.
//!
//! # Reading order
//!
//! 1. [`directive`]: where a proxy sends its clients.
//! 2. [`replicator`]: the steps of a cutover or rollback.
//! 3. [`requests`]: what an operator or a proxy can ask for.
//! 4. [`forced_rollback`]: returning to the old cluster without the new one.
//! 5. [`recovery`]: ending the migration after the new cluster was recovered.
//! 6. [`throttle`]: how a rollback catches up under load.
//!
//! The items of this crate may change in any release.

#![forbid(unsafe_code)]

pub mod directive;
pub mod forced_rollback;
pub mod recovery;
pub mod replicator;
pub mod requests;
pub mod throttle;

pub use quorate_kv::follow::{Pairing, Phase, Proxy, ProxySecret, Side, Takeover};

/// The result of asking a cluster or a proxy for its state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Contact<T> {
    /// It answered.
    Reached(T),
    /// It did not answer. It may still be serving clients.
    Unreachable,
}

/// Returns the pairing for the next epoch. It must be stored with a compare-and-swap on the current epoch.
///
/// The new cluster is fenced exactly if it is the replica. A caller that drains it as the source fences it afterward.
fn advance(current: &Pairing, phase: Phase, source: Side) -> Pairing {
    let mut next = current.clone();
    next.epoch += 1;
    next.set_phase(phase);
    next.set_source(source);
    next.is_closed = source == Side::Old;

    if let Some(takeover) = &mut next.takeover {
        if source == Side::Old {
            takeover.generation = next.epoch;
        }
        if !matches!(phase, Phase::Preparing | Phase::Draining) {
            takeover.is_forced = false;
            takeover.write_limit = None;
            takeover.to_abandon.clear();
        }
    }
    next
}
