//! Slow links and hanging disks between members, and records that no other member has.

use crate::harness::client::{Consistency, put_op, put_request};
use crate::harness::cluster::Cluster;
use crate::harness::noise::Noise;
use crate::harness::process::Process;
use crate::harness::{TIMEOUT, block_on, eventually};
use crate::storage::segments;
use crate::support::{
    TIMING, assert_refused, ctl, on_cluster, position, skip, snapshots_saved, started, until,
    write_until_snapshots,
};
use anyhow::{Context, ensure};
use quorate_etcd_api::etcdserverpb::Compare;
use quorate_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

/// A link of 10 Mbit/s that all connections share. It holds the time from which it is free.
#[derive(Clone)]
struct SlowLink(Arc<Mutex<Instant>>);

impl SlowLink {
    /// Carries what a dialer and a member send to each other, until one of them ends.
    async fn relay(self, mut dialer: TcpStream, mut member: TcpStream) -> std::io::Result<()> {
        let (from_dialer, to_dialer) = dialer.split();
        let (from_member, to_member) = member.split();
        tokio::select! {
            ended = self.carry(from_dialer, to_member) => ended,
            ended = self.carry(from_member, to_dialer) => ended,
        }
    }

    async fn carry(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> std::io::Result<()> {
        let mut packet = vec![0; 16 << 10];
        loop {
            let bytes = from.read(&mut packet).await?;
            if bytes == 0 {
                return Ok(());
            }
            let passed = {
                let mut free = self.0.lock().unwrap();
                *free = Instant::now().max(*free) + Duration::from_nanos(800 * bytes as u64);
                *free
            };
            sleep_until(passed).await;
            to.write_all(&packet[..bytes]).await?;
        }
    }
}

/// Puts a large value at a follower and at the leader. Fails if there was an election meanwhile.
async fn put_large_values(cluster: &mut Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    let follower = cluster.others(leader)[0];
    cluster.caught_up(follower).await?;
    let term = cluster.client(leader).status().await?.raft_term;
    for node in [follower, leader] {
        cluster
            .client(node)
            .put("large", &Noise(7).text(1_400_000))
            .await?;
    }
    ensure!(
        cluster.client(leader).status().await?.raft_term == term,
        "there was an election"
    );
    Ok(())
}

#[test]
fn values_that_take_longer_than_an_election_timeout_cause_no_election() {
    on_cluster(3, "", async |cluster| {
        let link = SlowLink(Arc::new(Mutex::new(Instant::now())));
        cluster
            .interpose(move |dialer, member| link.clone().relay(dialer, member))
            .await?;
        // Heartbeats that wait behind a value cause an election each time, and a busy machine only at times.
        for _ in 0..2 {
            if put_large_values(cluster).await.is_ok() {
                return Ok(());
            }
        }
        put_large_values(cluster).await
    });
}

/// Lets the syncs of a member hang until the result is dropped. `None` where that is not permitted.
async fn hang_disk(cluster: &Cluster, node: usize) -> anyhow::Result<Option<Process>> {
    let (process, log) = (
        cluster.process_id(node)?,
        cluster.data_dir(node).with_extension("strace"),
    );
    let line =
        format!("strace -f -p {process} -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter=600s");
    let mut tracer = Process::spawn_line(&line, &log)?;
    let begun = Instant::now();
    while !tracer.last_words().contains("attached") {
        if tracer.ended()?.is_some() {
            skip(&format!("strace cannot attach: {}", tracer.last_words()));
            return Ok(None);
        }
        ensure!(begun.elapsed() < TIMEOUT, "strace does not attach");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(Some(tracer))
}

#[test]
fn a_member_whose_disk_hangs_renews_leases_writes_and_reads() {
    on_cluster(3, TIMING, async |cluster| {
        let leader = cluster.leader().await?;
        let granted = eventually("a lease", async || {
            ctl(cluster, leader, &["lease", "grant", "600"])
        })
        .await?;
        let lease = granted.split(' ').nth(1).context("no lease")?;
        // The leader hands over, and can then store not even the new term.
        for is_leader in [false, true] {
            let leader = cluster.leader().await?;
            let node = if is_leader {
                leader
            } else {
                cluster.others(leader)[0]
            };
            cluster.caught_up(node).await?;
            let Some(_hanging) = hang_disk(cluster, node).await? else {
                return Ok(());
            };
            let client = cluster.client(node);
            for round in 0..3 {
                let value = format!("{node} {round}");
                eventually("a put", || client.put("key", &value)).await?;
                let read = eventually("a read", || client.get("key", Consistency::Linearizable)).await?;
                ensure!(read == Some(value));
                let renew = async || ctl(cluster, node, &["lease", "keep-alive", "--once", lease]);
                ensure!(eventually("a renewal", renew).await?.contains("TTL(600)"));
            }
            if is_leader {
                cluster.until_logged(node, "stalled disk").await?;
                eventually("a put under the next leader", || client.put("key", "last")).await?;
            }
        }
        cluster.check_running()
    });
}

/// The value of the key `marked`. It cannot be compressed, so it is found in a file as it is.
fn marked() -> Vec<u8> {
    let mut noise = Noise(3);
    (0..500).flat_map(|_| noise.number().to_le_bytes()).collect()
}

/// Starts members that make a snapshot every few commands, and have the key `marked` in a segment.
async fn with_marked_value(size: u8) -> anyhow::Result<Cluster> {
    let mut cluster = started(size, &format!("{TIMING} --snapshot-count 20")).await?;
    let leader = cluster.leader().await?;
    let put = put_request("marked", marked());
    let kv = KvClient::new(cluster.client(leader).channel());
    eventually("a put", async || Ok(kv.clone().put(put.clone()).await?)).await?;
    let client = cluster.client(leader);
    // A file is rewritten only if that frees enough.
    let garbage = Noise(9).text(1_000_000);
    for _ in 0..3 {
        eventually("a put", || client.put("garbage", &garbage)).await?;
    }
    for node in 0..cluster.size() {
        write_until_snapshots(&cluster, &client, &Noise(5).text(1000), node, 0).await?;
    }
    Ok(cluster)
}

/// Stops a member, and overwrites a few bytes of the value of `marked` in its files.
fn stop_and_damage(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    cluster.terminate(node)?;
    let (middle, mut found) = (&marked()[2000..2016], false);
    for file in segments(cluster, node) {
        let mut bytes = std::fs::read(&file)?;
        while let Some(at) = position(&bytes, middle) {
            bytes[at..at + middle.len()].fill(0);
            found = true;
        }
        std::fs::write(file, bytes)?;
    }
    ensure!(found, "the value is in no segment");
    Ok(())
}

#[test]
fn a_follower_that_needs_a_record_which_the_others_have_compacted_gets_a_snapshot() {
    block_on(async {
        let mut cluster = with_marked_value(3).await?;
        stop_and_damage(&mut cluster, 2)?;
        let client = cluster.client(0);
        // The command compares the damaged value.
        eventually("a transaction", || {
            client.put_both_if_greater("marked", "copy", "\u{10ffff}")
        })
        .await?;
        eventually("a put", || client.put("garbage", "")).await?;
        let revision = eventually("a put", || client.put("marked", "new")).await?;
        ctl(&cluster, 0, &["compact", "--physical", &revision.to_string()])?;
        (0..2).try_for_each(|node| ctl(&cluster, node, &["defrag"]).map(drop))?;
        let middle = &marked()[2000..2016];
        let has_it = |file| std::fs::read(file).is_ok_and(|bytes| position(&bytes, middle).is_some());
        until("the others have forgotten the value", async || {
            Ok(!(0..2).flat_map(|node| segments(&cluster, node)).any(has_it))
        })
        .await?;

        cluster.restart(2)?;
        cluster
            .until_logged(2, "repaired corrupt record with a snapshot")
            .await?;
        for restarts in [true, false] {
            let client = cluster.client(2);
            eventually("a put", || client.put("after", "it")).await?;
            let read = eventually("a read", || client.get("marked", Consistency::Linearizable)).await?;
            ensure!(read.as_deref() == Some("new"));
            crate::harness::verify::agreement(&cluster.clients()).await?;
            if restarts {
                cluster.kill(2)?;
                cluster.restart(2)?;
            }
        }
        cluster.check_running()
    });
}

#[test]
fn a_record_that_no_member_has_is_named_and_a_new_member_gets_the_rest() {
    block_on(async {
        let mut cluster = with_marked_value(1).await?;
        stop_and_damage(&mut cluster, 0)?;
        cluster.restart_with(0, &["--snapshot-catchup-entries", "1"])?;
        let client = cluster.client(0);
        let saved = snapshots_saved(&cluster, 0)?;
        // With two more, the log is compacted.
        write_until_snapshots(&cluster, &client, &Noise(6).text(1000), 0, saved + 1).await?;
        let new = cluster.add_node()?;
        let url = format!("--peer-urls={}", cluster.peer_url(new));
        ctl(&cluster, 0, &["member", "add", cluster.name(new), &url])?;
        cluster.restart(new)?;
        let client = cluster.client(new);
        eventually("a put", || client.put("after", "it")).await?;
        for node in [0, new] {
            cluster.until_logged(node, "key=marked").await?;
        }
        // Once committed, a write that needs the value would stop every member.
        let refusal = ctl(&cluster, 0, &["put", "marked", "--ignore-value"]);
        assert_refused(refusal, &["is corrupt"]);
        // This key fails the comparison now, but might not when it is applied.
        eventually("a put", || client.put("m", "")).await?;
        let compare = Compare {
            key: "m".into(),
            range_end: "n".into(),
            result: CompareResult::Greater.into(),
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value("a".into())),
        };
        let refusal = client.txn(compare, vec![put_op("other", "")]).await;
        assert_refused(refusal, &["is corrupt"]);
        eventually("the advice is followed", || client.put("marked", "new")).await?;
        ensure!(client.get("marked", Consistency::Linearizable).await?.as_deref() == Some("new"));
        cluster.check_running()
    });
}
