//! The preview of an undo: its changes, their numbers, and the warnings that they call for.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tonic::Status;

use crate::changes::{Change, Changes, Verb};
use crate::kubernetes::Object;
use crate::store::Store;
use crate::transaction::Batch;
use crate::{Undo, target};

/// The outcome of a preview.
#[derive(Default)]
pub struct Plan {
    /// The numbers of all changes.
    pub counts: Counts,
    /// The numbers of changes of Kubernetes' objects, by kind.
    pub kinds: BTreeMap<String, usize>,
    /// The number of keys whose lease has ended.
    pub lease_ended: usize,
    /// The number of transactions that the ordinary keys need.
    pub transactions: usize,
    /// The last of those transactions.
    pub(crate) last: Vec<Change>,
    pub(crate) objects: Vec<Change>,
    /// The namespaces that Kubernetes is deleting now.
    terminating: Vec<String>,
    is_from_backup: bool,
}

/// The numbers of keys by their change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    restored: usize,
    reverted: usize,
    deleted: usize,
}

/// Something that the user should know before the changes are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The stable identifier of the subject, as sent in the dashboard's JSON. Use [`Self::label`] for display.
    pub topic: &'static str,
    /// Whole sentences. They can have names that users have stored.
    pub text: String,
}

impl Warning {
    /// Returns the heading to display for this warning.
    #[must_use]
    pub fn label(&self) -> &'static str {
        match self.topic {
            SCOPE_TOPIC => "Scope",
            PERMISSIONS_TOPIC => "Permissions",
            other => other,
        }
    }
}

// The dashboard's `undo-plan.js` maps these topics to the same labels.
const SCOPE_TOPIC: &str = "Other changes";
const PERMISSIONS_TOPIC: &str = "Rights";

impl Undo {
    /// Finds the changes, and passes each to `show`, in key order. It writes nothing.
    ///
    /// # Errors
    /// If the keys cannot be read, or `show` fails.
    pub async fn preview(
        &self,
        store: &impl Store,
        mut show: impl FnMut(&Change) -> Result<(), Status>,
    ) -> Result<Plan, Status> {
        let explain = |status| target::explain(status, self);
        let mut changes = Changes::open(store, self).await.map_err(explain)?;
        let (mut plan, mut batch) = (Plan::default(), Batch::new(self.limits));
        while let Some(mut change) = changes.next().await.map_err(explain)? {
            show(&change)?;
            plan.count(&change);
            change.drop_present_value();
            match change.object {
                Some(_) => plan.objects.push(change),
                None => plan.transactions += usize::from(batch.push(change).is_some()),
            }
        }
        plan.last = batch.finish();
        plan.transactions += usize::from(!plan.last.is_empty());
        plan.lease_ended = changes.lease_ended;
        plan.is_from_backup = self.past.is_some();
        Ok(plan)
    }
}

impl Plan {
    /// The number of changes of Kubernetes' objects.
    pub fn objects(&self) -> usize {
        self.objects.len()
    }

    /// The warnings about Kubernetes' objects. Ordinary keys need none.
    pub fn warnings(&self) -> Vec<Warning> {
        if self.objects.is_empty() {
            return Vec::new();
        }

        let warnings = [
            (SCOPE_TOPIC, self.about_breadth()),
            ("Deletion", self.about_deletion()),
            (PERMISSIONS_TOPIC, self.about_rights()),
            ("Volumes", self.about_volumes()),
            ("Compaction", self.about_compaction()),
        ];
        warnings
            .into_iter()
            .filter_map(|(topic, text)| Some(Warning { topic, text: text? }))
            .collect()
    }

    fn count(&mut self, change: &Change) {
        *match change.verb() {
            Verb::Restore => &mut self.counts.restored,
            Verb::Revert => &mut self.counts.reverted,
            Verb::Delete => &mut self.counts.deleted,
        } += 1;
        if let Some(object) = &change.object {
            *self.kinds.entry(object.kind.clone()).or_default() += 1;
            if object.is_namespace() && change.stops_deletion() {
                self.terminating.push(object.name.clone());
            }
        }
    }

