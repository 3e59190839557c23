//! Changes to the pairing that an operator or a proxy requests.
//!
//! Each function returns the next pairing, which the caller stores with a compare-and-swap on the current epoch.

use crate::directive::{Directive, Reports};
use crate::{Contact, Pairing, Phase, Proxy, Side, Takeover, advance};

/// The reason why a request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The clusters are not paired.
    #[error("replication has not started; check its progress with `quorate status`")]
    NotStarted,
    /// The migration ended with this cluster as the source.
    #[error("the migration has already ended, with the {0} cluster kept in service")]
    Ended(Side),
    /// Another request is in progress.
    #[error("a cutover or rollback is in progress; wait for it to finish")]
    Busy,
    /// The request needs the other cluster to be the source.
    #[error("the {0} cluster is already the source")]
    AlreadySource(Side),
    /// The pairing does not use proxies.
    #[error(
        "this migration has no proxies, because an earlier release started it; end it with `quorate migrate finish`"
    )]
    NoTakeover,
    /// Nothing would fence the old cluster.
    #[error("no proxy is registered; start `quorate migrate proxy` next to each member of the old cluster")]
    NoProxies,
    /// An operator named a proxy that is not registered.
    #[error("member {0:?} has no registered proxy; `quorate migrate check` lists the proxies")]
    UnknownProxy(String),
    /// An operator tried to abandon a proxy that answers.
    #[error("the proxy of member {0:?} is running, so it cannot be abandoned")]
    ProxyIsRunning(String),
    /// An operator tried to abandon every proxy after a cutover, when no other one can register.
    #[error("a rollback needs at least one proxy; start one of them, or finish the migration")]
    LastProxy,
    /// A new proxy cannot register, because the others may still be paused for a rollback.
    #[error(
        "no registered proxy confirms that etcd is the source; start one of them, or pass \
         --assume-no-forced-rollback if they are down and stay down"
    )]
    NoProxyConfirms,
    /// Two proxies claim the same member.
    #[error("member {0:?} already has a proxy at another address; stop that proxy and abandon it first")]
    DuplicateProxy(String),
    /// These proxies may be forwarding clients to the wrong cluster.
    #[error(
        "the proxies of members {0:?} did not confirm; start them, or pass --abandon if they are down and stay down"
    )]
    Unconfirmed(Vec<String>),
}

/// Requests a cutover to the new cluster, or a rollback to the old one.
///
/// # Errors
/// If that cluster is already the source, or the migration is not ready.
pub fn switch(current: &Pairing, to: Side) -> Result<Pairing, Refusal> {
    let next = prepare(current, to)?;
    let lacks_proxies = next.takeover.as_ref().is_some_and(|it| it.proxies.is_empty());
    if to == Side::New && lacks_proxies {
        return Err(Refusal::NoProxies);
    }
    Ok(next)
}

/// Requests a cutover that proceeds even if the old cluster is unreachable, which can lose its last writes.
///
/// # Errors
/// If the new cluster is already the source, or the migration is not ready.
pub fn force_cutover(current: &Pairing) -> Result<Pairing, Refusal> {
    let mut next = prepare(current, Side::New)?;
    takeover_of(&mut next)?.is_forced = true;
    Ok(next)
}

/// Adds a proxy. It forwards no client until it has a directive that lists it.
///
/// # Errors
/// After a cutover has begun. A forced rollback could then miss the proxy, because it uses the other proxies' lists.
pub fn register(current: &Pairing, proxy: Proxy) -> Result<Pairing, Refusal> {
    check_idle(current)?;
    if current.source() == Side::New {
        return Err(Refusal::AlreadySource(Side::New));
    }
    let mut next = advance(current, Phase::Following, Side::Old);
    let proxies = &mut takeover_of(&mut next)?.proxies;
    match proxies.iter_mut().find(|known| known.name == proxy.name) {
        Some(known) if known.address == proxy.address => *known = proxy,
        Some(_) => return Err(Refusal::DuplicateProxy(proxy.name)),
        None => proxies.push(proxy),
    }
    Ok(next)
}

/// Checks that another proxy may [`register`] beside those in `current`.
///
/// After a recovery, a proxy that has missed the end of a rollback asks only the proxies that it knows. One of them
/// must know the outcome, or it would send its clients to the recovered cluster while the new proxy uses the old one.
///
/// # Errors
/// If there are proxies, and none of them reports that the old cluster is the source.
pub fn check_source_is_known(current: &Pairing, reports: &Reports) -> Result<(), Refusal> {
    let proxies = &current.takeover.as_ref().ok_or(Refusal::NoTakeover)?.proxies;
    let knows_source = |proxy: &Proxy| match reports.get(&proxy.name) {
        Some(Contact::Reached(directive)) => directive.source() == Side::Old,
        _ => false,
    };
    if proxies.is_empty() || proxies.iter().any(knows_source) {
        Ok(())
    } else {
        Err(Refusal::NoProxyConfirms)
    }
}

