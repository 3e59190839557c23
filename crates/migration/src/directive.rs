//! The state of a proxy, which determines where it sends its clients.
//!
//! Directives are totally ordered, and a proxy keeps the greatest one that it has seen. They can therefore be delayed,
//! repeated or passed on by another proxy without harm. A proxy reports a directive only after it has stored it durably
//! and closed every connection that the directive forbids, so a report is a confirmation that survives a crash.
//!
//! A directive never expires. Until a cutover pauses them, the proxies forward to the old cluster without depending on
//! the new one. In return, a cutover or rollback needs a confirmation from every proxy.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

use crate::{Contact, Pairing, Phase, Proxy, Side};

/// The part of a committed pairing that proxies need. A proxy that has never received one has the default.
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
    /// Present if a [recovery](crate::recovery) has ended the migration. It overrides all epochs of the generation.
    #[prost(message, optional, tag = "7")]
    pub successor: Option<Successor>,
}

/// The recovered cluster that takes the place of the new cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct Successor {
    /// Counts the recoveries, starting at 1.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The ID of the recovered cluster.
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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
            successor: None,
        })
    }

    /// Returns true if a proxy that has `current` must replace it with this directive.
    ///
    /// A later generation may end a forced rollback, because the new cluster is fenced when a generation begins. It
    /// becomes writable only after every proxy has confirmed that generation.
    #[must_use]
    pub fn supersedes(&self, current: &Directive) -> bool {
        let rank = |it: &Directive| (it.generation, it.forced_rollback(), it.successor, it.epoch);
        rank(self) > rank(current)
    }

    /// Returns true if a recovery has ended the migration, and has created the cluster with this ID.
    #[must_use]
    pub fn names_successor(&self, cluster_id: u64) -> bool {
        self.successor.is_some_and(|it| it.cluster_id == cluster_id)
    }

    /// Returns true if a running proxy may adopt this directive from another proxy.
    ///
    /// A proxy could return long after an interrupted forced rollback, and must not pause the other proxies then.
    #[must_use]
    pub fn may_spread(&self) -> bool {
        self.forced_rollback() != ForcedRollback::Fencing
    }

    /// Returns the directive with which a proxy starts, given the one it stored and the other proxies' answers.
    ///
    /// The proxy may have been abandoned while it was down, and a fence may be the only evidence that its directive is
    /// outdated. It therefore adopts a fence too, unless it already has the pairing's final directive.
    #[must_use]
    pub fn at_startup<'a>(&'a self, reports: &'a Reports) -> &'a Directive {
        let is_final = self.phase() == Phase::Ended;
        self.newest(reached(reports).filter(|it| it.may_spread() || !is_final))
    }

    /// Returns the route of this proxy. The address distinguishes an abandoned proxy from its replacement.
    #[must_use]
    pub fn route(&self, own: &Proxy) -> Route {
        let is_own = |proxy: &Proxy| proxy.name == own.name && proxy.address == own.address;
        if !self.proxies.iter().any(is_own) {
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
        self.proxies_without(reports, |report| report == self)
    }

    /// Returns the names of the proxies that may still have an earlier directive, or that forward to a successor.
    #[must_use]
    pub fn lagging(&self, reports: &Reports) -> Vec<String> {
        self.proxies_without(reports, |report| {
            !self.supersedes(report) && report.successor.is_none()
        })
    }

    pub(crate) fn newest<'a>(&'a self, others: impl Iterator<Item = &'a Directive>) -> &'a Directive {
        others.fold(self, |newest, it| if it.supersedes(newest) { it } else { newest })
    }

    fn proxies_without(&self, reports: &Reports, is_sufficient: impl Fn(&Directive) -> bool) -> Vec<String> {
        self.proxies
            .iter()
            .filter(
                |proxy| !matches!(reports.get(&proxy.name), Some(Contact::Reached(it)) if is_sufficient(it)),
            )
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
