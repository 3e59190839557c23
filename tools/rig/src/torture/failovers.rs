//! Leaders killed one after the other, and what clients of the surviving members had to put up with.

use anyhow::ensure;
use quorate_harness::cluster::Cluster;
use quorate_harness::living::{CallRecord, LONG, SurvivorClients};
use std::time::Duration;

/// Kills the leader so many times.
///
/// # Errors
///
/// If a call at a surviving member failed, or the cluster did not recover.
pub(crate) async fn run(mut cluster: Cluster, kills: usize) -> anyhow::Result<()> {
    cluster.leader().await?;
    let clients = SurvivorClients::start(&cluster);
    let mut outages = Vec::new();
    for kill in 1..=kills {
        let outage = clients.kill_leader(&mut cluster, PAUSE).await?;
        println!("kill {kill:>3} of {kills}: no write for {outage:.0?}");
        outages.push(outage);
    }
    let endured = clients.stop().await;
    outages.sort_unstable();
    report(&outages, &endured);
    ensure!(
        endured.failures.is_empty(),
        "{} calls at surviving members failed",
        endured.failures.len()
    );
    Ok(())
}

fn report(outages: &[Duration], endured: &CallRecord) {
    let millis = |micros: u64| Duration::from_micros(micros).as_secs_f64() * 1e3;
    println!("\ncalls at surviving members, in ms:");
    println!(
        "{:>22} {:>9} {:>8} {:>8} {:>8} {:>8}",
        "", "calls", "p50", "p99", "p99.9", "slowest"
    );
    for (what, calls) in &endured.calls {
        let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|quantile| millis(calls.value_at_quantile(quantile)));
        let (count, slowest) = (calls.len(), millis(calls.max()));
        println!("{what:>22} {count:>9} {p50:>8.1} {p99:>8.1} {p999:>8.1} {slowest:>8.1}");
    }
    let notes = endured.long.iter().chain(&endured.failures);
    notes.take(MOST_NOTES).for_each(|note| println!("{note}"));
    let slowest = endured.calls.values().map(|calls| calls.max()).max().unwrap_or(0);
    let total: u64 = endured.calls.values().map(|calls| calls.len()).sum();
    println!(
        "\nkills of the leader {}, write outage median {:.0?} longest {:.0?}, calls {total}, failed {}, over {LONG:?} {}, \
         slowest {:.0} ms",
        outages.len(),
        outages.get(outages.len() / 2).copied().unwrap_or_default(),
        outages.last().copied().unwrap_or_default(),
        endured.failures.len(),
        endured.long.len(),
        millis(slowest),
    );
}

/// From a kill until the node is started again.
const PAUSE: Duration = Duration::from_millis(500);
/// How many failed and long calls are told one by one.
const MOST_NOTES: usize = 100;