/// Removes proxies, so that a cutover or rollback does not wait for them. The operator asserts that they are down, and
/// stay down until the remaining proxies have confirmed the result.
///
/// # Errors
/// If one of them is unknown or answers, a request is in progress, or the replicator would have no proxy to write through.
pub fn abandon(current: &Pairing, names: &[String], reports: &Reports) -> Result<Pairing, Refusal> {
    check_idle(current)?;
    let mut next = advance(current, Phase::Following, current.source());
    let proxies = &mut takeover_of(&mut next)?.proxies;
    check_abandoned(proxies, names, reports)?;
    proxies.retain(|proxy| !names.contains(&proxy.name));
    if proxies.is_empty() && current.source() == Side::New {
        return Err(Refusal::LastProxy);
    }
    Ok(next)
}

/// Keeps the proxies that `request` abandons until the replicator's preflight check has passed.
///
/// They could not be added back after a failure, for the reason given at [`register`].
#[must_use]
pub fn defer_abandonment(current: &Pairing, mut request: Pairing) -> Pairing {
    if let (Some(before), Some(after)) = (&current.takeover, &mut request.takeover) {
        let removed = before
            .proxies
            .iter()
            .filter(|proxy| !after.proxies.contains(proxy));
        after.to_abandon = removed.map(|proxy| proxy.name.clone()).collect();
        after.proxies.clone_from(&before.proxies);
    }
    request
}

/// Removes the proxies that [`defer_abandonment`] has kept.
#[must_use]
pub fn complete_abandonment(current: &Pairing) -> Pairing {
    let mut next = advance(current, current.phase(), current.source());
    if let Some(takeover) = &mut next.takeover {
        let names = std::mem::take(&mut takeover.to_abandon);
        takeover.proxies.retain(|proxy| !names.contains(&proxy.name));
    }
    next
}

/// Ends the migration. The source stays in service, and the replica stays fenced.
///
/// # Errors
/// If a proxy that is not abandoned has a different directive, or a request is in progress.
pub fn finish(current: &Pairing, abandoned: &[String], reports: &Reports) -> Result<Pairing, Refusal> {
    check_idle(current)?;
    if let Some(directive) = Directive::of(current).filter(|_| current.source() == Side::New) {
        check_confirmed(&directive, abandoned, reports)?;
    }
    let mut next = advance(current, Phase::Ended, current.source());
    next.refusal = None;
    Ok(next)
}

/// Ends a [migration without proxies](Pairing::lacks_takeover). `kept` is the cluster that stores the result, which
/// unfences it and makes it the source.
#[must_use]
pub fn finish_without_proxies(current: &Pairing, kept: Side) -> Pairing {
    assert!(current.lacks_takeover(), "epoch {} has proxies", current.epoch);
    Pairing {
        epoch: current.epoch + EPOCH_JUMP,
        is_closed: false,
        source: kept.into(),
        phase: Phase::Ended.into(),
        refusal: None,
        ..current.clone()
    }
}

/// The replicator of an earlier release may still run, with its own pairing in the other cluster. It stops when it
/// finds a later epoch than its own.
const EPOCH_JUMP: u64 = 1 << 16;

pub(crate) fn check_confirmed(
    directive: &Directive,
    abandoned: &[String],
    reports: &Reports,
) -> Result<(), Refusal> {
    check_abandoned(&directive.proxies, abandoned, reports)?;
    let mut unconfirmed = directive.unconfirmed(reports);
    unconfirmed.retain(|name| !abandoned.contains(name));
    if unconfirmed.is_empty() {
        Ok(())
    } else {
        Err(Refusal::Unconfirmed(unconfirmed))
    }
}

pub(crate) fn check_abandoned(proxies: &[Proxy], names: &[String], reports: &Reports) -> Result<(), Refusal> {
    for name in names {
        if !proxies.iter().any(|proxy| proxy.name == *name) {
            return Err(Refusal::UnknownProxy(name.clone()));
        }
        if let Some(Contact::Reached(_)) = reports.get(name) {
            return Err(Refusal::ProxyIsRunning(name.clone()));
        }
    }
    Ok(())
}

fn prepare(current: &Pairing, to: Side) -> Result<Pairing, Refusal> {
    check_idle(current)?;
    if current.source() == to {
        return Err(Refusal::AlreadySource(to));
    }
    let mut next = advance(current, Phase::Preparing, current.source());
    next.refusal = None;
    Ok(next)
}

fn check_idle(current: &Pairing) -> Result<(), Refusal> {
    match current.phase() {
        Phase::Following => Ok(()),
        Phase::Unpaired => Err(Refusal::NotStarted),
        Phase::Ended => Err(Refusal::Ended(current.source())),
        Phase::Preparing | Phase::Draining | Phase::Settling => Err(Refusal::Busy),
    }
}

fn takeover_of(pairing: &mut Pairing) -> Result<&mut Takeover, Refusal> {
    pairing.takeover.as_deref_mut().ok_or(Refusal::NoTakeover)
}
