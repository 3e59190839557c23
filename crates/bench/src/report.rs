//! The figures of a run, for people and for machines.

use crate::load::threads;
use crate::options::Load;
use crate::outcome::{Outcome, micros, per_second};
use serde_json::{Map, Value, json};

/// The figures as text for people, or an empty text if no request was answered.
pub(crate) fn to_text(name: &str, load: &Load, outcome: &Outcome) -> String {
    if outcome.answered() == 0 {
        return String::new();
    }
    let mut text = summary(name, load, outcome);
    let width = millis(outcome.latencies.max()).len();
    text += &format!("\n latency  {:>width$}\n", "ms");
    for (name, micros) in latencies(outcome) {
        text += &format!(" {name:<7}  {:>width$}\n", millis(micros));
    }
    text += "\n  up to ms   requests\n";
    for (bound, count) in histogram(outcome) {
        let bar: String = (0..(count * BAR_WIDTH).div_ceil(outcome.answered()))
            .map(|_| '#')
            .collect();
        text += format!("{:>10} {count:>10}  {bar}", millis(bound)).trim_end();
        text += "\n";
    }
    text += &format!(
        "\nlongest interval without a successful response: {} ms\n",
        millis(outcome.longest_gap)
    );
    for (error, count) in &outcome.errors {
        text += &format!("{} failed: {error}\n", counted(*count, "request"));
    }
    text
}

/// A count with its noun in the singular or plural.
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn summary(name: &str, load: &Load, outcome: &Outcome) -> String {
    let mut text = format!(
        "{name}: {} from {} over {} in {:.2} s: {:.0} requests/s, {} failed\n",
        counted(outcome.requests(), "request"),
        counted(load.clients.get(), "client"),
        counted(load.conns.get(), "connection"),
        outcome.elapsed.as_secs_f64(),
        outcome.throughput(),
        outcome.failed(),
    );
    if outcome.missing > 0 {
        text += &format!(
            "{} reads found no key; run `quorate bench put` first with the same --prefix\n",
            outcome.missing
        );
    }
    if let Ok(events @ 1..) = outcome.events {
        text += &format!(
            "watchers received all {events} events ({:.0} events/s); the last event arrived {} ms after \
             the last write response\n",
            per_second(events, outcome.elapsed + outcome.watch_lag),
            millis(micros(outcome.watch_lag)),
        );
    }
    if let Some([p50, p99, max]) = small_reads(outcome).map(|all| all.map(millis)) {
        let count = outcome.small_reads.len();
        text += &format!(
            "latency of {count} concurrent single-key reads: p50 {p50} ms, p99 {p99} ms, max {max} ms\n"
        );
    }
    text
}

/// The figures as one JSON object. Latencies are in microseconds, and are left out if no request was
/// answered.
pub(crate) fn to_json(name: &str, load: &Load, outcome: &Outcome) -> Value {
    let latencies: Map<String, Value> = latencies(outcome)
        .filter(|_| outcome.answered() > 0)
        .map(|(name, micros)| (name.to_string(), json!(micros)))
        .collect();
    let watch = match &outcome.events {
        Ok(0) => Value::Null,
        Ok(events) => json!({
            "events": events,
            "per_second": per_second(*events, outcome.elapsed + outcome.watch_lag),
            "lag_us": micros(outcome.watch_lag),
        }),
        Err(error) => json!({ "error": error }),
    };
    let mut report = json!({
        "workload": name,
        "clients": load.clients,
        "connections": load.conns,
        "threads": threads(load),
        "key_space": load.key_space,
        "requests": outcome.requests(),
        "answered": outcome.answered(),
        "missing": outcome.missing,
        "failed": outcome.failed(),
        "errors": outcome.errors,
        "seconds": outcome.elapsed.as_secs_f64(),
        "per_second": outcome.throughput(),
        "latency_us": latencies,
        "histogram_us": histogram(outcome),
        "longest_gap_us": outcome.longest_gap,
        "watch": watch,
    });
    if let Some([p50, p99, max]) = small_reads(outcome) {
        report["small_reads_us"] = json!({ "p50": p50, "p99": p99, "max": max });
    }
    report
}

/// The median, the p99 and the highest latency of the small reads in microseconds, if there were any.
fn small_reads(outcome: &Outcome) -> Option<[u64; 3]> {
    let last = outcome.small_reads.len().checked_sub(1)?;
    Some([50, 99, 100].map(|percent| micros(outcome.small_reads[last * percent / 100])))
}

/// Pairs of an upper bound in microseconds and a number of requests. Each bound is twice the one before it.
fn histogram(outcome: &Outcome) -> Vec<(u64, u64)> {
    let buckets = outcome.latencies.iter_log(1, 2.0);
    buckets
        .map(|bucket| {
            (
                bucket.value_iterated_to() + 1,
                bucket.count_since_last_iteration(),
            )
        })
        .skip_while(|(_, count)| *count == 0)
        .collect()
}

/// The quantiles of the latency in microseconds, by name, ascending.
fn latencies(outcome: &Outcome) -> impl Iterator<Item = (&'static str, u64)> {
    let histogram = &outcome.latencies;
    let middle = QUANTILES
        .iter()
        .map(|(name, quantile)| (*name, histogram.value_at_quantile(*quantile)));
    let ends = [("min", histogram.min())];
    ends.into_iter().chain(middle).chain([("max", histogram.max())])
}

fn millis(micros: u64) -> String {
    format!("{}.{:03}", micros / 1000, micros % 1000)
}

const QUANTILES: [(&str, f64); 6] = [
    ("p50", 0.5),
    ("p75", 0.75),
    ("p90", 0.9),
    ("p95", 0.95),
    ("p99", 0.99),
    ("p99.9", 0.999),
];
const BAR_WIDTH: u64 = 50;
