//! What the tests share: clusters, single nodes, commands, and checks of what is printed.

use crate::harness::client::Client;
use crate::harness::cluster::{Cluster, Network, loopback_network};
use crate::harness::process::Process;
use crate::harness::{TIMEOUT, block_on, eventually, run};
use anyhow::Context;
use std::fmt::Display;
use std::io::{PipeReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Short, so that elections do not make the tests long.
pub(crate) const TIMING: &str = "--heartbeat-interval 50 --election-timeout 500";

/// For tests that need no election, and that a member which is held up for a second or two would disturb.
pub(crate) const STEADY: &str = "--heartbeat-interval 50 --election-timeout 4000";

/// Runs a test on a cluster that has a leader.
pub(crate) fn on_cluster(size: u8, flags: &str, test: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<()>) {
    block_on(async { test(&mut started(size, flags).await?).await });
}

/// Starts a cluster with these flags, and waits until it has a leader.
pub(crate) async fn started(size: u8, flags: &str) -> anyhow::Result<Cluster> {
    let mut cluster = launch(binary(), size, flags)?;
    cluster.leader().await?;
    Ok(cluster)
}

pub(crate) fn launch(program: &Path, size: u8, flags: &str) -> anyhow::Result<Cluster> {
    let flags = Vec::from_iter(flags.split_whitespace());
    Cluster::start(program, size, Network::Loopback, &flags)
}

/// Waits until a condition is true. An attempt that fails is repeated too.
pub(crate) async fn until(what: &str, is_so: impl AsyncFn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    eventually(what, async || is_so().await?.then_some(()).context("not yet")).await
}

/// Writes `value` through `client` until a node has logged more than `count` snapshots.
///
/// A follower that was behind may have received a snapshot instead, and saves one only after more writes.
pub(crate) async fn write_until_snapshots(
    cluster: &Cluster,
    client: &Client,
    value: &str,
    node: usize,
    count: usize,
) -> anyhow::Result<()> {
    until("a snapshot", async || {
        client.put("other", value).await?;
        Ok(snapshots_saved(cluster, node)? > count)
    })
    .await
}

pub(crate) fn snapshots_saved(cluster: &Cluster, node: usize) -> anyhow::Result<usize> {
    Ok(cluster.log(node)?.matches("saved snapshot").count())
}

/// A directory and an address for a process whose command line a test writes itself.
pub(crate) struct Site {
    pub(crate) dir: TempDir,
    pub(crate) address: Ipv4Addr,
}

impl Site {
    pub(crate) fn new() -> Site {
        Site {
            dir: tempfile::tempdir().unwrap(),
            address: Ipv4Addr::from_bits(loopback_network()),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The path of a file as text, for a command line.
    pub(crate) fn file(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// The command that starts a node here, with its data in `data`.
    pub(crate) fn start_line(&self) -> String {
        let data = self.file("data");
        let address = self.address;
        format!(
            "start --data-dir {data} --listen-peer-urls http://{address}:2380 --listen-client-urls http://{address}:2379"
        )
    }

    /// The command that starts a cluster for development here, with its data in `data`.
    pub(crate) fn dev_line(&self) -> String {
        let data = self.file("data");
        let address = self.address;
        format!("dev --data-dir {data} --listen-client {address}:2379")
    }

    /// Starts the program. What it prints is added to the file `log`.
    pub(crate) fn spawn(&self, line: &str) -> anyhow::Result<Process> {
        self.spawn_in("", line)
    }

    /// Like [`Site::spawn`], with these arguments for `env`.
    pub(crate) fn spawn_in(&self, environment: &str, line: &str) -> anyhow::Result<Process> {
        let line = format!("env {environment} {} {line}", binary().display());
        Process::spawn_line(&line, &self.path("log"))
    }

    /// Like [`Site::spawn_in`], but standard error is a pipe, whose other end is returned.
    pub(crate) fn spawn_piped(&self, environment: &str, line: &str) -> anyhow::Result<(Process, PipeReader)> {
        let line = format!("env {environment} {} {line}", binary().display());
        let words = Vec::from_iter(line.split_whitespace());
        let (reader, writer) = std::io::pipe()?;
        let process = Process::spawn_to(&words, &self.path("log"), writer.into())?;
        Ok((process, reader))
    }

    pub(crate) fn log(&self) -> anyhow::Result<String> {
        std::fs::read_to_string(self.path("log")).context("nothing was printed yet")
    }

    pub(crate) fn client(&self, port: u16) -> Client {
        Client::new((self.address, port).into()).unwrap()
    }
}

/// The program under test.
pub(crate) fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quorate"))
}

/// A command of the program. As `quorate ctl`, it waits longer for a member than a busy machine holds one up.
pub(crate) fn patient_command(line: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(line.split_whitespace());
    command.env("ETCDCTL_COMMAND_TIMEOUT", "60s");
    command.env("ETCDCTL_KEEPALIVE_TIMEOUT", "60s");
    command
}

/// A command of the program, with a time limit.
pub(crate) fn quorate(line: &str) -> Command {
    let mut command = Command::new("timeout");
    command.arg("60").arg(binary()).args(line.split_whitespace());
    command.env_remove("RUST_LOG");
    command
}

/// Runs `quorate ctl WORDS` at one node.
pub(crate) fn ctl(cluster: &Cluster, node: usize, words: &[&str]) -> anyhow::Result<String> {
    run(patient_command("ctl").args(words).arg(endpoints(cluster, [node])))
}

/// The flag that names these nodes as a client's endpoints.
pub(crate) fn endpoints(cluster: &Cluster, nodes: impl IntoIterator<Item = usize>) -> String {
    let endpoints = nodes.into_iter().map(|node| cluster.endpoint(node).to_string());
    format!("--endpoints={}", Vec::from_iter(endpoints).join(","))
}

/// Sends an HTTP request whose `head` makes the server close the connection. Returns the status and the whole response.
pub(crate) fn http(address: impl ToSocketAddrs, head: &str, body: &str) -> anyhow::Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    let mut response = Vec::new();
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    stream.read_to_end(&mut response)?;
    let response = String::from_utf8_lossy(&response).into_owned();
    let status = response.split(' ').nth(1).context("no status")?.parse()?;
    Ok((status, response))
}

/// The first offset at which `part` is found in `bytes`.
pub(crate) fn position(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

/// Checks that a text contains each of these parts.
#[track_caller]
pub(crate) fn assert_says(text: impl Display, parts: &[&str]) {
    let text = format!("{text:#}");
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

/// Checks that something has failed, with an error that contains each of these parts.
#[track_caller]
pub(crate) fn assert_refused<T>(outcome: anyhow::Result<T>, parts: &[&str]) {
    assert_says(outcome.err().expect("it was not refused"), parts);
}

/// Says that a test cannot run on this machine. The test runner would hide what `eprintln!` prints.
pub(crate) fn skip(reason: &str) {
    std::io::stderr()
        .write_all(format!("skipped: {reason}\n").as_bytes())
        .unwrap();
}
