//! `quorate migrate check`, and the presentation of findings.

use super::{Failure, Flags, operation_name, revisions, session};
use anyhow::ensure;
use quorate_migration::requests::Refusal;
use quorate_migration::throttle::{self, Plan};
use quorate_migration::{Pairing, Phase, Side};
use quorate_operations::terminal::{Output, output};
use quorate_replicator::preflight::{self, Finding, Findings, cluster_name};
use serde_json::{Value, json};

pub(super) async fn run(flags: &Flags, format: Output) -> anyhow::Result<()> {
    let (pair, pairing) = session::connect(&flags.cluster).await?;
    ensure!(pairing.is_active(), Refusal::Ended(pairing.source()));
    ensure!(
        !matches!(pairing.phase(), Phase::Preparing | Phase::Draining),
        Refusal::Busy
    );

    let findings = preflight::preview(&pair, &pairing, &flags.request(pairing.source().other())).await;
    let report = match format {
        Output::Text => to_text(&pairing, &findings),
        Output::Json => serde_json::to_string_pretty(&to_json(&pairing, &findings))?,
    };
    output::print(&format!("{report}\n"))?;
    ensure!(findings.has_passed(), Failure::Preflight);
    Ok(())
}

pub(super) fn describe(finding: &Finding) -> String {
    format!(
        "{}: {}\n  fix: {}",
        finding.severity, finding.problem, finding.fix
    )
}

/// Returns the replicator's plan, with the check's estimate of etcd's capacity until that has been measured.
pub(super) fn rollback_plan(pairing: &Pairing, findings: &Findings) -> Plan {
    let mut pairing = pairing.clone();
    if let Some(takeover) = &mut pairing.takeover {
        takeover.old_capacity = findings.old_capacity;
    }
    throttle::plan(&pairing)
}

pub(super) fn describe_rollback(plan: &Plan) -> String {
    let duration = match plan.duration {
        Some(duration) => format!("about {} s", duration.as_millis().div_ceil(1000).max(1)),
        None => "an unknown time".to_owned(),
    };
    let writes = match plan.write_limit {
        None => "not throttled".to_owned(),
        Some(0) => "paused".to_owned(),
        Some(limit) => format!("throttled to {limit} revisions/s"),
    };
    format!(
        "For a rollback, etcd needs {duration} to catch up, during which writes are {writes}. All clients are then \
         paused, normally for less than 2 s."
    )
}

fn to_text(pairing: &Pairing, findings: &Findings) -> String {
    let to = pairing.source().other();
    let mut lines = vec![
        format!("Source:   {}", cluster_name(pairing.source())),
        format!(
            "Replica:  {} (last measured lag: {})",
            cluster_name(to),
            revisions(pairing.lag())
        ),
    ];
    if let Some(revision) = verified_revision(pairing) {
        lines.push(format!("Verified: up to revision {revision}"));
    }
    let proxies = pairing.takeover.iter().flat_map(|it| &it.proxies);
    lines.extend(proxies.map(|proxy| format!("Proxy:    {:?} at {}", proxy.name, proxy.address)));

    let mut paragraphs = vec![lines.join("\n")];
    paragraphs.extend(findings.all.iter().map(describe));
    if to == Side::Old {
        paragraphs.push(describe_rollback(&rollback_plan(pairing, findings)));
    }
    if findings.has_passed() {
        let operation = operation_name(to);
        paragraphs.push(format!(
            "The preflight check passed. To move the clients to {}, run `quorate migrate {operation}`.",
            cluster_name(to)
        ));
    }
    paragraphs.join("\n\n")
}

fn to_json(pairing: &Pairing, findings: &Findings) -> Value {
    let proxies = pairing.takeover.iter().flat_map(|it| &it.proxies);
    let proxies: Value = proxies
        .map(|it| json!({"name": it.name, "address": it.address}))
        .collect();
    let all = findings.all.iter().map(|finding| {
        json!({
            "severity": finding.severity.to_string(),
            "kind": finding.kind.to_string(),
            "problem": finding.problem,
            "fix": finding.fix,
        })
    });
    let rollback = (pairing.source() == Side::New).then(|| {
        let plan = rollback_plan(pairing, findings);
        json!({"writeLimit": plan.write_limit, "catchUpSeconds": plan.duration.map(|it| it.as_secs_f64())})
    });
    json!({
        "operation": operation_name(pairing.source().other()),
        "passed": findings.has_passed(),
        "source": pairing.source().to_string(),
        "lag": pairing.lag(),
        "verifiedRevision": verified_revision(pairing),
        "writeRate": pairing.takeover.as_ref().map(|it| it.write_rate),
        "etcdCapacity": findings.old_capacity,
        "rollback": rollback,
        "proxies": proxies,
        "findings": all.collect::<Value>(),
    })
}

fn verified_revision(pairing: &Pairing) -> Option<i64> {
    pairing.equal_since.map(|_| pairing.equal_revision)
}
