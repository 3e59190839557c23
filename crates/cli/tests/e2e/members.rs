//! Members of three real processes that come and go, by the program's own commands.

use crate::harness::cluster::Cluster;
use crate::harness::verify::{agreement, check_record};
use crate::harness::workload::Workload;
use crate::harness::{eventually, run};
use crate::support::{
    Site, TIMING, assert_refused, assert_says, binary, ctl, endpoints, on_cluster, quorate, until,
};
use crate::way_back::between;
use anyhow::{Context, ensure};
use serde_json::Value;
use std::future::ready;
use std::process::Command;

/// The command `member WORDS`, at all of the nodes' endpoints.
fn member(cluster: &Cluster, nodes: &[usize], words: &str) -> String {
    format!(
        "member {words} {} --output json",
        endpoints(cluster, nodes.to_vec())
    )
}

/// Runs a command. It is repeated while it has changed nothing because a member was slow to answer.
async fn json(cluster: &Cluster, nodes: &[usize], words: &str) -> anyhow::Result<Value> {
    let transient = [
        "not ready to serve client requests",
        "not serving requests yet",
        "unhealthy cluster",
    ];
    let is_too_early = |text: &str| transient.iter().any(|part| text.contains(*part));
    let line = member(cluster, nodes, words);
    let printed = eventually("members that answer", || {
        ready(match run(Command::new(binary()).args(line.split(' '))) {
            Err(error) if is_too_early(&error.to_string()) => Err(error),
            answer => Ok(answer),
        })
    });
    Ok(serde_json::from_str(&printed.await??)?)
}

/// Removes a member with `ctl member remove`, and returns its ID.
async fn remove(cluster: &Cluster, nodes: &[usize], name: &str) -> anyhow::Result<String> {
    let listed = json(cluster, nodes, "list").await?;
    let mut members = listed["members"].as_array().into_iter().flatten();
    let found = members
        .find(|member| member["name"] == name)
        .context("no such member")?;
    let id = found["id"].as_str().context("no ID")?;
    let node = nodes[nodes.len() - 1];
    eventually("the removal", || {
        ready(ctl(cluster, node, &["member", "remove", id]))
    })
    .await?;
    Ok(id.to_owned())
}

fn names(listed: &Value) -> Vec<&str> {
    let members = listed["members"].as_array().into_iter().flatten();
    let mut names = Vec::from_iter(members.filter_map(|member| member["name"].as_str()));
    names.sort_unstable();
    names
}

/// Waits until a node has ended because it was removed, and returns its last lines.
async fn last_words_of_removed(cluster: &mut Cluster, node: usize) -> anyhow::Result<String> {
    let (status, words) = cluster.until_ended(node).await?;
    assert_says(&words, &["removed from the cluster"]);
    ensure!(
        status.success(),
        "whoever starts what failed would start it again: {status}"
    );
    Ok(words)
}

