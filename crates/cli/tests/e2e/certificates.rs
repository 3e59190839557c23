//! The program's own clients at a node that asks for certificates.

use crate::harness::cluster::loopback_network;
use crate::harness::process::Process;
use crate::harness::{eventually, run};
use crate::support::{Site, assert_refused, assert_says, binary, started};
use anyhow::{Context, ensure};
use quorate_tls::testing::{Authority, Leaf};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

/// A node that serves clients with certificates only.
struct SecuredNode {
    endpoint: String,
    _process: Process,
    site: Site,
}

impl SecuredNode {
    async fn start() -> anyhow::Result<Self> {
        let site = Site::new();
        let directory = site.dir.path();
        let address = site.address;
        let authority = Authority::new("ca");
        authority.write(directory, "ca");
        authority.issue(directory, "own", &Leaf::for_hosts([address.to_string()]));
        Authority::new("other").write(directory, "other-ca");
        let endpoint = format!("https://{address}:2379");
        let [data, cert, key, ca] = ["data", "own.pem", "own-key.pem", "ca.pem"].map(|name| site.file(name));
        let _process = site.spawn(&format!("start --data-dir={data} --listen-peer-urls=http://{address}:2380 --listen-client-urls={endpoint} \
             --cert-file={cert} --key-file={key} --trusted-ca-file={ca}"))?;
        let node = Self {
            endpoint,
            _process,
            site,
        };
        eventually("the node serves", || async {
            node.run_with_certificate("ctl get a")
        })
        .await?;
        Ok(node)
    }

    fn certificate(&self) -> [(&str, PathBuf); 2] {
        [
            ("ETCDCTL_CERT", self.site.path("own.pem")),
            ("ETCDCTL_KEY", self.site.path("own-key.pem")),
        ]
    }

    fn run_with_certificate(&self, line: &str) -> anyhow::Result<String> {
        run(self.command(line, "ca.pem").envs(self.certificate()))
    }

    /// A command for this node, without a certificate. It trusts the authority in `ca`.
    fn command(&self, line: &str, ca: &str) -> Command {
        let mut command = Command::new(binary());
        command
            .args(line.split(' '))
            .current_dir(&self.site.dir)
            .env("ETCDCTL_ENDPOINTS", &self.endpoint)
            .env("ETCDCTL_CACERT", self.site.path(ca));
        command
    }
}

const COMMANDS: [&str; 3] = ["member list", "snapshot save backup.db", "bench put --total 10"];

#[tokio::test(flavor = "multi_thread")]
async fn certificates_come_from_the_variables_of_etcdctl() -> anyhow::Result<()> {
    let node = SecuredNode::start().await?;
    for words in COMMANDS {
        node.run_with_certificate(words)?;
        let empty = node.certificate().map(|(name, _)| (name, ""));
        assert_refused(
            run(node.command(words, "ca.pem").envs(empty)),
            &["--cert and --key"],
        );
    }
    let new = Ipv4Addr::from_bits(loopback_network());
    let replace = format!("member replace --dead b --name b --peer-url http://{new}:2380");
    assert_refused(
        node.run_with_certificate(&replace),
        &["not found; current members"],
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_is_refused_learns_the_reason() -> anyhow::Result<()> {
    let node = SecuredNode::start().await?;
    let told = |words: &str, ca| {
        let outcome = run(&mut node.command(words, ca)).map(drop);
        let text = format!("{:#}", outcome.err().context("it was not refused")?);
        ensure!(
            !text.contains("transport error") && !text.contains("is running and that --endpoints"),
            "{text}"
        );
        anyhow::Ok(text)
    };
    for words in COMMANDS.into_iter().chain(["ctl put a b"]) {
        assert_says(told(words, "ca.pem")?, &["--cert and --key"]);
        assert_says(
            told(words, "other-ca.pem")?,
            &["not signed by a trusted CA", "--cacert"],
        );
    }
    Ok(())
}

/// The second endpoint is asked long before the first has had its time.
#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_does_not_answer_costs_little_time() -> anyhow::Result<()> {
    let mut cluster = started(1, "").await?;
    // The system accepts connections, and nobody reads from them.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let endpoints = format!("{},{}", silent.local_addr()?, cluster.endpoint(0));
    for words in ["ctl put a b", "member list", "snapshot save /dev/null/backup"] {
        // A client that waits for the silent endpoint is slow each time, and a busy machine only at times.
        eventually("a quick answer", async || {
            let begun = Instant::now();
            let mut command = Command::new(binary());
            // The last of them finds the endpoint, but cannot create its file.
            let _ = run(command
                .args(words.split(' '))
                .env("ETCDCTL_ENDPOINTS", &endpoints));
            ensure!(begun.elapsed() < Duration::from_millis(1500), "{words:?}");
            Ok(())
        })
        .await?;
    }
    cluster.terminate(0)
}
