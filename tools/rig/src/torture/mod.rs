//! Three members under load are killed with `kill -9`, restarted and cut off by iptables. At the end every
//! acknowledged write must be there, on all of them.
//!
//! With `--failovers N` only leaders are killed, and clients of the surviving members must not notice. The run says how
//! long no write was acknowledged, which calls failed, and how long they took.

mod failovers;

use crate::program::Program;
use anyhow::{Context, ensure};
use quorate_harness::cluster::{Cluster, Cut, Network};
use quorate_harness::faults::{Outage, Role, cut_leader, kill, roll};
use quorate_harness::network::enter_sandbox;
use quorate_harness::verify::{State, agreement, check_record};
use quorate_harness::workload::{Record, Workload};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// How often a node is killed: each in turn, and the leader every other time
    #[arg(long, default_value_t = 30)]
    kills: usize,
    /// How often the leader is killed besides
    #[arg(long, default_value_t = 0)]
    leader_kills: usize,
    /// How often all nodes are restarted, one after the other, as for an upgrade
    #[arg(long, default_value_t = 1)]
    rolls: usize,
    /// How often the leader's network is cut; this needs root, iproute2, iptables and util-linux
    #[arg(long, default_value_t = 10)]
    cuts: usize,
    /// Instead of all this: how often the leader is killed while clients talk only to the surviving members
    #[arg(long, alias = "living", default_value_t = 0)]
    failovers: usize,
    /// Where the first node listens, on loopback; the others at the addresses after it [default: drawn]
    #[arg(long)]
    address: Option<Ipv4Addr>,
    #[command(flatten)]
    program: Program,
    /// Writers on each node
    #[arg(long, default_value_t = 4)]
    writers: usize,
    /// Milliseconds without a leader before a node campaigns
    #[arg(long, default_value_t = 1000)]
    election_timeout: u64,
    /// Commands applied between two snapshots
    #[arg(long, default_value_t = 1000)]
    snapshot_count: u64,
}

impl Options {
    fn cuts(&self) -> usize {
        if self.failovers > 0 { 0 } else { self.cuts }
    }
}

#[tokio::main]
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let program = options.program.find()?;
    if options.cuts() > 0 {
        enter_sandbox()?;
    }
    let cluster = start(&program, options)?;
    match options.failovers {
        0 => torture(cluster, options).await,
        kills => failovers::run(cluster, kills).await,
    }
}

async fn torture(mut cluster: Cluster, options: &Options) -> anyhow::Result<()> {
    cluster.leader().await?;
    let workload = Workload::start(&cluster.clients(), options.writers).await?;
    let kills = kills(&mut cluster, options.kills).await?;
    let leader_kills = leader_kills(&mut cluster, options.leader_kills).await?;
    let kills = [kills, leader_kills].concat();
    let rolls = rolls(&mut cluster, options.rolls, &workload).await?;
    let cuts = cuts(&mut cluster, options.cuts()).await?;
    let record = workload.stop().await;
    cluster.check_running()?;
    let state = agreement(&cluster.clients()).await?;
    report(options, [&kills, &rolls, &cuts], &record, &state);
    check_record(&record, &state)?;
    ensure!(
        record.acknowledged() > 0 && record.reads > 0,
        "the workload did nothing"
    );
    println!("every acknowledged write is there, all nodes agree, no stale read was seen");
    Ok(())
}

fn start(program: &Path, options: &Options) -> anyhow::Result<Cluster> {
    let network = match options.address {
        _ if options.cuts() > 0 => Network::Namespaces,
        Some(first) => Network::LoopbackAt(first),
        None => Network::Loopback,
    };
    let election = options.election_timeout;
    let snapshots = options.snapshot_count;
    let heartbeat = election / 10;
    let flags = format!(
        "--election-timeout {election} --heartbeat-interval {heartbeat} --snapshot-count {snapshots}"
    );
    Cluster::start(program, 3, network, &Vec::from_iter(flags.split(' ')))
}

