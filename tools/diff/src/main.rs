//! `quorate-diff` makes the same calls to a real etcd and to Quorate, and compares the answers.
//!
//! - A sequence of calls is drawn from a seed (`generate`), and made to two fresh servers in step (`pair`). Each
//!   pair of outcomes is compared field by field (`outcome`).
//! - Watchers are compared by their events, in order, and by how those are grouped into responses (`grouping`).
//! - If two outcomes differ, the sequence is shortened (`shrink`) and printed.
//! - Intended differences are listed in `known`, by version of etcd, and counted.
//!
//! Left out: everything that depends on time, above all the end of leases, and clusters of more than one member.
//! The simulator and the torture runs test those.

mod ask;
mod ask_auth;
mod call;
mod gateway;
mod generate;
mod grouping;
mod known;
mod outcome;
mod pair;
mod rng;
mod server;
mod shrink;
mod subject;
mod token;
mod watches;
mod wire;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, bail};
use call::Call;
use clap::Parser;
use known::KNOWN;
use pair::{Divergence, Pair, Report, Watches};
use server::{Kind, Server};
use tokio::signal::unix::{SignalKind, signal};

const EXAMPLES: &str = "\
Examples:
  quorate-diff --etcd /usr/bin/etcd --quorate target/release/quorate --calls 5000
  quorate-diff --etcd /usr/bin/etcd --quorate target/release/quorate --seed 7 --only 12
  quorate-diff --etcd /usr/bin/etcd --quorate target/release/quorate --auth --calls 5000
  quorate-diff --etcd /usr/bin/etcd --quorate target/release/quorate --gateway --calls 5000
  quorate-diff --endpoints-a http://127.0.0.1:2379 --endpoints-b http://127.0.0.1:12379";

/// Sends the same calls to a real etcd and to Quorate, and compares the answers field by field.
///
/// For each sequence of calls both servers are started alone, with empty directories. If the answers differ,
/// it prints the shortest sequence found that shows the difference. The last line is `N passed, N failed`: the
/// calls with equal answers, and the sequences with a difference.
#[derive(Parser)]
#[command(name = "quorate-diff", version, after_help = EXAMPLES)]
struct Options {
    /// Path of the etcd binary
    #[arg(long, value_name = "FILE", required_unless_present = "endpoints_a")]
    etcd: Option<PathBuf>,
    /// Path of the Quorate binary
    #[arg(long, value_name = "FILE", required_unless_present = "endpoints_a")]
    quorate: Option<PathBuf>,
    /// URL of a running, empty etcd, in place of --etcd; all calls are then one sequence
    #[arg(long, value_name = "URL", requires = "endpoints_b", conflicts_with = "etcd")]
    endpoints_a: Option<String>,
    /// URL of a running, empty Quorate, in place of --quorate
    #[arg(
        long,
        value_name = "URL",
        requires = "endpoints_a",
        conflicts_with = "quorate"
    )]
    endpoints_b: Option<String>,
    /// Seed from which the calls are drawn
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Number of calls to make
    #[arg(long, value_name = "N", default_value_t = 5000)]
    calls: usize,
    /// Number of calls in a sequence
    #[arg(long, value_name = "N", default_value_t = 500)]
    length: usize,
    /// Runs only the sequence with this number
    #[arg(long, value_name = "N")]
    only: Option<u64>,
    /// Compares users, roles and rights: authentication is on, and calls are made by different users
    #[arg(long)]
    auth: bool,
    /// Compares the JSON gateways, and through them locks and elections
    #[arg(long, conflicts_with_all = ["auth", "endpoints_a"])]
    gateway: bool,
    /// Stops after this many sequences with a difference
    #[arg(long, value_name = "N", default_value_t = 5)]
    max_failures: usize,
}

impl Options {
    fn watches(&self) -> Watches {
        if self.auth || self.gateway {
            Watches::Not
        } else {
            Watches::Compared
        }
    }
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let options = Options::parse();
    let mut terminate = signal(SignalKind::terminate())?;
    // Dropping the comparison also ends the servers that it has started.
    tokio::select! {
        outcome = compare(&options) => outcome,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    }
}

/// The results so far.
#[derive(Default)]
struct Totals {
    passed: usize,
    failed: usize,
    known: BTreeMap<&'static str, usize>,
    version: String,
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.passed += report.equal;
        self.failed += usize::from(report.divergence.is_some());
        for name in &report.known {
            *self.known.entry(name).or_default() += 1;
        }
    }

    /// Prints each known difference with the number of `things` that showed it, and then the last line.
    fn finish(&self, things: &str, known: impl Iterator<Item = (&'static str, &'static str)>) -> ExitCode {
        for (name, what) in known {
            let count = self.known.get(name).copied().unwrap_or(0);
            say(&format!("  {name}, {count} {things}: {what}"));
        }
        say(&format!("{} passed, {} failed", self.passed, self.failed));
        ExitCode::from(u8::from(self.failed > 0))
    }
}

async fn compare(options: &Options) -> Result<ExitCode> {
    if options.gateway {
        return gateway::run::compare(options).await;
    }
    let started = Instant::now();
    let length = match options.endpoints_a {
        Some(_) => options.calls,
        None => options.length.clamp(1, options.calls.max(1)),
    };
    let count = u64::try_from(options.calls.div_ceil(length.max(1)))?;
    let numbers = match options.only {
        Some(only) => only..only + 1,
        None => 0..count,
    };
    let mut totals = Totals::default();
    for number in numbers {
        let calls = if options.auth {
            generate::auth::sequence(options.seed, number, length)
        } else {
            generate::sequence(options.seed, number, length)
        };
        let report = run(options, &calls, &mut totals.version).await?;
        totals.add(&report);
        if let Some(divergence) = report.divergence {
            explain(options, number, calls, divergence).await?;
            if totals.failed >= options.max_failures {
                break;
            }
        }
        let seconds = started.elapsed().as_secs();
        eprintln!(
            "sequence {number}: {} calls equal, {} sequences differ, {seconds} s",
            totals.passed, totals.failed
        );
    }
    say(&format!("Known differences to etcd {}:", totals.version));
    let known = KNOWN.iter().filter(|known| known.is_of(&totals.version));
    Ok(totals.finish("calls", known.map(|known| (known.name, known.what))))
}

