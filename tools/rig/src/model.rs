//! Explores every state of a small cluster. If one is wrong, it prints the steps that lead there.

use std::time::Instant;

use anyhow::bail;
use clap::ValueEnum;
use quorate_sim::model::{self, Bounds, Start, explore_from};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Explore larger models, which takes minutes and some gigabytes
    #[arg(long, conflicts_with = "fetch")]
    full: bool,
    /// Explore the logs that pre-candidates fetch
    #[arg(long)]
    fetch: bool,
    /// Make the model wrong on purpose
    #[arg(long)]
    flaw: Option<Flaw>,
    #[command(flatten)]
    changes: Option<Changes>,
}

#[derive(clap::Args)]
#[command(next_help_heading = "Bounds (with any of them, only the first model is explored)")]
struct Changes {
    /// The number of nodes
    #[arg(long)]
    nodes: Option<u64>,
    /// The highest term in which a node campaigns
    #[arg(long)]
    terms: Option<u64>,
    /// The number of election timeouts
    #[arg(long)]
    timeouts: Option<u8>,
    /// The number of times that leaders send heartbeats
    #[arg(long)]
    heartbeats: Option<u8>,
    /// The number of commands that clients propose
    #[arg(long)]
    proposals: Option<u8>,
    /// The number of crashes
    #[arg(long)]
    crashes: Option<u8>,
    /// The number of lost messages
    #[arg(long)]
    losses: Option<u8>,
    /// The number of repeated messages
    #[arg(long)]
    repeats: Option<u8>,
    /// The order in which messages arrive
    #[arg(long)]
    order: Option<Order>,
    /// The number of states after which the search stops
    #[arg(long)]
    states: Option<usize>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Flaw {
    ForgottenVote,
    EarlyPersist,
}

#[derive(Clone, Copy, ValueEnum)]
enum Order {
    Streams,
    Any,
}

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let (start, mut models) = match (options.full, options.fetch) {
        (true, _) => (Start::Nothing, Bounds::full()),
        (_, true) => (Start::LogToFetch, Bounds::of_fetched_logs()),
        _ => (Start::Nothing, Bounds::small()),
    };
    if let Some(changes) = &options.changes {
        models = vec![changes.apply(&models[0])];
    }
    let flaw = match options.flaw {
        None => model::Flaw::None,
        Some(Flaw::ForgottenVote) => model::Flaw::ForgottenVote,
        Some(Flaw::EarlyPersist) => model::Flaw::EarlyPersist,
    };
    // A failed assertion is reported with the steps that lead to it, which says more than the hook does.
    std::panic::set_hook(Box::new(|_| {}));
    for bounds in &models {
        println!("{bounds}");
        let started = Instant::now();
        let findings = explore_from(start, bounds, flaw);
        let seconds = started.elapsed().as_secs_f64();
        let speed = findings.transitions as f64 / seconds;
        println!("  {findings}\n  {seconds:.1} s, {speed:.0} transitions a second");
        if let Some(counterexample) = &findings.counterexample {
            bail!("{counterexample}");
        }
    }
    Ok(())
}

impl Changes {
    fn apply(&self, bounds: &Bounds) -> Bounds {
        Bounds {
            nodes: self.nodes.unwrap_or(bounds.nodes),
            terms: self.terms.unwrap_or(bounds.terms),
            timeouts: self.timeouts.unwrap_or(bounds.timeouts),
            heartbeats: self.heartbeats.unwrap_or(bounds.heartbeats),
            proposals: self.proposals.unwrap_or(bounds.proposals),
            crashes: self.crashes.unwrap_or(bounds.crashes),
            losses: self.losses.unwrap_or(bounds.losses),
            repeats: self.repeats.unwrap_or(bounds.repeats),
            states: self.states.unwrap_or(bounds.states),
            order: match self.order {
                None => bounds.order,
                Some(Order::Streams) => model::Order::Streams,
                Some(Order::Any) => model::Order::Any,
            },
        }
    }
}
