//! `check perf`: writes at a fixed rate for a minute, and reports if the cluster keeps up.

use super::datascale::Datascale;
use super::kv::compact;
use super::maintenance::defragment;
use crate::args::Keys;
use crate::connection::{Client, Idempotency, kv};
use crate::failure::{Failure, code};
use crate::flags::Global;
use anyhow::Context;
use bytes::Bytes;
use clap::{Args, Subcommand};
use futures::future::join_all;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_etcd_api::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest};
use quorate_operations::terminal::output;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::{Duration, Instant};
use tokio::time::{interval, sleep_until};

/// The commands of `check`.
#[derive(Subcommand)]
pub(crate) enum Check {
    /// Run a 60-second write workload and check the cluster's throughput and latency
    #[command(after_help = "Example:\n  quorate ctl check perf --load m")]
    Perf(Perf),
    /// Write a test data set and report how much the memory usage of the first endpoint grows
    #[command(after_help = "Example:\n  quorate ctl check datascale --load m")]
    Datascale(Datascale),
}

/// The arguments of `check perf`.
#[derive(Args)]
pub(crate) struct Perf {
    /// Ignored
    #[arg(hide = true)]
    words: Vec<OsString>,
    /// Workload size: s (150 writes/s), m (1,000 writes/s), l (8,000 writes/s) or xl (15,000 writes/s)
    #[arg(long, value_name = "LOAD", default_value = "s")]
    load: String,
    /// Key prefix for the test data; it must contain no keys, and the test data is deleted afterward
    #[arg(long, value_name = "PREFIX", default_value = "/etcdctl-check-perf/")]
    prefix: String,
    #[command(flatten)]
    cleanup: Cleanup,
}

/// The load of a check.
#[derive(Clone, Copy)]
struct Load {
    /// Writes per second, of all clients together.
    rate: u32,
    clients: u32,
}

/// The results of the writes: the duration of each that succeeded, and the number of failures by their text.
#[derive(Default)]
struct Outcome {
    seconds: Vec<f64>,
    failures: BTreeMap<String, u64>,
}

impl Check {
    pub(super) async fn run(&self, flags: &Global, client: &Client) -> Result<(), Failure> {
        match self {
            Self::Perf(perf) => perf.run(client).await,
            Self::Datascale(datascale) => datascale.run(flags, client).await,
        }
    }
}

impl Perf {
    async fn run(&self, client: &Client) -> Result<(), Failure> {
        let loads = [(150, 50), (1000, 200), (8000, 500), (15_000, 1000)];
        let load = by_size(&self.load, loads.map(|(rate, clients)| Load { rate, clients }))?;
        let prefix = private_prefix(client, &self.prefix).await?;
        let started = Instant::now();
        let outcome = measure(client, load, &prefix).await;
        let took = started.elapsed();
        self.cleanup.run(client, &prefix).await?;
        let (text, is_good) = verdict(load, &outcome, took);
        output::print(&text)?;
        match is_good {
            true => Ok(()),
            false => Err(Failure::Silent(code::ERROR)),
        }
    }
}

/// The load that `--load` names, out of a small, a medium, a large and a very large one.
///
/// # Errors
///
/// If it names none of them.
pub(super) fn by_size<T>(name: &str, [small, medium, large, very_large]: [T; 4]) -> Result<T, Failure> {
    match name.to_lowercase().as_str() {
        "s" | "small" => Ok(small),
        "m" | "medium" => Ok(medium),
        "l" | "large" => Ok(large),
        "xl" | "xlarge" => Ok(very_large),
        other => Err(Failure::with(
            code::BAD_FEATURE,
            format!("unknown load option {other}"),
        )),
    }
}

/// Returns a unique prefix below `prefix`, so that the cleanup deletes no keys that others have written meanwhile.
///
/// # Errors
///
/// If `prefix` is in use, because an application could read the test data.
pub(super) async fn private_prefix(client: &Client, prefix: &str) -> Result<String, Failure> {
    let request = RangeRequest {
        limit: 1,
        ..Keys::prefixed(prefix.to_owned()).request()
    };
    match client.range(request).await?.kvs.is_empty() {
        true => Ok(format!(
            "{prefix}{:08x}/",
            getrandom::u32().context("cannot generate a key prefix")?
        )),
        false => Err(Failure::with(
            code::INVALID_INPUT,
            format!("prefix {prefix:?} has keys; choose an unused --prefix"),
        )),
    }
}

/// The cleanup after a check: its keys are deleted, then the steps that these flags ask for follow.
#[derive(Args)]
pub(super) struct Cleanup {
    /// Compact the key history up to the latest revision after the test
    #[arg(long)]
    auto_compact: bool,
    /// Defragment all endpoints after the test
    #[arg(long)]
    auto_defrag: bool,
}

impl Cleanup {
    /// Cleans up after a check that has written keys with this prefix.
    ///
    /// # Errors
    ///
    /// If the server refuses a part of it.
    pub(super) async fn run(&self, client: &Client, prefix: &str) -> Result<(), Failure> {
        let deleted = delete(client, prefix).await?;
        if self.auto_compact {
            let revision = deleted.header.as_ref().map_or(0, |header| header.revision);
            compact(client, revision, true).await?;
            output::print(&format!("Compacted with revision {revision}\n"))?;
        }
        if self.auto_defrag {
            for endpoint in client.endpoints() {
                defragment(&client.at(vec![endpoint.clone()])?).await?;
                output::print(&format!("Defragmented {endpoint:?}\n"))?;
            }
        }
        Ok(())
    }
}

