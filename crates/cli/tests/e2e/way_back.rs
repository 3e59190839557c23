//! Damaged data directories: the commands that the node prints lead back to a whole cluster, just as they
//! stand there.

use crate::binary;
use crate::faults::{STEADY, TIMING, in_turn};
use crate::harness::cluster::{Cluster, Place};
use crate::harness::{block_on, eventually, run};
use anyhow::{Context, ensure};
use quorate_etcd_api::mvccpb::KeyValue;
use std::fs;
use std::future::ready;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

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

type Damage = fn(&Path) -> anyhow::Result<()>;

const HARMS: [(&str, Damage, Outcome); 23] = [
    (
        "IDENTITY deleted",
        |dir| Ok(fs::remove_file(dir.join("IDENTITY"))?),
        Outcome::Refused,
    ),
    (
        "IDENTITY flipped",
        |dir| flip(&dir.join("IDENTITY"), 90),
        Outcome::Refused,
    ),
    ("IDENTITY cut", |dir| cut(&dir.join("IDENTITY")), Outcome::Refused),
    (
        "IDENTITY empty",
        |dir| Ok(fs::write(dir.join("IDENTITY"), "")?),
        Outcome::Refused,
    ),
    (
        "IDENTITY foreign",
        |dir| Ok(fs::write(dir.join("IDENTITY"), "I am\n")?),
        Outcome::Refused,
    ),
    (
        "PEERS deleted",
        |dir| Ok(fs::remove_file(dir.join("PEERS"))?),
        Outcome::Starts,
    ),
    (
        "PEERS flipped",
        |dir| flip(&dir.join("PEERS"), 90),
        Outcome::Refused,
    ),
    ("PEERS cut", |dir| cut(&dir.join("PEERS")), Outcome::Refused),
    (
        "PEERS foreign",
        |dir| Ok(fs::write(dir.join("PEERS"), [0xff; 40])?),
        Outcome::Refused,
    ),
    (
        "STARTS deleted",
        |dir| Ok(fs::remove_file(dir.join("STARTS"))?),
        Outcome::Starts,
    ),
    (
        "STARTS flipped",
        |dir| flip(&dir.join("STARTS"), 90),
        Outcome::Refused,
    ),
    (
        "PROGRESS deleted",
        |dir| Ok(fs::remove_file(dir.join("PROGRESS"))?),
        Outcome::Ends,
    ),
    ("PROGRESS cut", |dir| cut(&dir.join("PROGRESS")), Outcome::Refused),
    (
        "log deleted",
        |dir| Ok(fs::remove_dir_all(dir.join("wal"))?),
        Outcome::Refused,
    ),
    (
        "log's last file deleted",
        |dir| Ok(fs::remove_file(newest(&dir.join("wal"))?)?),
        Outcome::Refused,
    ),
    (
        "log's last file flipped",
        |dir| flip_entry(&newest(&dir.join("wal"))?),
        Outcome::Refused,
    ),
    (
        "log's last file cut",
        |dir| cut(&newest(&dir.join("wal"))?),
        Outcome::Refused,
    ),
    (
        "log's last file foreign",
        |dir| Ok(fs::write(newest(&dir.join("wal"))?, [7; 9000])?),
        Outcome::Refused,
    ),
    (
        "snapshots deleted",
        |dir| Ok(fs::remove_dir_all(dir.join("snapshots"))?),
        Outcome::Starts,
    ),
    (
        "snapshot flipped",
        |dir| flip(&newest(&dir.join("snapshots"))?, 50),
        Outcome::Starts,
    ),
    (
        "snapshot cut",
        |dir| cut(&newest(&dir.join("snapshots"))?),
        Outcome::Starts,
    ),
    (
        "snapshot foreign",
        |dir| Ok(fs::write(newest(&dir.join("snapshots"))?, "a state")?),
        Outcome::Starts,
    ),
    (
        "all deleted",
        |dir| Ok(fs::remove_dir_all(dir)?),
        Outcome::Refused,
    ),
];

/// Flips two bits at `percent` of the file's length. A start would correct one.
fn flip(file: &Path, percent: usize) -> anyhow::Result<()> {
    let mut bytes = fs::read(file)?;
    let at = bytes.len() * percent / 100;
    bytes[at] ^= 3;
    Ok(fs::write(file, bytes)?)
}

/// Flips two bits in the log entry that put the key `harmed`. It is not the last entry.
fn flip_entry(file: &Path) -> anyhow::Result<()> {
    let mut bytes = fs::read(file)?;
    let place = bytes.windows(6).rposition(|window| window == b"harmed");
    bytes[place.context("there is no such key")?] ^= 3;
    Ok(fs::write(file, bytes)?)
}

fn cut(file: &Path) -> anyhow::Result<()> {
    let bytes = fs::read(file)?;
    Ok(fs::write(file, &bytes[..bytes.len() / 2])?)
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
    if said.contains("To go on without it: ") {
        run(&mut shell(between(
            said,
            "To go on without it: ",
            "; the member",
        )?))?;
        return cluster.restart(node);
    }
    let line = between(said, "with an empty directory: ", ", which says")?;
    let mut replacing = shell(line).stderr(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let lines = BufReader::new(replacing.stderr.take().context("its errors are read")?).lines();
    let mut told = String::new();
    for line in lines {
        let line = line?;
        if let Some((_, start)) = line.split_once("start the new node with: ") {
            cluster.restart_by(node, start)?;
        }
        told = format!("{told}{line}\n");
    }
    let status = replacing.wait()?;
    ensure!(status.success(), "{line}: {status}: {told}");
    Ok(())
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
            listed.lines().count() == 4 && !listed.contains("learns"),
            "{listed}"
        );
        Ok(())
    })
    .await
}