    fn each_object(&self) -> impl Iterator<Item = (Verb, &Object)> {
        self.objects
            .iter()
            .filter_map(|change| Some((change.verb(), change.object.as_ref()?)))
    }

    fn about_breadth(&self) -> Option<String> {
        let namespaces: BTreeSet<_> = self
            .each_object()
            .map(|(_, object)| namespace_of(object))
            .collect();
        (namespaces.len() > 1).then(|| {
            "This undo spans multiple namespaces or includes cluster-scoped objects, and it reverts the \
             changes of all users and controllers. To recover a single namespace, select only that \
             namespace."
                .to_owned()
        })
    }

    fn about_deletion(&self) -> Option<String> {
        let is_doomed = |(verb, object): &(Verb, &Object)| *verb != Verb::Delete && object.is_being_deleted();
        let doomed = self
            .each_object()
            .filter(is_doomed)
            .map(|(_, object)| label(object));
        if let Some(doomed) = list(doomed) {
            return Some(format!(
                "Kubernetes was already deleting {doomed} at the target revision and will resume the \
                 deletion after the undo. To prevent this, choose an earlier revision."
            ));
        }
        let names = list(self.terminating.iter().cloned())?;
        Some(format!(
            "Kubernetes is still deleting the namespace {names} and may delete more objects while the \
             undo is applied. Wait for the deletion to finish, or run the undo again afterward."
        ))
    }

    fn about_rights(&self) -> Option<String> {
        let general = "Undo writes objects directly to the store, bypassing the Kubernetes API server's \
             authorization, admission control and audit log.";
        let mut rights: Vec<_> = self
            .each_object()
            .filter(|(_, object)| object.is_about_rights())
            .collect();
        // Those of the whole cluster matter most.
        rights.sort_by_key(|(_, object)| object.name.contains('/'));
        let rights = rights
            .iter()
            .map(|(verb, object)| format!("{} {}", verb.name(), label(object)));
        Some(match list(rights) {
            None => general.to_owned(),
            Some(rights) => format!(
                "This undo changes permissions or credentials and may restore access that was \
                 deliberately revoked: {rights}. {general}"
            ),
        })
    }

    fn about_compaction(&self) -> Option<String> {
        if self.is_from_backup {
            return None;
        }
        Some(format!(
            "{} Apply this undo before the target revision is compacted.",
            target::KUBERNETES_COMPACTS
        ))
    }

    fn about_volumes(&self) -> Option<String> {
        let restores_claim = self
            .each_object()
            .any(|(verb, object)| verb == Verb::Restore && object.is_volume_claim());
        restores_claim.then(|| {
            "Undo restores a PersistentVolumeClaim object, but cannot recover the data on a volume that \
                 was deleted with the claim (reclaim policy Delete)."
                .to_owned()
        })
    }
}

/// The namespace that an object is or is in. `None` for an object of the whole cluster.
fn namespace_of(object: &Object) -> Option<&str> {
    match object.is_namespace() {
        true => Some(&object.name),
        false => object.name.split_once('/').map(|(namespace, _)| namespace),
    }
}

fn label(object: &Object) -> String {
    format!("{} {}", object.kind, object.name)
}

/// The first few items, and the number of the others. `None` without any.
fn list(mut items: impl Iterator<Item = String>) -> Option<String> {
    let first: Vec<_> = items.by_ref().take(LISTED).collect();
    match items.count() {
        _ if first.is_empty() => None,
        0 => Some(first.join(", ")),
        more => Some(format!("{} and {more} more", first.join(", "))),
    }
}

impl Counts {
    /// The number of all changes.
    pub fn total(self) -> usize {
        self.restored + self.reverted + self.deleted
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts {
            restored,
            reverted,
            deleted,
        } = self;
        write!(
            f,
            "{restored} to restore, {reverted} to revert, {deleted} to delete"
        )
    }
}

const LISTED: usize = 6;

#[cfg(test)]
mod tests {
    use super::Warning;

    #[test]
    fn released_topics_are_displayed_with_their_labels() {
        for (topic, label) in [
            ("Other changes", "Scope"),
            ("Rights", "Permissions"),
            ("Volumes", "Volumes"),
        ] {
            let text = String::new();
            assert_eq!(Warning { topic, text }.label(), label);
        }
    }
}
