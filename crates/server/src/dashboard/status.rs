//! The report of a member about itself and its view of the others. It needs no majority.

use quorate::{MemberKind, NodeId, PeerMode, Status as RaftStatus};
use quorate_kv::Member;
use serde_json::{Value, json};
use tonic::Status;

use super::Dashboard;
use crate::background::alarms::source;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::translate::alarm_name;

/// The report, with the load from the second `since` on.
pub(super) async fn report(dashboard: &Dashboard, since: u64) -> Result<Value, Status> {
    let node = &dashboard.node;
    let stats = answer!(node.read_local(Query::KeyspaceStats).await?, KeyspaceStats);
    let published = published(node).await?;
    let mut alarms = Vec::new();
    for alarm in &stats.alarms {
        let source = source(node, alarm).await?;
        alarms.push(json!({"kind": alarm_name(alarm.kind), "member": hex(alarm.member.0), "source": source}));
    }
    let raft = node.raft();
    let members = raft
        .configuration
        .members()
        .into_iter()
        .map(|id| member(node, &raft, id, &published));
    Ok(json!({
        "id": hex(raft.id.0),
        "version": env!("CARGO_PKG_VERSION"),
        "mayEdit": dashboard.may_edit(),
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
        "quota": node.quota_bytes(),
        "alarms": alarms,
        "members": members.collect::<Value>(),
        "past": dashboard.recorder.report(node, since),
    }))
}

/// The present members that have published their addresses.
pub(super) async fn published(node: &Node) -> Result<Vec<Member>, Status> {
    let mut members = answer!(node.read_local(Query::Members).await?, Members);
    let raft = node.raft();
    members.retain(|member| raft.configuration.is_member(NodeId(member.id.0)));
    Ok(members)
}

/// An id as clients show it.
pub(super) fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// One member. Only a leader knows `active`, `lag` and `snapshot`.
fn member(node: &Node, raft: &RaftStatus, id: NodeId, published: &[Member]) -> Value {
    let entry = published.iter().find(|member| member.id.0 == id.0);
    let progress = raft.progress.get(&id);
    json!({
        "id": hex(id.0),
        "name": node.name_of(id),
        "urls": entry.map_or(&[][..], |member| &member.client_urls),
        "peerUrl": entry.and_then(|member| member.peer_urls.first()),
        "voter": raft.configuration.is_voter(id),
        "witness": raft.configuration.kind(id) == MemberKind::Witness,
        "connected": id == raft.id || node.metrics().peers.is_connected(id),
        "active": progress.map(|peer| peer.active),
        "lag": progress.map(|peer| raft.commit_index.0.saturating_sub(peer.match_index.0)),
        "snapshot": progress.map(|peer| peer.mode == PeerMode::Snapshot),
    })
}
