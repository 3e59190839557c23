//! The program's own clients at a node that asks for certificates.

use crate::binary;
use crate::harness::cluster::{Cluster, Place, loopback_network};
use crate::harness::process::Process;
use crate::harness::{block_on, eventually, run};
use anyhow::{Context, ensure};
use quorate_tls::testing::{Authority, Leaf};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A node that serves clients with certificates only.
struct SecuredNode {
    endpoint: String,
    directory: TempDir,
    _process: Process,
}

impl SecuredNode {
    async fn start() -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let address = Ipv4Addr::from_bits(loopback_network());
        let authority = Authority::new("ca");
        let leaf = Leaf::for_hosts([address.to_string()]);
        authority.write(directory.path(), "ca");
        authority.issue(directory.path(), "own", &leaf);
        Authority::new("other").write(directory.path(), "other-ca");
        let endpoint = format!("https://{address}:2379");
        let file = |name: &str| directory.path().join(name).display().to_string();
        let words = [
            binary().display().to_string(),
            "start".to_owned(),
            format!("--data-dir={}", file("data")),
            format!("--listen-peer-urls=http://{address}:2380"),
            format!("--listen-client-urls={endpoint}"),
            format!("--cert-file={}", file("own.pem")),
            format!("--key-file={}", file("own-key.pem")),
            format!("--trusted-ca-file={}", file("ca.pem")),
        ];
        let process = Process::spawn(&words, &directory.path().join("log"))?;
        let node = Self {
            endpoint,
            directory,
            _process: process,
        };
        eventually("the node serves", || async {
            run(node
                .command(&["ctl", "get", "a"], "ca.pem")
                .envs(node.certificate()))
        })
        .await?;
        Ok(node)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn certificate(&self) -> [(&str, PathBuf); 2] {
        [
            ("ETCDCTL_CERT", self.file("own.pem")),
            ("ETCDCTL_KEY", self.file("own-key.pem")),
        ]
    }

    /// A command for this node, without a certificate. It trusts the authority in `ca`.
    fn command(&self, words: &[&str], ca: &str) -> Command {
        let mut command = Command::new(binary());
        command
            .args(words)
            .current_dir(self.directory.path())
            .env("ETCDCTL_ENDPOINTS", &self.endpoint)
            .env("ETCDCTL_CACERT", self.file(ca));
        command
    }
}

const COMMANDS: [&[&str]; 3] = [
    &["member", "list"],
    &["snapshot", "save", "backup.db"],
    &["bench", "put", "--total", "10"],
];

#[test]
fn certificates_come_from_the_variables_of_etcdctl() {
    block_on(async {
        let node = SecuredNode::start().await?;
        for words in COMMANDS {
            run(node.command(words, "ca.pem").envs(node.certificate()))?;
            let empty = node.certificate().map(|(name, _)| (name, ""));
            let refused = run(node.command(words, "ca.pem").envs(empty)).map(drop);
            let text = format!("{:#}", refused.err().context("no certificate was needed")?);
            ensure!(text.contains("--cert and --key"), "{text}");
        }
        let new = Ipv4Addr::from_bits(loopback_network());
        let (peers, clients) = (format!("http://{new}:2380"), format!("https://{new}:2379"));
        let urls = ["--peer-url", &peers, "--client-url", &clients];
        let words = [&["member", "add", "--name", "b"], urls.as_slice()].concat();
        let added = run(node.command(&words, "ca.pem").envs(node.certificate()))?;
        ensure!(added.contains(" --trusted-ca-file FILE "), "{added}");
        Ok(())
    });
}

#[test]
fn a_client_that_is_refused_learns_the_reason() {
    block_on(async {
        let node = SecuredNode::start().await?;
        let told = |words: &[&str], ca| {
            let outcome = run(&mut node.command(words, ca)).map(drop);
            let text = format!("{:#}", outcome.err().context("it was not refused")?);
            ensure!(
                !text.contains("transport error") && !text.contains("running there"),
                "{text}"
            );
            anyhow::Ok(text)
        };
        for words in COMMANDS.into_iter().chain([["ctl", "put", "a", "b"].as_slice()]) {
            let text = told(words, "ca.pem")?;
            ensure!(text.contains("--cert and --key"), "{text}");
            let text = told(words, "other-ca.pem")?;
            ensure!(
                text.contains("authority that is trusted") && text.contains("--cacert"),
                "{text}"
            );
        }
        Ok(())
    });
}

/// The second endpoint is asked long before the first has had its time.
#[test]
fn an_endpoint_that_does_not_answer_costs_little_time() {
    block_on(async {
        let mut cluster = Cluster::start(binary(), 1, Place::Loopback, &[])?;
        cluster.leader().await?;
        // The system accepts connections, and nobody reads from them.
        let silent = TcpListener::bind("127.0.0.1:0")?;
        let endpoints = format!("{},{}", silent.local_addr()?, cluster.endpoint(0));
        for words in [
            ["ctl", "put", "a", "b"].as_slice(),
            &["member", "list"],
            &["snapshot", "save", "/dev/null/backup"],
        ] {
            // A client that waits for the silent endpoint is slow each time, and a busy machine only at times.
            eventually("a quick answer", async || {
                let begun = Instant::now();
                let mut command = Command::new(binary());
                // The last of them finds the endpoint, and then no place for its file.
                let _ = run(command.args(words).env("ETCDCTL_ENDPOINTS", &endpoints));
                ensure!(begun.elapsed() < Duration::from_millis(1500), "{words:?}");
                Ok(())
            })
            .await?;
        }
        cluster.terminate(0)
    });
}
