//! Damaged data directories: the commands that the node prints lead back to a whole cluster, just as they
//! stand there.

use crate::harness::cluster::Cluster;
use crate::harness::{eventually, run};
use crate::snapshot::restore_line;
use crate::support::{STEADY, TIMING, assert_says, binary, on_cluster, quorate, started};
use anyhow::{Context, ensure};
use quorate_etcd_api::mvccpb::KeyValue;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The effect of some damage on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// It does not start, and says what to do.
    Refused,
    /// It starts, and has all.
    Starts,
    /// It starts, hears from its peers that its directory is an older one, and ends. At its next start it
    /// says what to do.
    Ends,
}

/// The damage to a file or a directory.
#[derive(Clone, Copy, Debug)]
enum Damage {
    Deleted,
    /// Two bits are flipped at so many percent of its length. A start would correct one.
    Flipped(usize),
    /// Two bits are flipped in the log entry that put the key `harmed`. It is not the last entry.
    EntryFlipped,
    /// Its second half is gone.
    Cut,
    /// It is filled with so many copies of these bytes.
    Foreign(&'static [u8], usize),
}

/// A path in the data directory, where `*` stands for the newest file, with its damage and the effect.
const HARMS: [(&str, Damage, Outcome); 23] = [
    ("IDENTITY", Damage::Deleted, Outcome::Refused),
    ("IDENTITY", Damage::Flipped(90), Outcome::Refused),
    ("IDENTITY", Damage::Cut, Outcome::Refused),
    ("IDENTITY", Damage::Foreign(b"", 0), Outcome::Refused),
    ("IDENTITY", Damage::Foreign(b"I am\n", 1), Outcome::Refused),
    ("PEERS", Damage::Deleted, Outcome::Starts),
    ("PEERS", Damage::Flipped(90), Outcome::Refused),
    ("PEERS", Damage::Cut, Outcome::Refused),
    ("PEERS", Damage::Foreign(&[0xff], 40), Outcome::Refused),
    ("STARTS", Damage::Deleted, Outcome::Starts),
    ("STARTS", Damage::Flipped(90), Outcome::Refused),
    ("PROGRESS", Damage::Deleted, Outcome::Ends),
    ("PROGRESS", Damage::Cut, Outcome::Refused),
    ("wal", Damage::Deleted, Outcome::Refused),
    ("wal/*", Damage::Deleted, Outcome::Refused),
    ("wal/*", Damage::EntryFlipped, Outcome::Refused),
    ("wal/*", Damage::Cut, Outcome::Refused),
    ("wal/*", Damage::Foreign(&[7], 9000), Outcome::Refused),
    ("snapshots", Damage::Deleted, Outcome::Starts),
    ("snapshots/*", Damage::Flipped(50), Outcome::Starts),
    ("snapshots/*", Damage::Cut, Outcome::Starts),
    ("snapshots/*", Damage::Foreign(b"a state", 1), Outcome::Starts),
    ("", Damage::Deleted, Outcome::Refused),
];

fn harm(directory: &Path, path: &str, damage: Damage) -> anyhow::Result<()> {
    let path = match path.strip_suffix("/*") {
        Some(folder) => newest(&directory.join(folder))?,
        None => directory.join(path),
    };
    if path.is_dir() {
        return Ok(fs::remove_dir_all(path)?);
    }
    let mut bytes = fs::read(&path)?;
    let length = bytes.len();
    match damage {
        Damage::Deleted => return Ok(fs::remove_file(path)?),
        Damage::Flipped(percent) => bytes[length * percent / 100] ^= 3,
        Damage::EntryFlipped => {
            let offset = bytes.windows(6).rposition(|window| window == b"harmed");
            bytes[offset.context("there is no such key")?] ^= 3;
        }
        Damage::Cut => bytes.truncate(length / 2),
        Damage::Foreign(part, count) => bytes = part.repeat(count),
    }
    Ok(fs::write(path, bytes)?)
}

pub(crate) fn newest(dir: &Path) -> anyhow::Result<PathBuf> {
    let files: Result<Vec<PathBuf>, _> = fs::read_dir(dir)?
        .map(|file| file.map(|file| file.path()))
        .collect();
    let is_used = |file: &PathBuf| !file.to_string_lossy().contains("spare");
    files?
        .into_iter()
        .filter(is_used)
        .max()
        .context("there is no file")
}

/// Runs a line for a shell in which the program is called `quorate`.
pub(crate) fn shell(line: &str) -> Command {
    let program = format!("quorate() {{ {} \"$@\"; }}; {line}", binary().display());
    let mut command = Command::new("sh");
    command.args(["-c", &program]).env_remove("RUST_LOG");
    command
}

/// The text between two others.
pub(crate) fn between<'a>(text: &'a str, start: &str, end: &str) -> anyhow::Result<&'a str> {
    let missing = || format!("{start:?} and {end:?} are not in {text:?}");
    let (_, rest) = text.rsplit_once(start).with_context(missing)?;
    let (inside, _) = rest.split_once(end).with_context(missing)?;
    Ok(inside)
}

/// Runs the commands that the node has printed, until it runs again.
async fn follow(cluster: &mut Cluster, node: usize, said: &str) -> anyhow::Result<()> {
    if said.contains("To start without this file, run `") {
        let line = between(said, "To start without this file, run `", "`; the member")?;
        run(&mut shell(line))?;
        return cluster.restart(node);
    }
    let line = between(said, "or from a backup, run `", "`")?;
    run(&mut shell(&format!("{line} --yes")))?;
    cluster.restart(node)
}

