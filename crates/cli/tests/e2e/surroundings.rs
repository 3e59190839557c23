//! A node under systemd, and a node whose log nobody reads.

use crate::binary;
use crate::harness::client::{Client, Consistency};
use crate::harness::cluster::loopback_network;
use crate::harness::process::Process;
use crate::harness::{PATIENCE, block_on, eventually};
use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

/// The words that start a node at `address`, the first of a cluster of `members`.
fn start(dir: &Path, address: Ipv4Addr, members: u32) -> Vec<String> {
    start_at(0, dir, address, members)
}

/// The words that start the node at this place of a cluster whose first node is at `address`.
fn start_at(place: u32, dir: &Path, address: Ipv4Addr, members: u32) -> Vec<String> {
    let peer = |place| format!("http://{}:2380", Ipv4Addr::from_bits(address.to_bits() + place));
    let clients = Ipv4Addr::from_bits(address.to_bits() + place);
    let cluster: Vec<String> = (0..members)
        .map(|place| format!("n{place}={}", peer(place)))
        .collect();
    let settings = [
        ("--name", format!("n{place}")),
        (
            "--data-dir",
            dir.join(format!("data{place}")).display().to_string(),
        ),
        ("--listen-peer-urls", peer(place)),
        ("--listen-client-urls", format!("http://{clients}:2379")),
        ("--initial-cluster", cluster.join(",")),
    ];
    let flags = settings
        .into_iter()
        .flat_map(|(flag, value)| [flag.to_owned(), value]);
    [binary().display().to_string(), "start".to_owned()]
        .into_iter()
        .chain(flags)
        .collect()
}

/// Starts a node as systemd does. Its notifications go to `socket`, which is at `name`.
fn start_supervised(dir: &Path, members: u32, socket: &UnixDatagram, name: &str) -> anyhow::Result<Process> {
    let address = Ipv4Addr::from_bits(loopback_network());
    start_supervised_at(address, dir, members, socket, name)
}

fn start_supervised_at(
    address: Ipv4Addr,
    dir: &Path,
    members: u32,
    socket: &UnixDatagram,
    name: &str,
) -> anyhow::Result<Process> {
    socket.set_read_timeout(Some(PATIENCE))?;
    let variables = [
        "env".to_owned(),
        format!("NOTIFY_SOCKET={name}"),
        "WATCHDOG_USEC=300000".to_owned(),
    ];
    let node = start(dir, address, members);
    Process::spawn(&[&variables[..], &node].concat(), &dir.join("log"))
}

fn told(socket: &UnixDatagram) -> anyhow::Result<String> {
    let mut text = [0; 1000];
    let length = socket.recv(&mut text).context("nothing was told")?;
    Ok(String::from_utf8(text[..length].to_vec())?)
}

#[test]
fn systemd_is_told_that_a_node_serves_lives_and_stops() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let unnamed = format!("quorate-{}", std::process::id());
    let by_name = UnixAddress::from_abstract_name(&unnamed).unwrap();
    for (socket, name) in [
        (UnixDatagram::bind(&path).unwrap(), path.display().to_string()),
        (UnixDatagram::bind_addr(&by_name).unwrap(), format!("@{unnamed}")),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let node = start_supervised(dir.path(), 1, &socket, &name).unwrap();
        assert!(told(&socket).unwrap().starts_with("STATUS="));
        assert!(told(&socket).unwrap().starts_with("READY=1\n"));
        for _ in 0..3 {
            assert_eq!(told(&socket).unwrap(), "WATCHDOG=1");
        }
        assert!(node.terminate().unwrap().success());
        let mut rest = std::iter::repeat_with(|| told(&socket).unwrap());
        let last = rest.find(|text| text != "WATCHDOG=1").unwrap();
        assert!(last.starts_with("STOPPING=1\n"), "{last}");
    }
}

#[test]
fn a_node_without_a_majority_is_not_ready() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    let node = start_supervised(dir.path(), 3, &socket, &path.display().to_string()).unwrap();
    assert!(told(&socket).unwrap().starts_with("STATUS="));
    assert!(node.terminate().unwrap().success());
    assert!(
        told(&socket).unwrap().starts_with("STOPPING=1\n"),
        "it is not ready before that"
    );
}

#[test]
fn the_status_says_whether_clients_are_served() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    let address = Ipv4Addr::from_bits(loopback_network());
    let start_other = || {
        let words = start_at(1, dir.path(), address, 2);
        Process::spawn(&words, &dir.path().join("other")).unwrap()
    };
    let other = start_other();
    let name = path.display().to_string();
    let node = start_supervised_at(address, dir.path(), 2, &socket, &name).unwrap();
    let next = || loop {
        let text = told(&socket).unwrap();
        if text != "WATCHDOG=1" {
            return text;
        }
    };
    assert!(next().starts_with("STATUS=Waits"));
    assert!(next().starts_with("READY=1\nSTATUS=Serves clients at http://"));
    assert!(other.terminate().unwrap().success());
    assert!(next().starts_with("STATUS=Waits for a leader"));
    let _other = start_other();
    assert!(next().starts_with("STATUS=Serves clients at http://"));
    assert!(node.terminate().unwrap().success());
}

/// A node whose log goes to a pipe. It logs much more than a pipe takes.
fn start_loud(dir: &Path, address: Ipv4Addr) -> anyhow::Result<Child> {
    let words = start(dir, address, 1);
    let child = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "--"])
        .args(&words)
        .env("RUST_LOG", "trace")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    Ok(child)
}

fn terminate(mut node: Child) -> anyhow::Result<()> {
    kill_process(Pid::from_child(&node), Signal::TERM)?;
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        if let Some(status) = node.try_wait()? {
            ensure!(status.success(), "it ended with {status}");
            return Ok(());
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    node.kill()?;
    node.wait()?;
    anyhow::bail!("the node does not end")
}

#[test]
fn a_log_that_nobody_reads_holds_nothing_up() {
    block_on(async {
        let dir = tempfile::tempdir()?;
        let address = Ipv4Addr::from_bits(loopback_network());
        let node = start_loud(dir.path(), address)?;
        let client = Client::new(SocketAddr::new(address.into(), 2379))?;
        eventually("a first write", || client.put("a", "1")).await?;
        for n in 0..100 {
            client.put_until_answered("a", &n.to_string()).await?;
        }
        ensure!(client.get("a", Consistency::Linearizable).await?.as_deref() == Some("99"));
        terminate(node)
    });
}

#[test]
fn what_a_log_did_not_take_is_counted_in_it() {
    block_on(async {
        let dir = tempfile::tempdir()?;
        let address = Ipv4Addr::from_bits(loopback_network());
        let mut node = start_loud(dir.path(), address)?;
        let client = Client::new(SocketAddr::new(address.into(), 2379))?;
        eventually("a first write", || client.put("a", "1")).await?;
        let value = "x".repeat(1 << 10);
        for _ in 0..3000 {
            client.put_until_answered("a", &value).await?;
        }
        let log = BufReader::new(node.stderr.take().context("it has a pipe")?);
        let (found, is_found) = std::sync::mpsc::channel();
        let reading = std::thread::spawn(move || {
            let mut last = String::new();
            for line in log.lines().map_while(Result::ok) {
                if line.contains("log lines were dropped") {
                    let _ = found.send(line.clone());
                }
                last = line;
            }
            last
        });
        is_found
            .recv_timeout(PATIENCE)
            .context("nothing is said of the lines that are missing")?;
        terminate(node)?;
        let last = reading.join().unwrap();
        ensure!(!last.is_empty(), "the log ends in the middle");
        Ok(())
    });
}
