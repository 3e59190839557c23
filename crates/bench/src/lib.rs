//! `quorate bench`: measures how fast a running cluster answers, over the same gRPC API that clients use.
//!
//! - Closed loop by default: each client sends its next request when the last one was answered.
//!   With `--rate` requests are due at fixed instants and latency counts from the instant a
//!   request was due, so that a stall is not hidden by the requests it kept from being sent.
//! - A failed request is counted and reported, never part of the latencies, never sent again; one is
//!   enough for exit code 1. A wrong answer is a failed request.
//! - A connection whose node is gone moves on to the next endpoint.
//! - All keys begin with `--prefix`. They stay in the cluster, because `range` and `list` read the keys of an earlier run.
//!
//! The load loop and the report know no protocol: [`measure`] runs any [`Workload`]. There is no warm-up and no
//! comparison of runs; `benches/compare` does both.

mod connection;
mod data;
mod grpc;
mod load;
mod options;
mod outcome;
mod progress;
mod report;
mod workloads;

pub use data::{Keys, random_value};
pub use load::{Session, Turn, Workload};
pub use options::{Load, Options};
pub use outcome::Answer;

use crate::options::Format;
use crate::workloads::Prepared;
use anyhow::Context;
use quorate_operations::terminal::output;
use std::sync::Arc;

/// Runs one of the workloads for etcd's API, and prints its figures.
///
/// # Errors
///
/// If an endpoint cannot be parsed or reached, or as in [`measure`].
pub fn run(options: Options) -> futures::future::LocalBoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async {
        let Prepared { load, workload, note } = workloads::prepare(options.command).await.context(NOT_RUN)?;
        // With `--progress json`, a program parses standard error.
        let note = note.filter(|_| load.progress == Format::Text);
        measure_with_note(&load, workload, note).await
    })
}

/// Runs a workload, and prints its figures. SIGINT ends the run early; a second one ends it without figures.
///
/// # Errors
///
/// If a session cannot be opened, a request failed, or the workload's final check failed.
pub async fn measure(load: &Load, workload: Arc<dyn Workload>) -> anyhow::Result<()> {
    measure_with_note(load, workload, None).await
}

/// Like [`measure`], and prints `note` to standard error after the figures if any request succeeded.
async fn measure_with_note(
    load: &Load,
    workload: Arc<dyn Workload>,
    note: Option<String>,
) -> anyhow::Result<()> {
    let name = workload.describe();
    let outcome = load::run(load, workload, "load").await.context(NOT_RUN)?;
    let printed = output::print(&match load.output {
        Format::Text => report::to_text(&name, load, &outcome),
        Format::Json => format!("{}\n", report::to_json(&name, load, &outcome)),
    });
    if let Some(note) = note
        && outcome.answered() > 0
    {
        output::print_to_stderr(&note);
    }
    // A closed pipe must not hide that requests failed.
    outcome.check()?;
    printed
}

const NOT_RUN: &str = "failed to run the benchmark";
