//! Real processes on disks that run full: none ends, and all go on by themselves when there is room.
//!
//! The disks are small file systems in memory, which only root can mount: each test runs itself again in a mount
//! namespace of its own, which takes them away when it ends.

use crate::bad_bits::start_as_told;
use crate::harness::client::Consistency;
use crate::harness::cluster::Cluster;
use crate::harness::noise::Noise;
use crate::harness::{block_on, eventually, run};
use crate::support::{
    TIMING, assert_says, endpoints, http, patient_command, skip, started, until, write_until_snapshots,
};
use anyhow::{Context, ensure};
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// Runs `test` where it may mount file systems.
fn where_disks_can_be_mounted(test: impl Future<Output = anyhow::Result<()>>) {
    if std::env::var_os(INSIDE).is_some() {
        return block_on(test);
    }
    // Two child processes could derive the same loopback addresses from their process IDs.
    static CHILD: Mutex<()> = Mutex::new(());
    let _only_child = CHILD.lock().unwrap_or_else(PoisonError::into_inner);
    let may = Command::new("unshare").args(["--mount", "true"]).output();
    if !may.is_ok_and(|output| output.status.success()) {
        return skip("a small disk can only be mounted by root, with unshare of util-linux");
    }
    // The test runner names each thread after its test.
    let test = std::thread::current().name().unwrap().to_owned();
    // The test cannot remove the directories on which it has mounted disks.
    let scratch = tempfile::tempdir().unwrap();
    let inside = Command::new("unshare")
        .arg("--mount")
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", &test, "--nocapture"])
        .env(INSIDE, "1")
        .env("TMPDIR", scratch.path())
        .status();
    assert!(inside.unwrap().success(), "see above");
}

const INSIDE: &str = "QUORATE_TEST_MAY_MOUNT";

/// Moves the data of a stopped node to a disk of its own, which is of this kind and has so many MiB.
fn put_on_disk(cluster: &Cluster, node: usize, kind: &str, megabytes: u32) -> anyhow::Result<()> {
    let (dir, aside) = (
        cluster.data_dir(node),
        cluster.data_dir(node).with_extension("aside"),
    );
    std::fs::rename(&dir, &aside)?;
    std::fs::create_dir(&dir)?;
    let size = format!("size={megabytes}m,mode=700");
    run(Command::new("mount")
        .args(["-t", kind, "-o", &size, "quorate-test"])
        .arg(&dir))?;
    run(Command::new("cp").arg("-a").arg(aside.join(".")).arg(&dir))?;
    Ok(())
}

/// A cluster with the default flags for snapshots, of which these nodes have disks of so many MiB.
async fn cluster_on_small_disks(size: u8, nodes: &[usize], megabytes: u32) -> anyhow::Result<Cluster> {
    let mut cluster = started(size, TIMING).await?;
    for node in nodes {
        cluster.kill(*node)?;
        put_on_disk(&cluster, *node, "tmpfs", megabytes)?;
        cluster.restart(*node)?;
    }
    cluster.leader().await?;
    Ok(cluster)
}

/// Puts keys until one is refused for want of space, and returns the number of acknowledged ones.
async fn fill(cluster: &Cluster, prefix: &str) -> anyhow::Result<usize> {
    let (client, value) = (cluster.client(cluster.size() / 2), Noise(0).text(100_000));
    for count in 0..10_000 {
        let key = format!("{prefix}{count:05}");
        let put = eventually("a put that is answered", || async {
            match client.put(&key, &value).await {
                Err(error) if !format!("{error:#}").contains(NO_SPACE) => Err(error),
                answered => Ok(answered.is_ok()),
            }
        });
        if !put.await? {
            return Ok(count);
        }
    }
    anyhow::bail!("no disk runs full")
}

const NO_SPACE: &str = "mvcc: database space exceeded";

