//! `quorate member replace`: puts a new node in the place of a dead one, and follows the change until the new
//! node votes.

use super::cluster::{Cluster, NewMember};
use super::show;
use anyhow::{Context, bail, ensure};
use quorate_etcd_api::etcdserverpb::Member;
use quorate_operations::terminal::output;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

/// The result of a replacement.
pub(super) struct Replaced {
    pub(super) dead: Option<u64>,
    pub(super) new: u64,
    pub(super) took: Duration,
    pub(super) members: Vec<Member>,
}

/// Checks that a member has stopped.
///
/// # Errors
///
/// If it answers this command or its peers.
pub(super) async fn check_dead(cluster: &Cluster, dead: &Member) -> anyhow::Result<()> {
    check_no_response(cluster, dead).await?;
    // A witness has no client port, and a firewall can hide that of any other member.
    let deadline = Instant::now() + LAST_REPORT_EXPIRY;
    while cluster.hears_from(dead.id).await? {
        ensure!(
            Instant::now() < deadline,
            "member {:?} is still in contact with its peers; stop it before replacing it, or use --force",
            dead.name
        );
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

async fn check_no_response(cluster: &Cluster, dead: &Member) -> anyhow::Result<()> {
    if dead.client_ur_ls.is_empty() {
        return Ok(());
    }
    let asked = cluster.at_other(&dead.client_ur_ls)?;
    if let Ok(Ok(status)) = tokio::time::timeout(ALIVE, asked.status()).await
        && status.header.is_some_and(|header| header.member_id == dead.id)
    {
        bail!(
            "member {:?} is still responding at {}; stop it before replacing it, or use --force",
            dead.name,
            dead.client_ur_ls.join(",")
        );
    }
    Ok(())
}

/// The new member, if an earlier run of this command has begun the replacement.
///
/// # Errors
///
/// If the members cannot be listed.
pub(super) async fn find_begun(cluster: &Cluster, new: &NewMember) -> anyhow::Result<Option<Member>> {
    let is_it = |member: &Member| member.is_learner && member.peer_ur_ls == [new.peer_url.to_string()];
    Ok(cluster.members().await?.into_iter().find(is_it))
}

/// Puts `new` in the place of `dead`, prints how to start it, and waits until it votes. A replacement that
/// was begun earlier is followed to its end; `dead` may have left by then.
///
/// # Errors
///
/// If the change is refused, no endpoint answers for a minute, or the user interrupts the command. A change
/// that has begun goes on all the same.
pub(super) async fn replace(
    cluster: &Cluster,
    dead: Option<Member>,
    mut new: NewMember,
) -> anyhow::Result<Replaced> {
    let started = Instant::now();
    let dead_id = dead.as_ref().map(|member| member.id);
    let id = match (find_begun(cluster, &new).await?, dead) {
        (Some(begun), _) => begun.id,
        (None, Some(dead)) => {
            check_name(cluster, &dead, &new).await?;
            begin(cluster, &dead, &mut new).await?
        }
        (None, None) => bail!("the new member was removed from the cluster before the replacement completed"),
    };
    let members = cluster.members().await?;
    output::print_error(&format!(
        "start the new member with: {}",
        show::start_command(&new, &members)
    ));
    let members = tokio::select! {
        members = follow(cluster, id, dead_id, &new) => members?,
        _ = tokio::signal::ctrl_c() => bail!(
            "interrupted; the member replacement continues in the background until member {id:016x} has \
             caught up; to cancel it, run `quorate ctl member remove {id:016x}`"
        ),
    };
    Ok(Replaced {
        dead: dead_id,
        new: id,
        took: started.elapsed(),
        members,
    })
}

async fn check_name(cluster: &Cluster, dead: &Member, new: &NewMember) -> anyhow::Result<()> {
    let members = cluster.members().await?;
    let is_named = |member: &&Member| member.name == new.name && member.id != dead.id && !member.is_learner;
    match members.iter().find(is_named) {
        Some(member) => bail!(
            "the name {:?} is already used by member {:016x}; choose a different --name",
            new.name,
            member.id
        ),
        None => Ok(()),
    }
}

/// Begins the replacement, and returns the id of the new member.
///
/// Two members cannot have the same address. If the new one is at that of the dead one, the dead one is
/// removed first.
async fn begin(cluster: &Cluster, dead: &Member, new: &mut NewMember) -> anyhow::Result<u64> {
    let url = new.peer_url.to_string();
    let replaces = match dead.peer_ur_ls.contains(&url) {
        true => {
            if new.client_urls.is_empty() {
                new.client_urls.clone_from(&dead.client_ur_ls);
            }
            cluster.remove(dead.id).await?;
            None
        }
        false => Some(dead.id),
    };
    let added = cluster.add(new, replaces).await;
    let added = match replaces {
        Some(_) => added?,
        None => added.with_context(|| {
            format!(
                "removed member {:016x} but failed to add its replacement (retry with \
                 `quorate ctl member add {} --peer-urls {}`)",
                dead.id,
                output::shell_word(&new.name),
                output::shell_word(&url)
            )
        })?,
    };
    Ok(added
        .member
        .context("the MemberAdd response does not contain the new member")?
        .id)
}

/// Waits until `new` votes and `dead` is not a member any more, and prints each step.
async fn follow(
    cluster: &Cluster,
    id: u64,
    dead: Option<u64>,
    new: &NewMember,
) -> anyhow::Result<Vec<Member>> {
    let mut told = String::new();
    let mut last_answer = Instant::now();
    loop {
        match cluster.members().await {
            Ok(members) => {
                last_answer = Instant::now();
                let member = members.iter().find(|member| member.id == id);
                let Some(member) = member else {
                    bail!("the new member was removed from the cluster before the replacement completed");
                };
                if !member.is_learner && members.iter().all(|member| Some(member.id) != dead) {
                    return Ok(members);
                }
                let progress = progress(cluster, member, new).await;
                if progress != told {
                    output::print_error(&progress);
                    told = progress;
                }
            }
            Err(error) if last_answer.elapsed() > ENDPOINTS_TIMEOUT => return Err(error),
            Err(_) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The progress of the new member, or what it waits for, in one line.
async fn progress(cluster: &Cluster, member: &Member, new: &NewMember) -> String {
    if !member.is_learner {
        return "the new member is now a voting member; removing the failed member".to_string();
    }
    let address = new.peer_url.authority();
    // An open peer port shows that the node has been started.
    let reached = tokio::time::timeout(ALIVE, TcpStream::connect(&address)).await;
    if !matches!(reached, Ok(Ok(_))) {
        return format!(
            "waiting for the new member to start: {} is not reachable yet",
            new.peer_url
        );
    }
    let urls = match member.client_ur_ls.is_empty() {
        true => vec![new.listen_client_urls()],
        false => member.client_ur_ls.clone(),
    };
    let applied = match cluster.at_other(&urls) {
        Ok(new) => new.status().await.ok(),
        Err(_) => None,
    };
    match (applied, cluster.status().await) {
        (Some(new), Ok(cluster)) if new.raft_applied_index > 0 => format!(
            "the new member has applied {} of {} log entries",
            new.raft_applied_index.min(cluster.raft_index),
            cluster.raft_index
        ),
        _ => {
            "the new member is waiting for data from the leader; check the new member's log if this persists"
                .to_string()
        }
    }
}

/// The time limit for an answer. A member that does not answer within it counts as dead.
const ALIVE: Duration = Duration::from_secs(2);
/// The time within which the peers notice that a member has stopped.
const LAST_REPORT_EXPIRY: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);
/// The time without an answer from any endpoint after which the command gives up.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(60);
