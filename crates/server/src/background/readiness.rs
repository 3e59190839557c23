//! Readiness of a member: whether its state is recent enough for clients.
//!
//! - After a restart, entries behind the last snapshot are applied only once a leader has sent its commit
//!   index. Until then the state is outdated and must not reach clients. etcd's members make clients wait for
//!   the same reason.
//! - Readiness is proved by a linearizable read on this member. It is required of every kind of member that
//!   keeps data, even if there was nothing to publish.
//! - If there is no leader for as long as etcd would wait, the member serves serializable reads from the
//!   entries that its disk knows to be committed. So the survivor of a lost majority can still be read. It
//!   logs the missing members and the remedy once a minute.

use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate::health::Cause;
use quorate::members::Configuration;
use quorate::raft::Index;
use quorate::timeouts::LOG_PERIOD;
use quorate::{MemberContext, NodeId};
use quorate_kv::{Member, MemberId};
use tokio::sync::watch;

use crate::auth::bootstrap;
use crate::background::{announcement, space};
use crate::config::InitialCluster;
use crate::corruption;
use crate::node::Node;
use crate::url::Url;

/// Makes the member ready and then sets `ready`. The server ends it early if it stops.
pub(crate) async fn prepare(node: Arc<Node>, own: Member, ready: watch::Sender<bool>) {
    let published = async {
        let mut publishing = pin!(publish(&node, &own));
        tokio::select! {
            // Publishing comes first, so that a member which is just done does not warn that it is alone.
            biased;
            () = &mut publishing => {}
            () = left_alone(&node) => {
                tracing::warn!("no leader is available; serving only serializable reads, which may return stale data");
                ready.send_replace(true);
                // A leader may still appear, and the others must then learn the name of this member.
                publishing.await;
            }
        }
        tracing::debug!(name = own.name, "published member attributes to the cluster");
        ready.send_replace(true);
    };
    tokio::select! {
        () = published => {}
        never = report(&node) => never,
    }
}

/// Waits until the member has been without a leader for the configured time, but for no less than an election may
/// take, and has applied all entries that its disk knows to be committed. Never returns for a member with an
/// empty log, which would show an empty keyspace whatever the cluster holds, or with data that its backup contradicts.
async fn left_alone(node: &Node) {
    let (mut raft, config) = (node.watch_raft(), node.config());
    let timeout = config.leader_patience.max(ELECTIONS * config.election_timeout);
    loop {
        let waited = tokio::time::timeout(timeout, raft.wait_for(|status| status.leader.is_some()));
        let is_led = waited.await.is_ok();
        let status = node.raft();
        let has_usable_data = status.last.index > Index(0) && !node.replica().is_held();
        if !is_led && has_usable_data && status.applied_index >= status.commit_index {
            return;
        }
        // The timeout counts from the moment at which a leader is lost.
        if raft.wait_for(|status| status.leader.is_none()).await.is_err() {
            // The replica has stopped.
            return std::future::pending().await;
        }
    }
}

/// Publishes the member's name and URLs through the log, unless the keyspace has them already.
async fn publish(node: &Node, own: &Member) {
    // A witness that joins learns from the log what it is, so this is asked before each attempt.
    while !node.is_witness() {
        match announcement::publish(node, own).await {
            Ok(()) => {
                space::adopt_alarm(node).await;
                corruption::check_start(node, own).await;
                return bootstrap::before_ready(node).await;
            }
            Err(status) => {
                tracing::debug!(%status, "failed to publish member attributes to the cluster; retrying")
            }
        }
        tokio::time::sleep(announcement::PUBLISH_AGAIN_AFTER).await;
    }
    // A witness proposes nothing and has no state that could be outdated, and its name was set when it was added.
    let _ = node.watch_raft().wait_for(|status| status.leader.is_some()).await;
    node.announced().set_current();
}