/// Checks that acknowledged keys are there on every node: the first, the last and one between.
async fn holds(cluster: &Cluster, prefix: &str, count: usize) -> anyhow::Result<()> {
    for node in 0..3 {
        let client = cluster.client(node);
        for key in [0, count / 2, count - 1] {
            let key = format!("{prefix}{key:05}");
            let value = eventually("a read", || client.get(&key, Consistency::Linearizable)).await?;
            ensure!(
                value.is_some_and(|value| value.len() == 100_000),
                "{key} at node {node}"
            );
        }
    }
    Ok(())
}

/// Deletes keys and compacts, as a person does whose disk is full.
fn empty(cluster: &Cluster) -> anyhow::Result<()> {
    let endpoints = endpoints(cluster, 0..cluster.size());
    let ctl = |words: &[&str]| run(patient_command("ctl").args(words).arg(&endpoints));
    ctl(&["del", "", "--from-key"])?;
    let status: serde_json::Value = serde_json::from_str(&ctl(&["get", "none", "-w", "json"])?)?;
    let revision = status["header"]["revision"].as_u64().context("no revision")?;
    ctl(&["compact", &revision.to_string()]).map(drop)
}

async fn resumes(cluster: &mut Cluster) -> anyhow::Result<()> {
    for node in 0..cluster.size() {
        let client = cluster.client(node);
        eventually("writes that are taken again", || client.put("again", "1")).await?;
    }
    cluster.check_running()
}

#[test]
fn full_disks_of_all_nodes_end_none_and_writes_resume_when_keys_are_deleted() {
    where_disks_can_be_mounted(async {
        let mut cluster = cluster_on_small_disks(3, &[0, 1, 2], 200).await?;
        for round in ["a", "b"] {
            let count = fill(&cluster, round).await?;
            ensure!(count > 100, "{count} keys of 100 kB found room");
            cluster.check_running()?;
            holds(&cluster, round, count).await?;
            // A start needs no room either.
            for node in 0..3 {
                cluster.kill(node)?;
            }
            for node in 0..3 {
                cluster.restart(node)?;
            }
            cluster.leader().await?;
            holds(&cluster, round, count).await?;
            empty(&cluster)?;
            resumes(&mut cluster).await?;
            // Writes resume before the deleted values have left the disks, and the next round needs that space.
            until_segments_are_reclaimed(&cluster).await?;
        }
        Ok(())
    });
}

async fn until_segments_are_reclaimed(cluster: &Cluster) -> anyhow::Result<()> {
    eventually("the deleted values are reclaimed", async || {
        for node in 0..cluster.size() {
            let mut bytes = 0;
            for file in std::fs::read_dir(cluster.data_dir(node).join("segments"))? {
                bytes += file?.metadata()?.len();
            }
            ensure!(bytes < 1 << 20, "node {node} has {bytes} bytes of segments");
        }
        Ok(())
    })
    .await
}

/// The health verdict of a node, as the dashboard gets it.
pub(crate) fn health(cluster: &Cluster, node: usize) -> anyhow::Result<serde_json::Value> {
    let head = "POST /dashboard/api/status HTTP/1.0\r\nContent-Type: application/json\r\nHost: localhost\r\n";
    let (_, response) = http(cluster.endpoint(node), head, "{}")?;
    let (_, body) = response.split_once("\r\n\r\n").context("no body")?;
    let mut status: serde_json::Value = serde_json::from_str(body).with_context(|| response.clone())?;
    Ok(status["health"].take())
}

/// Waits until the findings of a node have exactly these causes.
async fn until_findings(cluster: &Cluster, node: usize, expected: &[&str]) -> anyhow::Result<()> {
    eventually("the expected findings", async || {
        let health = health(cluster, node)?;
        let findings = health["findings"].as_array().context("no findings")?;
        let causes = Vec::from_iter(findings.iter().filter_map(|finding| finding["cause"].as_str()));
        ensure!(causes == expected, "{health}");
        Ok(())
    })
    .await
}

async fn until_refused(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    let client = cluster.client(node);
    eventually("writes that are refused", async || {
        let refused = client.put("during", "1").await.err().context("it was taken")?;
        ensure!(format!("{refused:#}").contains(NO_SPACE), "{refused:#}");
        Ok(())
    })
    .await
}