/// Every node in turn; every other time whichever leads.
async fn kills(cluster: &mut Cluster, count: usize) -> anyhow::Result<Vec<Outage>> {
    let mut outages = Vec::new();
    for turn in 0..count {
        let in_turn = (turn / 2) % cluster.size();
        let node = if turn % 2 == 0 {
            in_turn
        } else {
            cluster.leader().await?
        };
        let pause = Duration::from_millis(100 + 150 * (turn as u64 % 4));
        let outage = kill(cluster, node, pause)
            .await
            .with_context(|| format!("kill {}", turn + 1))?;
        println!("kill {:>3} of {count}: {outage}", turn + 1);
        outages.push(outage);
    }
    Ok(outages)
}

async fn leader_kills(cluster: &mut Cluster, count: usize) -> anyhow::Result<Vec<Outage>> {
    let mut outages = Vec::new();
    for turn in 0..count {
        let node = cluster.leader().await?;
        let outage = kill(cluster, node, Duration::from_millis(100)).await?;
        println!("leader kill {:>3} of {count}: {outage}", turn + 1);
        outages.push(outage);
    }
    Ok(outages)
}

/// Every node in turn, the leader of the moment last.
async fn rolls(cluster: &mut Cluster, count: usize, load: &Workload) -> anyhow::Result<Vec<Outage>> {
    let mut outages = Vec::new();
    for turn in 0..count {
        let leader = cluster.leader().await?;
        for node in cluster.others(leader).into_iter().chain([leader]) {
            let outage = roll(cluster, node, load).await?;
            println!("roll {:>3} of {count}: {outage}", turn + 1);
            outages.push(outage);
        }
    }
    Ok(outages)
}

async fn cuts(cluster: &mut Cluster, count: usize) -> anyhow::Result<Vec<Outage>> {
    let mut outages = Vec::new();
    let kinds = [Cut::Peers, Cut::Link, Cut::FromPeers];
    for (turn, cut) in (0..count).zip(kinds.into_iter().cycle()) {
        let pause = Duration::from_millis(1500);
        let outage = cut_leader(cluster, cut, pause)
            .await
            .with_context(|| format!("cut {}", turn + 1))?;
        println!("cut  {:>3} of {count}: {outage}, {cut:?}", turn + 1);
        outages.push(outage);
    }
    Ok(outages)
}

fn report(options: &Options, outages: [&[Outage]; 3], record: &Record, state: &State) {
    let [kills, rolls, cuts] = outages;
    println!(
        "\nelection timeout {} ms, snapshot every {}",
        options.election_timeout, options.snapshot_count
    );
    println!(
        "{} writes acknowledged, {} requests of unknown outcome, {} linearizable reads, {} violations",
        record.acknowledged(),
        record.unknown,
        record.reads,
        record.violations.len(),
    );
    println!(
        "revision {}, {} keys, hash {:08x} on all nodes",
        state.revision,
        state.all.len(),
        state.hash()
    );
    let restarted = "restarted in good order, longest time without a write";
    print_outages("kill -9 of the leader", kills, Role::Leader);
    print_outages("kill -9 of a follower", kills, Role::Follower);
    print_outages(&format!("the leader {restarted}"), rolls, Role::Leader);
    print_outages(&format!("a follower {restarted}"), rolls, Role::Follower);
    print_outages("the leader's network cut", cuts, Role::Leader);
}

/// Quantiles and a histogram of the times until writes resumed, after the faults of nodes with `role`.
fn print_outages(what: &str, outages: &[Outage], role: Role) {
    let of_role = outages.iter().filter(|outage| outage.role == role);
    let mut millis: Vec<u128> = of_role.map(|outage| outage.until_write.as_millis()).collect();
    millis.sort_unstable();
    let (Some(least), Some(most)) = (millis.first(), millis.last()) else {
        return;
    };
    let median = millis[millis.len() / 2];
    println!(
        "\n{what}: {} times; ms until writes resumed: min {least}, p50 {median}, max {most}",
        millis.len()
    );
    let width = [20, 50, 100, 200, 500, 1000]
        .into_iter()
        .find(|width| (*most - *least) / width < MOST_BUCKETS)
        .unwrap_or(2000);
    for bucket in *least / width..=*most / width {
        let count = millis.iter().filter(|ms| **ms / width == bucket).count();
        println!(
            "  {:>5}..{:<5} {}",
            bucket * width,
            (bucket + 1) * width,
            "#".repeat(count)
        );
    }
}

const MOST_BUCKETS: u128 = 20;
