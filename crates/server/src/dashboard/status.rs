//! The report of a member about itself and its view of the others. It needs no majority.

use quorate::NodeId;
use quorate::members::MemberKind;
use quorate::raft::Status as RaftStatus;
use quorate_kv::{Caller, Member, Resource};
use serde_json::{Value, json};
use tonic::Status;

use super::Dashboard;
use crate::background::alarms::{shortage, source};
use crate::migration::diagnosis::problems_for;
use crate::node::Node;
use crate::pages::verdict::{self, unless_stuck};
use crate::security_report::{self, Audience};
use crate::translate::alarm_name;
use crate::view::lag;

/// The report.
pub(super) async fn report(dashboard: &Dashboard, caller: &Caller) -> Result<Value, Status> {
    let node = &dashboard.node;
    let stats = unless_stuck(node, node.keyspace_stats()).await?;
    let published = published(node).await?;
    let mut alarms = Vec::new();
    for alarm in &stats.alarms {
        let source = source(node, alarm).await?;
        let is_for_disk = shortage(node, alarm).await? == Some(Resource::Disk);
        alarms.push(json!({
            "kind": alarm_name(alarm.kind),
            "member": hex(alarm.member.0),
            "source": source,
            "isForDisk": is_for_disk,
        }));
    }
    let replicator_problems = problems_for(node, caller).await;
    let audience = Audience::of_client(node, caller).await;
    let raft = node.raft();
    let members = raft
        .configuration
        .members()
        .into_iter()
        .map(|id| member(node, &raft, id, &published));
    let report = json!({
        "id": hex(raft.id.0),
        "version": env!("CARGO_PKG_VERSION"),
        "mayEdit": dashboard.may_edit(),
        "managed": node.is_managed,
        "needsLogin": dashboard.needs_login(),
        "maxTxnOps": node.config().limits.max_txn_ops,
        "maxRequestBytes": node.config().limits.max_request_bytes,
        "term": raft.term.0,
        "leader": raft.leader.map(|id| hex(id.0)),
        "unapplied": raft.commit_index.0.saturating_sub(raft.applied_index.0),
        "revision": stats.revision.0,
        "compacted": stats.compacted.0,
        "keys": stats.keys,
        "bytes": stats.total_bytes,
        "historyBytes": stats.history_bytes,
        "quota": node.quota_bytes(),
        "alarms": alarms,
        "health": verdict::json(node),
        "warnings": security_report::warnings(node, audience),
        "replicatorProblems": replicator_problems,
        "members": members.collect::<Value>(),
        "past": {"uptime": node.shared().now().as_secs()},
    });
    Ok(report)
}

/// The present members that have published their addresses.
pub(super) async fn published(node: &Node) -> Result<Vec<Member>, Status> {
    let mut members = node.published_members().await?;
    let raft = node.raft();
    members.retain(|member| raft.configuration.is_member(NodeId(member.id.0)));
    Ok(members)
}

/// An id as clients show it.
pub(super) fn hex(id: u64) -> String {
    format!("{id:x}")
}

fn member(node: &Node, raft: &RaftStatus, id: NodeId, published: &[Member]) -> Value {
    let entry = published.iter().find(|member| member.id.0 == id.0);
    json!({
        "id": hex(id.0),
        "name": node.name_of(id),
        "urls": entry.map_or(&[][..], |member| &member.client_urls),
        "peerUrl": entry.and_then(|member| member.peer_urls.first()),
        "voter": raft.configuration.is_voter(id),
        "standby": quorate::managed::is_standby(&raft.configuration, id),
        "witness": raft.configuration.kind(id) == MemberKind::Witness,
        "lag": lag(raft, id),
    })
}