#[test]
fn writes_stop_only_while_no_quorum_has_disk_space() {
    where_disks_can_be_mounted(async {
        let mut cluster = cluster_on_small_disks(3, &[0, 1, 2], 200).await?;
        let first = cluster.leader().await?;
        let second = (first + 1) % 3;
        let healthy = (first + 2) % 3;
        let [first_file, second_file] =
            [first, second].map(|node| cluster.data_dir(node).join("wal").join("not-of-the-log"));
        let client = cluster.client(healthy);

        fill_up(&first_file)?;
        until_findings(&cluster, healthy, &["disk_full"]).await?;
        until("the full member hands over", async || {
            let status = cluster.client(first).status().await?;
            Ok(status.leader != status.header.context("no header")?.member_id)
        })
        .await?;
        client.put_until_answered("before", "1").await?;

        fill_up(&second_file)?;
        until_refused(&cluster, healthy).await?;
        until("endpoint health explains the alarm", async || {
            let output = patient_command("ctl endpoint health")
                .arg(endpoints(&cluster, [healthy]))
                .output()?;
            let text = String::from_utf8_lossy(&output.stderr);
            Ok(text.contains("NOSPACE") && text.contains("has a full disk"))
        })
        .await?;
        eventually("a read", || client.get("before", Consistency::Linearizable))
            .await?
            .context("the key is lost")?;
        std::fs::remove_file(second_file)?;
        resumes(&mut cluster).await?;

        cluster.kill(second)?;
        until_refused(&cluster, healthy).await?;
        cluster.kill(first)?;
        cluster.restart(first)?;
        cluster.restart(second)?;
        resumes(&mut cluster).await?;

        std::fs::remove_file(first_file)?;
        until_findings(&cluster, healthy, &[]).await
    });
}

#[test]
fn refused_writes_leave_the_reserve_for_deletions() {
    where_disks_can_be_mounted(async {
        let cluster = cluster_on_small_disks(1, &[0], 200).await?;
        let client = cluster.client(0);
        client.put_until_answered("key", "1").await?;
        fill_up(&cluster.data_dir(0).join("other"))?;
        until_findings(&cluster, 0, &["alarm", "disk_full"]).await?;

        // Together these are larger than a log file.
        let value = Noise(0).text(500_000);
        for _ in 0..150 {
            let refused = client
                .put("large", &value)
                .await
                .err()
                .context("it was accepted")?;
            ensure!(format!("{refused:#}").contains(NO_SPACE), "{refused:#}");
        }
        empty(&cluster)
    });
}

#[test]
fn disk_filled_by_another_program_is_reported_early_without_blaming_the_keys() {
    where_disks_can_be_mounted(async {
        let cluster = cluster_on_small_disks(1, &[0], 400).await?;
        cluster.client(0).put_until_answered("key", "1").await?;
        until_findings(&cluster, 0, &[]).await?;

        let file = cluster.data_dir(0).join("other");
        run(Command::new("fallocate").args(["--length", "290M"]).arg(&file))?;
        until_findings(&cluster, 0, &["disk_low"]).await?;
        let health = health(&cluster, 0)?;
        assert_eq!(health["members"][0]["disk"]["totalBytes"], 400 << 20);
        assert_says(&health, &["member data uses only", "Delete unrelated files"]);
        cluster.client(0).put_until_answered("key", "2").await?;

        std::fs::remove_file(file)?;
        until_findings(&cluster, 0, &[]).await
    });
}

#[test]
fn a_member_alone_gives_up_its_log_and_its_dead_bytes_whoever_has_filled_the_disk() {
    where_disks_can_be_mounted(async {
        let mut cluster = cluster_on_small_disks(1, &[0], 270).await?;
        let count = fill(&cluster, "a").await?;
        // More than half of what the two files of the log leave.
        ensure!(count > 500, "{count} keys of 100 kB found room");
        fill_up(&cluster.data_dir(0).join("not-of-the-member"))?;
        empty(&cluster)?;
        resumes(&mut cluster).await?;
        eventually("the segments go", async || {
            let files = cluster.data_dir(0).join("segments").read_dir()?.flatten();
            let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
            ensure!(bytes < 10 << 20, "{bytes} bytes");
            Ok(())
        })
        .await
    });
}

