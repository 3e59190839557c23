//! `quorate bench` against real nodes.

use crate::harness::cluster::Cluster;
use crate::harness::run;
use crate::support::{binary, started};
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

#[tokio::test(flavor = "multi_thread")]
async fn bench_writes_what_it_reads_and_counts_it() -> anyhow::Result<()> {
    let cluster = started(1, "").await?;
    let flags = "--total 300 --clients 7 --conns 2 --key-space 50 --output json";
    for workload in ["put", "range"] {
        let line = format!("bench {workload} {flags} --endpoints {}", cluster.endpoint(0));
        let figures: Value = serde_json::from_str(&run(Command::new(binary()).args(line.split(' ')))?)?;
        ensure!(figures["answered"] == 300 && figures["failed"] == 0, "{figures}");
        ensure!(figures["missing"] == 0, "{figures}");
        ensure!(
            figures["latency_us"]["p99"].as_u64() >= figures["latency_us"]["p50"].as_u64(),
            "{figures}"
        );
    }
    let all = cluster.client(0).everything(0).await?;
    ensure!(
        all.len() == 50 && all.iter().all(|kv| kv.value.len() == 256),
        "{} keys",
        all.len()
    );
    Ok(())
}

fn bench(cluster: &Cluster, line: &str) -> Command {
    let mut command = Command::new(binary());
    command.arg("bench").args(line.split(' '));
    command.args("--clients 7 --conns 3 --threads 2 --key-space 150 --output json".split(' '));
    command.args((0..cluster.size()).map(|node| format!("--endpoints={}", cluster.endpoint(node))));
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn bench_reports_leftover_keys_and_how_to_delete_them() -> anyhow::Result<()> {
    let cluster = started(1, "").await?;
    let ctl = |words: &[&str]| {
        let endpoints = format!("--endpoints={}", cluster.endpoint(0));
        run(Command::new(binary()).args(["ctl", &endpoints]).args(words))
    };
    let note_of = |workload: &str| {
        let output = bench(&cluster, &format!("{workload} --total 150")).output()?;
        ensure!(output.status.success(), "{output:?}");
        anyhow::Ok(String::from_utf8(output.stderr)?)
    };
    ctl(&["put", "007", "an application's key"])?;
    for workload in ["put", "txn", "node-leases"] {
        let note = note_of(workload)?;
        let prefix = note
            .split("ctl del --prefix ")
            .nth(1)
            .with_context(|| format!("no command in {note:?}"))?;
        ctl(&["del", "--prefix", prefix.trim()])?;
        let left = cluster.client(0).everything(0).await?;
        ensure!(left.len() == 1 && left[0].key == "007", "{workload}: {left:?}");
    }
    let note = note_of("put --prefix app/ --key-size 8")?;
    ensure!(
        note.contains("remain in the cluster") && !note.contains("ctl del"),
        "{note}"
    );
    for workload in ["range --prefix app/ --key-size 8", "lease", "put --progress json"] {
        ensure!(!note_of(workload)?.contains("remain"), "{workload}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_workload_is_answered_and_keeps_to_its_prefix() -> anyhow::Result<()> {
    let cluster = started(1, "").await?;
    for (line, requests, events) in [
        ("fill --objects", 2, None),
        ("list --total 9 --page 40 --small-reads", 9, None),
        ("list --count-only", 1, None),
        ("fill", 2, None),
        ("put --total 200 --random", 200, None),
        ("mixed --total 200", 200, None),
        ("txn --total 200", 200, None),
        ("lease --total 20", 20, None),
        ("watch --total 20 --watchers 100", 20, Some(2000)),
        ("node-leases --total 200", 200, Some(1000)),
    ] {
        let figures: Value = serde_json::from_str(&run(&mut bench(&cluster, line))?)?;
        ensure!(figures["answered"] == requests, "{figures}");
        ensure!(figures["watch"]["events"].as_u64() == events, "{figures}");
        let buckets = figures["histogram_us"].as_array().context("no histogram")?;
        let counted: u64 = buckets.iter().filter_map(|bucket| bucket[1].as_u64()).sum();
        ensure!(counted == requests, "{figures}");
    }
    // `fill`, `put` and `mixed` share their keys, and `lease` leaves none.
    let all = cluster.client(0).everything(0).await?;
    ensure!(all.len() == 4 * 150, "{} keys", all.len());
    ensure!(all[0].key == "_qb/000000000000" && all[149].key == "_qb/000000000149");
    ensure!(all[150..].iter().all(|kv| kv.key.starts_with(b"_qb/")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_outlive_the_leader_and_an_interrupted_run_reports() -> anyhow::Result<()> {
    let mut cluster = started(3, "").await?;
    let leader = cluster.leader().await?;
    let mut command = bench(&cluster, "watch --watchers 30 --duration 2m --progress json");
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut answered = BufReader::new(child.stderr.take().context("no pipe")?)
        .lines()
        .map_while(|line| serde_json::from_str::<Value>(&line.ok()?).ok())
        .filter(|progress| progress["phase"] == "load")
        .filter_map(|progress| progress["answered"].as_u64());
    let before = answered.find(|count| *count > 0).context("no answer")?;
    let killed = cluster.kill(leader);
    let after = answered.find(|count| *count > before + 500);
    kill_process(Pid::from_child(&child), Signal::INT)?;
    let figures: Value = serde_json::from_slice(&child.wait_with_output()?.stdout)?;
    let after = after.context("the answers did not resume")?;
    ensure!(
        figures["watch"]["events"].as_u64() >= Some(after * 30),
        "{figures}"
    );
    killed
}
