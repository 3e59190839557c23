//! Writes the changes of a plan.

use bytes::Bytes;
use futures::future::join_all;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::response_op::Response;
use quorate_etcd_api::etcdserverpb::{TxnRequest, TxnResponse};
use tonic::Status;

use crate::changes::{Change, Changes, is_same};
use crate::plan::Plan;
use crate::store::{Store, reword};
use crate::transaction::{self, Batch};
use crate::{Undo, kubernetes};

/// The treatment of keys of the preview that others have written since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflicts {
    /// Their writes are kept. An ordinary key stops its transaction, and an object of Kubernetes is left out.
    Keep,
    /// They are overwritten.
    Overwrite,
}

/// The writes of an undo so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The number of keys that were brought back.
    pub written: usize,
    /// The revision before the first write, and that of the last. `None` if there was none.
    pub revisions: Option<(i64, i64)>,
    /// The objects that were left out, because others have written them or their lease has ended since the preview.
    pub left: Vec<Bytes>,
}

impl Outcome {
    fn note(&mut self, changes: usize, response: &TxnResponse) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let (before, last) = self.revisions.unwrap_or((revision - 1, revision));
        self.revisions = Some((before.min(revision - 1), last.max(revision)));
        self.written += changes;
    }
}

impl Undo {
    /// Writes the changes of a preview: first the ordinary keys, then the objects. `progress` gets the number of
    /// written keys from time to time. Errors that recommend a new preview name `target_flag`, the caller's flag for
    /// the target revision.
    ///
    /// # Errors
    /// If a write fails. The message says how much was written before, and how to go on.
    pub async fn write(
        &self,
        store: &impl Store,
        plan: Plan,
        conflicts: Conflicts,
        target_flag: Option<&str>,
        progress: impl FnMut(usize),
    ) -> Result<Outcome, Status> {
        let (total, outcome) = (plan.counts.total(), Outcome::default());
        let mut writer = Writer {
            undo: self,
            store,
            conflicts,
            new_preview: self.new_preview(target_flag),
            progress,
            outcome,
        };
        let Err(status) = writer.write(plan).await else {
            return Ok(writer.outcome);
        };
        let Some((before, _)) = writer.outcome.revisions else {
            return Err(status);
        };
        let (reason, written, target) = (status.message(), writer.outcome.written, self.revisions.target);
        Err(reword(
            &status,
            format!(
                "{reason}; {written} of {total} changes were applied before this error; undo to revision \
                 {target} again to apply the rest, or undo to revision {before} to reverse the applied \
                 changes"
            ),
        ))
    }

    /// The phrase with which an error recommends another preview. It includes the target revision if the caller has a
    /// flag for it, because the revision before a namespace's deletion is no longer found once the namespace is back.
    #[must_use]
    pub fn new_preview(&self, target_flag: Option<&str>) -> String {
        match target_flag {
            Some(flag) => format!("a new undo preview with {flag} {}", self.revisions.target),
            None => "a new undo preview".to_owned(),
        }
    }
}

struct Writer<'a, S, P> {
    undo: &'a Undo,
    store: &'a S,
    conflicts: Conflicts,
    /// See [`Undo::new_preview`].
    new_preview: String,
    progress: P,
    outcome: Outcome,
}

impl<S: Store, P: FnMut(usize)> Writer<'_, S, P> {
    async fn write(&mut self, plan: Plan) -> Result<(), Status> {
        match plan.transactions {
            0 => {}
            1 => self.write_keys(&plan.last).await?,
            _ => self.write_in_parts().await?,
        }
        for stage in kubernetes::stages(plan.objects) {
            for objects in stage.chunks(AT_ONCE) {
                self.write_objects(objects).await?;
            }
        }
        Ok(())
    }

    /// Compares the same two revisions again, since the plan holds only the last part.
    async fn write_in_parts(&mut self) -> Result<(), Status> {
        let mut changes = Changes::open(self.store, self.undo).await?;
        let mut batch = Batch::new(self.undo.limits);
        while let Some(mut change) = changes.next().await? {
            change.drop_present_value();
            if change.object.is_none()
                && let Some(full) = batch.push(change)
            {
                self.write_keys(&full).await?;
            }
        }
        self.write_keys(&batch.finish()).await
    }

    async fn write_keys(&mut self, changes: &[Change]) -> Result<(), Status> {
        if changes.is_empty() {
            return Ok(());
        }
        let response = self.store.txn(self.transaction(changes)).await;
        let response = response.map_err(|status| with_advice(&status, &self.new_preview))?;
        if !response.succeeded {
            return Err(Status::aborted(format!(
                "keys have changed since the preview, so this transaction was not applied; run {} to \
                 review the current changes",
                self.new_preview
            )));
        }
        self.outcome.note(changes.len(), &response);
        (self.progress)(self.outcome.written);
        Ok(())
    }

    /// Writes each object in a transaction of its own. All are waited for, so that the outcome is known.
    async fn write_objects(&mut self, objects: &[Change]) -> Result<(), Status> {
        let mut sent = Vec::new();
        for object in objects {
            let mut request = self.transaction(std::slice::from_ref(object));
            request.failure.push(transaction::read(&object.key));
            sent.push(self.store.txn(request));
        }
        let mut failure = None;
        for (object, response) in objects.iter().zip(join_all(sent).await) {
            match response {
                Ok(response) if response.succeeded => self.outcome.note(1, &response),
                // For example, the garbage collector has deleted it after its owner.
                Ok(response) if is_as_planned(object, &response) => self.outcome.written += 1,
                Err(status) if status.message() != EtcdError::LeaseNotFound.message() => {
                    failure = Some(status)
                }
                Ok(_) | Err(_) => self.outcome.left.push(object.key.clone()),
            }
        }
        (self.progress)(self.outcome.written);
        failure.map_or(Ok(()), |status| Err(with_advice(&status, &self.new_preview)))
    }

    fn transaction(&self, changes: &[Change]) -> TxnRequest {
        transaction::build(
            changes,
            self.undo.revisions.current,
            self.undo.limits,
            self.conflicts,
        )
    }
}

/// True if the key that a failed transaction has read is what it was to become.
fn is_as_planned(change: &Change, response: &TxnResponse) -> bool {
    let read = response.responses.first().and_then(|read| read.response.as_ref());
    matches!(read, Some(Response::ResponseRange(range)) if is_same(range.kvs.first(), change.then.as_ref()))
}

fn with_advice(status: &Status, new_preview: &str) -> Status {
    let reason = status.message();
    let is = |error: EtcdError| reason == error.message();
    let advice = if is(EtcdError::TooManyOps) {
        "run the undo with --max-txn-ops set to the value configured on the server"
    } else if is(EtcdError::RequestTooLarge) {
        "run the undo with --max-request-bytes set to the value configured on the server"
    } else if is(EtcdError::LeaseNotFound) {
        "a lease expired or was revoked after the preview; run a new undo preview"
    } else if is(EtcdError::KeyNotFound) {
        &format!(
            "a key was deleted after the preview, so this transaction was not applied; run {new_preview}"
        )
    } else if is(EtcdError::PermissionDenied) {
        "undo requires write permission on all keys that it changes"
    } else {
        &format!("the transaction may have been applied; run {new_preview} to see the remaining changes")
    };
    reword(status, format!("{reason}: {advice}"))
}

/// The number of objects whose writes are under way together.
const AT_ONCE: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_recommends_the_callers_preview() {
        let status = with_advice(&Status::unavailable("reset"), "PREVIEW");
        assert!(status.message().contains("PREVIEW"), "{status}");
    }
}
