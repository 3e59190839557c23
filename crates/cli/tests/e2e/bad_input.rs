//! A failed start prints one line that says what to do, and changes nothing on disk.

use crate::harness::block_on;
use crate::harness::cluster::Cluster;
use crate::support::{Site, assert_says, position, quorate, started};
use std::collections::BTreeSet;
use std::net::TcpListener;

/// Runs the program, checks that it fails with one line, and returns that line.
pub(crate) fn fails(words: &str) -> String {
    let output = quorate(words).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).trim_end().to_string();
    assert!(
        matches!(output.status.code(), Some(1 | 2)),
        "{words:?} ended with {}: {text}",
        output.status
    );
    assert_eq!(text.lines().count(), 1, "{words:?} must print one line: {text}");
    assert!(text.starts_with("quorate: "), "{text}");
    assert!(
        output.stdout.is_empty(),
        "{words:?} printed {:?}",
        String::from_utf8_lossy(&output.stdout)
    );
    text
}

/// Starts a node at `site` with `flags` added, checks that it fails, and returns the error.
fn start_fails(site: &Site, flags: &str) -> String {
    fails(&format!("{} --log-level error {flags}", site.start_line()))
}

#[test]
fn a_wrong_command_line() {
    for (line, parts) in [
        (
            "start --nmae a",
            &["--nmae", "--name", "quorate start --help"][..],
        ),
        ("strat", &["strat", "start"]),
        ("dev --nodes 0", &["--nodes", "0"]),
        ("dev --listen-client 2379", &["--listen-client", "2379"]),
        ("bench put --endpoints 127.0.0.1:1", &["127.0.0.1:1", "running"]),
        (
            "sim run --seed 18446744073709551615 --seeds 3",
            &["--seed", "3 seeds"],
        ),
        (
            "start --force-new-cluster",
            &["--force-new-cluster", "etcd", "quorate recover"],
        ),
    ] {
        assert_says(fails(line), parts);
    }
}

#[test]
fn a_configuration_that_makes_no_sense() {
    let site = Site::new();
    let data = site.file("data");
    for (flags, parts) in [
        (
            "--initial-cluster other=http://127.0.0.1:2380",
            &["default", "--initial-cluster"][..],
        ),
        ("--initial-cluster default", &["--initial-cluster", "name="]),
        ("--election-timeout 10", &["--election-timeout"]),
        ("--initial-cluster-state existing", &["existing", &data]),
        ("--data-dir /dev/null/data", &["--data-dir", "/dev/null/data"]),
    ] {
        assert_says(start_fails(&site, flags), parts);
        assert!(!site.path("data").exists(), "the data directory was made");
    }
}

/// No memory is reserved by the size of a limit, and no sum of times overflows a clock.
#[test]
fn the_largest_numbers_are_no_bad_input() {
    let largest = u64::MAX.to_string();
    let numbers = [
        "max-handshakes",
        "max-connections-per-address",
        "max-txn-ops",
        "max-watchers-per-stream",
        "max-watchers",
        "max-leases",
        "snapshot-count",
        "snapshot-catchup-entries",
        "auth-token-ttl",
    ];
    let times = [
        "watch-progress-notify-interval",
        "grpc-keepalive-interval",
        "grpc-keepalive-timeout",
        "warning-apply-duration",
        "auto-compaction-retention",
    ];
    let numbers = numbers.map(|flag| format!("--{flag}={largest}"));
    let times = times.map(|flag| format!("--{flag}=2562047h"));
    let tls = "--auto-tls --listen-client-http-urls=https://127.0.0.1:0";
    let flags = format!("{} {} {tls}", numbers.join(" "), times.join(" "));
    block_on(async {
        let mut cluster = started(1, &flags).await?;
        cluster.client(0).put_until_answered("a", "b").await?;
        cluster.terminate(0)
    });
}

#[test]
fn a_port_in_use() {
    let site = Site::new();
    let address = site.address;
    let data = site.path("data");
    for port in [2379, 2380] {
        let _taken = TcpListener::bind((address, port)).unwrap();
        let text = start_fails(&site, "");
        assert_says(&text, &[&format!("{address}:{port}"), "in use"]);
        assert!(!data.exists(), "the data directory was made");
    }
    let _taken = TcpListener::bind((address, 2379)).unwrap();
    let endpoint = format!("{address}:2379");
    let text = fails(&site.dev_line());
    assert_says(&text, &[&endpoint, "in use", "--listen-client"]);
    assert!(!text.contains("--listen-client-urls"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_in_use() -> anyhow::Result<()> {
    let mut cluster = started(1, "").await?;
    let data = cluster.data_dir(0);
    let text = start_fails(&Site::new(), &format!("--data-dir {}", data.display()));
    assert_says(&text, &[data.to_str().unwrap(), "use"]);
    cluster.terminate(0)
}

#[test]
fn a_directory_of_another_program() {
    let site = Site::new();
    std::fs::create_dir_all(site.path("data/member/snap")).unwrap();
    assert_says(
        start_fails(&site, ""),
        &[&site.file("data"), "an etcd data directory"],
    );
    std::fs::remove_dir_all(site.path("data/member")).unwrap();
    std::fs::write(site.path("data/ibdata1"), "a database").unwrap();
    assert_says(start_fails(&site, ""), &[&site.file("data"), "ibdata1"]);
}

#[test]
fn a_directory_of_a_newer_version() {
    let node = stopped_node();
    let identity = node.data_dir(0).join("IDENTITY");
    let text = std::fs::read_to_string(&identity)
        .unwrap()
        .replace("format 1", "format 2");
    std::fs::write(&identity, text).unwrap();
    let text = restart_fails_untouched(&node);
    assert_says(
        &text,
        &[
            node.data_dir(0).to_str().unwrap(),
            "format version 2",
            "use the release that wrote",
        ],
    );
}

#[test]
fn a_damaged_log() {
    let node = stopped_node();
    let mut segments = node.files(0);
    segments.retain(|file| file.starts_with(node.data_dir(0).join("wal")));
    segments.sort();
    let mut bytes = std::fs::read(&segments[0]).unwrap();
    let offset = position(&bytes, b"key100").unwrap();
    // Two bits, because a start corrects one.
    bytes[offset] ^= 0x11;
    std::fs::write(&segments[0], bytes).unwrap();
    let text = restart_fails_untouched(&node);
    let name = segments[0].file_name().unwrap().to_str().unwrap();
    assert_says(&text, &[name, "corrupt at byte"]);
}

/// Starts a stopped node again, checks that it fails and changes nothing, and returns the error.
fn restart_fails_untouched(node: &Cluster) -> String {
    let contents = || {
        let read = |file| (std::fs::read(&file).unwrap(), file);
        BTreeSet::from_iter(node.files(0).into_iter().map(read))
    };
    let before = contents();
    let data = node.data_dir(0);
    let peers = node.peer_url(0);
    let clients = node.endpoint(0);
    let urls = format!("--listen-peer-urls {peers} --listen-client-urls http://{clients}");
    let text = fails(&format!(
        "start --name n1 --data-dir {} {urls} --log-level error",
        data.display()
    ));
    assert!(contents() == before, "the directory was touched");
    text
}

/// A node that was stopped with a few hundred entries in its log.
fn stopped_node() -> Cluster {
    block_on(async {
        let mut cluster = started(1, "").await?;
        let client = cluster.client(0);
        let value = "value".repeat(10);
        for count in 0..200 {
            client.put_until_answered(&format!("key{count}"), &value).await?;
        }
        cluster.terminate(0)?;
        Ok(cluster)
    })
}
