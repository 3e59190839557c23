//! `quorate dev`: starts, serves on three endpoints, stops on a signal, finds its data.

use crate::harness::client::Consistency;
use crate::harness::eventually;
use crate::support::{Site, assert_says, http};
use anyhow::ensure;
use std::net::TcpListener;

#[tokio::test(flavor = "multi_thread")]
async fn dev_stops_on_a_signal_and_finds_its_data_again() -> anyhow::Result<()> {
    let site = Site::new();
    let dev = site.spawn(&site.dev_line())?;
    let clients = || [2379, 22379, 32379].map(|port| site.client(port));
    let [first, ..] = clients();
    eventually("a first write", || first.put("hello", "world")).await?;
    let status = dev.terminate()?;
    ensure!(status.success(), "it ended with {status}");

    let dev = site.spawn(&site.dev_line())?;
    for client in clients() {
        let read = || client.get("hello", Consistency::Linearizable);
        let value = eventually("an answer after the restart", read).await?;
        ensure!(value.as_deref() == Some("world"), "found {value:?}");
    }
    ensure!(dev.terminate()?.success(), "it ended with a failure");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_says_what_to_type_next() -> anyhow::Result<()> {
    let site = Site::new();
    let dev = site.spawn(&site.dev_line())?;
    let text = greeting(&site).await?;
    let data = site.file("data");
    let address = site.address;
    let endpoint = format!("--endpoints {address}:2379");
    assert_says(
        &text,
        &["node1", "node3", "quorate ctl put", ":2379/dashboard/", "curl"],
    );
    assert_says(&text, &[&data, &endpoint, &format!("{address}:32379")]);
    ensure!(
        !text.contains("export"),
        "a variable would also redirect the commands of later guides"
    );
    ensure!(dev.terminate()?.success(), "it ended with a failure");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_taken_port_leaves_the_directory_as_it_was() -> anyhow::Result<()> {
    let site = Site::new();
    for port in [32379, 32380] {
        let _taken = TcpListener::bind((site.address, port))?;
        let mut dev = site.spawn(&site.dev_line())?;
        dev.wait()?;
        let taken = format!("{}:{port}: Address already in use", site.address);
        assert_says(dev.last_words(), &[&taken]);
        ensure!(!site.path("data").exists(), "it has left a directory");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_cannot_use_a_foreign_host_name() -> anyhow::Result<()> {
    let site = Site::new();
    let _dev = site.spawn(&site.dev_line())?;
    greeting(&site).await?;
    for (host, status) in [
        ("localhost", 200),
        ("[::1]", 200),
        (&site.address.to_string(), 200),
        ("rebound.example", 421),
    ] {
        let head = format!("GET /dashboard/ HTTP/1.0\r\nHost: {host}:22379\r\nSec-Fetch-Site: none\r\n");
        ensure!(http((site.address, 22379), &head, "")?.0 == status, "{host}");
    }
    Ok(())
}

/// Waits for the text that is printed at the start.
async fn greeting(site: &Site) -> anyhow::Result<String> {
    eventually("the text at the start", async || {
        let text = site.log()?;
        ensure!(text.contains("Ctrl-C"), "so far: {text}");
        Ok(text)
    })
    .await
}
