//! A node under systemd, and a node whose log nobody reads.

use crate::harness::client::{Client, Consistency};
use crate::harness::process::Process;
use crate::harness::{TIMEOUT, eventually};
use crate::support::Site;
use anyhow::{Context, ensure};
use std::io::{BufRead, BufReader, PipeReader};
use std::net::Ipv4Addr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};

/// The command that starts the node at this index of a cluster of `members`, whose first node is at the site's address.
fn start_line(site: &Site, index: u32, members: u32) -> String {
    let host = |index| Ipv4Addr::from_bits(site.address.to_bits() + index);
    let cluster = (0..members).map(|index| format!("n{index}=http://{}:2380", host(index)));
    let cluster = Vec::from_iter(cluster).join(",");
    let data = site.file("data");
    let host = host(index);
    format!(
        "start --name n{index} --data-dir {data}{index} --listen-peer-urls http://{host}:2380 \
         --listen-client-urls http://{host}:2379 --initial-cluster {cluster}"
    )
}

/// Starts the first node as systemd does. Its notifications go to the abstract socket `name`, or else to one in its directory.
fn start_supervised(site: &Site, members: u32, name: Option<&str>) -> (Process, UnixDatagram) {
    let (address, name) = match name {
        Some(name) => (UnixAddress::from_abstract_name(name), format!("@{name}")),
        None => (
            UnixAddress::from_pathname(site.path("notify")),
            site.file("notify"),
        ),
    };
    let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let variables = format!("NOTIFY_SOCKET={name} WATCHDOG_USEC=300000");
    let node = site.spawn_in(&variables, &start_line(site, 0, members));
    (node.unwrap(), socket)
}

fn told(socket: &UnixDatagram) -> String {
    let mut text = [0; 1000];
    let length = socket.recv(&mut text).expect("nothing was told");
    String::from_utf8(text[..length].to_vec()).unwrap()
}

/// The next notification that is not for the watchdog.
fn news(socket: &UnixDatagram) -> String {
    let mut all = std::iter::repeat_with(|| told(socket));
    all.find(|text| text != "WATCHDOG=1").unwrap()
}

#[test]
fn systemd_is_told_that_a_node_serves_lives_and_stops() {
    for name in [None, Some(format!("quorate-{}", std::process::id()))] {
        let site = Site::new();
        let (node, socket) = start_supervised(&site, 1, name.as_deref());
        assert!(told(&socket).starts_with("STATUS="));
        assert!(told(&socket).starts_with("READY=1\n"));
        for _ in 0..3 {
            assert_eq!(told(&socket), "WATCHDOG=1");
        }
        assert!(node.terminate().unwrap().success());
        let last = news(&socket);
        assert!(last.starts_with("STOPPING=1\n"), "{last}");
    }
}

#[test]
fn a_node_without_a_majority_is_not_ready() {
    let site = Site::new();
    let (node, socket) = start_supervised(&site, 3, None);
    assert!(told(&socket).starts_with("STATUS="));
    assert!(node.terminate().unwrap().success());
    assert!(
        told(&socket).starts_with("STOPPING=1\n"),
        "it is not ready before that"
    );
}

#[test]
fn the_status_says_whether_clients_are_served() {
    let site = Site::new();
    let start_other = || site.spawn(&start_line(&site, 1, 2)).unwrap();
    let other = start_other();
    let (node, socket) = start_supervised(&site, 2, None);
    assert!(news(&socket).starts_with("STATUS=Waiting"));
    assert!(news(&socket).starts_with("READY=1\nSTATUS=Serving clients at http://"));
    assert!(other.terminate().unwrap().success());
    assert!(news(&socket).starts_with("STATUS=Waiting for a leader"));
    let _other = start_other();
    assert!(news(&socket).starts_with("STATUS=Serving clients at http://"));
    assert!(node.terminate().unwrap().success());
}

/// Starts a node whose log goes to a pipe, and waits until it serves. It logs much more than a pipe takes.
async fn start_loud(site: &Site) -> anyhow::Result<(Process, PipeReader, Client)> {
    let (node, log) = site.spawn_piped("RUST_LOG=trace", &site.start_line())?;
    let client = site.client(2379);
    eventually("a first write", || client.put("a", "1")).await?;
    Ok((node, log, client))
}

fn terminate(node: Process) -> anyhow::Result<()> {
    let status = node.terminate()?;
    ensure!(status.success(), "it ended with {status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_nobody_reads_holds_nothing_up() -> anyhow::Result<()> {
    let site = Site::new();
    let (node, _unread, client) = start_loud(&site).await?;
    for n in 0..100 {
        client.put_until_answered("a", &n.to_string()).await?;
    }
    ensure!(client.get("a", Consistency::Linearizable).await?.as_deref() == Some("99"));
    terminate(node)
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_log_did_not_take_is_counted_in_it() -> anyhow::Result<()> {
    let site = Site::new();
    let (node, log, client) = start_loud(&site).await?;
    let value = "x".repeat(1 << 10);
    for _ in 0..3000 {
        client.put_until_answered("a", &value).await?;
    }
    let (found, is_found) = std::sync::mpsc::channel();
    let reading = std::thread::spawn(move || {
        let mut last = String::new();
        for line in BufReader::new(log).lines().map_while(Result::ok) {
            if line.contains("dropped log messages") {
                let _ = found.send(line.clone());
            }
            last = line;
        }
        last
    });
    is_found
        .recv_timeout(TIMEOUT)
        .context("nothing is said of the lines that are missing")?;
    terminate(node)?;
    let last = reading.join().unwrap();
    ensure!(!last.is_empty(), "the log ends in the middle");
    Ok(())
}
