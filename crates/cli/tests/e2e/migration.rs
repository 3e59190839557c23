//! The files by which a cluster moves from etcd and back. `tests/e2e/migration.sh` does the move with a real etcd.

use crate::harness::cluster::Cluster;
use crate::harness::{eventually, run};
use crate::support::{Site, assert_refused, binary, launch, position, quorate, until};
use anyhow::ensure;
use rustix::process::Signal;
use std::fs;
use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::thread;

/// A member whose backup has several hundred kilobytes.
async fn filled_member() -> anyhow::Result<Cluster> {
    let cluster = launch(binary(), 1, "")?;
    let (client, value) = (cluster.client(0), "v".repeat(500_000));
    // A put that is repeated would raise the revision again.
    eventually("a first write", || client.put_if_missing("k", &value)).await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn etcdutl_restores_a_backup_of_etcds_format_behind_a_link() -> anyhow::Result<()> {
    let cluster = filled_member().await?;
    let dir = tempfile::tempdir()?;
    let call =
        |program: &Path, line: &str| run(Command::new(program).current_dir(&dir).args(line.split(' ')));
    call(
        binary(),
        &format!("snapshot save b.db --endpoints {}", cluster.endpoint(0)),
    )?;
    // etcd 3.6 ends at its start if the version is higher than its own.
    ensure!(position(&fs::read(dir.path().join("b.db"))?, b"clusterVersion3.5.0").is_some());

    let etcdutl = dir.path().join("etcdutl");
    let volume = dir.path().join("volume");
    symlink(binary(), &etcdutl)?;
    fs::create_dir_all(volume.join("lost+found"))?;
    symlink(&volume, dir.path().join("data"))?;
    let restore = "snapshot restore b.db --data-dir data --skip-hash-check=false --initial-memory-map-size 0";
    call(&etcdutl, restore)?;
    let status = call(binary(), "snapshot status --data-dir volume")?;
    let revision = status
        .split("revision ")
        .nth(1)
        .and_then(|rest| rest.split(',').next());
    ensure!(revision.unwrap().parse::<i64>()? > 1_000_000, "{status}");
    ensure!(call(&etcdutl, "-w json snapshot status b.db")?.contains(r#""revision":2"#));
    call(&etcdutl, "defrag --data-dir data")?;
    assert_refused(call(&etcdutl, restore), &["data is not empty"]);
    Ok(())
}

/// An address that leads to `server` for one connection, and passes on only the beginning of what that sends.
fn stalling(server: SocketAddr) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind((server.ip(), 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || -> io::Result<u64> {
        let ((client, _), server) = (listener.accept()?, TcpStream::connect(server)?);
        let (mut to_client, from_server) = (client.try_clone()?, server.try_clone()?);
        thread::spawn(move || io::copy(&mut from_server.take(100_000), &mut to_client));
        io::copy(&mut &client, &mut &server)
    });
    Ok(address)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_save_leaves_no_file() -> anyhow::Result<()> {
    let cluster = filled_member().await?;
    let site = Site::new();
    let file = site.path("b.db");
    let part = site.path("b.db.part");
    for (command, signal) in [
        ("snapshot save", Signal::INT),
        ("snapshot save", Signal::HUP),
        (
            "ctl snapshot save --dial-timeout=90s --command-timeout=90s --keepalive-timeout=90s",
            Signal::TERM,
        ),
    ] {
        let line = format!(
            "{command} {} --endpoints={}",
            file.display(),
            stalling(cluster.endpoint(0))?
        );
        // Whoever runs the tests may have told them to ignore signals.
        let mut save = site.spawn_in("--default-signal", &line)?;
        until("the first bytes", async || Ok(fs::metadata(&part)?.len() > 0)).await?;
        save.signal(signal)?;
        let ended = save.wait()?;
        ensure!(
            !part.exists() && !file.exists(),
            "{command}: {signal:?} has left a file"
        );
        ensure!(ended.code() == Some(128 + signal.as_raw()), "{command}: {ended}");
    }
    Ok(())
}

#[test]
fn no_empty_store_begins_beside_etcds_default_directory() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("a.etcd/member/wal")).unwrap();
    let urls = "--listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0";
    let outcome = run(quorate(&format!("start --name a {urls}")).current_dir(&dir));
    assert_refused(outcome, &["found data in a.etcd"]);
    assert!(!dir.path().join("a.quorate").exists());
}
