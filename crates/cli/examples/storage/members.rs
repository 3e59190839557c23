//! Members with 1 GiB of memory each, and what the kernel knows of them.

use crate::harness::client::{Client, Consistency};
use crate::harness::cluster::{Cluster, Place};
use crate::harness::{eventually, run};
use anyhow::{Context, ensure};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// A cluster whose members are in control groups of their own, where the machine allows that.
pub(crate) struct Members {
    pub(crate) cluster: Cluster,
    pub(crate) program: PathBuf,
    // After the cluster, because only a group without processes can be removed.
    groups: Vec<Group>,
}

impl Members {
    pub(crate) fn start(program: &Path) -> anyhow::Result<Members> {
        let groups: anyhow::Result<Vec<Group>> = (0..4).map(Group::create).collect();
        match &groups {
            Ok(_) => crate::row("memory of a member", "1 GiB with page cache, by a control group"),
            Err(error) => crate::row("memory of a member", format!("--memory-limit only: {error:#}")),
        }
        let cluster = Cluster::start(program, 3, Place::Loopback, &["--memory-limit", MEMORY])?;
        let members = Members {
            cluster,
            program: program.to_owned(),
            groups: groups.unwrap_or_default(),
        };
        (0..3).try_for_each(|node| members.confine(node))?;
        Ok(members)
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
        let add = [
            "ctl",
            "member",
            "add",
            &name,
            "--learner",
            "--peer-urls",
            &url,
            "-w",
            "json",
        ];
        let added: serde_json::Value =
            serde_json::from_str(&eventually("a learner", || self.call(&add)).await?)?;
        let id = format!(
            "{:x}",
            added["member"]["ID"].as_u64().context("the learner has no id")?
        );
        self.cluster.restart(node)?;
        self.confine(node)?;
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
        let mut command = Command::new(&self.program);
        command
            .args(words)
            .arg(format!("--endpoints={}", self.cluster.endpoint(0)));
        tokio::task::spawn_blocking(move || run(&mut command)).await?
    }

    /// The highest number that a line of a file in `/proc/PID` has among the members.
    pub(crate) fn most(&self, file: &str, line: &str) -> anyhow::Result<u64> {
        (0..self.cluster.size()).try_fold(0, |most: u64, node| {
            let path = format!("/proc/{}/{file}", self.cluster.process_id(node)?);
            Ok(most.max(number_in(Path::new(&path), line)?))
        })
    }

    /// The bytes that the first member has sent to its disk, and those of the log's thread among them.
    pub(crate) fn written(&self) -> anyhow::Result<(u64, u64)> {
        let process = PathBuf::from(format!("/proc/{}", self.cluster.process_id(0)?));
        let is_log = |thread: &PathBuf| {
            fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.starts_with("log-"))
        };
        let mut threads = fs::read_dir(process.join("task"))?
            .flatten()
            .map(|thread| thread.path());
        let log = threads
            .find(is_log)
            .context("the member has no thread for its log")?;
        let written = |task: PathBuf| number_in(&task.join("io"), "write_bytes:");
        Ok((written(process)?, written(log)?))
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
        for node in nodes {
            self.cluster.restart(*node)?;
            self.confine(*node)?;
        }
        Ok(begun)
    }

    fn confine(&self, node: usize) -> anyhow::Result<()> {
        let Some(Group(group)) = self.groups.get(node) else {
            return Ok(());
        };
        Ok(fs::write(
            group.join("cgroup.procs"),
            self.cluster.process_id(node)?.to_string(),
        )?)
    }
}

/// The number after a word in a file.
fn number_in(file: &Path, name: &str) -> anyhow::Result<u64> {
    let text = fs::read_to_string(file)?;
    let number = text.split_whitespace().skip_while(|word| *word != name).nth(1);
    Ok(number
        .with_context(|| format!("{} has no {name}", file.display()))?
        .parse()?)
}

/// A control group below that of this process. It is removed when this is dropped.
struct Group(PathBuf);

impl Group {
    fn create(node: usize) -> anyhow::Result<Group> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let path = |mark| {
            own.lines()
                .find_map(|line| Some(line.split_once::<&str>(mark)?.1))
        };
        let (parent, limit) = match path(":memory:") {
            Some(path) => (format!("/memory{path}"), "memory.limit_in_bytes"),
            None => (
                path("::").context("there are no control groups")?.to_owned(),
                "memory.max",
            ),
        };
        let group = Group(format!("/sys/fs/cgroup{parent}/quorate-{}-{node}", std::process::id()).into());
        let made = fs::create_dir(&group.0).and_then(|()| fs::write(group.0.join(limit), MEMORY));
        made.map(|()| group).context("cannot make a control group")
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // It may never have been made.
        let _ = fs::remove_dir(&self.0);
    }
}

const MEMORY: &str = "1073741824";
