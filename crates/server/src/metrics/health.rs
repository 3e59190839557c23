//! Metrics of the health checks, and of the verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, EncodeLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate::NodeId;
use quorate::health::{MemberHealth, State, Verdict};

use super::register::{BareCounter, Labels, add, family};
use crate::node::Node;
use crate::security_report::{self, Audience};

/// Metrics of the health checks.
pub(crate) struct HealthCounts {
    /// Requests for `/health` that found the member healthy.
    pub(crate) successes: BareCounter,
    /// Requests for `/health` that found a problem.
    pub(crate) failures: BareCounter,
    last: Family<Labels<2>, Gauge>,
    checks: Family<Labels<3>, Counter>,
    security_warnings: Family<Labels<1>, Gauge>,
    shown: Shown,
}

impl HealthCounts {
    pub(super) fn new(r: &mut Registry) -> HealthCounts {
        let shown = Shown::default();
        r.register_collector(Box::new(shown.clone()));
        HealthCounts {
            shown,
            successes: add(
                r,
                "etcd_server_health_success",
                "Total number of successful /health checks",
                BareCounter::default(),
            ),
            failures: add(
                r,
                "etcd_server_health_failures",
                "Total number of failed /health checks",
                BareCounter::default(),
            ),
            security_warnings: family(
                r,
                "quorate_security_warning",
                "1 if this member has the security warning, 0 otherwise",
            ),
            last: family(
                r,
                "etcd_server_healthcheck",
                "Most recent result of each /livez and /readyz check: 1 for success, 0 for failure",
            ),
            checks: family(
                r,
                "etcd_server_healthchecks",
                "Total number of /livez and /readyz checks, by result",
            ),
        }
    }

    /// Takes the present verdict and security warnings for the next page.
    pub(crate) fn show(&self, node: &Node) {
        let verdict = node.replica().health();
        let named = verdict.findings.iter().filter_map(|finding| finding.member);
        let members = verdict.members.keys().copied().chain(named);
        // The encoder does not escape the values of labels.
        let names = members
            .map(|id| (id, node.name_of(id).replace(['"', '\\', '\n'], "_")))
            .collect();
        *self.shown.0.lock() = Some((verdict, names));

        let warnings = security_report::warnings(node, Audience::Public);
        for cause in security_report::CAUSES {
            let is_active = warnings.iter().any(|warning| warning.cause == cause);
            self.security_warnings
                .get_or_create(&[("cause", cause)])
                .set(is_active.into());
        }
    }

    /// Counts the outcome of a check on the page with this name.
    pub(crate) fn count_check<E>(&self, page: &'static str, name: &'static str, outcome: &Result<(), E>) {
        let (status, value) = match outcome {
            Ok(()) => ("success", 1),
            Err(_) => ("error", 0),
        };
        let page = ("type", page);
        let name = ("name", name);
        let status = ("status", status);
        self.last.get_or_create(&[page, name]).set(value);
        self.checks.get_or_create(&[page, name, status]).inc();
    }
}

/// The verdict on the page, with the names of its members.
#[derive(Clone, Debug, Default)]
struct Shown(Arc<Mutex<Option<NamedVerdict>>>);

type NamedVerdict = (Arc<Verdict>, Names);
type Names = BTreeMap<NodeId, String>;
type Figure = fn(&MemberHealth) -> Option<f64>;

impl Collector for Shown {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let Some((verdict, names)) = self.0.lock().clone() else {
            return Ok(());
        };
        let name = |id: Option<NodeId>| id.and_then(|id| names.get(&id)).map_or("", String::as_str);
        let help = "Health status of this member: 1 for the current state, 0 for all other states.";
        let states = [State::Well, State::Unknown, State::Degraded, State::Failing];
        let states = states.map(|state| ([("state", state.name())], i64::from(state == verdict.state)));
        encode_gauges(&mut encoder, "quorate_health", help, states)?;
        if let Some(lag) = verdict.backup_lag {
            let help = "Age of the oldest write that is not yet in the continuous backup, in seconds.";
            let mut gauge =
                encoder.encode_descriptor("quorate_backup_lag_seconds", help, None, MetricType::Gauge)?;
            gauge.encode_gauge(&lag.as_secs_f64())?;
        }
        let help =
            "1 for each active health problem, by member and cause; 0 for a member that has no problems.";
        let findings = verdict.findings.iter();
        let known: BTreeSet<_> = findings
            .map(|finding| (name(finding.member), finding.cause.name()))
            .collect();
        let is_sound = |member: &&str| known.iter().all(|(troubled, _)| troubled != member);
        let sound: BTreeSet<_> = names.values().map(String::as_str).filter(is_sound).collect();
        let series = |member, cause, value: i64| ([("member", member), ("cause", cause)], value);
        let sound = sound.into_iter().map(|member| series(member, "none", 0));
        let known = known.into_iter().map(|(member, cause)| series(member, cause, 1));
        encode_gauges(&mut encoder, "quorate_health_trouble", help, sound.chain(known))?;
        for (metric, help, figure) in FIGURES {
            // Nothing forbids two members the same name, and a series must not be on a page twice.
            let members = verdict.members.iter().filter(|(_, member)| member.has_report);
            let values: BTreeMap<_, _> = members
                .filter_map(|(id, member)| Some(([("member", name(Some(*id)))], figure(member)?)))
                .collect();
            encode_gauges(&mut encoder, metric, help, values)?;
        }
        Ok(())
    }
}

fn encode_gauges(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    series: impl IntoIterator<Item = (impl EncodeLabelSet, impl EncodeGaugeValue)>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, value) in series {
        family.encode_family(&labels)?.encode_gauge(&value)?;
    }
    Ok(())
}

const FIGURES: [(&str, &str, Figure); 5] = [
    (
        "quorate_health_disk_free_bytes",
        "Free space on each member's data disk, in bytes.",
        |member| Some(member.disk_space?.free_bytes as f64),
    ),
    (
        "quorate_health_disk_size_bytes",
        "Total size of each member's data disk, in bytes.",
        |member| Some(member.disk_space?.total_bytes as f64),
    ),
    (
        "quorate_health_disk_wait_seconds",
        "Age of each member's oldest pending disk operation, in seconds.",
        |member| Some(member.disk_wait.as_secs_f64()),
    ),
    (
        "quorate_health_commit_wait_seconds",
        "Age of each member's oldest uncommitted Raft log entry, in seconds.",
        |member| Some(member.commit_wait.as_secs_f64()),
    ),
    (
        "quorate_health_clock_offset_seconds",
        "Offset of each member's clock from the local clock, in seconds; positive if that member's clock \
         is ahead.",
        |member| Some(member.clock_offset_millis? as f64 / 1000.0),
    ),
];