/// The member's entry as it publishes it.
pub(crate) fn own_member(node: &Node, client_urls: Vec<String>) -> Member {
    let config = node.config();
    let peer_urls = config.initial_advertise_peer_urls.iter();
    Member {
        id: MemberId(node.identity().member_id),
        name: config.name.clone(),
        peer_urls: peer_urls.map(ToString::to_string).collect(),
        client_urls,
    }
}

/// Logs at intervals why clients have to wait.
///
/// On a first start, waiting for the other members is expected, so only the second and later reports are warnings.
async fn report(node: &Node) -> ! {
    let name = node.config().name.as_str();
    let mut is_expected = node.raft().last.index == Index(0);
    tokio::time::sleep(FIRST_REPORT).await;
    loop {
        let impact = if node.is_ready() {
            "cannot serve writes yet"
        } else {
            "cannot serve client requests yet"
        };
        let reason = awaited(node).await;
        if is_expected {
            tracing::info!(name, "{impact}: {reason}");
        } else {
            tracing::warn!(name, "{impact}: {reason}");
        }
        is_expected = false;
        tokio::time::sleep(LOG_PERIOD).await;
    }
}

async fn awaited(node: &Node) -> String {
    let status = node.raft();
    if let Some(leader) = status.leader {
        let leader = node.name_of(leader);
        let (applied, committed) = (status.applied_index, status.commit_index);
        return format!(
            "catching up with leader \"{leader}\" (applied index {applied}, commit index {committed})"
        );
    }
    // A member that joins a cluster has an empty log too, but does not know the members yet.
    if status.last.index == Index(0) && !status.configuration.is_unknown() {
        return new_cluster(&node.config().initial_cluster, &node.config().data_dir);
    }
    let config = node.config();
    // A block of its own: the future could not move between threads if it held these closures at an `await`.
    let (has_quorum, text) = {
        let missing = Missing {
            members: &status.configuration,
            own: status.id,
            is_connected: &|peer| node.metrics().peers.is_connected(peer),
            name: &|peer| node.name_of(peer),
        };
        let text = missing.leader();
        (missing.has_quorum(), text)
    };
    if !has_quorum {
        return text;
    }
    let own = &config.initial_advertise_peer_urls;
    let members = &status.configuration;
    moved(members, status.id, own, &endpoints(node, members).await).unwrap_or(text)
}

/// The client URLs of the other members, as published.
async fn endpoints(node: &Node, members: &Configuration) -> Vec<String> {
    let own = node.identity().member_id;
    let published = node.published_members().await.unwrap_or_default().into_iter();
    // The keyspace still has the entries of members that were removed.
    let others = published.filter(|member| member.id.0 != own && members.is_member(NodeId(member.id.0)));
    others
        .filter_map(|member| member.client_urls.into_iter().next())
        .collect()
}

/// Advice for a member that the others look for at another address than its own. It can connect to them, but no
/// leader connects to it.
fn moved(members: &Configuration, own: NodeId, advertised: &[Url], endpoints: &[String]) -> Option<String> {
    let logged = MemberContext::of(&members.info(own)).addresses;
    if logged.is_empty() || advertised.iter().any(|url| logged.contains(&url.authority())) {
        return None;
    }
    let advertised: Vec<String> = advertised.iter().map(Url::to_string).collect();
    let (logged, advertised) = (logged.join(", "), advertised.join(","));
    let endpoints = match endpoints.is_empty() {
        true => String::new(),
        // `quorate ctl` refuses --endpoints if this variable is set, as etcdctl does.
        false => format!("ETCDCTL_ENDPOINTS={} ", endpoints.join(",")),
    };
    Some(format!(
        "no leader can connect to this member because its registered peer address is {logged}, but the \
         member now advertises {advertised}. If the address has changed, run: {endpoints}quorate ctl member \
         update {:x} --peer-urls={advertised}",
        own.0
    ))
}

