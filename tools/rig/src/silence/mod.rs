//! How three members with default flags judge the silence of their leader: soon if it has failed, and not at all if
//! it is only late.

mod strain;

use std::time::Duration;

use quorate_harness::cluster::{Cluster, Cut, Network};
use quorate_harness::faults::{cut_leader, freeze_leader};
use quorate_harness::network::enter_sandbox;
use quorate_harness::verify::{agreement, check_record};
use quorate_harness::workload::Workload;
use tokio::time::sleep;

use crate::program::Program;
use crate::row;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// How often the leader is frozen with SIGSTOP
    #[arg(long, default_value_t = 10)]
    freezes: usize,
    /// How often the leader's network is cut; this needs root, iproute2, iptables and util-linux
    #[arg(long, default_value_t = 10)]
    cuts: usize,
    /// Make the third member a witness
    #[arg(long)]
    witness: bool,
    /// Instead of failures: count the elections under this strain
    #[arg(long, conflicts_with_all = ["freezes", "cuts", "witness"])]
    strain: Option<strain::Strain>,
    /// How long the strain lasts
    #[arg(long, default_value_t = 120, requires = "strain")]
    seconds: u64,
    /// Writers on each member that keeps data
    #[arg(long, default_value_t = 1)]
    writers: usize,
    #[command(flatten)]
    program: Program,
}

#[tokio::main]
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let program = options.program.find()?;
    let network = match options.strain {
        None if options.cuts > 0 => {
            enter_sandbox()?;
            Network::Namespaces
        }
        None | Some(_) => Network::Loopback,
    };
    let (flags, full): (&[&str], _) = match options.witness {
        true => (&["--initial-witnesses", "n3"], 2),
        false => (&[], 3),
    };
    let mut cluster = Cluster::start(&program, 3, network, flags)?;
    cluster.leader().await?;
    match options.strain {
        Some(strain) => strain::run(cluster, strain, options).await,
        None => fail_leaders(cluster, full, options).await,
    }
}

/// Freezes and cuts off the leader while clients write to the first `full` members.
async fn fail_leaders(mut cluster: Cluster, full: usize, options: &Options) -> anyhow::Result<()> {
    let clients = &cluster.clients()[..full];
    let workload = Workload::start(clients, options.writers).await?;
    let (mut freezes, mut cuts) = (Vec::new(), Vec::new());
    for _ in 0..options.freezes {
        sleep(QUIET).await;
        freezes.push(freeze_leader(&mut cluster, LASTS).await?.until_write);
    }
    for _ in 0..options.cuts {
        sleep(QUIET).await;
        cuts.push(cut_leader(&mut cluster, Cut::Link, LASTS).await?.until_write);
    }
    let record = workload.stop().await;
    report("no write after a freeze", freezes);
    report("no write after a cut", cuts);
    check_record(&record, &agreement(clients).await?)
}

fn report(what: &str, mut outages: Vec<Duration>) {
    let all = format!("{outages:.0?}");
    outages.sort_unstable();
    if let Some(median) = outages.get(outages.len() / 2) {
        row(what, format_args!("median {median:.0?} of {all}"));
    }
}

/// The time in which the members find that their network is quiet.
const QUIET: Duration = Duration::from_millis(3_500);
/// The time for which a failure goes on once writes have resumed. Members would take a shorter one for a pause.
const LASTS: Duration = Duration::from_secs(1);
