//! Decides whether a proxy may take its state from a pairing. It performs no I/O.

use quorate_migration::directive::{Directive, Reports, Route};
use quorate_migration::{Contact, Side};

use crate::state::State;

/// The reason why a proxy must not trust a pairing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// Only the proxies know about a forced rollback.
    #[error(
        "this proxy has lost its state after a cutover began, and no other proxy answers; correct --data-dir or start another proxy, or pass --assume-no-forced-rollback if `quorate migrate rollback --force` was never run"
    )]
    NoWitness,
    /// The previous cluster may have writes that etcd lacks.
    #[error(
        "the proxy of member {0:?} has not returned its clients from the previous Quorate cluster to etcd; run `quorate migrate rollback --force` first"
    )]
    NotRolledBack(String),
    /// This proxy may still forward to the previous cluster.
    #[error(
        "the proxy of member {0:?} does not answer, and may still use the previous Quorate cluster; start it, or remove that member from etcd"
    )]
    Unreachable(String),
}

/// Returns the directive for a registered proxy that has lost its state, given the pairing's and the peers' directives.
///
/// # Errors
/// If the proxy may have forgotten a forced rollback. One peer's answer rules that out, because every proxy that is
/// allowed to run has confirmed the fence or adopted it at startup.
pub fn recover(of_pairing: &Directive, peers: &Reports) -> Result<Directive, Refusal> {
    let has_witness = peers.values().any(|peer| *peer != Contact::Unreachable);
    // A forced rollback leads to etcd as well, and the next cutover belongs to a later generation.
    if has_witness || leads_to_etcd(of_pairing) {
        Ok(of_pairing.at_startup(peers).clone())
    } else {
        Err(Refusal::NoWitness)
    }
}

/// Checks that a proxy may leave its pairing for another one. `peers` are the proxies that may still use that pairing.
///
/// # Errors
/// Unless all of them forward to etcd.
pub fn check_leaving(state: &State, peers: &Reports) -> Result<(), Refusal> {
    if !leads_to_etcd(&state.directive) {
        return Err(Refusal::NotRolledBack(state.identity.name.clone()));
    }
    peers.iter().try_for_each(|(name, peer)| match peer {
        Contact::Reached(directive) if leads_to_etcd(directive) => Ok(()),
        Contact::Reached(_) => Err(Refusal::NotRolledBack(name.clone())),
        Contact::Unreachable => Err(Refusal::Unreachable(name.clone())),
    })
}

/// Returns true if the proxies that a directive lists forward to etcd. They all have the same route.
#[must_use]
pub fn leads_to_etcd(directive: &Directive) -> bool {
    match directive.proxies.first() {
        Some(proxy) => directive.route(proxy) == Route::To(Side::Old),
        None => directive.source() == Side::Old,
    }
}
