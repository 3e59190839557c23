//! The page's undo: `quorate_undo` over this member's services, with the rights of the caller.
//!
//! - The page gets the names of the changes, and no values. To write, it names the two revisions of its preview, and
//!   the changes are found again. Leases have no revisions, so it also names those that its changes need.
//! - A write goes on if the page is closed: half a namespace is worse than a whole one.
//! - The changes are charged to the caller's budget, and limited. Larger undos are for `quorate ctl undo`.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_undo::{Change, Conflicts, Exceptions, Limits, Revisions, Selection, Target, Undo};
use serde_json::{Value, json};
use tonic::Status;

use super::api::Fields;
use super::local::Local;
use crate::budget::{Charge, Share};

impl Local {
    /// The changes of an undo. Without a `target`, a namespace goes back to just before its deletion.
    pub(super) async fn preview(self, fields: &Fields) -> Result<Value, Status> {
        let selection = selection(fields)?;
        let target = match fields.number("target")? {
            0 => Target::BeforeDeletion,
            revision => Target::Revision(revision),
        };
        let revisions = target.resolve(&self, &selection, None).await?;
        let undo = self.undo(fields, selection, revisions)?;
        let (mut memory, mut changes) = (self.memory(), Vec::new());
        let plan = undo.preview(&self, |change| {
            memory.take(change).map(|()| changes.push(describe(change)))
        });
        let plan = plan.await;
        let mut answer = json!({"target": revisions.target, "current": revisions.current, "tooLarge": true});
        if !memory.is_full() {
            let plan = plan?;
            let warnings = plan.warnings().into_iter();
            answer["warnings"] = warnings
                .map(|warning| json!({"topic": warning.topic, "text": warning.text}))
                .collect();
            answer["leaseEnded"] = plan.lease_ended.into();
            answer["tooLarge"] = (plan.transactions > 1).into();
        }
        answer["changes"] = changes.into();
        Ok(answer)
    }

    /// Writes the changes of a preview, `except` those of some keys.
    pub(super) async fn write(self, fields: &Fields) -> Result<Value, Status> {
        let (target, current) = (fields.number("target")?, fields.number("current")?);
        if target == 0 || current < target {
            return Err(Status::invalid_argument(
                "quorate: fields \"target\" and \"current\" must be the revisions returned by the undo \
                 preview",
            ));
        }
        let undo = self.undo(fields, selection(fields)?, Revisions { target, current })?;
        let mut memory = self.memory();
        let mut leases = BTreeSet::new();
        let plan = undo.preview(&self, |change| {
            leases.extend(needed_lease(change));
            memory.take(change)
        });
        let plan = plan.await?;
        let previewed = fields.get("leases").as_array().into_iter().flatten();
        if leases
            != previewed
                .filter_map(|id| id.as_str()?.parse().ok())
                .collect::<BTreeSet<i64>>()
        {
            return Err(Status::failed_precondition(
                "quorate: a lease has expired or been revoked since the undo was previewed; preview the \
                 undo again",
            ));
        }
        if plan.transactions > 1 {
            return Err(too_large());
        }
        let writing = tokio::spawn(async move {
            let _until_written = memory;
            undo.write(&self, plan, Conflicts::Keep, None, |_| {}).await
        });
        let outcome = writing
            .await
            .map_err(|_| Status::unavailable("quorate: this member is shutting down"))??;
        Ok(json!({
            "written": outcome.written,
            "before": outcome.revisions.map(|(before, _)| before),
            "left": outcome.left.iter().map(|key| BASE64_STANDARD.encode(key)).collect::<Value>(),
        }))
    }

    fn undo(&self, fields: &Fields, selection: Selection, revisions: Revisions) -> Result<Undo, Status> {
        let mut except = Exceptions::default();
        for key in fields.get("except").as_array().into_iter().flatten() {
            let key = key.as_str().and_then(|key| BASE64_STANDARD.decode(key).ok());
            except.add_key(key.ok_or_else(|| {
                Status::invalid_argument("quorate: field \"except\" must contain base64-encoded keys")
            })?);
        }
        let limits = &self.node.config().limits;
        Ok(Undo {
            selection,
            changed_in: changed_in(fields)?,
            except,
            revisions,
            past: None,
            deleted_only: *fields.get("deletedOnly") == true,
            detach: *fields.get("detach") == true,
            limits: Limits {
                max_txn_ops: limits.max_txn_ops,
                max_request_bytes: limits.max_request_bytes,
            },
        })
    }

    fn memory(&self) -> Memory {
        let (charge, bytes) = (self.account.charge(Share::Streams, 0), 0);
        Memory { charge, bytes }
    }
}

fn selection(fields: &Fields) -> Result<Selection, Status> {
    let keys = fields.bytes("keys")?;
    match fields.get("by").as_str() {
        Some("name") => Ok(Selection::Key(keys)),
        Some("prefix" | "revision") => Ok(Selection::Prefix(keys)),
        Some("pattern") => Ok(Selection::pattern(&keys)),
        Some("namespace") => Selection::namespace(&keys),
        _ => Err(Status::invalid_argument(
            "quorate: field \"by\" must be one of: name, prefix, pattern, namespace, revision",
        )),
    }
}

/// With `by: "revision"`, the selection is the keys under a prefix that the revision `changedIn` wrote or deleted.
/// This is a separate value of `by` so that an older member rejects the request, instead of undoing the whole prefix.
fn changed_in(fields: &Fields) -> Result<Option<i64>, Status> {
    if *fields.get("by") != "revision" {
        return Ok(None);
    }
    fields.number("changedIn").map(Some)
}

/// The lease with which a change writes its key.
fn needed_lease(change: &Change) -> Option<i64> {
    change.then.as_ref().map(|kv| kv.lease).filter(|id| *id != 0)
}

fn describe(change: &Change) -> Value {
    let lease = |kv: &Option<KeyValue>| kv.as_ref().map_or(0, |kv| kv.lease);
    let mut entry = json!({"key": BASE64_STANDARD.encode(&change.key), "verb": change.verb().name()});
    if change.then.is_some() && lease(&change.then) != lease(&change.now) {
        entry["lease"] = lease(&change.then).to_string().into();
    }
    if let Some(id) = needed_lease(change) {
        entry["needsLease"] = id.to_string().into();
    }
    if let Some(object) = &change.object {
        entry["kind"] = object.kind.as_str().into();
        entry["name"] = object.name.as_str().into();
        entry["rights"] = object.is_about_rights().into();
    }
    entry
}

/// The memory of the changes so far.
struct Memory {
    charge: Charge,
    bytes: usize,
}

impl Memory {
    fn take(&mut self, change: &Change) -> Result<(), Status> {
        self.bytes += change.bytes() + 3 * change.key.len() + CHANGE_BYTES;
        if self.is_full() {
            return Err(too_large());
        }
        if let Some(missing @ 1..) = self.bytes.checked_sub(self.charge.bytes()) {
            self.charge.grow_or_refuse(missing.max(STEP_BYTES))?;
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.bytes > MAX_BYTES
    }
}

fn too_large() -> Status {
    Status::failed_precondition(
        "quorate: too many changes to undo from the dashboard; use `quorate ctl undo`",
    )
}

const MAX_BYTES: usize = 32 << 20;
/// The memory of a change besides its bytes: in the plan, and as JSON.
const CHANGE_BYTES: usize = 1200;
const STEP_BYTES: usize = 64 << 10;
