//! A data directory that is shared with operators' files, cleanup jobs and restores.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::Command;

use anyhow::ensure;

use super::{Copies, copy, has_all, put};
use crate::harness::client::Consistency;
use crate::harness::cluster::Cluster;
use crate::harness::{block_on, eventually, run};
use crate::support::{
    Site, assert_refused, assert_says, on_cluster, quorate, skip, until, write_until_snapshots,
};

const SHORT_LOG: &str = "--snapshot-count 10 --snapshot-catchup-entries 1";
const FOREIGN: [&str; 6] = [
    ".gitkeep",
    ".snapshot/hourly",
    "ssl/key.pem",
    "wal/README",
    "snapshots/monday.db",
    "segments/notes",
];

fn add_foreign_files(directory: &Path) -> anyhow::Result<()> {
    for path in FOREIGN.map(|name| directory.join(name)) {
        fs::create_dir_all(path.with_file_name(""))?;
        fs::write(path, "foreign")?;
    }
    Ok(())
}

fn has_foreign_files(directory: &Path) -> bool {
    FOREIGN.iter().all(|name| directory.join(name).exists())
}

fn delete_all_files(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    cluster.freeze(node)?;
    run(Command::new("find")
        .arg(cluster.data_dir(node))
        .args(["-mindepth", "1", "-delete"]))?;
    cluster.thaw(node)
}

async fn write_and_compact(cluster: &Cluster) -> anyhow::Result<()> {
    put(cluster, 0, "kept", 25).await?;
    write_until_snapshots(cluster, &cluster.client(0), "value", 0, 1).await
}

#[test]
fn files_deleted_on_all_members_are_reported_and_rewritten() {
    on_cluster(3, SHORT_LOG, async |cluster| {
        write_and_compact(cluster).await?;
        for node in 0..3 {
            delete_all_files(cluster, node)?;
        }
        put(cluster, 0, "during", 5).await?;
        for node in 0..3 {
            cluster.until_logged(node, "cause=files_deleted").await?;
            // The identity is rewritten last.
            until("the rewrite", async || {
                Ok(cluster.data_dir(node).join("IDENTITY").exists())
            })
            .await?;
        }
        let site = Site::new();
        std::os::unix::fs::symlink(cluster.data_dir(0), site.path("data"))?;
        assert_refused(run(&mut quorate(&site.start_line())), &["in use"]);
        put(cluster, 0, "after", 5).await?;
        for node in 0..3 {
            cluster.kill(node)?;
        }
        for node in 0..3 {
            cluster.restart(node)?;
        }
        for node in 0..3 {
            for names in ["kept", "during", "after"] {
                has_all(cluster, node, names, 5).await?;
            }
        }
        Ok(())
    });
}

#[test]
fn a_single_member_rewrites_deleted_files_when_it_stops() {
    on_cluster(1, SHORT_LOG, async |cluster| {
        write_and_compact(cluster).await?;
        for _ in 0..2 {
            delete_all_files(cluster, 0)?;
            cluster.terminate(0)?;
            cluster.restart(0)?;
            has_all(cluster, 0, "kept", 25).await?;
        }
        Ok(())
    });
}

#[test]
fn an_older_copy_restored_over_newer_data_is_refused() {
    on_cluster(1, SHORT_LOG, async |cluster| {
        put(cluster, 0, "early", 2).await?;
        cluster.terminate(0)?;
        let copies = Copies::of(cluster, &[0])?;
        cluster.restart(0)?;
        write_and_compact(cluster).await?;
        cluster.terminate(0)?;
        copy(&copies.path_of(0).join("."), &cluster.data_dir(0))?;
        cluster.restart(0)?;
        assert_says(
            cluster.until_ended(0).await?.1,
            &["mix of old and new files", "into an empty directory"],
        );
        copies.put_back(cluster, 0)?;
        cluster.restart(0)?;
        has_all(cluster, 0, "early", 2).await
    });
}

/// Runs a member with its log file in its data directory, until it has stored a key.
async fn run_once(site: &Site, flags: &str) -> anyhow::Result<()> {
    let line = format!(
        "{} --log-outputs {} {flags}",
        site.start_line(),
        site.file("data/etcd.log")
    );
    let member = site.spawn(&line)?;
    let client = site.client(2379);
    eventually("a write", || client.put("key", "value")).await?;
    member.terminate().map(drop)
}

#[test]
fn foreign_files_do_not_prevent_the_first_start() {
    block_on(async {
        for is_managed in [false, true] {
            let site = Site::new();
            add_foreign_files(&site.path("data"))?;
            // These remain if a member is wiped with `find -type f -delete`.
            fs::create_dir_all(site.path("data/member/snap/db"))?;
            fs::create_dir_all(site.path("data/member/wal"))?;
            fs::write(site.path("data/members"), format!("a={}:2380", site.address))?;
            let managed = format!("--name a --members-file {}", site.file("data/members"));
            run_once(&site, if is_managed { &managed } else { "" }).await?;
            ensure!(has_foreign_files(&site.path("data")));
        }
        Ok(())
    });
}

#[test]
fn files_created_by_root_belong_to_the_owner_of_the_directory() {
    block_on(async {
        let site = Site::new();
        let data = site.path("data");
        fs::create_dir(&data)?;
        if fs::metadata(&data)?.uid() != 0 || chown(&data, Some(4321), Some(4321)).is_err() {
            skip("only root can give files away");
            return Ok(());
        }
        run_once(&site, "").await?;
        let of_root = run(Command::new("find").arg(&data).args(["-user", "0"]))?;
        ensure!(of_root.trim().is_empty(), "{of_root}");
        Ok(())
    });
}

#[test]
fn a_killed_restore_prevents_a_start_until_it_is_repeated() {
    on_cluster(1, "", async |cluster| {
        put(cluster, 0, "kept", 1).await?;
        let site = Site::new();
        let restore = |file| {
            format!(
                "snapshot restore {} --data-dir {}",
                site.file(file),
                site.file("data")
            )
        };
        // Nothing writes to this pipe, so the restore waits until it is killed.
        run(Command::new("mkfifo").arg(site.path("pipe")))?;
        let restoring = site.spawn(&restore("pipe"))?;
        until("the restore", async || Ok(site.path("data.restoring").exists())).await?;
        restoring.kill()?;
        assert_refused(
            run(&mut quorate(&site.start_line())),
            &["interrupted", "data.restoring"],
        );

        add_foreign_files(&site.path("data"))?;
        assert_refused(run(&mut quorate(&site.start_line())), &["interrupted"]);
        run(&mut quorate(&format!(
            "snapshot save {} --endpoints {}",
            site.file("backup"),
            cluster.endpoint(0)
        )))?;
        run(&mut quorate(&restore("backup")))?;
        ensure!(has_foreign_files(&site.path("data")) && !site.path("data.restoring").exists());
        let member = site.spawn(&site.start_line())?;
        let client = site.client(2379);
        ensure!(
            eventually("a read", || client.get("kept0", Consistency::Serializable))
                .await?
                .is_some()
        );
        member.terminate().map(drop)
    });
}
