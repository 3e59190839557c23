//! Members of three real processes that come and go, by the program's own commands.

use crate::binary;
use crate::faults::{TIMING, in_turn};
use crate::harness::cluster::{Cluster, Place};
use crate::harness::verify::{agreement, check_record};
use crate::harness::workload::Workload;
use crate::harness::{eventually, run};
use crate::way_back::between;
use anyhow::{Context, ensure};
use serde_json::Value;
use std::future::ready;
use std::process::{Child, Command, Stdio};

/// `quorate member WORDS`, at all of the nodes' endpoints.
fn member(cluster: &Cluster, nodes: &[usize], words: &[&str]) -> Command {
    let endpoints: Vec<String> = nodes
        .iter()
        .map(|node| cluster.endpoint(*node).to_string())
        .collect();
    let mut command = Command::new(binary());
    command.arg("member").args(words);
    command.args(["--endpoints", &endpoints.join(","), "--output", "json"]);
    command
}

/// Runs a command. It is repeated while it has changed nothing because a member was slow to answer.
async fn json(command: &mut Command) -> anyhow::Result<Value> {
    let is_too_early = |text: &str| text.contains("does not serve yet") || text.contains("unhealthy cluster");
    let printed = eventually("members that answer", || {
        ready(match run(command) {
            Err(error) if is_too_early(&error.to_string()) => Err(error),
            answer => Ok(answer),
        })
    });
    Ok(serde_json::from_str(&printed.await??)?)
}

fn names(listed: &Value) -> Vec<&str> {
    let members = listed["members"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let mut names: Vec<&str> = members
        .iter()
        .filter_map(|member| member["name"].as_str())
        .collect();
    names.sort_unstable();
    names
}

/// Fails while the command runs, or when it failed.
fn ended(command: &mut Child) -> anyhow::Result<()> {
    let status = command.try_wait()?.context("it runs")?;
    ensure!(status.success(), "the command ended with {status}");
    Ok(())
}

/// A process that is killed when the test ends, however it ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_dead_node_is_replaced_under_load_with_one_command() {
    in_turn(async {
        let flags = [TIMING.as_slice(), &["--snapshot-count", "100"]].concat();
        let mut cluster = Cluster::start(binary(), 3, Place::Loopback, &flags)?;
        cluster.leader().await?;
        let new = cluster.add_node()?;
        let clients: Vec<_> = [0, 1].map(|node| cluster.client(node)).into();
        let workload = Workload::start(&clients, 2).await?;
        cluster.kill(2)?;

        let url = cluster.peer_url(new);
        let words = [
            "replace",
            "--dead",
            "n3",
            "--name",
            cluster.name(new),
            "--peer-url",
            &url,
        ];
        let mut command = member(&cluster, &[0, 1, 2], &words);
        let replacing = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let mut replacing = Running(replacing);
        eventually("the new node is expected", async || {
            let listed = json(&mut member(&cluster, &[0], &["list"])).await?;
            let members = listed["members"].as_array().context("no members")?;
            ensure!(members.iter().any(|member| member["peerURLs"][0] == url.as_str()));
            Ok(())
        })
        .await?;
        cluster.restart(new)?;
        eventually("the command ends", || ready(ended(&mut replacing.0))).await?;
        // The new member may vote before it has published its name.
        eventually("the name of the new member", async || {
            let listed = json(&mut member(&cluster, &[0], &["list"])).await?;
            ensure!(names(&listed) == ["n1", "n2", "n4"], "{listed}");
            Ok(())
        })
        .await?;
        cluster.caught_up_with(new, &[0, 1]).await?;

        // One more of the old members goes: the new one is needed, and has everything.
        cluster.kill(0)?;
        cluster.leader_among(&[1, new]).await?;
        let before = workload.acknowledged();
        eventually("writes go on", async || {
            ensure!(workload.acknowledged() > before + 20);
            Ok(())
        })
        .await?;
        let record = workload.stop().await;
        cluster.check_running()?;
        let state = agreement(&[cluster.client(1), cluster.client(new)]).await?;
        check_record(&record, &state)?;

        // The node needs only its directory to start again: the members of today are in it.
        cluster.terminate(new)?;
        cluster.restart(new)?;
        cluster.leader_among(&[1, new]).await?;
        Ok(())
    });
}