/// Checks that three members vote, and that each has all keys.
async fn is_whole(cluster: &mut Cluster, all: &[KeyValue]) -> anyhow::Result<()> {
    cluster.leader().await?;
    for node in 0..3 {
        let client = cluster.client(node);
        eventually("the node has all keys", async || {
            ensure!(client.everything(0).await? == all, "node {node} differs");
            Ok(())
        })
        .await?;
    }
    let endpoint = cluster.endpoint(0);
    eventually("three members that vote", async || {
        let listed = run(&mut shell(&format!("quorate member list --endpoints {endpoint}")))?;
        ensure!(
            listed.lines().count() == 4 && !listed.contains("learner"),
            "{listed}"
        );
        Ok(())
    })
    .await
}

#[test]
fn whatever_is_damaged_what_is_printed_leads_back_to_three_members() {
    let flags = format!("{STEADY} --snapshot-count 100 --snapshot-catchup-entries 10");
    on_cluster(3, &flags, async |cluster| {
        let endpoint = cluster.endpoint(0);
        run(&mut shell(&format!(
            "quorate bench put --total 450 --key-space 70 --endpoints {endpoint}"
        )))?;
        for (path, damage, then) in HARMS {
            let node = 2;
            let case = format!("{path:?} {damage:?}");
            for key in ["harmed", "a", "b", "c"] {
                cluster.client(0).put_until_answered(key, &case).await?;
            }
            cluster.caught_up(node).await?;
            let all = cluster.client(0).everything(0).await?;
            cluster.terminate(node)?;
            let directory = cluster.data_dir(node);
            harm(&directory, path, damage).context(case.clone())?;
            cluster.restart(node)?;
            if then == Outcome::Ends {
                cluster.until_ended(node).await.context(case.clone())?;
                cluster.restart(node)?;
            }
            if then != Outcome::Starts {
                let (_, said) = cluster.until_ended(node).await.context(case.clone())?;
                let said = said.lines().last().unwrap_or_default().to_string();
                follow(cluster, node, &said)
                    .await
                    .context(said)
                    .context(case.clone())?;
            }
            is_whole(cluster, &all).await.context(case)?;
        }
        Ok(())
    });
}

/// All machines but one are gone, and that one gives no backup while it runs.
#[test]
fn the_last_directory_is_enough_for_a_new_cluster() {
    on_cluster(3, TIMING, async |cluster| {
        // Without this one, no write is acknowledged before it is on the disk of the last.
        cluster.kill(0)?;
        for count in 0..50 {
            cluster
                .client(1)
                .put_until_answered(&format!("key{count}"), "value")
                .await?;
        }
        cluster.caught_up(2).await?;
        let all = cluster.client(2).everything(0).await?;
        for node in 1..3 {
            cluster.kill(node)?;
        }
        let directory = cluster.data_dir(2);
        let scratch = tempfile::tempdir()?;
        let file = scratch.path().join("backup.db");
        let survivor = directory.display();
        let save = format!("snapshot save {} --data-dir {survivor}", file.display());
        run(&mut quorate(&save))?;
        let told = run(&mut quorate(&format!("snapshot status --data-dir {survivor}")))?;
        assert_says(told, &["revision 5", "n1=http://"]);

        let mut start = String::new();
        for node in 0..3 {
            fs::remove_dir_all(cluster.data_dir(node))?;
            let told = run(&mut quorate(&restore_line(cluster, node, &file)))?;
            start = told.lines().last().context("it says nothing")?.trim().to_string();
            cluster.restart_by(node, &start)?;
        }
        is_whole(cluster, &all).await?;

        // The last one loses its directory. By the same line it begins no cluster of its own.
        cluster.kill(2)?;
        fs::remove_dir_all(directory)?;
        cluster.restart_by(2, &start)?;
        assert_says(
            cluster.until_ended(2).await?.1,
            &["because this member has lost its data"],
        );
        Ok(())
    });
}

/// Two members that lost their directories begin an empty cluster before the third is there.
#[test]
fn the_last_copy_is_named_and_members_that_lost_theirs_begin_nothing_beside_it() {
    on_cluster(3, TIMING, async |cluster| {
        cluster.client(0).put_until_answered("a", "1").await?;
        cluster.caught_up(2).await?;
        for node in 0..3 {
            cluster.kill(node)?;
        }
        for node in 0..2 {
            fs::remove_dir_all(cluster.data_dir(node))?;
        }
        // The whole one is there first: the others may not begin anew.
        cluster.restart(2)?;
        let third = cluster.client(2);
        eventually("the third answers", async || third.status().await.map(drop)).await?;
        cluster.restart(0)?;
        let (_, said) = cluster.until_ended(0).await?;
        assert_says(
            said,
            &["because this member has lost its data", "quorate recover"],
        );

        // If it comes last, it says that it has the data.
        cluster.kill(2)?;
        cluster.restart(0)?;
        cluster.restart(1)?;
        cluster.leader_among(&[0, 1]).await?;
        cluster.restart(2)?;
        eventually("the third says that it may be the last", async || {
            let said = cluster.log(2)?;
            ensure!(said.contains("may hold the last copy of the data"), "{said}");
            let line = between(&said, "To recover the cluster: run `", "`")?;
            ensure!(line.contains("--data-dir"), "{line}");
            ensure!(!said.contains("replace the member"), "{said}");
            Ok(())
        })
        .await
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_in_place_of_its_database_keeps_etcd_out_of_new_and_older_directories() -> anyhow::Result<()>
{
    let mut cluster = started(1, TIMING).await?;
    let member = cluster.data_dir(0).join("member");
    for _ in 0..2 {
        cluster.leader().await?;
        cluster.terminate(0)?;
        ensure!(fs::read_to_string(member.join("snap/db/README"))?.contains("etcdutl snapshot restore"));
        fs::remove_dir_all(&member)?;
        fs::remove_file(member.with_file_name("GUARD"))?;
        cluster.restart(0)?;
    }
    Ok(())
}