#[test]
fn whatever_is_damaged_what_is_printed_leads_back_to_three_members() {
    in_turn(async {
        let flags = [
            STEADY.as_slice(),
            &["--snapshot-count", "100", "--snapshot-catchup-entries", "10"],
        ]
        .concat();
        let mut cluster = Cluster::start(binary(), 3, Place::Loopback, &flags)?;
        cluster.leader().await?;
        let endpoint = cluster.endpoint(0);
        run(&mut shell(&format!(
            "quorate bench put --total 450 --key-space 70 --endpoints {endpoint}"
        )))?;
        for (case, harm, then) in HARMS {
            let node = 2;
            for key in ["harmed", "a", "b", "c"] {
                cluster.client(0).put_until_answered(key, case).await?;
            }
            cluster.caught_up(node).await?;
            let all = cluster.client(0).everything(0).await?;
            cluster.terminate(node)?;
            let directory = cluster.data_dir(node);
            harm(&directory).context(case)?;
            cluster.restart(node)?;
            if then == Outcome::Ends {
                let ended = || ready(cluster.last_words_of_ended(node));
                eventually("its peers refuse the node", ended)
                    .await
                    .context(case)?;
                cluster.restart(node)?;
            }
            if then != Outcome::Starts {
                let ended = || ready(cluster.last_words_of_ended(node));
                let said = eventually("the node refuses its directory", ended)
                    .await
                    .context(case)?;
                let said = said.lines().last().unwrap_or_default().to_string();
                follow(&mut cluster, node, &said)
                    .await
                    .context(said)
                    .context(case)?;
            }
            is_whole(&mut cluster, &all).await.context(case)?;
            let aside = directory.with_extension("damaged");
            if aside.exists() {
                fs::remove_dir_all(aside)?;
            }
        }
        Ok(())
    });
}

/// All machines but one are gone, and that one gives no backup while it runs.
#[test]
fn the_last_directory_is_enough_for_a_new_cluster() {
    in_turn(async {
        let mut cluster = Cluster::start(binary(), 3, Place::Loopback, &TIMING)?;
        cluster.leader().await?;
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
        let file = scratch.path().join("backup.db").display().to_string();
        let survivor = directory.display();
        run(&mut shell(&format!(
            "quorate snapshot save {file} --data-dir {survivor}"
        )))?;
        let told = run(&mut shell(&format!(
            "quorate snapshot status --data-dir {survivor}"
        )))?;
        ensure!(
            told.contains("revision 5") && told.contains("n1=http://"),
            "{told}"
        );

        let members: Vec<String> = (0..3)
            .map(|node| format!("{}={}", cluster.name(node), cluster.peer_url(node)))
            .collect();
        let mut start = String::new();
        for node in 0..3 {
            let directory = cluster.data_dir(node);
            fs::remove_dir_all(&directory)?;
            let line = format!(
                "quorate snapshot restore {file} --name {} --data-dir {} --initial-advertise-peer-urls {} --initial-cluster {}",
                cluster.name(node),
                directory.display(),
                cluster.peer_url(node),
                members.join(",")
            );
            let told = run(&mut shell(&line))?;
            start = told.lines().last().context("it says nothing")?.trim().to_string();
            cluster.restart_by(node, &start)?;
        }
        is_whole(&mut cluster, &all).await?;

        // The last one loses its directory. By the same line it begins no cluster of its own.
        cluster.kill(2)?;
        fs::remove_dir_all(directory)?;
        cluster.restart_by(2, &start)?;
        let refused = || ready(cluster.last_words_of_ended(2));
        let said = eventually("it refuses to begin anew", refused).await?;
        ensure!(said.contains("its data is lost"), "{said}");
        Ok(())
    });
}

/// Two members that lost their directories begin an empty cluster before the third is there.
#[test]
fn the_last_copy_is_named_and_members_that_lost_theirs_begin_nothing_beside_it() {
    in_turn(async {
        let mut cluster = Cluster::start(binary(), 3, Place::Loopback, &TIMING)?;
        cluster.leader().await?;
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
        let refused = || ready(cluster.last_words_of_ended(0));
        let said = eventually("the first refuses to begin anew", refused).await?;
        ensure!(
            said.contains("its data is lost") && said.contains("member replace"),
            "{said}"
        );

        // If it comes last, it says that it has the data.
        cluster.kill(2)?;
        cluster.restart(0)?;
        cluster.restart(1)?;
        cluster.leader_among(&[0, 1]).await?;
        cluster.restart(2)?;
        eventually("the third says that it may be the last", async || {
            let said = cluster.log(2)?;
            ensure!(said.contains("may be the last that has the data"), "{said}");
            let line = between(&said, "save its state (`", "`)")?;
            ensure!(line.contains("--data-dir"), "{line}");
            ensure!(!said.contains("replace the member by a new one"), "{said}");
            Ok(())
        })
        .await
    });
}

#[test]
fn a_plain_file_keeps_etcd_out_of_new_and_older_directories() {
    block_on(async {
        let mut cluster = Cluster::start(binary(), 1, Place::Loopback, &TIMING)?;
        let file = cluster.data_dir(0).join("member");
        for _ in 0..2 {
            cluster.leader().await?;
            cluster.terminate(0)?;
            ensure!(fs::read_to_string(&file)?.contains("etcdutl snapshot restore"));
            fs::remove_file(&file)?;
            cluster.restart(0)?;
        }
        Ok(())
    });
}
