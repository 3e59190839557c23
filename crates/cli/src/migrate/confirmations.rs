//! Verifies that the proxies route their clients as a committed pairing says.

use super::Failure;
use super::request::POLL_INTERVAL;
use anyhow::{bail, ensure};
use quorate_migration::directive::{Directive, ForcedRollback, Reports, Route};
use quorate_migration::replicator::is_overridden;
use quorate_migration::{Contact, Pairing, Proxy};
use quorate_operations::terminal::output;
use quorate_proxy::control;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Waits until all proxies except the `excused` ones have confirmed the pairing.
pub(super) async fn wait(pairing: &Pairing, excused: &[String]) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let reports = control::publish(pairing).await;
        check_not_overridden(pairing, &reports)?;
        let mut names = pending(pairing, &reports);
        names.retain(|name| !excused.contains(name));
        if names.is_empty() {
            return Ok(());
        }
        if started.elapsed() > TIMEOUT {
            bail!(Failure::Unconfirmed(names));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Confirms a state that an earlier command reached. The operator may have stopped proxies since then.
pub(super) async fn recheck(pairing: &Pairing) -> anyhow::Result<()> {
    let mut reports = control::publish(pairing).await;
    reports.retain(|_, report| *report == Contact::Unreachable);
    let unreachable: Vec<String> = reports.into_keys().collect();
    if !unreachable.is_empty() {
        output::print_to_stderr(&format!(
            "warning: the proxies of members {unreachable:?} do not answer; if clients still need them, start them \
             and run this command again before you remove either cluster"
        ));
    }
    wait(pairing, &unreachable).await
}

/// A forced rollback bypasses the pairing, so only the proxies can tell that there was one.
pub(super) fn check_not_overridden(pairing: &Pairing, reports: &Reports) -> anyhow::Result<()> {
    ensure!(
        !is_overridden(pairing, reports),
        "a forced rollback has returned the clients to etcd; keep etcd in service, and stop the Quorate cluster"
    );
    let own = Directive::of(pairing).unwrap_or_default();
    let is_fence = |it: &Directive| it.forced_rollback() == ForcedRollback::Fencing && it.supersedes(&own);
    ensure!(
        !reports
            .values()
            .any(|report| matches!(report, Contact::Reached(it) if is_fence(it))),
        "an unfinished forced rollback has paused the clients; repeat `quorate migrate rollback --force`"
    );
    Ok(())
}

/// A later directive with the same route counts, because a leader change raises the epoch too.
fn pending(pairing: &Pairing, reports: &Reports) -> Vec<String> {
    let own = Directive::of(pairing).unwrap_or_default();
    let has_confirmed = |proxy: &Proxy| match reports.get(&proxy.name) {
        Some(Contact::Reached(it)) => !own.supersedes(it) && it.route(proxy) == Route::To(pairing.source()),
        Some(Contact::Unreachable) | None => false,
    };
    own.proxies
        .iter()
        .filter(|proxy| !has_confirmed(proxy))
        .map(|proxy| proxy.name.clone())
        .collect()
}

const TIMEOUT: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_migration::{Phase, Side};

    #[test]
    fn a_confirmation_needs_a_current_directive_with_the_same_route() {
        let mut pairing = Pairing {
            epoch: 5,
            phase: Phase::Following.into(),
            source: Side::New.into(),
            ..Pairing::default()
        };
        pairing
            .takeover
            .get_or_insert_default()
            .proxies
            .push(Proxy::default());
        let reports = |change: fn(&mut Directive)| {
            let mut directive = Directive::of(&pairing).unwrap();
            change(&mut directive);
            Reports::from([(String::new(), Contact::Reached(directive))])
        };
        assert!(pending(&pairing, &reports(|it| it.epoch += 1)).is_empty());
        assert_eq!(pending(&pairing, &reports(|it| it.epoch -= 1)).len(), 1);
        assert_eq!(
            pending(&pairing, &reports(|it| it.set_phase(Phase::Draining))).len(),
            1
        );
        assert_eq!(pending(&pairing, &Reports::new()).len(), 1);

        let is_accepted = |change| check_not_overridden(&pairing, &reports(change)).is_ok();
        assert!(is_accepted(|_| {}));
        assert!(!is_accepted(|it| it.set_forced_rollback(ForcedRollback::Fencing)));
        assert!(!is_accepted(
            |it| it.set_forced_rollback(ForcedRollback::Committed)
        ));
    }
}
