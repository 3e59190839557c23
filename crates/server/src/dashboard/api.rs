//! The calls of the page that etcd's API does not have. Those of a released page keep their fields.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Request};
use hyper::body::Incoming;
use quorate_etcd_api::etcdserverpb::LeaseLeasesRequest;
use quorate_etcd_api::etcdserverpb::lease_server::Lease as _;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::keys::Keys;
use super::local::Local;
use super::reports::{self, REPORTS};
use super::{Dashboard, access, status};
use crate::auth::{Ended, Record, Session, Who, user_of};
use crate::budget::account;
use crate::gateway::{BodyLimits, GATEWAY_MARK, discard, read_whole};
use crate::migration::access::still_loading;
use crate::node::Node;
use crate::pages::verdict::{login_outage, unless_stuck};
use crate::routing::rpc::RequiredRight;
use crate::services::Lease;
use crate::usage;

/// Answers a call. All but `hello` need a login while authentication is on.
pub(super) async fn answer(
    dashboard: &Dashboard,
    lease: &Lease,
    name: &str,
    request: Request<Incoming>,
) -> Result<Value, Status> {
    let (parts, body) = request.into_parts();
    let timeout = dashboard.node.config().client_patience;
    if name == "hello" {
        discard(body, timeout).await;
        return Ok(json!({
            "id": status::hex(dashboard.node.identity().member_id),
            "needsLogin": dashboard.needs_login(),
            "outage": login_outage(&dashboard.node),
        }));
    }

    let account = Arc::clone(account(&parts.extensions));
    let (session, record) = match admit_call(dashboard, name, parts).await {
        Ok(admitted) => admitted,
        Err(refusal) => {
            discard(body, timeout).await;
            return Err(refusal);
        }
    };
    let answer = async {
        let max_bytes = dashboard.node.config().limits.max_message_bytes();
        let (text, _charge) = read_whole(body, BodyLimits { max_bytes, timeout }, &account).await?;
        let local = Local {
            node: Arc::clone(&dashboard.node),
            session,
            account,
        };
        serve(dashboard, lease, local, name, &Fields::parse(&text)?).await
    }
    .await;
    record.end(Ended::Served(
        answer.as_ref().map_or_else(Status::code, |_| Code::Ok),
    ));
    answer
}

/// Checks everything that does not depend on the body of a call.
async fn admit_call(
    dashboard: &Dashboard,
    name: &str,
    parts: Parts,
) -> Result<(Session, Arc<Record>), Status> {
    if !CALLS.contains(&name) && !REPORTS.contains(&name) {
        return Err(unknown(name));
    }
    let needs_data = CALLS.contains(&name) && name != "caller";
    if needs_data && dashboard.node.must_await_first_load(&parts.extensions) {
        return Err(still_loading());
    }
    if quorate_dashboard::EDITS.contains(&name) {
        access::check_edit(dashboard, &parts.extensions)?;
    }
    admit(dashboard, parts).await
}

/// The error for a call that does not exist.
pub(super) fn unknown(name: &str) -> Status {
    Status::not_found(format!("quorate: unknown dashboard API method {name}"))
}

/// Checks that the member has data to show.
pub(super) fn check_serving(node: &Node) -> Result<(), Status> {
    if !node.is_ready() {
        return Err(Status::unavailable(
            "quorate: this member is still starting and is waiting for a quorum",
        ));
    }
    if node.is_witness() {
        return Err(Status::failed_precondition(
            "quorate: this member is a witness and stores no keys; open the dashboard on another member",
        ));
    }
    Ok(())
}

pub(super) async fn admit(dashboard: &Dashboard, mut parts: Parts) -> Result<(Session, Arc<Record>), Status> {
    let node = &dashboard.node;
    check_serving(node)?;
    // A browser presents its certificate without being told to, so only a token identifies its user.
    parts
        .headers
        .insert(GATEWAY_MARK, HeaderValue::from_static("*/*"));
    let evidence = node.evidence(&parts.headers, &parts.extensions);
    let admitted = unless_stuck(node, node.admit(RequiredRight::Login, &evidence)).await;
    let who = Who::of(admitted.as_ref().ok(), &parts.extensions);
    let record = Arc::new(Record::new(
        parts.uri.path().to_owned(),
        who,
        RequiredRight::Login,
    ));
    let caller = admitted.inspect_err(|status| record.end(Ended::Refused(status.code())))?;
    Ok((Session::new(caller, evidence, Arc::clone(&record)), record))
}

