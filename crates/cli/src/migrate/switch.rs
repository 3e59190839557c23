//! `quorate migrate cutover` and `quorate migrate rollback`.

use super::{Consent, Failure, check, confirmations, finish, operation_name, request, revisions, session};
use anyhow::ensure;
use quorate_ctl::ClusterFlags;
use quorate_migration::directive::Reports;
use quorate_migration::requests::{self, Refusal};
use quorate_migration::{Pairing, Phase, Side};
use quorate_operations::terminal::output;
use quorate_replicator::Pair;
use quorate_replicator::preflight::{self, Request};

pub(super) async fn run(flags: &ClusterFlags, request: &Request, consent: &Consent) -> anyhow::Result<()> {
    let (pair, _) = session::connect(flags).await?;
    let pairing = request::wait_until_idle(&pair).await?;
    let operation = operation_name(request.to);
    if pairing.source() == request.to {
        confirmations::recheck(&pairing).await?;
        return output::print(&format!("No {operation} is needed. {}\n", summary(&pairing)));
    }
    ensure!(pairing.is_active(), Refusal::Ended(pairing.source()));
    prepare(&pair, &pairing, request, consent).await?;

    // An abandoned proxy may have returned while the operator was reading the question.
    let reports = quorate_proxy::control::publish(&pairing).await;
    output::print_to_stderr(&format!(
        "Requesting the {operation}. It continues if you interrupt this command."
    ));
    let outcome = request::switch(&pair, request.to, |current| {
        Ok(propose(current, request, &reports)?)
    })
    .await;
    if outcome.is_err() && !request.abandoned.is_empty() {
        output::print_to_stderr(
            "The proxies may remain abandoned. `quorate migrate check` lists the registered ones.",
        );
    }
    let result = outcome?;
    if result.phase() == Phase::Ended {
        output::print_to_stderr(&format!(
            "warning: the {operation} ended the migration. If it was forced, writes after revision {} may be missing, \
             so keep {}'s data directories.",
            result.target_revision,
            preflight::cluster_name(request.to.other())
        ));
    }
    confirmations::wait(&result, &[]).await?;
    output::print(&format!("The {operation} is complete. {}\n", summary(&result)))
}

/// Runs the preflight check, states the consequences, and asks for confirmation if they include a risk.
async fn prepare(pair: &Pair, pairing: &Pairing, request: &Request, consent: &Consent) -> anyhow::Result<()> {
    output::print_to_stderr("Running the preflight check.");
    let findings = preflight::preview(pair, pairing, request).await;
    for finding in &findings.all {
        output::print_to_stderr(&check::describe(finding));
    }
    ensure!(findings.has_passed(), Failure::Preflight);

    if request.to == Side::Old {
        output::print_to_stderr(&check::describe_rollback(&check::rollback_plan(
            pairing, &findings,
        )));
    }
    if request.is_forced {
        output::print_to_stderr(&format!(
            "If etcd is unreachable, the migration ends and no rollback is possible. Any writes after revision {} \
             may then be lost. The last measured lag was {}.",
            pairing.target_revision,
            revisions(pairing.lag())
        ));
    }
    if request.is_forced || !request.abandoned.is_empty() {
        consent.ask(&format!("Proceed with the {}?", operation_name(request.to)))?;
    }
    Ok(())
}

/// Combines the abandonment and the request into one compare-and-swap, so that a refused request abandons nothing.
fn propose(current: &Pairing, request: &Request, reports: &Reports) -> Result<Pairing, Refusal> {
    let names = registered(current, &request.abandoned);
    let remaining = if names.is_empty() {
        current.clone()
    } else {
        requests::abandon(current, &names, reports)?
    };
    let next = if request.is_forced {
        requests::force_cutover(&remaining)?
    } else {
        requests::switch(&remaining, request.to)?
    };
    Ok(requests::defer_abandonment(current, next))
}

/// Omits the members that never had a proxy, or whose proxy an earlier command has abandoned.
pub(super) fn registered(pairing: &Pairing, names: &[String]) -> Vec<String> {
    let proxies = pairing.takeover.iter().flat_map(|it| &it.proxies);
    proxies
        .map(|proxy| proxy.name.clone())
        .filter(|name| names.contains(name))
        .collect()
}

fn summary(pairing: &Pairing) -> &'static str {
    match (pairing.phase(), pairing.source()) {
        (Phase::Ended, kept) => finish::summary(kept),
        (_, Side::New) => {
            "Quorate serves the clients, and etcd is the replica.\n\
             To return to etcd, run `quorate migrate rollback`. To keep Quorate, run `quorate-migrate-host finish`, or\n\
             `quorate migrate finish --keep quorate` if you did not use that command to set up the migration."
        }
        (_, Side::Old) => {
            "etcd serves the clients, and Quorate is the replica.\n\
             Next: run `quorate migrate cutover` to move to Quorate, or `quorate migrate finish --keep etcd`."
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_migration::Proxy;

    #[test]
    fn abandoning_is_atomic_with_the_request_and_can_be_repeated() {
        let names = ["a", "b"].map(str::to_owned);
        let proxies = names.clone().map(|name| Proxy {
            name,
            ..Proxy::default()
        });
        let mut pairing = Pairing::default();
        pairing.takeover.get_or_insert_default().proxies = proxies.into();
        let mut request = Request {
            to: Side::New,
            is_forced: false,
            abandoned: vec!["b".to_owned()],
        };
        for _ in 0..2 {
            pairing.set_phase(Phase::Following);
            let requested = propose(&pairing, &request, &Reports::new()).unwrap();
            assert_eq!(registered(&requested, &names), registered(&pairing, &names));
            pairing = requests::complete_abandonment(&requested);
            assert_eq!(pairing.phase(), Phase::Preparing);
            assert_eq!(registered(&pairing, &names), ["a"]);
        }

        pairing.set_phase(Phase::Following);
        request.abandoned = names.into();
        assert_eq!(
            propose(&pairing, &request, &Reports::new()),
            Err(Refusal::NoProxies)
        );
    }
}
