//! A clean first start logs no warnings.
//!
//! A slow or nearly full machine causes legitimate warnings, which must not fail these tests. The tests therefore wait
//! for log lines instead of sleeping, check only the beginning of a run, and ignore warnings about the machine.

use crate::harness::block_on;
use crate::harness::process::Process;
use crate::support::{Site, until};
use serde_json::Value;
use std::time::Duration;

#[test]
fn single_member_logs_no_warnings() {
    let site = Site::new();
    block_on(check_process(&site, &site.start_line(), READY));
}

#[test]
fn single_managed_member_logs_no_warnings() {
    let sites = [Site::new()];
    let site = &sites[0];
    let line = managed_line(&sites, 0);
    block_on(check_process(site, &line, READY));
}

#[test]
fn dev_cluster_logs_no_warnings() {
    let site = Site::new();
    block_on(check_process(&site, &site.dev_line(), "Ctrl-C"));
}

#[test]
fn staggered_unmanaged_bootstrap_logs_no_warnings() {
    block_on(check_staggered(unmanaged_line, "waiting for the new cluster"));
}

#[test]
fn staggered_managed_bootstrap_logs_no_warnings() {
    // The first member logs the names of the members that it is waiting for.
    block_on(check_staggered(managed_line, NAMES[2]));
}

/// Starts one process and checks its log until `ready` appears.
async fn check_process(site: &Site, line: &str, ready: &str) -> anyhow::Result<()> {
    let _process = spawn(site, line)?;
    check_until(site, ready, may_be_caused_by_load).await
}

/// Starts three members, the last two only after the first has logged `waiting`.
async fn check_staggered(line: fn(&[Site], usize) -> String, waiting: &str) -> anyhow::Result<()> {
    let sites = [Site::new(), Site::new(), Site::new()];
    let _first = spawn(&sites[0], &line(&sites, 0))?;
    // No peer is running yet, so load cannot explain a warning about peers or the leader.
    check_until(&sites[0], waiting, is_about_machine).await?;

    let _second = spawn(&sites[1], &line(&sites, 1))?;
    check_until(&sites[1], NAMES[2], may_be_caused_by_load).await?;

    let _third = spawn(&sites[2], &line(&sites, 2))?;
    for site in &sites {
        check_until(site, READY, may_be_caused_by_load).await?;
    }
    Ok(())
}

/// Waits until the log contains `text`, and asserts that every warning or error until then is tolerated.
async fn check_until(site: &Site, text: &str, is_tolerated: fn(&Value) -> bool) -> anyhow::Result<()> {
    until(text, async || Ok(site.log()?.contains(text))).await?;
    let log = site.log()?;
    // `dev` also prints plain text, and the last line may be incomplete.
    let records = log
        .split_inclusive('\n')
        .filter(|line| line.starts_with('{') && line.ends_with('\n'));
    let mut started = None;
    for record in records {
        let record: Value = serde_json::from_str(record)?;
        let time = humantime::parse_rfc3339(record["ts"].as_str().unwrap())?;
        if time < *started.get_or_insert(time) + CHECKED_PERIOD {
            assert!(
                record["level"] == "info" || is_tolerated(&record),
                "unexpected log line: {record}\nfull log:\n{log}"
            );
        }
    }
    assert!(started.is_some(), "the log has no records: {log}");
    Ok(())
}

/// Returns true for a warning about low disk space or a slow disk or CPU.
fn is_about_machine(line: &Value) -> bool {
    let is_slow_request = line.get("took").is_some();
    is_slow_request || MACHINE_CAUSES.iter().any(|cause| line["cause"] == *cause)
}

/// Also returns true for a warning that a running but stalled member can cause.
fn may_be_caused_by_load(line: &Value) -> bool {
    // A refused connection means that the peer has not started, not that it is slow.
    let is_refused = line.to_string().contains("Connection refused");
    let is_about_connection = line.get("peer").is_some() || line.get("not_connected").is_some();
    let is_stall = STALL_CAUSES.iter().any(|cause| line["cause"] == *cause);
    is_about_machine(line) || is_stall || (is_about_connection && !is_refused)
}

fn spawn(site: &Site, line: &str) -> anyhow::Result<Process> {
    // `env -i` keeps variables such as `RUST_LOG` and `ETCD_*` from changing the defaults.
    site.spawn_in("-i", &format!("{line} --log-level info --log-format json"))
}

fn managed_line(sites: &[Site], member: usize) -> String {
    let site = &sites[member];
    let file = site.file("members");
    std::fs::write(&file, peers(sites, "").join("\n") + "\n").unwrap();
    format!(
        "{} --name {} --members-file {file}",
        site.start_line(),
        NAMES[member]
    )
}

fn unmanaged_line(sites: &[Site], member: usize) -> String {
    let site = &sites[member];
    format!(
        "{} --name {} --initial-advertise-peer-urls http://{}:2380 --initial-cluster {}",
        site.start_line(),
        NAMES[member],
        site.address,
        peers(sites, "http://").join(",")
    )
}

fn peers(sites: &[Site], scheme: &str) -> Vec<String> {
    let members = sites.iter().zip(NAMES);
    members
        .map(|(site, name)| format!("{name}={scheme}{}:2380", site.address))
        .collect()
}

const NAMES: [&str; 3] = ["infra1", "infra2", "infra3"];
const READY: &str = "ready to serve client requests";
/// A bootstrap that takes too long is reported as a warning, so lines logged after this period are not checked.
const CHECKED_PERIOD: Duration = Duration::from_secs(25);
const MACHINE_CAUSES: &[&str] = &[
    "disk_low",
    "disk_full",
    "space_low",
    "disk_slow",
    "disk_hung",
    "apply_stuck",
    "loop_stuck",
];
const STALL_CAUSES: &[&str] = &[
    "silent",
    "link_cut",
    "behind",
    "no_leader",
    "no_majority",
    "uncommitted",
    "clock_skew",
];

#[test]
fn mangled_name_or_directory_starts_no_empty_store() {
    let urls = "--listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0";
    for (variable, value, problem) in [
        ("ETCD_DATA_DIR", "data  # fast disk", "comment"),
        ("ETCD_DATA_DIR", "data ", "space"),
        ("ETCD_DATA_DIR", "\"data\"", "quotation marks"),
        ("ETCD_NAME", "db1 ", "space"),
        ("ETCD_NAME", "db\x1b[31m1\nsecond line", "control character"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let mut start = crate::support::quorate(&format!("start {urls}"));
        let output = start
            .env(variable, value)
            .current_dir(&directory)
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        crate::support::assert_says(&error, &[variable, problem]);
        assert!(!error.contains('\x1b'), "{error:?}");
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 0, "{value:?}");
    }
}
