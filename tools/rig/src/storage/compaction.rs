//! The cost of a compaction for puts.
//!
//! A machine's speed drifts by more than that cost. So the puts take turns with those to a control cluster, which has
//! no history to remove, and rates count relative to its rate. Each cluster is stopped during the other's turn. In a
//! third turn both are, and the disk's own syncs are timed.

use super::load::{Data, Timing};
use super::members::Members;
use crate::row;
use anyhow::ensure;
use quorate_harness::client::{Client, Consistency};
use quorate_harness::cluster::{Cluster, Network};
use quorate_harness::eventually;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

/// Compacts all history. Compares the puts of `rounds` seconds before with those until half as long after its removal.
pub(crate) async fn measure(members: &mut Members, data: &Data, rounds: u32) -> anyhow::Result<()> {
    let leader = members.leader().await?;
    let mut control = Cluster::start(members.cluster.binary(), 3, Network::Loopback, &[])?;
    let control_leader = control.leader().await.map(|node| control.client(node))?;
    let mut turns = Turns {
        data,
        measured: (&members.cluster, &leader),
        control: (&control, &control_leader),
        file: tempfile::tempfile()?,
        syncs: Timing::default(),
    };
    // A new cluster is slower until it has trained its dictionaries, and its log reuses files.
    let mut warm_up = Timing::default();
    while warm_up.count() < WARM_UP_PUTS.min(data.count / 4) {
        warm_up.add(&turns.puts(&control_leader, TURN).await?)?;
    }
    let mut before = Phase::default();
    let mut during = Phase::default();
    for _ in 0..rounds {
        turns.round(&mut before).await?;
    }

    let revision = leader.revision(Consistency::Linearizable).await?;
    let size = leader.status().await?.db_size;
    members.call(&["ctl", "compact", &revision.to_string()]).await?;
    let (mut last, mut seconds) = (size, 0);
    loop {
        turns.round(&mut during).await?;
        let now = leader.status().await?.db_size;
        if now >= last {
            break;
        }
        (last, seconds) = (now, seconds + 1);
    }
    for _ in 0..rounds / 2 {
        turns.round(&mut during).await?;
    }

    let ((old, old_error), (new, new_error)) = (before.ratio(), during.ratio());
    row("puts of four clients", &before.measured);
    row("  those to the control cluster", &before.control);
    row("the same during the compaction", &during.measured);
    row("  those to the control cluster", &during.control);
    row(
        "  rate, corrected by the control",
        format!(
            "{:.2} times, standard error {:.2}",
            new / old,
            new / old * old_error.hypot(new_error)
        ),
    );
    row("  the history is removed after", format!("{seconds} s"));
    row("syncs of the disk alone", &turns.syncs);
    eventually("the history is removed", async || {
        ensure!(leader.status().await?.db_size < size);
        Ok(())
    })
    .await
}

/// The clusters, each with a client of its leader, and a file on the same disk.
struct Turns<'a> {
    data: &'a Data,
    measured: (&'a Cluster, &'a Client),
    control: (&'a Cluster, &'a Client),
    file: File,
    syncs: Timing,
}

impl Turns<'_> {
    async fn round(&mut self, phase: &mut Phase) -> anyhow::Result<()> {
        for_all(self.control.0, Cluster::freeze)?;
        let measured = self.puts(self.measured.1, TURN).await?;
        for_all(self.measured.0, Cluster::freeze)?;
        self.sync_for(TURN / 5)?;
        for_all(self.control.0, Cluster::thaw)?;
        let control = self.puts(self.control.1, TURN / 2).await?;
        for_all(self.measured.0, Cluster::thaw)?;
        phase.ratios.push(measured.rate() / control.rate());
        phase.measured.add(&measured)?;
        phase.control.add(&control)
    }

    async fn puts(&self, client: &Client, length: Duration) -> anyhow::Result<Timing> {
        self.data
            .under_load(client, 2, async {
                tokio::time::sleep(length).await;
                Ok(())
            })
            .await
    }

    fn sync_for(&mut self, length: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + length;
        while Instant::now() < end {
            let begun = Instant::now();
            self.file.write_all_at(&[1; 16 << 10], 0)?;
            self.file.sync_data()?;
            self.syncs.record(begun.elapsed())?;
        }
        Ok(())
    }
}

/// The rounds before a compaction, or those during it.
#[derive(Default)]
struct Phase {
    measured: Timing,
    control: Timing,
    /// The ratio of the two rates in each round.
    ratios: Vec<f64>,
}

impl Phase {
    /// The ratio of the two rates, and its relative standard error.
    fn ratio(&self) -> (f64, f64) {
        let (ratio, count) = (
            self.measured.rate() / self.control.rate(),
            self.ratios.len() as f64,
        );
        let squares: f64 = self.ratios.iter().map(|one| (one / ratio - 1.0).powi(2)).sum();
        (ratio, (squares / (count - 1.0) / count).sqrt())
    }
}

fn for_all(cluster: &Cluster, signal: fn(&Cluster, usize) -> anyhow::Result<()>) -> anyhow::Result<()> {
    for node in 0..cluster.size() {
        signal(cluster, node)?;
    }
    Ok(())
}

const TURN: Duration = Duration::from_secs(1);
/// Enough pods for a dozen files of the log.
const WARM_UP_PUTS: u64 = 50_000;
