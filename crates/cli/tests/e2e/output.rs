//! Processes whose output is a closed pipe or a file.

use crate::support::{Site, assert_says, binary, quorate};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// The writing end of a pipe whose reader has gone.
fn closed_pipe() -> Stdio {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    writer.into()
}

#[test]
fn a_reader_that_has_seen_enough_ends_the_printing_quietly() {
    let replay = "sim replay 7 --nodes 1 --faults-for 1 --trace";
    let output = quorate(replay).stdout(closed_pipe()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && text.is_empty(),
        "{}: {text}",
        output.status
    );
}

#[test]
fn a_closed_pipe_does_not_hide_a_failed_check() {
    let line = format!(
        "ctl endpoint health -w json --command-timeout 100ms --endpoints {}:2379",
        Site::new().address
    );
    let output = quorate(&line).stdout(closed_pipe()).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn a_mistake_nobody_can_read_is_still_a_mistake() {
    let status = quorate("start --nmae").stderr(closed_pipe()).status();
    assert_eq!(status.unwrap().code(), Some(2));
}

#[test]
fn a_node_introduces_itself_without_colours_and_outlives_its_logs_reader() {
    let site = Site::new();
    let mut node = Command::new("timeout")
        .args(["--foreground", "90"])
        .arg(binary())
        .args(site.start_line().split(' '))
        .env("ETCD_MAX_WALS", "8")
        .env_remove("RUST_LOG")
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(node.stderr.take().unwrap()).lines();
    let warning = lines.next().unwrap().unwrap();
    assert!(warning.contains("--max-wals has no effect"), "{warning}");
    let banner = lines.next().unwrap().unwrap();
    let clients = format!("http://{}:2379", site.address);
    assert_says(&banner, &[&clients, &site.file("data")]);
    assert!(!banner.contains('\u{1b}'), "{banner:?}");
    // Every node logs its ids once it is open, since one that joins does not know them before.
    let mut lines_left = lines.by_ref().map(Result::unwrap);
    let who = lines_left.find(|line| line.contains("member_id=")).unwrap();
    assert!(who.contains("cluster_id="), "{who}");
    // Everything it logs from here on, to its end, meets a pipe that is closed.
    drop(lines);
    // `timeout` passes the signal on, and ends as the node does.
    kill_process(Pid::from_child(&node), Signal::TERM).unwrap();
    let status = node.wait().unwrap();
    assert!(status.success(), "it ended with {status}");
}