#[test]
fn a_dead_node_is_replaced_under_load_with_one_command() {
    let flags = format!("{TIMING} --snapshot-count 100");
    on_cluster(3, &flags, async |cluster| {
        let new = cluster.add_node()?;
        let clients: Vec<_> = [0, 1].map(|node| cluster.client(node)).into();
        let workload = Workload::start(&clients, 2).await?;
        cluster.kill(2)?;

        let url = cluster.peer_url(new);
        let words = format!("replace --dead n3 --name {} --peer-url {url}", cluster.name(new));
        let site = Site::new();
        let mut replacing = site.spawn(&member(cluster, &[0, 1, 2], &words))?;
        until("the new node is expected", async || {
            let listed = json(cluster, &[0], "list").await?;
            let members = listed["members"].as_array().context("no members")?;
            Ok(members.iter().any(|member| member["peerURLs"][0] == url.as_str()))
        })
        .await?;
        cluster.restart(new)?;
        ensure!(replacing.wait()?.success(), "{}", site.log()?);
        // The new member may vote before it has published its name.
        eventually("the name of the new member", async || {
            let listed = json(cluster, &[0], "list").await?;
            ensure!(names(&listed) == ["n1", "n2", "n4"], "{listed}");
            Ok(())
        })
        .await?;
        cluster.caught_up_with(new, &[0, 1]).await?;

        // One more of the old members goes: the new one is needed, and has everything.
        cluster.kill(0)?;
        cluster.leader_among(&[1, new]).await?;
        let before = workload.acknowledged();
        until("writes go on", async || Ok(workload.acknowledged() > before + 20)).await?;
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
fn a_new_member_that_was_never_started_is_named_with_the_command_that_removes_it() {
    on_cluster(3, TIMING, async |cluster| {
        let new = cluster.add_node()?;
        let url = cluster.peer_url(new);
        let add = ["member", "add", "n4", "--peer-urls", &url];
        eventually("the addition", || ready(ctl(cluster, 0, &add))).await?;
        let replace = format!("replace --dead n3 --name n3 --peer-url {}", cluster.peer_url(2));
        let refused = json(cluster, &[0, 1, 2], &format!("{replace} --force")).await;
        let refused = refused.err().context("n3 was replaced")?.to_string();
        let id = between(&refused, "`quorate ctl member remove ", "`")?;
        ctl(cluster, 0, &["member", "remove", id])?;
        let listed = json(cluster, &[0], "list").await?;
        ensure!(names(&listed) == ["n1", "n2", "n3"], "{listed}");
        Ok(())
    });
}

#[test]
fn a_removed_node_ends_and_says_why() {
    on_cluster(3, TIMING, async |cluster| {
        let leader = cluster.leader().await?;
        cluster.client(leader).put_until_answered("a", "1").await?;
        let others = cluster.others(leader);
        let id = remove(cluster, &others, cluster.name(leader)).await?;
        let listed = json(cluster, &others, "list").await?;
        ensure!(listed["members"].as_array().map(Vec::len) == Some(2), "{listed}");
        last_words_of_removed(cluster, leader).await?;
        cluster.leader_among(&others).await?;
        cluster.client(others[0]).put_until_answered("a", "2").await?;
        assert_refused(
            ctl(cluster, others[0], &["member", "remove", &id]),
            &["member not found"],
        );
        Ok(())
    });
}

#[test]
fn a_node_that_was_removed_while_it_was_down_ends_and_says_why() {
    on_cluster(3, TIMING, async |cluster| {
        let leader = cluster.leader().await?;
        cluster.client(leader).put_until_answered("a", "1").await?;
        let others = cluster.others(leader);
        cluster.kill(leader)?;
        cluster.leader_among(&others).await?;
        // The first endpoint is dead: another answers.
        let all: Vec<usize> = [leader].into_iter().chain(others.clone()).collect();
        remove(cluster, &all, cluster.name(leader)).await?;
        cluster.restart(leader)?;
        assert_says(
            last_words_of_removed(cluster, leader).await?,
            &["add it as a new member", "an empty data directory"],
        );
        // Without a majority, the error names each endpoint that was asked.
        cluster.kill(others[0])?;
        let told = json(cluster, &others, "list").await;
        let [first, second] = [0, 1].map(|index| cluster.endpoint(others[index]).to_string());
        assert_refused(told, &["quorum", &first, &second]);
        Ok(())
    });
}

#[test]
fn a_witness_keeps_two_going_and_says_what_it_is() {
    let flags = format!("{TIMING} --initial-witnesses n3");
    on_cluster(3, &flags, async |cluster| {
        let leader = cluster.leader().await?;
        ensure!(leader != 2, "a witness leads");
        cluster.client(leader).put_until_answered("a", "1").await?;
        assert_refused(cluster.client(2).put_until_answered("a", "2").await, &["witness"]);
        let listed = json(cluster, &[2], "list").await?;
        ensure!(names(&listed) == ["n1", "n2", "n3"], "{listed}");
        for listed in [listed, json(cluster, &[leader], "list").await?] {
            for member in listed["members"].as_array().into_iter().flatten() {
                ensure!(member["isWitness"] == (member["name"] == "n3"), "{listed}");
            }
        }
        let replace = format!("replace --dead n3 --name n3 --peer-url {}", cluster.peer_url(2));
        assert_refused(
            run(&mut quorate(&member(cluster, &[leader], &replace))),
            &["use --force"],
        );
        cluster.kill(leader)?;
        let other = 1 - leader;
        cluster.leader_among(&[other, 2]).await?;
        cluster.client(other).put_until_answered("a", "3").await?;
        Ok(())
    });
}
