//! Real processes whose values are in files: more data than memory, damaged files, and members that were away.

use crate::harness::client::{Consistency, watch_request};
use crate::harness::cluster::Cluster;
use crate::harness::noise::Noise;
use crate::harness::{TIMEOUT, eventually};
use crate::support::{TIMING, assert_refused, ctl, on_cluster, write_until_snapshots};
use anyhow::{Context, ensure};
use quorate_etcd_api::etcdserverpb::WatchCreateRequest;
use quorate_etcd_api::etcdserverpb::watch_client::WatchClient;
use std::path::PathBuf;

const KEYS: u64 = 200;
const VALUE_BYTES: usize = 10_000;

/// Runs a test on three members that have twice as much data as memory.
fn with_data(test: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<()>) {
    let flags = format!("{TIMING} --snapshot-count 50 --memory-limit 1000000");
    on_cluster(3, &flags, async |cluster| {
        write(cluster, 1).await?;
        test(cluster).await?;
        cluster.check_running()
    });
}

fn value(key: u64, version: u64) -> String {
    Noise(key << 8 | version).text(VALUE_BYTES)
}

async fn write(cluster: &Cluster, version: u64) -> anyhow::Result<()> {
    let client = cluster.client(0);
    for key in 0..KEYS {
        let (key, value) = (format!("key{key:03}"), value(key, version));
        eventually("a put", || client.put(&key, &value)).await?;
    }
    Ok(())
}

async fn holds(cluster: &Cluster, node: usize, version: u64) -> anyhow::Result<()> {
    let client = cluster.client(node);
    for key in 0..KEYS {
        let name = format!("key{key:03}");
        let found = eventually("a read", || client.get(&name, Consistency::Linearizable)).await?;
        ensure!(found == Some(value(key, version)), "{name} is wrong");
    }
    Ok(())
}

async fn compact(cluster: &Cluster) -> anyhow::Result<()> {
    let client = cluster.client(0);
    let revision = eventually("a put", || client.put("last", "")).await?;
    ctl(cluster, 0, &["compact", &revision.to_string()]).map(drop)
}

/// The segment files of a node.
pub(crate) fn segments(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    let mut files = cluster.files(node);
    files.retain(|file| file.extension().is_some_and(|kind| kind == "segment"));
    files
}

/// Stops the last member once its data is in a snapshot.
async fn stop_after_snapshot(cluster: &mut Cluster) -> anyhow::Result<()> {
    write_until_snapshots(cluster, &cluster.client(0), "", 2, 0).await?;
    cluster.terminate(2)
}

#[test]
fn a_damaged_value_is_fetched_from_another_member() {
    with_data(async |cluster| {
        stop_after_snapshot(cluster).await?;
        for file in segments(cluster, 2) {
            let mut bytes = std::fs::read(&file)?;
            bytes.iter_mut().skip(1000).take(1).for_each(|byte| *byte ^= 1);
            std::fs::write(file, bytes)?;
        }
        cluster.restart(2)?;
        holds(cluster, 2, 1).await?;
        cluster.until_logged(2, ".segment").await
    });
}

#[test]
fn a_member_that_missed_writes_and_a_compaction_catches_up_and_restarts() {
    with_data(async |cluster| {
        stop_after_snapshot(cluster).await?;
        write(cluster, 2).await?;
        compact(cluster).await?;
        write(cluster, 3).await?;
        for _ in 0..2 {
            cluster.restart(2)?;
            holds(cluster, 2, 3).await?;
            cluster.kill(2)?;
        }
        Ok(())
    });
}

#[test]
fn the_disk_is_given_back_without_any_further_write() {
    with_data(async |cluster| {
        let bytes = || -> u64 {
            segments(cluster, 0)
                .iter()
                .filter_map(|file| file.metadata().ok())
                .map(|file| file.len())
                .sum()
        };
        eventually("the values are in files", async || {
            ensure!(bytes() > 1_000_000, "{} bytes are written", bytes());
            Ok(())
        })
        .await?;
        ctl(cluster, 0, &["del", "--prefix", "key"])?;
        compact(cluster).await?;
        eventually("smaller files", async || {
            ensure!(bytes() < 500_000, "{} bytes are left", bytes());
            Ok(())
        })
        .await
    });
}

#[test]
fn a_watcher_gets_history_and_previous_values_from_files() {
    with_data(async |cluster| {
        let create = WatchCreateRequest {
            key: "key000".into(),
            start_revision: 1,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let request = watch_request(create);
        let mut watch = WatchClient::new(cluster.client(1).channel());
        let mut responses = watch.watch(tokio_stream::once(request)).await?.into_inner();
        write(cluster, 2).await?;
        let mut last = None;
        while last.as_ref().is_none_or(|last| *last != value(0, 2)) {
            let response = tokio::time::timeout(TIMEOUT, responses.message()).await??;
            for event in response.context("the stream has ended")?.events {
                ensure!(
                    event.prev_kv.map(|kv| kv.value) == last,
                    "the previous value is wrong"
                );
                ensure!(last.is_some() || event.kv.as_ref().is_some_and(|kv| kv.value == value(0, 1)));
                last = event.kv.map(|kv| kv.value);
            }
        }
        Ok(())
    });
}

#[test]
fn a_deletion_that_does_not_fit_into_memory_is_refused_and_its_parts_are_not() {
    with_data(async |cluster| {
        let client = cluster.client(0);
        for key in (0..400).map(|number| format!("more{number}")) {
            eventually("a put", || client.put(&key, "")).await?;
        }
        assert_refused(
            ctl(cluster, 0, &["del", "", "--from-key"]),
            &["enough memory to delete 600 keys"],
        );
        ensure!(ctl(cluster, 0, &["del", "--prefix", "more"])? == "400\n");
        Ok(())
    });
}
