//! `quorate dashboard` in front of real members. tests/browser has the tests of its page.

use crate::harness::process::Process;
use crate::harness::{eventually, run};
use crate::support::{Site, assert_refused, binary, endpoints, http, quorate, started, until};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::process::Command;

/// A running `quorate dashboard`.
struct Dashboard {
    host: String,
    /// The secret path, with both slashes.
    root: String,
    _process: Process,
    _site: Site,
}

impl Dashboard {
    async fn start(flags: &str) -> Result<Self> {
        let site = Site::new();
        let process = site.spawn(&format!("dashboard --command-timeout=60s {flags}"))?;
        let address = eventually("the address is printed", async || {
            let printed = site.log()?;
            let rest = printed
                .split_once("is at http://")
                .and_then(|(_, rest)| rest.split_once('\n'));
            Ok(rest.with_context(|| printed.clone())?.0.to_owned())
        })
        .await?;
        let (host, root) = address.split_at(address.find('/').context("no path")?);
        Ok(Self {
            host: host.to_owned(),
            root: root.to_owned(),
            _process: process,
            _site: site,
        })
    }

    /// The status and the body of the response to a POST.
    fn post(&self, path: &str, headers: &str, body: &Value) -> Result<(u16, String)> {
        let head = format!("POST {path} HTTP/1.0\r\n{headers}Content-Type: application/json\r\n");
        let (status, response) = http(&self.host, &head, &body.to_string())?;
        let (_, body) = response.split_once("\r\n\r\n").context("no body")?;
        Ok((status, body.to_owned()))
    }

    fn call(&self, name: &str, body: &Value) -> Result<Value> {
        let (status, text) = self.post(&format!("{}api/{name}", self.root), "Host: localhost\r\n", body)?;
        ensure!(status == 200, "{text}");
        Ok(serde_json::from_str(&text)?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_gives_the_reports_of_all_and_a_frozen_one_is_named() -> Result<()> {
    let flags = "--enable-grpc-gateway=false --enable-dashboard=false";
    let mut cluster = started(3, flags).await?;
    let leader = cluster.leader().await?;
    let frozen = cluster.others(leader)[0];
    let endpoint = |node| endpoints(&cluster, [node]);
    let page = Dashboard::start(&format!("{} --read-only", endpoint(leader))).await?;
    let mut ids = Vec::new();
    for node in 0..3 {
        let report = async || {
            let status = page.call("status", &json!({}))?;
            let mut members = status["members"].as_array().into_iter().flatten();
            let member = members.find(|member| member["name"] == cluster.name(node));
            let id = &member.context("no such member")?["id"];
            ensure!(page.call("status", &json!({"member": id}))?["id"] == *id);
            Ok(id.clone())
        };
        ids.push(eventually("a report", report).await?);
    }

    let path = format!("{}api/status", page.root);
    for (path, headers) in [
        ("/api/status", "Host: localhost\r\n"),
        (
            "/00000000000000000000000000000000/api/status",
            "Host: localhost\r\n",
        ),
        (&path, "Host: rebound.example\r\n"),
        (&path, "Host: localhost\r\nOrigin: http://foreign.example\r\n"),
    ] {
        let (status, text) = page.post(path, headers, &json!({}))?;
        ensure!(
            status == 403 && !text.contains(&page.root),
            "{path} {headers}: {text}"
        );
    }
    for name in ["v3/kv/txn", "undo/write"] {
        assert_refused(page.call(name, &json!({})), &["--read-only"]);
    }

    let both = Dashboard::start(&format!("{} {}", endpoint(frozen), endpoint(leader))).await?;
    cluster.freeze(frozen)?;
    // The quotes are escaped in the JSON response.
    let named = format!(
        r#"failed to fetch the report from member \"{}\""#,
        cluster.name(frozen)
    );
    until("the frozen member is named", async || {
        let error = page.call("status", &json!({"member": ids[frozen]})).err();
        Ok(error.is_some_and(|error| error.to_string().contains(&named)))
    })
    .await?;
    let status = eventually("another endpoint", async || both.call("status", &json!({}))).await?;
    ensure!(
        status["id"] == ids[leader] && status["mayEdit"] == true,
        "{status}"
    );
    Ok(())
}

#[test]
fn the_page_is_served_on_loopback_only() {
    let outcome = run(&mut quorate("dashboard --listen=0.0.0.0:0"));
    assert_refused(outcome, &["is not a loopback address"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
async fn a_login_outlasts_the_majority_and_is_renewed_when_its_token_ends() -> Result<()> {
    let mut cluster = started(2, "--bcrypt-cost=4").await?;
    let endpoints = format!("--endpoints={},{}", cluster.endpoint(0), cluster.endpoint(1));
    let ctl_at = |endpoints: &str, words: &str| {
        let flags = ["ctl", "--command-timeout=60s", "--user=root:secret", endpoints];
        run(Command::new(binary()).args(flags).args(words.split(' ')))
    };
    let ctl = |words| ctl_at(&endpoints, words);
    let catch_up = || {
        let read = |node| ctl_at(&format!("--endpoints={}", cluster.endpoint(node)), "get a");
        read(0).and_then(|_| read(1))
    };
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(words)?;
    }
    let page = Dashboard::start(&format!("{endpoints} --user=root:secret")).await?;
    // This ends all tokens.
    ctl("auth disable")?;
    ctl("auth enable")?;
    catch_up()?;
    until("a new login", async || {
        Ok(page.call("caller", &json!({}))?["name"] == "root")
    })
    .await?;
    // The other member must know of that login before it is alone.
    catch_up()?;
    ensure!(!page.call("hello", &json!({}))?.to_string().contains("secret"));
    cluster.kill(0)?;
    until("the report of the last member", async || {
        Ok(page.call("status", &json!({}))?["leader"].is_null())
    })
    .await
}
