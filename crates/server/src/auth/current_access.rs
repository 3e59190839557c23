//! Gives a recovery the users and roles of a running member, with or without a quorum.
//!
//! They include password hashes. The sender therefore needs write access to this member's data directory, or the
//! cluster secret. Either of them already gives access to a snapshot.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate::recovery::LocalMember;
use quorate_kv::AccessList;

use crate::keyspace::allowlist::Authentication;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};

/// Asks the member `name`, whose peer address is `address`, for its users and roles.
///
/// # Errors
/// Returns the reason if the member runs no node, cannot be reached, or does not accept the request from this machine.
pub async fn current_access(local: &LocalMember, name: &str, address: &str) -> Result<AccessList, String> {
    let response = if name == local.name {
        local.command(TOPIC, Bytes::new()).await
    } else {
        local.query(address, TOPIC, Bytes::new()).await
    };
    let bytes = response.map_err(|error| error.to_string())?;
    AccessList::decode(&bytes).ok_or_else(|| "its response is malformed".to_owned())
}

/// Handles the requests of [`current_access`].
pub(crate) fn serve_current_access(node: &Arc<Node>) {
    // The node owns the handler, which therefore must not own the node.
    let weak = Arc::downgrade(node);
    let handler = move |_request| read(Weak::clone(&weak));
    // This holds only for a member that has a cluster secret and refuses plaintext peers.
    if node.shared().authentication == Some(Authentication::Required) {
        node.replica().on_query(TOPIC, handler.clone());
    }
    node.replica().on_command(TOPIC, handler);
}

async fn read(node: Weak<Node>) -> Result<Bytes, String> {
    let node = node.upgrade().ok_or("the member is stopping")?;
    if node.is_witness() {
        return Err("a witness stores no users".to_owned());
    }
    // The caller takes the answer of a member with a leader for that of the whole cluster.
    if node.has_leader() {
        let confirmed = tokio::time::timeout(CATCH_UP_TIMEOUT, node.confirm_current()).await;
        if !matches!(confirmed, Ok(Ok(()))) {
            return Err("the member cannot catch up with its leader".to_owned());
        }
    }
    let answer = node
        .read_local(Query::Access)
        .await
        .map_err(|status| status.message().to_owned())?;
    Ok(answer!(answer, Access).encode())
}

const TOPIC: &str = "current-access";
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
