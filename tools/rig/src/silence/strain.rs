//! Conditions under which all members work, but late. Each sets in without warning, after a quiet time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use quorate_harness::cluster::Cluster;
use quorate_harness::verify::{agreement, check_record};
use quorate_harness::workload::Workload;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Options, QUIET};
use crate::row;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Strain {
    /// Only the writers; give many
    Load,
    /// Each member runs for 10 ms in every 100 ms
    Throttling,
    /// All that members send to each other is up to 100 ms late
    Jitter,
}

/// Counts the terms that begin under `strain`.
pub(super) async fn run(mut cluster: Cluster, strain: Strain, options: &Options) -> anyhow::Result<()> {
    let jitter = Jitter::default();
    if strain == Strain::Jitter {
        let jitter = jitter.clone();
        cluster
            .interpose(move |near, far| jitter.clone().relay(near, far))
            .await?;
    }
    let first = term(&mut cluster).await?;
    sleep(QUIET).await;
    jitter.most_millis.store(100, Ordering::Relaxed);
    let workload = Workload::start(&cluster.clients(), options.writers).await?;
    let end = Instant::now() + Duration::from_secs(options.seconds);
    while strain == Strain::Throttling && Instant::now() < end {
        // One after the other, as on machines whose periods have nothing to do with each other.
        for node in 0..cluster.size() {
            cluster.thaw(node)?;
            sleep(Duration::from_millis(10)).await;
            cluster.freeze(node)?;
            sleep(Duration::from_millis(23)).await;
        }
    }
    sleep_until(end).await;
    (0..cluster.size()).try_for_each(|node| cluster.thaw(node))?;
    let record = workload.stop().await;
    row("acknowledged writes", record.acknowledged());
    row("elections", term(&mut cluster).await? - first);
    check_record(&record, &agreement(&cluster.clients()).await?)
}

async fn term(cluster: &mut Cluster) -> anyhow::Result<u64> {
    let leader = cluster.leader().await?;
    Ok(cluster.client(leader).status().await?.raft_term)
}

/// Relays between the members that delay what they carry, and keep its order.
#[derive(Clone, Default)]
struct Jitter {
    most_millis: Arc<AtomicU64>,
}

impl Jitter {
    async fn relay(self, near: TcpStream, far: TcpStream) {
        let near = near.into_split();
        let far = far.into_split();
        tokio::join!(self.clone().carry(near.0, far.1), self.carry(far.0, near.1));
    }

    async fn carry(self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let (sender, mut late) = mpsc::channel::<(Instant, BytesMut)>(1_024);
        tokio::spawn(async move {
            while let Some((due, bytes)) = late.recv().await {
                sleep_until(due).await;
                if to.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        });
        loop {
            let mut bytes = BytesMut::with_capacity(16 << 10);
            let Ok(1..) = from.read_buf(&mut bytes).await else {
                return;
            };
            let delay = Duration::from_millis(fastrand::u64(..=self.most_millis.load(Ordering::Relaxed)));
            if sender.send((Instant::now() + delay, bytes)).await.is_err() {
                return;
            }
        }
    }
}
