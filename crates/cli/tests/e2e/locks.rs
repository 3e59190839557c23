//! `quorate ctl lock` and `quorate ctl elect` act only while their key is at the head of the queue.

use crate::harness::cluster::Cluster;
use crate::harness::eventually;
use crate::harness::process::Process;
use crate::support::{Site, assert_says, ctl, endpoints, on_cluster, until};
use anyhow::{Context, ensure};
use rustix::process::Signal;
use std::fs;
use std::path::Path;

/// Starts `ctl lock` with a shell script, which runs in the site's directory.
fn lock(cluster: &Cluster, site: &Site, ttl: u32, script: &str) -> anyhow::Result<Process> {
    fs::write(site.path("script"), format!("cd {}\n{script}", site.file("")))?;
    let endpoint = endpoints(cluster, [0]);
    site.spawn(&format!(
        "ctl {endpoint} lock --ttl {ttl} job sh {}",
        site.file("script")
    ))
}

/// Waits until the queue has `length` keys, and returns the lease of the last one.
async fn last_lease(cluster: &Cluster, length: usize) -> anyhow::Result<String> {
    eventually("the queue", async || {
        let keys = cluster.client(0).everything(0).await?;
        ensure!(keys.len() == length, "{keys:?}");
        let last = keys.iter().max_by_key(|kv| kv.create_revision);
        Ok(format!("{:x}", last.context("the queue is empty")?.lease))
    })
    .await
}

/// Waits until the script has written a process ID, and returns a check of whether that process is running.
async fn started_process(site: &Site) -> anyhow::Result<impl Fn() -> bool> {
    let pid = eventually("the command", async || {
        Ok(fs::read_to_string(site.path("pid"))?.trim().parse::<u32>()?)
    })
    .await?;
    // A zombie has no working directory.
    Ok(move || Path::new(&format!("/proc/{pid}/cwd")).exists())
}

/// A grandchild that ignores SIGTERM and has left its parent.
const STUBBORN: &str = "(setsid sh -c 'trap \"\" TERM; echo $$ >pid; exec sleep 300' &); exec sleep 300";

#[test]
fn waiter_that_has_lost_its_key_runs_no_command() {
    on_cluster(1, "", async |cluster| {
        let site = Site::new();
        ctl(cluster, 0, &["put", "job/holder", "x"])?;
        let mut waiter = lock(cluster, &site, 600, "touch ran")?;
        let lease = last_lease(cluster, 2).await?;
        ctl(cluster, 0, &["lease", "revoke", &lease])?;
        ctl(cluster, 0, &["del", "job/holder"])?;
        ensure!(!waiter.wait()?.success() && !site.path("ran").exists());
        assert_says(site.log()?, &["session is expired"]);
        Ok(())
    });
}

#[test]
fn revoked_lock_stops_the_command_and_its_descendants() {
    on_cluster(1, "", async |cluster| {
        let site = Site::new();
        let mut holder = lock(cluster, &site, 600, STUBBORN)?;
        let is_running = started_process(&site).await?;
        ctl(cluster, 0, &["lease", "revoke", &last_lease(cluster, 1).await?])?;
        ensure!(!holder.wait()?.success() && !is_running());
        assert_says(site.log()?, &["lost the lock"]);
        Ok(())
    });
}

#[test]
fn unreachable_cluster_stops_the_command() {
    on_cluster(1, "", async |cluster| {
        let site = Site::new();
        let mut holder = lock(cluster, &site, 8, STUBBORN)?;
        let is_running = started_process(&site).await?;
        cluster.freeze(0)?;
        ensure!(!holder.wait()?.success() && !is_running());
        assert_says(site.log()?, &["lost the lock"]);
        Ok(())
    });
}

#[test]
fn command_does_not_outlive_a_killed_client() {
    on_cluster(1, "", async |cluster| {
        let site = Site::new();
        let holder = lock(cluster, &site, 600, "echo $$ >pid; exec sleep 300")?;
        let is_running = started_process(&site).await?;
        holder.signal(Signal::KILL)?;
        until("the command is killed", async || Ok(!is_running())).await
    });
}

#[test]
fn leader_whose_key_is_deleted_fails() {
    on_cluster(1, "", async |cluster| {
        let site = Site::new();
        let mut leader = site.spawn(&format!("ctl {} elect job proposal", endpoints(cluster, [0])))?;
        until("the election", async || Ok(site.log()?.contains("proposal"))).await?;
        ctl(cluster, 0, &["del", "--prefix", "job/"])?;
        ensure!(!leader.wait()?.success());
        assert_says(site.log()?, &["session is expired"]);
        Ok(())
    });
}