#[test]
fn a_new_member_that_was_never_started_is_named_and_removed_by_its_name() {
    in_turn(async {
        let mut cluster = Cluster::start(binary(), 3, Place::Loopback, &TIMING)?;
        cluster.leader().await?;
        let new = cluster.add_node()?;
        let url = cluster.peer_url(new);
        json(&mut member(
            &cluster,
            &[0],
            &["add", "--name", "n4", "--peer-url", &url],
        ))
        .await?;
        let refused = json(&mut member(&cluster, &[0, 1, 2], &["remove", "n3"])).await;
        let refused = refused.err().context("n3 left")?.to_string();
        let id = between(&refused, "n4 (", ", not started)")?;
        ensure!(
            refused.contains(&format!("`quorate member remove {id}`")),
            "{refused}"
        );
        let listed = json(&mut member(&cluster, &[0], &["remove", "n4"])).await?;
        ensure!(names(&listed) == ["n1", "n2", "n3"], "{listed}");
        Ok(())
    });
}

#[test]
fn a_removed_node_ends_and_says_why() {
    in_turn(async {
        let mut cluster = Cluster::start(binary(), 3, Place::Loopback, &TIMING)?;
        let leader = cluster.leader().await?;
        cluster.client(leader).put_until_answered("a", "1").await?;
        let name = cluster.name(leader).to_string();
        let others = cluster.others(leader);
        let listed = json(&mut member(&cluster, &others, &["remove", &name])).await?;
        ensure!(
            listed["members"]
                .as_array()
                .is_some_and(|members| members.len() == 2),
            "{listed}"
        );
        let status = eventually("the removed node ends", || ready(cluster.exit_status(leader))).await?;
        let words = cluster.last_words_of_ended(leader)?;
        ensure!(words.contains("removed from the cluster"), "{words}");
        ensure!(
            status.success(),
            "whoever starts what failed would start it again: {status}"
        );
        cluster.leader_among(&others).await?;
        cluster.client(others[0]).put_until_answered("a", "2").await?;
        let gone = json(&mut member(&cluster, &others, &["remove", &name])).await;
        ensure!(gone.is_err_and(|error| error.to_string().contains("there is no member")));
        Ok(())
    });
}

#[test]
fn a_node_that_was_removed_while_it_was_down_ends_and_says_why() {
    in_turn(async {
        let mut cluster = Cluster::start(binary(), 3, Place::Loopback, &TIMING)?;
        let leader = cluster.leader().await?;
        cluster.client(leader).put_until_answered("a", "1").await?;
        let others = cluster.others(leader);
        cluster.kill(leader)?;
        cluster.leader_among(&others).await?;
        // The first endpoint is dead: another answers.
        let all: Vec<usize> = [leader].into_iter().chain(others.clone()).collect();
        json(&mut member(&cluster, &all, &["remove", cluster.name(leader)])).await?;
        cluster.restart(leader)?;
        let status = eventually("the removed node ends", || ready(cluster.exit_status(leader))).await?;
        let words = cluster.last_words_of_ended(leader)?;
        ensure!(
            status.success(),
            "whoever starts what failed would start it again: {status}"
        );
        ensure!(
            words.contains("removed from the cluster") && words.contains("remove its data directory"),
            "{words}"
        );
        // Without a majority, the error names each endpoint that was asked.
        cluster.kill(others[0])?;
        let told = json(&mut member(&cluster, &others, &["list"])).await;
        let told = told.err().context("the members were listed")?.to_string();
        let named = |node: usize| told.contains(&cluster.endpoint(node).to_string());
        ensure!(
            told.contains("majority of the voters") && named(others[0]) && named(others[1]),
            "{told}"
        );
        Ok(())
    });
}

#[test]
fn a_witness_keeps_two_going_and_says_what_it_is() {
    in_turn(async {
        let flags = [TIMING.as_slice(), &["--initial-witnesses", "n3"]].concat();
        let mut cluster = Cluster::start(binary(), 3, Place::Loopback, &flags)?;
        let leader = cluster.leader().await?;
        ensure!(leader != 2, "a witness leads");
        cluster.client(leader).put_until_answered("a", "1").await?;
        let refused = cluster
            .client(2)
            .put_until_answered("a", "2")
            .await
            .err()
            .context("a witness took a write")?;
        ensure!(format!("{refused:#}").contains("witness"), "{refused:#}");
        let listed = json(&mut member(&cluster, &[2], &["list"])).await?;
        ensure!(names(&listed) == ["n1", "n2", "n3"], "{listed}");
        cluster.kill(leader)?;
        let other = 1 - leader;
        cluster.leader_among(&[other, 2]).await?;
        cluster.client(other).put_until_answered("a", "3").await?;
        Ok(())
    });
}
