//! This member's view of the cluster, for `quorate status`.
//!
//! The report extends the verdict of `/health?verbose`. A stuck disk or state machine delays it only briefly. It
//! contains no keys, values or user names, except in the replicator's problems and the security report for a caller who
//! may see those. On the client port it needs a login, like the other reports.

use std::sync::Arc;
use std::time::Duration;

use quorate::health::{Cause, Verdict};
use serde_json::{Value, json};

use crate::migration::diagnosis::problems_for_peers;
use crate::node::Node;
use crate::pages::verdict;
use crate::security_report::{self, Audience};
use crate::view::{Replication, View};

/// The name of the report on both ports.
pub(super) const NAME: &str = View::TOPIC;

/// Serves the report on the peer port, where it needs no login and therefore no quorum.
pub(super) fn serve_queries(node: &Arc<Node>) {
    // The node owns the handler, which therefore must not own the node.
    let weak = Arc::downgrade(node);
    node.replica().on_query(NAME, move |_request| {
        let node = weak.upgrade();
        async move {
            let node = node.ok_or_else(|| "the member is stopping".to_owned())?;
            let report = report(&node, problems_for_peers(&node), Audience::of_peers(&node)).await;
            Ok(report.to_string().into())
        }
    });
}

pub(super) async fn report(node: &Node, replicator_problems: Vec<String>, audience: Audience) -> Value {
    let has_quorum = confirm_quorum(node).await;
    // After that read, the local state includes every acknowledged revocation.
    let security = security_report::report(node, audience);
    let raft = node.raft();
    let certificates = node.replica().certificate_expiry().into_iter();

    // The published verdict can be a second old, which would hide a lockout just after a restart.
    let mut health = Verdict::clone(&node.replica().health());
    health.findings.retain(|finding| {
        finding.cause != Cause::ClientLockedOut || finding.member.is_some_and(|member| member != raft.id)
    });
    health.findings.extend(security_report::findings(node));

    json!(View {
        verdict: verdict::report(node, &health, audience),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        has_quorum,
        replication: Replication::of_members(&raft),
        certificates: certificates
            .map(|(what, expires)| (what.to_owned(), expires))
            .collect(),
        replicator_problems,
        security,
    })
}

/// The verdict takes seconds to notice a failure, whereas a linearizable read tests the quorum right now.
async fn confirm_quorum(node: &Node) -> bool {
    if !node.has_leader() || node.is_witness() {
        return node.has_leader();
    }
    matches!(
        tokio::time::timeout(READ_TIMEOUT, node.confirm_current()).await,
        Ok(Ok(()))
    )
}

const READ_TIMEOUT: Duration = Duration::from_secs(1);
