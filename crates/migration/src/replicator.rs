//! The steps of the replicator.
//!
//! ```text
//! Following ──request──> Preparing ──> Draining ──commit──> Settling ──> Following
//!                            └────────────┴───────abort────────┘
//! ```
//!
//! A replicator stores the result of [`take_over`], and then calls [`decide`] after each step. It starts over if a
//! compare-and-swap fails or has an unknown outcome. Every step raises the epoch, so a replicator that has been replaced
//! cannot commit anything, and a confirmation counts only for the attempt that asked for it.

use crate::directive::{Directive, ForcedRollback, Reports, reached};
use crate::requests::{check_abandoned, complete_abandonment};
use crate::{Pairing, Phase, Side, advance};

/// What the replicator does next.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Decision {
    /// Runs a task, and passes its outcome to [`decide`].
    Run(Task),
    /// Replaces the pairing if its epoch is unchanged, and passes [`Outcome::Stored`] to [`decide`].
    Store(Pairing),
    /// Exits, because the migration has ended.
    Stop,
}

/// Work that needs I/O. Any task can also end with [`Outcome::Failed`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Task {
    /// Replicates and verifies, and keeps sending the directive to the proxies. Ends with [`Outcome::Reported`] once
    /// [`is_overridden`] holds.
    Replicate,
    /// Runs the preflight check and reduces the lag, while clients still write. Ends with [`Outcome::Prepared`].
    /// If the request abandons proxies, it first runs only the check, and ends with [`Outcome::Reported`].
    Prepare,
    /// Sends the directive to the proxies until none is [lagging](Directive::lagging) or time is up. Ends with
    /// [`Outcome::Reported`]. It must never fail with [`Abort::Unreachable`], which a forced cutover waives.
    PauseClients,
    /// Waits for the fenced source's requests in flight, and replicates and verifies its last revisions, leases and
    /// users. Ends with [`Outcome::Drained`]. It must fail if one of its writes to the old cluster has an unknown
    /// outcome, because that write could be applied after the rollback.
    Drain,
    /// Lets clients reach the source again. Ends with [`Outcome::Settled`].
    Settle,
}

/// The result of a [`Decision`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The pairing is committed.
    Stored,
    /// The preflight check passed, and the lag is small.
    Prepared,
    /// The proxies' answers.
    Reported(Reports),
    /// The clusters were compared.
    Drained {
        /// The revision up to which they have the same contents.
        verified: i64,
        /// The source's revision, read linearizably after the comparison.
        source: i64,
        /// The replica's revision, read in the same way.
        replica: i64,
    },
    /// The clients were released.
    Settled,
    /// The task failed.
    Failed(Abort),
}

/// The reason why a cutover or rollback is aborted. The source stays the same.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Abort {
    /// A cluster did not answer a linearizable read.
    #[error("the {0} cluster is unreachable or has no quorum; start its members, and retry")]
    Unreachable(Side),
    /// These proxies may still forward clients, or an earlier replicator's writes, to the old cluster.
    #[error("the proxies of members {0:?} did not confirm the fence; start or abandon them, and retry")]
    Unconfirmed(Vec<String>),
    /// A forced cutover found the old cluster running, and nothing fences it.
    #[error("the old cluster is running without proxies; start `quorate migrate proxy` next to each member")]
    NoProxies,
    /// The revisions differ after the drain.
    #[error(
        "a cluster accepted a write while it was fenced; stop any client that bypasses the fence, and retry"
    )]
    NotFenced,
    /// Another replicator started the attempt, or lost track of it.
    #[error("the replicator was interrupted; retry the command")]
    Interrupted,
    /// A check or a request failed. The text includes the remedy.
    #[error("{0}")]
    Problem(String),
}

/// Returns the pairing with which the replicator `id` starts or resumes its work on an active migration.
///
/// An attempt that was interrupted before its commit is aborted, because the operator may have left long ago.
#[must_use]
pub fn take_over(found: &Pairing, id: u64) -> Pairing {
    assert!(
        found.is_active() && found.takeover.is_some(),
        "epoch {} has no work for a replicator",
        found.epoch
    );
    let is_foreign_request = found.phase() == Phase::Preparing && found.follower != id;
    let mut next = if is_foreign_request || found.phase() == Phase::Draining {
        aborted(found, &Abort::Interrupted)
    } else {
        advance(found, found.phase(), found.source())
    };
    next.follower = id;
    next
}

/// Returns the next step. `pairing` is the one that this replicator stored last.
#[must_use]
pub fn decide(pairing: &Pairing, outcome: Outcome) -> Decision {
    let enter = |phase| Decision::Store(advance(pairing, phase, pairing.source()));
    match (pairing.phase(), outcome) {
        (Phase::Unpaired | Phase::Ended, _) => Decision::Stop,
        // The new cluster may have writes that the old one lacks, so it keeps its data and does not replicate again.
        (_, Outcome::Reported(reports)) if is_overridden(pairing, &reports) => {
            Decision::Store(advance(pairing, Phase::Ended, Side::Old))
        }
        (Phase::Following, _) => Decision::Run(Task::Replicate),

        (Phase::Preparing, Outcome::Stored) => Decision::Run(Task::Prepare),
        (Phase::Preparing, Outcome::Reported(reports)) => abandon(pairing, &reports),
        (Phase::Preparing, Outcome::Prepared) => enter(Phase::Draining),
        (Phase::Preparing, Outcome::Failed(reason)) if is_waived(pairing, &reason) => enter(Phase::Draining),
        (Phase::Preparing, Outcome::Failed(reason)) => Decision::Store(aborted(pairing, &reason)),
        (Phase::Preparing, outcome) => unreachable!("no task of the phase Preparing ends with {outcome:?}"),

        (Phase::Draining, outcome) => drain(pairing, outcome),

        (Phase::Settling, Outcome::Settled) => enter(Phase::Following),
        (Phase::Settling, _) => Decision::Run(Task::Settle),
    }
}