/// Makes calls to two empty servers.
async fn run(options: &Options, calls: &[Call], version: &mut String) -> Result<Report> {
    let (_servers, mut pair) = match (&options.endpoints_a, &options.endpoints_b) {
        (Some(etcd), Some(quorate)) => (None, Pair::connect(etcd, quorate, options.watches()).await?),
        _ => {
            let (servers, pair) = start(options).await?;
            (Some(servers), pair)
        }
    };
    pair.etcd_version().clone_into(version);
    Ok(pair.run(calls).await)
}

/// Starts both servers. If one of them ends at once, it tries again, since another process may have taken a port
/// that was free.
async fn start(options: &Options) -> Result<([Server; 2], Pair)> {
    let (Some(etcd), Some(quorate)) = (&options.etcd, &options.quorate) else {
        bail!("name two binaries (--etcd, --quorate) or two endpoints (--endpoints-a, --endpoints-b)");
    };
    let mut tries = 0;
    loop {
        tries += 1;
        let mut servers = [
            Server::start(Kind::Etcd, etcd)?,
            Server::start(Kind::Quorate, quorate)?,
        ];
        let pair = Pair::connect(&servers[0].endpoint(), &servers[1].endpoint(), options.watches()).await;
        let ended = servers.iter_mut().try_for_each(Server::check_running);
        match (pair, ended) {
            (Ok(pair), Ok(())) => return Ok((servers, pair)),
            (_, Err(error)) | (Err(error), _) if tries >= MAX_TRIES => return Err(error),
            _ => {}
        }
    }
}

/// Prints a divergence, after the calls that are needed for it.
async fn explain(options: &Options, number: u64, calls: Vec<Call>, first: Divergence) -> Result<()> {
    let index = first.index.min(calls.len().saturating_sub(1));
    say(&format!(
        "DIFFERENT: seed {}, sequence {number}, call {index}: {}",
        options.seed,
        brief(&calls[index])
    ));
    if options.endpoints_a.is_some() {
        say(&sides(&first));
        return Ok(());
    }
    // The first calls set up users and rights, without which most others compare nothing, so they stay.
    let stage = if options.auth { generate::auth::stage() } else { 0 };
    let (stage, until) = calls[..=index].split_at(stage.min(index));
    let (short, last) = shrink::shrink(until.to_vec(), MAX_ATTEMPTS, async |calls: &[Call]| {
        let report = run(options, &[stage, calls].concat(), &mut String::new()).await;
        report.ok()?.divergence
    })
    .await;
    let count = short.len();
    let first_calls = stage.len();
    say(&match &last {
        Some(_) if stage.is_empty() => format!("These {count} calls show the difference:"),
        Some(_) => format!("These {count} calls show the difference, after the first {first_calls}:"),
        None => format!("The difference did not appear again with fewer than these {count} calls:"),
    });
    if last.is_some() || count < 50 {
        short.iter().for_each(|call| say(&format!("  {}", brief(call))));
    }
    say(&sides(&last.unwrap_or(first)));
    Ok(())
}

/// Both outcomes. Of long ones only the lines around the first difference are shown.
fn sides(divergence: &Divergence) -> String {
    let etcd = Vec::from_iter(divergence.etcd.lines());
    let quorate = Vec::from_iter(divergence.quorate.lines());
    let same = etcd.iter().zip(&quorate).take_while(|(a, b)| a == b).count();
    let from = same.saturating_sub(CONTEXT_LINES);
    let show = |lines: &[&str]| {
        let shown = lines.iter().skip(from).take(SHOWN_LINES);
        shown.map(|line| format!("    {line}\n")).collect::<String>()
    };
    let skipped = match from {
        0 => String::new(),
        _ => format!("  the first {from} lines are equal\n"),
    };
    format!("{skipped}  etcd:\n{}  quorate:\n{}", show(&etcd), show(&quorate))
}

/// A call on one line, without the fields that have their default values.
fn brief(call: &Call) -> String {
    let text = SILENT
        .iter()
        .fold(format!("{call:?}"), |text, silent| text.replace(silent, ""));
    match text.char_indices().nth(2000) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

#[allow(clippy::print_stdout)]
fn say(text: &str) {
    println!("{text}");
}

/// The text of fields that have their default values.
const SILENT: &[&str] = &[
    ", limit: 0",
    ", revision: Exactly(0)",
    ", sort_order: 0",
    ", sort_target: 0",
    ", serializable: false",
    ", keys_only: false",
    ", count_only: false",
    ", min_mod: Exactly(0)",
    ", max_mod: Exactly(0)",
    ", min_create: Exactly(0)",
    ", max_create: Exactly(0)",
    ", range_end: b\"\"",
    ", lease: Id(0)",
    ", prev_kv: false",
    ", ignore_value: false",
    ", ignore_lease: false",
];

/// The number of times that two servers are started before giving up.
const MAX_TRIES: usize = 5;

/// The number of shorter sequences that are tried for a difference.
const MAX_ATTEMPTS: usize = 150;

const CONTEXT_LINES: usize = 8;
const SHOWN_LINES: usize = 40;
