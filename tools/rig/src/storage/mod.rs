//! Data larger than memory: three members with 1 GiB each are filled, killed, compacted and joined by a fourth.
//!
//! It prints a table. It fails if a member ends or an object is wrong. The full size needs 40 GB in
//! the directory for temporary files (`TMPDIR`).

#![allow(
    clippy::cast_possible_truncation,
    reason = "counts and microseconds of one run"
)]

mod compaction;
mod load;
mod members;
mod objects;

use crate::memory::Memory;
use crate::program::Program;
use crate::row;
use clap::ValueEnum;
use load::Data;
use members::Members;
use objects::Objects;
use quorate_harness::client::Consistency;
use std::time::Instant;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The workloads to run
    #[arg(value_enum, default_values = ["pods", "small", "many", "random"])]
    workloads: Vec<Workload>,
    /// Divide all amounts of data by this number
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    divide: u32,
    /// Save a backup of the pods to this file
    #[arg(long, value_name = "FILE")]
    backup: Option<String>,
    #[command(flatten)]
    program: Program,
}

#[derive(Clone, Copy, ValueEnum)]
enum Workload {
    /// 15 GB of pods, and 15 GB of their history
    Pods,
    /// 1,000,000 puts of 256 bytes
    Small,
    /// 15,000,000 keys of 1 KB
    Many,
    /// 3 GB of values that do not compress
    Random,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let (program, divide) = (options.program.find()?, u64::from(options.divide));
    for workload in &options.workloads {
        let mut members = Members::start(&program)?;
        let measured = match workload {
            Workload::Pods => pods(&mut members, options).await,
            Workload::Small => keys(&mut members, 1_000_000 / divide, Objects::of_size(256), (200, 1)).await,
            Workload::Many => {
                keys(
                    &mut members,
                    15_000_000 / divide,
                    Objects::of_size(1000),
                    (8, 100),
                )
                .await
            }
            Workload::Random => keys(&mut members, 200_000 / divide, Objects::random(15_000), (64, 1)).await,
        };
        // A member that has ended explains more than the request that failed because of it.
        members.cluster.check_running().and(measured)?;
        println!();
    }
    Ok(())
}

async fn pods(members: &mut Members, options: &Options) -> anyhow::Result<()> {
    let (objects, live) = (Objects::pods(), 15_000_000_000 / u64::from(options.divide));
    let data = Data {
        count: live / objects.mean_bytes(),
        objects,
    };
    row(
        "pods",
        format!("{} in two versions, {} in all", data.count, megabytes(2 * live)),
    );
    let leader = members.leader().await?;
    data.fill(&leader, 1, (64, 1)).await?;
    let first = leader.revision(Consistency::Linearizable).await?;
    let rate = data.fill(&leader, 2, (64, 1)).await?;
    row("written", format!("{rate:.0}/s"));
    row("disk", share(members.disk_bytes()?, 2 * live));
    let reads = data.check(&leader, first, 1).await?;
    row("random reads of history, one client", reads);
    memory(members)?;
    let took = members.restart_follower().await?;
    row("a killed follower answers after", format!("{took:.2?}"));
    compaction::measure(members, &data, (40 / options.divide).max(4)).await?;
    row("disk after the compaction", share(members.disk_bytes()?, live));
    if let Some(file) = &options.backup {
        let begun = Instant::now();
        members.call(&["snapshot", "save", file]).await?;
        let size = megabytes(std::fs::metadata(file)?.len());
        row("backup", format!("{size} in {:.0?}", begun.elapsed()));
    }
    let (leader, begun) = (members.leader().await?, Instant::now());
    let load = data.under_load(&leader, 2, members.add()).await?;
    row("a new member votes after", format!("{:.1?}", begun.elapsed()));
    row("puts meanwhile", load);
    for client in members.cluster.clients() {
        data.check(&client, 0, 2).await?;
    }
    memory(members)
}

async fn keys(
    members: &mut Members,
    count: u64,
    objects: Objects,
    requests: (usize, u64),
) -> anyhow::Result<()> {
    let bytes = objects.mean_bytes();
    let data = Data { objects, count };
    row("keys", format!("{count} with {bytes} bytes each"));
    let leader = members.leader().await?;
    let rate = data.fill(&leader, 1, requests).await?;
    row("written", format!("{rate:.0}/s, {} in a request", requests.1));
    memory(members)?;
    row("disk", share(members.disk_bytes()?, count * bytes));
    let (all, log) = members.written()?;
    row(
        "bytes that a member has written",
        format!(
            "{}, of which the log {}: {:.2} times the log's",
            megabytes(all),
            megabytes(log),
            all as f64 / log.max(1) as f64
        ),
    );
    let took = members.restart_follower().await?;
    row("a killed follower answers after", format!("{took:.2?}"));
    let took = members.restart_all().await?;
    row("three killed members take a put after", format!("{took:.2?}"));
    let reads = data.check(&members.leader().await?, 0, 1).await?;
    row("random reads, one client", reads);
    for name in ["the first hash after a start", "a later hash"] {
        let begun = Instant::now();
        members
            .call(&["ctl", "--command-timeout=60s", "endpoint", "hashkv"])
            .await?;
        row(name, format!("{:.2?}", begun.elapsed()));
    }
    Ok(())
}

fn memory(members: &Members) -> anyhow::Result<()> {
    let now = Memory::of(&members.cluster)?.largest();
    let peak = Memory::peak_of(&members.cluster)?.largest();
    row(
        "resident in the largest member",
        format!("{}, at most {}", megabytes(now), megabytes(peak)),
    );
    Ok(())
}

fn share(bytes: u64, of: u64) -> String {
    format!(
        "{}, {:.1} % of the values",
        megabytes(bytes),
        100.0 * bytes as f64 / of as f64
    )
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes / 1_000_000)
}