/// Advice for a new cluster that never had a leader. A mistake in the flags of a first start is stored in the
/// data directory, so correcting the flag is not enough.
fn new_cluster(members: &InitialCluster, data_dir: &Path) -> String {
    format!(
        "waiting for the new cluster ({members}) to elect its first leader; start a majority of its \
         members. If a member name or URL is wrong, stop this member, correct the setting, delete the newly \
         created data directory {0}, and restart (the directory stores the original settings). If the other \
         members already form a cluster, stop this member, delete {0}, run `quorate ctl member add`, and \
         restart with --initial-cluster-state existing",
        data_dir.display()
    )
}

/// The voters that must connect before a leader can be elected.
struct Missing<'a> {
    members: &'a Configuration,
    own: NodeId,
    is_connected: &'a dyn Fn(NodeId) -> bool,
    name: &'a dyn Fn(NodeId) -> String,
}

impl Missing<'_> {
    fn is_there(&self, voter: NodeId) -> bool {
        voter == self.own || (self.is_connected)(voter)
    }

    /// True if this member and the connected ones could elect a leader.
    fn has_quorum(&self) -> bool {
        self.members.has_quorum(|voter| self.is_there(voter))
    }

    fn leader(&self) -> String {
        if self.members.is_unknown() {
            return "waiting for an existing member to confirm that this member belongs to the cluster"
                .to_owned();
        }
        // During a membership change, an election needs majorities of the old and of the new voters.
        let voters = self.members.voters().iter().chain(self.members.outgoing());
        let mut away: Vec<String> = voters
            .filter(|voter| !self.is_there(**voter))
            .map(|voter| format!("\"{}\"", (self.name)(*voter)))
            .collect();
        // A voter that stays is in both lists.
        away.sort();
        away.dedup();
        if self.has_quorum() {
            return "a quorum of members is connected, but no leader has been elected yet".to_owned();
        }
        format!(
            "cannot elect a leader because too few members are connected to form a quorum (unreachable \
             members: {}). {}",
            away.join(", "),
            Cause::NoMajority.server_advice()
        )
    }
}

/// The election timeouts within which healthy members elect a leader, even if all of them have just started.
const ELECTIONS: u32 = 4;
const FIRST_REPORT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    /// The reason logged by member 1 of 3 while it is connected to these others.
    fn awaited(connected: &[u64]) -> String {
        let members = Configuration::new([1, 2, 3].map(NodeId), []).unwrap();
        let missing = Missing {
            members: &members,
            own: NodeId(1),
            is_connected: &|peer| connected.contains(&peer.0),
            name: &|peer| format!("m{}", peer.0),
        };
        missing.leader()
    }

    #[test]
    fn whoever_waits_says_for_whom() {
        let alone = awaited(&[]);
        assert!(alone.contains(r#"(unreachable members: "m2", "m3")"#), "{alone}");
        assert!(alone.contains("`quorate recover`"), "{alone}");
        let electing = awaited(&[3]);
        assert!(!electing.contains("recover"), "{electing}");
    }

    #[test]
    fn a_member_that_has_moved_is_told_how_to_update_its_address() {
        let members = Configuration::new([1, 2].map(NodeId), []).unwrap();
        let info = MemberContext::at("a", "10.0.0.1:2380").into_info();
        let members = members.with_info([(NodeId(1), info)]).unwrap();
        let advice = |url: &str| {
            let endpoints = ["http://10.0.0.2:2379".to_owned()];
            moved(&members, NodeId(1), &[url.parse().unwrap()], &endpoints)
        };
        assert_eq!(advice("http://10.0.0.1:2380"), None);
        let text = advice("http://10.0.0.9:2380").unwrap();
        let command = "ETCDCTL_ENDPOINTS=http://10.0.0.2:2379 quorate ctl member update 1 --peer-urls=http://10.0.0.9:2380";
        assert!(text.ends_with(command), "{text}");
    }
}