async fn delete(client: &Client, prefix: &str) -> Result<DeleteRangeResponse, Failure> {
    let Keys { key, range_end } = Keys::prefixed(prefix.to_string());
    let request = DeleteRangeRequest {
        key,
        range_end,
        prev_kv: false,
    };
    // Deleting twice does no harm, so it may be sent again like a read.
    let delete = async |service| kv(service).delete_range(request.clone()).await;
    client.ask_within(CLEANING, Idempotency::Idempotent, delete).await
}

/// Writes for a minute. Each client sends its next write when it is due and the last one was answered.
async fn measure(client: &Client, load: Load, prefix: &str) -> Outcome {
    let outcome = RefCell::new(Outcome::default());
    let started = tokio::time::Instant::now();
    let writers = (0..load.clients).map(|number| {
        let period = Duration::from_secs(1) * load.clients / load.rate;
        let mut due = started + Duration::from_secs(1) * number / load.rate;
        let outcome = &outcome;
        async move {
            let mut writes = 0_u64;
            while due.max(tokio::time::Instant::now()) < started + LENGTH {
                sleep_until(due).await;
                let answer = write(client, format!("{prefix}{number:04}{writes:04x}")).await;
                outcome.borrow_mut().add(answer);
                due += period;
                writes += 1;
            }
        }
    });
    tokio::select! {
        _ = join_all(writers) => {}
        () = show_progress() => {}
    }
    outcome.into_inner()
}

/// Writes a key, and returns the seconds that it took.
async fn write(client: &Client, key: String) -> Result<f64, Failure> {
    let value = Bytes::from_static(&[b'x'; VALUE_BYTES]);
    let started = Instant::now();
    client.put(Idempotency::NotIdempotent, key.into(), value).await?;
    Ok(started.elapsed().as_secs_f64())
}

impl Outcome {
    fn add(&mut self, answer: Result<f64, Failure>) {
        match answer {
            Ok(seconds) => self.seconds.push(seconds),
            Err(failure) => *self.failures.entry(failure.to_string()).or_default() += 1,
        }
    }
}

/// Shows the time that has passed on standard error, if that is a terminal.
async fn show_progress() {
    let bar = ProgressBar::new(LENGTH.as_secs());
    if let Ok(style) = ProgressStyle::with_template(" {pos} / {len} s {bar:50} {percent}%") {
        bar.set_style(style);
    }
    let mut seconds = interval(Duration::from_secs(1));
    loop {
        seconds.tick().await;
        bar.set_position(bar.elapsed().as_secs());
    }
}

/// The report on an outcome, and true if the cluster has passed.
fn verdict(load: Load, outcome: &Outcome, took: Duration) -> (String, bool) {
    let count = outcome.seconds.len();
    let mut text = String::new();
    let mut is_good = true;
    let mut judge = |good: bool, pass: String, fail: String| {
        is_good &= good;
        text += &match good {
            true => format!("PASS: {pass}\n"),
            false => format!("FAIL: {fail}\n"),
        };
    };
    if !outcome.failures.is_empty() {
        judge(false, String::new(), "too many errors".to_string());
        for (error, times) in &outcome.failures {
            judge(false, String::new(), format!("ERROR({error}) -> {times}"));
        }
    }
    let length = took.max(LENGTH).as_secs_f64();
    let throughput = count as f64 / length;
    judge(
        throughput > f64::from(load.rate) * 0.9,
        format!("Throughput is {throughput:.0} writes/s"),
        format!("Throughput too low: {throughput:.0} writes/s"),
    );
    let slowest = outcome.seconds.iter().copied().fold(0.0, f64::max);
    judge(
        slowest <= 0.5,
        format!("Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    let deviation = deviation(&outcome.seconds);
    judge(
        deviation <= 0.1,
        format!("Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    );
    text += if is_good { "PASS\n" } else { "FAIL\n" };
    (text, is_good)
}

fn deviation(seconds: &[f64]) -> f64 {
    let count = seconds.len() as f64;
    if seconds.is_empty() {
        return 0.0;
    }
    let mean = seconds.iter().sum::<f64>() / count;
    let squares = seconds.iter().map(|second| (second - mean) * (second - mean));
    (squares.sum::<f64>() / count).sqrt()
}

const LENGTH: Duration = Duration::from_secs(60);
const VALUE_BYTES: usize = 1024;
/// The time limit for deleting the keys of a check.
const CLEANING: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(seconds: Vec<f64>, failures: &[(&str, u64)]) -> (String, bool) {
        let failures = failures.iter().map(|(text, times)| (text.to_string(), *times));
        let outcome = Outcome {
            seconds,
            failures: failures.collect(),
        };
        verdict(Load { rate: 10, clients: 1 }, &outcome, LENGTH)
    }

    #[test]
    fn a_cluster_that_keeps_up_passes() {
        let (text, is_good) = judged(vec![0.25; 600], &[]);
        let expected = "\
PASS: Throughput is 10 writes/s
PASS: Slowest request took 0.250000s
PASS: Stddev is 0.000000s
PASS
";
        assert!(is_good);
        assert_eq!(text, expected);
    }

    #[test]
    fn each_shortcoming_fails_by_itself() {
        let mut slow = vec![0.01; 600];
        slow[0] = 0.6;
        let mut uneven = vec![0.0; 600];
        uneven[..300].fill(0.4);
        for (seconds, line) in [
            (vec![0.01; 500], "FAIL: Throughput too low: 8 writes/s"),
            (slow, "FAIL: Slowest request took too long: 0.600000s"),
            (uneven, "FAIL: Stddev too high: 0.200000s"),
        ] {
            assert!(judged(seconds, &[]).0.contains(line), "{line}");
        }
        let (text, is_good) = judged(vec![0.01; 600], &[("gone", 3)]);
        assert!(!is_good && text.contains("FAIL: ERROR(gone) -> 3\n"), "{text}");
    }
}
