//! The revision to which an undo goes back.

use bytes::Bytes;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use tonic::Status;

use crate::kubernetes::{Object, REGISTRY, namespace_key};
use crate::store::{Store, get};
use crate::{Selection, Undo};

/// The state to go back to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// That of a revision.
    Revision(i64),
    /// The last one before Kubernetes began to delete the selected namespace.
    BeforeDeletion,
}

/// The two revisions of an undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    /// The revision to go back to.
    pub target: i64,
    /// The revision that the preview has seen. Later writes are not undone.
    pub current: i64,
}

impl Target {
    /// Finds the revisions. Errors that recommend a backup name `backup_flag`, the caller's flag for reading one.
    ///
    /// # Errors
    /// If the history does not have the target.
    pub async fn resolve(
        self,
        store: &impl Store,
        selection: &Selection,
        backup_flag: Option<&str>,
    ) -> Result<Revisions, Status> {
        let flag_hint = backup_flag.map(|flag| format!(" ({flag})")).unwrap_or_default();
        let key = selection.range().key;
        let current = selection.current_revision(store).await?;
        let target = match (self, selection) {
            (Target::Revision(target), _) => target,
            (Target::BeforeDeletion, Selection::Namespace(name)) => {
                before_deletion(store, name, current, &flag_hint).await?
            }
            (Target::BeforeDeletion, _) => {
                return Err(Status::invalid_argument(
                    "no undo target specified; provide the revision or time to restore the keys to",
                ));
            }
        };
        if target > current {
            return Err(Status::out_of_range(format!(
                "revision {target} does not exist yet; the current revision is {current}"
            )));
        }
        match oldest(store, &key, target, current).await? {
            oldest if oldest == target => Ok(Revisions { target, current }),
            oldest => Err(Status::out_of_range(format!(
                "revision {target} has been compacted, and the oldest available revision is {oldest}; \
                 older values can be restored only from a backup{flag_hint}{}",
                note_on_kubernetes(selection)
            ))),
        }
    }
}

impl Selection {
    /// The cluster's revision.
    ///
    /// # Errors
    /// If these keys cannot be read.
    pub async fn current_revision(&self, store: &impl Store) -> Result<i64, Status> {
        read_at(store, &self.range().key, 0).await
    }
}

/// An error of a read, in other words if a compaction has come in between.
pub(crate) fn explain(status: Status, undo: &Undo) -> Status {
    match is_compaction(&status) {
        false => status,
        true => Status::out_of_range(format!(
            "revision {} was compacted while the undo was being prepared; the values at that revision can \
             be restored only from a backup{}",
            undo.revisions.target,
            note_on_kubernetes(&undo.selection)
        )),
    }
}

fn note_on_kubernetes(selection: &Selection) -> String {
    if selection.range().key.starts_with(REGISTRY) {
        format!("; {KUBERNETES_COMPACTION_HINT}")
    } else {
        String::new()
    }
}

/// The last revision at which the namespace existed and was not being deleted.
///
/// A read cannot ask for a key's last version. So this looks back in steps of a twentieth of the distance, which finds
/// every namespace that lived for as long, and then bisects.
async fn before_deletion(
    store: &impl Store,
    name: &str,
    current: i64,
    flag_hint: &str,
) -> Result<i64, Status> {
    let key = Bytes::from(namespace_key(name));
    if is_alive(store, &key, current).await? {
        return Err(Status::failed_precondition(format!(
            "namespace {name:?} exists, so there is no deletion to undo; to undo other changes, specify a \
             target revision or time"
        )));
    }
    let oldest = oldest(store, &key, 1, current).await?;
    let (mut alive, mut gone) = (current, current);
    while alive == gone || !is_alive(store, &key, alive).await? {
        if alive == oldest {
            return Err(Status::not_found(format!(
                "namespace {name:?} was not found in the key history, which starts at revision {oldest} \
                 ({KUBERNETES_COMPACTION_HINT}); check the name, specify a revision at which the \
                 namespace existed, or restore it from a backup{flag_hint}"
            )));
        }
        (gone, alive) = (alive, (alive - 1 - (current - alive) / 20).max(oldest));
    }
    while gone - alive > 1 {
        let middle = alive + (gone - alive) / 2;
        match is_alive(store, &key, middle).await? {
            true => alive = middle,
            false => gone = middle,
        }
    }
    Ok(alive)
}

async fn is_alive(store: &impl Store, key: &Bytes, revision: i64) -> Result<bool, Status> {
    let Some(kv) = get(store, key, revision).await? else {
        return Ok(false);
    };
    if kv.value.starts_with(b"k8s:enc:") {
        return Err(Status::failed_precondition(
            "cannot determine when the namespace deletion started, because Namespace objects are \
             encrypted at rest; specify a target revision or time",
        ));
    }
    Ok(Object::read(key, &kv.value).is_some_and(|object| !object.is_being_deleted()))
}

/// The first revision from `first` on that is not compacted. etcd's error does not name it, so it is found by bisection.
async fn oldest(store: &impl Store, key: &Bytes, first: i64, current: i64) -> Result<i64, Status> {
    let (mut gone, mut kept, mut next) = (first - 1, current, first);
    while kept - gone > 1 {
        match read_at(store, key, next).await {
            Ok(_) => kept = next,
            Err(status) if is_compaction(&status) => gone = next,
            Err(status) => return Err(status),
        }
        next = gone + (kept - gone) / 2;
    }
    Ok(kept)
}

fn is_compaction(status: &Status) -> bool {
    status.message() == EtcdError::Compacted.message()
}

/// Reads a key at a revision, and returns the current revision.
async fn read_at(store: &impl Store, key: &Bytes, revision: i64) -> Result<i64, Status> {
    let request = RangeRequest {
        key: key.clone(),
        revision,
        count_only: true,
        ..RangeRequest::default()
    };
    Ok(store.range(request).await?.header.unwrap_or_default().revision)
}

/// [`KUBERNETES_COMPACTS`] as a clause for error messages.
const KUBERNETES_COMPACTION_HINT: &str =
    "by default, Kubernetes compacts every five minutes, which leaves five to ten minutes of history";
pub(crate) const KUBERNETES_COMPACTS: &str = "By default, Kubernetes compacts the key history every five \
     minutes, so a change can be undone for only five to ten minutes.";