async fn serve(
    dashboard: &Dashboard,
    lease: &Lease,
    local: Local,
    name: &str,
    fields: &Fields,
) -> Result<Value, Status> {
    let keys = || Keys::new(&local, fields);
    let recorder = &dashboard.recorder;
    match name {
        "caller" => Ok(match user_of(&local.session.caller()) {
            Some(user) => json!({"name": user.as_str()}),
            None => Value::Null,
        }),
        "times" => {
            let revisions = fields.0["revisions"]
                .as_array()
                .into_iter()
                .flatten()
                .take(MAX_TIMES);
            Ok(revisions
                .map(|revision| recorder.age_secs(revision.as_i64()?))
                .collect())
        }
        "revision" => {
            let ago = Duration::from_secs(fields.number("secondsAgo")?.unsigned_abs());
            let revision = recorder
                .revision_before(ago)
                .map_err(|error| Status::out_of_range(error.to_string()))?;
            Ok(revision.into())
        }
        "list" => keys()?.list(fields.bytes("prefix")?.len()).await,
        "search" => keys()?.search(&fields.bytes("text")?, &fields.0["within"]).await,
        "undo/preview" => Box::pin(local.preview(fields)).await,
        "undo/write" => Box::pin(local.write(fields)).await,
        "leases" => leases(lease, &local, fields.number("skip")?).await,
        _ => reports::fetch(dashboard, &local.session.caller(), name, &fields.0).await,
    }
}

/// One page of the ids of leases. They are texts, because JavaScript's numbers have only 53 bits.
async fn leases(service: &Lease, local: &Local, skip: i64) -> Result<Value, Status> {
    let all = service.lease_leases(local.request(LeaseLeasesRequest {})).await?;
    let mut ids: Vec<i64> = all.get_ref().leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    let page = ids.iter().skip(usize::try_from(skip).unwrap_or(usize::MAX));
    let page: Value = page.take(LEASES_PER_PAGE).map(i64::to_string).collect();
    Ok(json!({"total": ids.len(), "ids": page, "perPage": LEASES_PER_PAGE}))
}

/// The fields of a request. A missing field is zero or empty.
pub(super) struct Fields(Value);

impl Fields {
    fn parse(text: &[u8]) -> Result<Self, Status> {
        // A tree of small values takes many times their size. Counting punctuation gives an upper bound of that.
        let node_bytes = |byte: &u8| match byte {
            b',' => VALUE_BYTES,
            b'[' => 2 * VALUE_BYTES,
            b'{' => OBJECT_BYTES,
            _ => 0,
        };
        if text.iter().map(node_bytes).sum::<usize>() > MAX_TREE_BYTES {
            return Err(Status::invalid_argument(
                "quorate: request body has too many values; select fewer keys",
            ));
        }
        serde_json::from_slice(text).map(Self).map_err(|error| {
            Status::invalid_argument(format!("quorate: request body is not valid JSON: {error}"))
        })
    }

    /// A field as it is.
    pub(super) fn get(&self, name: &str) -> &Value {
        &self.0[name]
    }

    /// A whole number that is not negative.
    pub(super) fn number(&self, name: &str) -> Result<i64, Status> {
        let number = self.0.get(name).map_or(Some(0), Value::as_i64);
        let number = number.filter(|number| *number >= 0);
        number.ok_or_else(|| {
            Status::invalid_argument(format!(
                "quorate: field \"{name}\" must be a non-negative integer"
            ))
        })
    }

    /// Bytes that are sent in base64.
    pub(super) fn bytes(&self, name: &str) -> Result<Bytes, Status> {
        usage::bytes(&self.0, name).map(Bytes::from)
    }
}

/// The calls that need a login, besides the reports.
const CALLS: &[&str] = &[
    "caller",
    "times",
    "revision",
    "list",
    "search",
    "undo/preview",
    "undo/write",
    "leases",
];
/// The memory of a parsed JSON value, with the spare capacity of its list.
const VALUE_BYTES: usize = 64;
/// The memory of the first node of a map.
const OBJECT_BYTES: usize = 640;
const MAX_TREE_BYTES: usize = 8 << 20;
const MAX_TIMES: usize = 1000;
const LEASES_PER_PAGE: usize = 25;
