//! The reports of a member about itself, which any member fetches from any other over the port for peers.
//!
//! - A request names the member in its field `member`. Without that it is for the member that gets it.
//! - The member that gets a request identifies the caller. The member that reports checks that caller's rights.
//! - A member that is frozen or cut off costs its caller at most [`TIMEOUT`], and other callers nothing.

use std::sync::Arc;

use bytes::Bytes;
use quorate::NodeId;
use quorate_kv::{AuthRevision, Caller, Credentials, UserName};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{Dashboard, DashboardMode, Recorder, diagnosis, status};
use crate::migration::access::still_loading;
use crate::migration::diagnosis::problems_for;
use crate::node::Node;
use crate::peer_requests::TIMEOUT;
use crate::security_report::Audience;
use crate::{translate, usage};

/// The names of the reports.
pub(super) const REPORTS: &[&str] = &["status", "top", "du", "events", "load", diagnosis::NAME];

/// A report of this member.
async fn own(dashboard: &Dashboard, caller: &Caller, name: &str, request: &Value) -> Result<Value, Status> {
    let node = &dashboard.node;
    match name {
        "status" => status::report(dashboard, caller).await,
        diagnosis::NAME => {
            let (problems, audience) =
                tokio::join!(problems_for(node, caller), Audience::of_client(node, caller));
            Ok(diagnosis::report(node, problems, audience).await)
        }
        "top" | "du" | "events" if node.shared().migration.is_in_first_load() => Err(still_loading()),
        _ => usage::report(node, caller, name, request).await,
    }
}

/// The report of the member that the request names.
pub(super) async fn fetch(
    dashboard: &Dashboard,
    caller: &Caller,
    name: &str,
    request: &Value,
) -> Result<Value, Status> {
    let node = &dashboard.node;
    let Some(peer) = member_of(request)?.filter(|member| member.0 != node.identity().member_id) else {
        return own(dashboard, caller, name, request).await;
    };
    let asked = serde_json::to_vec(&PeerRequest {
        name: name.to_owned(),
        request: request.clone(),
        user: match caller {
            Caller::User(Credentials { user, revision }) => Some((user.as_str().to_owned(), revision.0)),
            Caller::Anonymous | Caller::Member => None,
        },
    });
    let asked = asked.ok().filter(|asked| asked.len() <= MAX_REQUEST_BYTES);
    let asked = asked.ok_or_else(|| Status::invalid_argument("quorate: report request is too large"))?;
    // Not `Unavailable`: a client would take that for a failure of this member, and turn to another.
    let silent = |reason: &str| {
        Status::aborted(format!(
            "quorate: failed to fetch the report from member \"{}\": {reason}",
            node.name_of(peer)
        ))
    };
    let response = timeout(TIMEOUT, node.replica().request_of_peer(peer, asked.into())).await;
    let response = response.map_err(|_| silent("request timed out"))?;
    let response = response.map_err(|reason| silent(&reason))?;
    match serde_json::from_slice::<PeerResponse>(&response) {
        Ok(Ok(report)) => Ok(report),
        Ok(Err((code, message))) if Code::from(code) == Code::PermissionDenied => {
            Err(Status::permission_denied(message))
        }
        Ok(Err((_, message))) => Err(silent(message.trim_start_matches("quorate: "))),
        Err(_) => Err(silent("malformed response")),
    }
}

/// The response to another member's request for a report.
pub(crate) async fn answer_peer(
    node: Arc<Node>,
    mode: DashboardMode,
    recorder: Arc<Recorder>,
    request: &[u8],
) -> Bytes {
    encode(report_for_peer(&Dashboard { node, mode, recorder }, request).await)
}

async fn report_for_peer(dashboard: &Dashboard, request: &[u8]) -> Result<Value, Status> {
    let request = Some(request).filter(|request| request.len() <= MAX_REQUEST_BYTES);
    let request: Option<PeerRequest> = request.and_then(|request| serde_json::from_slice(request).ok());
    let PeerRequest { name, request, user } =
        request.ok_or_else(|| Status::invalid_argument("report request is malformed or too large"))?;
    let caller = match user {
        None => Caller::Anonymous,
        Some((user, revision)) => Caller::User(Credentials {
            user: UserName::parse(&user).map_err(translate::refused)?,
            revision: AuthRevision(revision),
        }),
    };
    // The diagnosis needs no data, so a witness or a starting member has one too.
    if name != diagnosis::NAME {
        super::api::check_serving(&dashboard.node)?;
    }
    own(dashboard, &caller, &name, &request).await
}

fn encode(answer: Result<Value, Status>) -> Bytes {
    let response: PeerResponse = answer.map_err(|status| (status.code().into(), status.message().to_owned()));
    match serde_json::to_vec(&response) {
        Ok(text) if text.len() <= MAX_RESPONSE_BYTES => text.into(),
        _ => encode(Err(Status::resource_exhausted(
            "report exceeds the maximum response size",
        ))),
    }
}

fn member_of(request: &Value) -> Result<Option<NodeId>, Status> {
    let member = &request["member"];
    match member.as_str().and_then(|id| u64::from_str_radix(id, 16).ok()) {
        None if !member.is_null() => Err(Status::invalid_argument(
            "quorate: field \"member\" must be a hexadecimal member ID",
        )),
        id => Ok(id.map(NodeId)),
    }
}

#[derive(Serialize, Deserialize)]
struct PeerRequest {
    name: String,
    request: Value,
    /// The caller, and the revision of users and roles at which it was identified.
    user: Option<(String, u64)>,
}

/// The report, or the code and the message of an error.
type PeerResponse = Result<Value, (i32, String)>;

const MAX_REQUEST_BYTES: usize = 64 << 10;
const MAX_RESPONSE_BYTES: usize = 4 << 20;
