//! The state of a proxy, which determines where it sends its clients.
//!
//! Directives are totally ordered, and a proxy keeps the greatest one that it has seen. They can therefore be delayed,
//! repeated or passed on by another proxy without harm. A proxy reports a directive only after it has stored it durably
//! and closed every connection that the directive forbids, so a report is a confirmation that survives a crash.
//!
//! A directive never expires. Until a cutover pauses them, the proxies forward to the old cluster without depending on
//! the new one. In return, a cutover needs a confirmation from every proxy.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

use crate::{Contact, Pairing, Phase, Proxy, Side};

/// The part of a committed pairing that proxies need.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Directive {
    /// See [`crate::Takeover::generation`].
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// The progress of a forced rollback, which overrides all pairings of the same generation.
    #[prost(enumeration = "ForcedRollback", tag = "2")]
    pub forced_rollback: i32,
    /// The pairing's epoch.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// The pairing's phase.
    #[prost(enumeration = "Phase", tag = "4")]
    pub phase: i32,
    /// The pairing's source.
    #[prost(enumeration = "Side", tag = "5")]
    pub source: i32,
    /// The proxies that may forward clients.
    #[prost(message, repeated, tag = "6")]
    pub proxies: Vec<Proxy>,
}

/// The steps of a [forced rollback](crate::forced_rollback).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum ForcedRollback {
    /// The pairing applies.
    NotRequested = 0,
    /// The proxies stop forwarding to the new cluster.
    Fencing = 1,
    /// All proxies have confirmed the fence, so they forward to the old cluster.
    Committed = 2,
}

/// What a proxy does with client connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Forwards them to this cluster.
    To(Side),
    /// Closes the existing connections, and lets new ones wait.
    Paused,
    /// Refuses them, because an operator has abandoned this proxy.
    Unregistered,
}

/// The directives that the proxies have reported, by name.
pub type Reports = BTreeMap<String, Contact<Directive>>;

impl Directive {
    /// Returns the directive of a pairing that uses proxies. The pairing must be committed.
    #[must_use]
    pub fn of(pairing: &Pairing) -> Option<Directive> {
        let takeover = pairing.takeover.as_ref()?;
        Some(Directive {
            generation: takeover.generation,
            forced_rollback: ForcedRollback::NotRequested.into(),
            epoch: pairing.epoch,
            phase: pairing.phase,
            source: pairing.source,
            proxies: takeover.proxies.clone(),
        })
    }

    /// Returns true if a proxy that has `current` must replace it with this directive.
    ///
    /// A later generation may end a forced rollback, because the new cluster is fenced when a generation begins. It
    /// becomes writable only after every proxy has confirmed that generation.
    #[must_use]
    pub fn supersedes(&self, current: &Directive) -> bool {
        let rank = |it: &Directive| (it.generation, it.forced_rollback(), it.epoch);
        rank(self) > rank(current)
    }

    /// Returns true if a proxy may adopt this directive from another proxy.
    ///
    /// A proxy could return long after an interrupted forced rollback, and must not pause the other proxies then.
    #[must_use]
    pub fn may_spread(&self) -> bool {
        self.forced_rollback() != ForcedRollback::Fencing
    }

    /// Returns the route of the proxy with this name.
    #[must_use]
    pub fn route(&self, name: &str) -> Route {
        if !self.proxies.iter().any(|proxy| proxy.name == name) {
            return Route::Unregistered;
        }
        match self.forced_rollback() {
            ForcedRollback::Committed => Route::To(Side::Old),
            ForcedRollback::Fencing => Route::Paused,
            ForcedRollback::NotRequested if self.phase() == Phase::Draining => Route::Paused,
            ForcedRollback::NotRequested => Route::To(self.source()),
        }
    }

    /// Returns true if a replicator in this epoch may write to the old cluster through the proxy.
    ///
    /// etcd cannot check an epoch itself. Without this check, a new cluster that returns after a forced rollback would
    /// overwrite etcd's keys, leases and users.
    #[must_use]
    pub fn admits_writer(&self, epoch: u64) -> bool {
        let is_replica = self.source() == Side::New && self.phase() != Phase::Ended;
        is_replica && self.forced_rollback() == ForcedRollback::NotRequested && epoch == self.epoch
    }

    /// Returns the names of the proxies that have not reported exactly this directive.
    #[must_use]
    pub fn unconfirmed(&self, reports: &Reports) -> Vec<String> {
        let confirmation = Contact::Reached(self.clone());
        self.proxies
            .iter()
            .filter(|proxy| reports.get(&proxy.name) != Some(&confirmation))
            .map(|proxy| proxy.name.clone())
            .collect()
    }
}

/// Returns the directives of the proxies that answered.
pub(crate) fn reached(reports: &Reports) -> impl Iterator<Item = &Directive> {
    reports.values().filter_map(|report| match report {
        Contact::Reached(directive) => Some(directive),
        Contact::Unreachable => None,
    })
}