/// Returns true if the proxies were rolled back by force while the new cluster is still the pairing's source.
#[must_use]
pub fn is_overridden(pairing: &Pairing, reports: &Reports) -> bool {
    let Some(own) = Directive::of(pairing) else {
        return false;
    };
    let overrides = |it: &Directive| it.forced_rollback() == ForcedRollback::Committed && it.supersedes(&own);
    pairing.source() == Side::New && reached(reports).any(overrides)
}

/// Stores the same state as an abandonment that is followed by a request, so the preparation starts over.
fn abandon(pairing: &Pairing, reports: &Reports) -> Decision {
    let takeover = pairing.takeover.clone().unwrap_or_default();
    Decision::Store(
        match check_abandoned(&takeover.proxies, &takeover.to_abandon, reports) {
            Ok(()) => complete_abandonment(pairing),
            Err(refusal) => aborted(pairing, &Abort::Problem(refusal.to_string())),
        },
    )
}

fn drain(pairing: &Pairing, outcome: Outcome) -> Decision {
    let is_source_fenced = pairing.source() == Side::New && pairing.is_closed;
    let lacks_proxies = pairing.takeover.as_ref().is_some_and(|it| it.proxies.is_empty());
    match outcome {
        Outcome::Stored if is_source_fenced => Decision::Run(Task::Drain),
        Outcome::Stored => Decision::Run(Task::PauseClients),
        Outcome::Reported(reports) => fence_source(pairing, &reports),
        Outcome::Drained { .. } if lacks_proxies => Decision::Store(aborted(pairing, &Abort::NoProxies)),
        // The source was fenced before its revision was read, so that revision covers every acknowledged write.
        Outcome::Drained {
            verified,
            source,
            replica,
        } if verified == source && replica == source => {
            Decision::Store(advance(pairing, Phase::Settling, pairing.source().other()))
        }
        Outcome::Drained { .. } => Decision::Store(aborted(pairing, &Abort::NotFenced)),
        // Only `Task::Drain` contacts the old cluster, so the proxies have confirmed the fence.
        Outcome::Failed(reason) if is_waived(pairing, &reason) => {
            Decision::Store(advance(pairing, Phase::Ended, Side::New))
        }
        Outcome::Failed(reason) => Decision::Store(aborted(pairing, &reason)),
        Outcome::Prepared | Outcome::Settled => {
            unreachable!("no task of the phase Draining ends with {outcome:?}")
        }
    }
}

fn fence_source(pairing: &Pairing, reports: &Reports) -> Decision {
    let directive = Directive::of(pairing).expect("a replicator only takes over a pairing with proxies");
    if pairing.source() == Side::New {
        // The new cluster fences its own clients, but only the proxies can stop the delayed writes of earlier epochs
        // from reaching the old cluster. The fence of an interrupted forced rollback stops those writes too.
        let lagging = directive.lagging(reports);
        if !lagging.is_empty() {
            return Decision::Store(aborted(pairing, &Abort::Unconfirmed(lagging)));
        }
        let mut fenced = advance(pairing, Phase::Draining, Side::New);
        fenced.is_closed = true;
        return Decision::Store(fenced);
    }
    let unconfirmed = directive.unconfirmed(reports);
    if unconfirmed.is_empty() {
        Decision::Run(Task::Drain)
    } else {
        Decision::Store(aborted(pairing, &Abort::Unconfirmed(unconfirmed)))
    }
}

fn aborted(pairing: &Pairing, reason: &Abort) -> Pairing {
    let mut next = advance(pairing, Phase::Settling, pairing.source());
    next.refusal = Some(reason.to_string());
    next
}

/// Forcing a cutover waives only the old cluster's absence. If that cluster answers, its writes are replicated first.
fn is_waived(pairing: &Pairing, reason: &Abort) -> bool {
    let is_forced = pairing
        .takeover
        .as_ref()
        .is_some_and(|takeover| takeover.is_forced);
    is_forced && *reason == Abort::Unreachable(Side::Old)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Contact, Proxy, requests};

    #[test]
    fn a_proxy_is_abandoned_only_if_the_preflight_check_passes() {
        let proxies = ["a", "b"].map(|name| Proxy {
            name: name.to_owned(),
            ..Proxy::default()
        });
        let mut idle = Pairing::default();
        idle.set_phase(Phase::Following);
        idle.takeover.get_or_insert_default().proxies = proxies.to_vec();
        let remaining = requests::abandon(&idle, &["b".to_owned()], &Reports::new()).unwrap();
        let request = requests::defer_abandonment(&idle, requests::switch(&remaining, Side::New).unwrap());

        let returned = [("b".to_owned(), Contact::Reached(Directive::default()))];
        for (outcome, phase, kept) in [
            (Outcome::Failed(Abort::NotFenced), Phase::Settling, 2),
            (Outcome::Reported(returned.into()), Phase::Settling, 2),
            (Outcome::Reported(Reports::new()), Phase::Preparing, 1),
        ] {
            let Decision::Store(next) = decide(&request, outcome) else {
                panic!("nothing was stored");
            };
            assert_eq!(next.phase(), phase);
            let takeover = next.takeover.unwrap();
            assert_eq!(takeover.proxies, proxies[..kept]);
            assert!(takeover.to_abandon.is_empty());
        }
    }
}
