//! Members with 1 GiB of memory each, and what the kernel knows of them.

use anyhow::{Context, ensure};
use quorate_harness::client::{Client, Consistency};
use quorate_harness::cluster::{Cluster, Limits};
use quorate_harness::{eventually, run};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// A cluster whose members are in control groups of their own, where the machine allows that.
pub(crate) struct Members {
    pub(crate) cluster: Cluster,
}

impl Members {
    pub(crate) fn start(program: &Path) -> anyhow::Result<Members> {
        let limits = Limits {
            memory: MEMORY,
            memory_at_start: MEMORY,
            files: None,
        };
        Cluster::start_within(program, 3, limits).map(|cluster| Members { cluster })
    }

    pub(crate) async fn leader(&mut self) -> anyhow::Result<Client> {
        self.cluster.leader().await.map(|node| self.cluster.client(node))
    }

    /// Kills a follower. Returns the time from its start to its first linearizable read.
    pub(crate) async fn restart_follower(&mut self) -> anyhow::Result<Duration> {
        let node = (self.cluster.leader().await? + 1) % 3;
        let (begun, client) = (self.restart(&[node])?, self.cluster.client(node));
        eventually("a read", || client.revision(Consistency::Linearizable)).await?;
        Ok(begun.elapsed())
    }

    /// Kills all members. Returns the time from their start to the first put.
    pub(crate) async fn restart_all(&mut self) -> anyhow::Result<Duration> {
        let (begun, client) = (self.restart(&[0, 1, 2])?, self.cluster.client(0));
        eventually("a put", || client.put("again", "")).await?;
        Ok(begun.elapsed())
    }

    /// Adds a fourth member, and waits until it votes and answers.
    pub(crate) async fn add(&mut self) -> anyhow::Result<()> {
        let node = self.cluster.add_node()?;
        let (name, url) = (self.cluster.name(node).to_owned(), self.cluster.peer_url(node));
        let add = format!("ctl member add {name} --learner --peer-urls {url} -w json");
        let add = Vec::from_iter(add.split(' '));
        let added: serde_json::Value =
            serde_json::from_str(&eventually("a learner", || self.call(&add)).await?)?;
        let id = added["member"]["ID"].as_u64().context("the learner has no id")?;
        let id = format!("{id:x}");
        self.cluster.restart(node)?;
        let begun = Instant::now();
        while let Err(error) = self.call(&["ctl", "member", "promote", &id]).await {
            self.cluster.check_running()?;
            ensure!(
                begun.elapsed() < Duration::from_secs(600),
                "the learner does not catch up: {error}"
            );
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let client = self.cluster.client(node);
        eventually("a read", || client.revision(Consistency::Linearizable))
            .await
            .map(drop)
    }

    /// Runs the program as a client of the first member.
    pub(crate) async fn call(&self, words: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(self.cluster.binary());
        command
            .args(words)
            .arg(format!("--endpoints={}", self.cluster.endpoint(0)));
        tokio::task::spawn_blocking(move || run(&mut command)).await?
    }

    /// The bytes that the first member has sent to its disk, and those of the log's thread among them.
    pub(crate) fn written(&self) -> anyhow::Result<(u64, u64)> {
        let is_log = |thread: &fs::DirEntry| {
            fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.starts_with("log-"))
        };
        let threads = fs::read_dir(format!("/proc/{}/task", self.cluster.process_id(0)?))?;
        let log = threads
            .flatten()
            .find(is_log)
            .context("the member has no thread for its log")?;
        let written = |file: &str| self.cluster.proc_number(0, file, "write_bytes:");
        Ok((
            written("io")?,
            written(&format!("task/{}/io", log.file_name().display()))?,
        ))
    }

    /// The bytes in the whole data directory of the first member, and in the removed files that it has not freed yet.
    pub(crate) fn disk_bytes(&self) -> anyhow::Result<u64> {
        let named = self.cluster.files(0).into_iter().flat_map(fs::metadata);
        let open = fs::read_dir(format!("/proc/{}/fd", self.cluster.process_id(0)?))?;
        let removed = open
            .flatten()
            .flat_map(|file| fs::metadata(file.path()))
            .filter(|file| file.nlink() == 0);
        Ok(named.chain(removed).map(|file| file.len()).sum())
    }

    fn restart(&mut self, nodes: &[usize]) -> anyhow::Result<Instant> {
        nodes.iter().try_for_each(|node| self.cluster.kill(*node))?;
        let begun = Instant::now();
        nodes.iter().try_for_each(|node| self.cluster.restart(*node))?;
        Ok(begun)
    }
}

const MEMORY: u64 = 1 << 30;
