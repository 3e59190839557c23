//! Returns the clients to the old cluster when the new cluster is unreachable. Unreplicated writes are lost.
//!
//! The pairing cannot be changed, so the command talks to the proxies directly:
//!
//! 1. It collects their directives, and sends them the result of [`fence`].
//! 2. It collects their confirmations, and sends them the result of [`commit`].
//!
//! No proxy forwards to the old cluster until all have stopped forwarding to the new one. Clients therefore reach at
//! most one cluster even if the new cluster is only partitioned, or returns. Repeating the command completes an
//! interrupted run.
//!
//! An abandoned proxy confirms nothing. It must stay down until the command has succeeded, and must reach one of the
//! other proxies when it restarts.

use crate::directive::{Directive, ForcedRollback, Reports, reached};
use crate::requests::{Refusal, check_abandoned, check_confirmed};
use crate::{Contact, Phase, Side};

/// Returns the directive that pauses the proxies, or the committed directive of an earlier run.
///
/// # Errors
/// If the migration has ended, or a proxy is unreachable and not abandoned. No client has been paused in that case.
pub fn fence(local: &Directive, abandoned: &[String], reports: &Reports) -> Result<Directive, Refusal> {
    let newest = local.newest(reached(reports));
    if newest.forced_rollback() == ForcedRollback::Committed {
        return Ok(newest.clone());
    }
    if newest.phase() == Phase::Ended && newest.source() == Side::New {
        return Err(Refusal::Ended(Side::New));
    }

    check_abandoned(&newest.proxies, abandoned, reports)?;
    let is_reached = |name: &String| matches!(reports.get(name), Some(Contact::Reached(_)));
    let missing: Vec<String> = newest
        .proxies
        .iter()
        .map(|proxy| proxy.name.clone())
        .filter(|name| !is_reached(name) && !abandoned.contains(name))
        .collect();
    if !missing.is_empty() {
        return Err(Refusal::Unconfirmed(missing));
    }

    let mut fence = newest.clone();
    fence.set_forced_rollback(ForcedRollback::Fencing);
    Ok(fence)
}

/// Returns the directive that sends the clients to the old cluster.
///
/// # Errors
/// If a proxy that is not abandoned has not confirmed `fence`.
pub fn commit(fence: &Directive, abandoned: &[String], reports: &Reports) -> Result<Directive, Refusal> {
    if fence.forced_rollback() != ForcedRollback::Committed {
        assert_eq!(
            fence.forced_rollback(),
            ForcedRollback::Fencing,
            "the directive must come from `fence`"
        );
        check_confirmed(fence, abandoned, reports)?;
    }
    let mut committed = fence.clone();
    committed.set_forced_rollback(ForcedRollback::Committed);
    Ok(committed)
}