/// A ramfs reports a size of zero.
#[test]
fn a_mount_point_without_a_size_takes_writes_and_its_printed_repairs() {
    where_disks_can_be_mounted(async {
        let mut cluster = cluster_on_small_disks(1, &[], 0).await?;
        cluster.client(0).put_until_answered("a", "1").await?;
        cluster.terminate(0)?;
        put_on_disk(&cluster, 0, "ramfs", 0)?;
        for _ in 0..2 {
            std::fs::write(cluster.data_dir(0).join("PROGRESS"), "")?;
            ensure!(start_as_told(&mut cluster).await?);
            let found = cluster.client(0).get("a", Consistency::Linearizable).await?;
            ensure!(found.is_some());
            until_disk_space_is_sufficient(&cluster).await?;
            cluster.client(0).put_until_answered("b", "1").await?;
            cluster.terminate(0)?;
        }
        Ok(())
    });
}

/// Waits until the only member of a cluster has measured its disk and reports no shortage.
async fn until_disk_space_is_sufficient(cluster: &Cluster) -> anyhow::Result<()> {
    eventually("a health report with sufficient disk space", async || {
        let health = health(cluster, 0)?;
        // A member measures its disk before its first report, and raises a disk alarm only after a finding.
        let has_report = health["members"][0]["uptime"].is_number();
        ensure!(has_report, "{health}");

        for finding in health["findings"].as_array().context("no findings")? {
            let is_shortage = matches!(
                finding["cause"].as_str(),
                Some("alarm" | "disk_full" | "disk_low")
            );
            ensure!(!is_shortage, "{health}");
        }
        Ok(())
    })
    .await
}

/// Writes a file until the disk has no room.
fn fill_up(path: &Path) -> anyhow::Result<()> {
    let mut file = File::create(path)?;
    for size in [1 << 20, 4096, 1] {
        while file.write_all(&vec![1; size]).is_ok() {}
    }
    Ok(())
}

/// Starts a member, and lowers its limit so that it has no free descriptor.
///
/// The limit applies to descriptor numbers, so closing a spare descriptor above it would free nothing. A process that
/// really runs out has no such descriptor. A member whose startup has left a gap below its spares is therefore replaced.
async fn started_without_free_descriptor(flags: &str) -> anyhow::Result<Cluster> {
    for _ in 0..100 {
        let mut cluster = started(1, flags).await?;
        let process = cluster.process_id(0)?;
        let descriptor = |number: u32| Path::new(&format!("/proc/{process}/fd")).join(number.to_string());
        let lowest_free = (0..)
            .find(|number| !descriptor(*number).is_symlink())
            .context("all descriptors are in use")?;

        // The spares refer to the data directory.
        if (lowest_free..1024).any(|number| descriptor(number).is_dir()) {
            cluster.terminate(0)?;
            continue;
        }
        run(Command::new("prlimit").args([format!("--pid={process}"), format!("--nofile={lowest_free}")]))?;
        return Ok(cluster);
    }
    anyhow::bail!("every start left a gap below the spare descriptors")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_free_descriptor_goes_on_saving_snapshots() -> anyhow::Result<()> {
    let flags = format!("{TIMING} --snapshot-count 10");
    let mut cluster = started_without_free_descriptor(&flags).await?;
    let client = cluster.client(0);
    let value = Noise(0).text(5000);
    for number in 0..300 {
        client.put_until_answered(&format!("key{number}"), &value).await?;
    }
    write_until_snapshots(&cluster, &client, &value, 0, 11).await?;
    ensure!(client.everything(0).await?.len() == 301);
    cluster.terminate(0)
}
