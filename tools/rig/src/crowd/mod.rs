//! One member with 256 MiB and 1,024 files, among clients that misbehave in every way at once.
//!
//! It prints a table. It fails if the member ends or exceeds its memory, if the one well-behaved client gets an error,
//! or if a list is not whole.

mod clients;
mod target;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use hdrhistogram::Histogram;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::memory::Memory;
use crate::program::Program;
use crate::row;
use quorate_harness::client::put_request;
use quorate_harness::cluster::{Cluster, Limits};
use target::Target;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// How long the crowd stays
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Multiply the number of clients of each kind by this
    #[arg(long, default_value_t = 1)]
    times: usize,
    /// Run only the kinds of clients whose names contain this text
    #[arg(long, default_value = "")]
    only: String,
    /// The size of the list, in MiB
    #[arg(long, default_value_t = 2560)]
    list_mib: usize,
    #[command(flatten)]
    program: Program,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )?;
    // The member starts with more memory, so that it has to follow its control group.
    let limits = Limits {
        memory: MEMORY,
        memory_at_start: 2 * MEMORY,
        files: Some(1024),
    };
    let mut cluster = Cluster::start_within(&options.program.find()?, 1, limits)?;
    cluster.leader().await?;
    cluster.lower_memory()?;
    let outcome = compare(&cluster, options).await;
    cluster.check_running().and(outcome)
}

/// Measures the well-behaved client alone, and then in the crowd.
async fn compare(cluster: &Cluster, options: &Options) -> anyhow::Result<()> {
    let target = Target::prepare(cluster.endpoint(0), options.list_mib << 20).await?;
    let mut good = target.kv(target.connect(1).await?);
    let quiet = measure(&mut good, Duration::from_secs(options.seconds.min(10))).await?;
    let crowd = clients::Crowd::start(&target, options.times, &options.only)?;
    let crowded = measure(&mut good, Duration::from_secs(options.seconds)).await;
    let newcomer = target
        .list_whole(1)
        .await
        .context("a new client's list, in the crowd");
    for (kind, rounds) in crowd.stop() {
        row(kind, rounds);
    }
    let (crowded, took) = (crowded.context("the well-behaved client")?, newcomer?);
    row(
        "a new client's list of all keys",
        format!("{} MiB in {took:.1?}", options.list_mib),
    );
    for (name, quantile) in [("median", 0.5), ("p99", 0.99), ("slowest", 1.0)] {
        let (quiet, crowded) = (
            quiet.value_at_quantile(quantile),
            crowded.value_at_quantile(quantile),
        );
        row(
            &format!("a put and a get, {name}"),
            format!("{quiet} µs alone, {crowded} µs in the crowd"),
        );
    }
    let peak = Memory::peak_of(cluster)?.largest();
    row("peak of the member's memory", format!("{} MiB", peak >> 20));
    ensure!(peak <= MEMORY, "the member has exceeded its memory");
    Ok(())
}

/// The microseconds that a put and a get take together, one pair every few milliseconds.
async fn measure(kv: &mut target::Kv, time: Duration) -> anyhow::Result<Histogram<u64>> {
    let (mut histogram, end) = (Histogram::new(3)?, Instant::now() + time);
    while Instant::now() < end {
        let begun = Instant::now();
        kv.put(put_request("good", vec![7; 256])).await?;
        let get = RangeRequest {
            key: "good".into(),
            ..Default::default()
        };
        ensure!(kv.range(get).await?.into_inner().count == 1, "the key is missing");
        histogram.record(begun.elapsed().as_micros().try_into()?)?;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(histogram)
}

const MEMORY: u64 = 256 << 20;
