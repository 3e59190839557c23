//! A folder, or a bucket of S3, GCS or Azure, as the [`Bucket`] of a continuous backup. The crate `object_store` speaks
//! their protocols, and finds the credentials in the environment.
//!
//! - Every call has a deadline that grows with its bytes, and [`Store::close`] ends all calls at once.
//! - No error has a secret: the texts of the service and of `object_store` are never passed on (`problem`).
//! - A store has a runtime of its own, so its calls block the calling thread, as those of `std::fs` do.
//!
//! This crate is a part of `quorate`, and may change in any release.

#![forbid(unsafe_code)]

mod location;
mod problem;

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
use quorate_archive::{Bucket, BucketError, Creation, Listing, Object};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;

pub use location::Location;
use location::Place;

/// The connection to a [`Location`].
pub struct Store {
    location: Location,
    /// The client of a bucket. A folder gets a new one for each call, because it may be mounted or unmounted meanwhile.
    client: Option<Arc<dyn ObjectStore>>,
    /// `None` only while the store is dropped.
    runtime: Option<Runtime>,
    handle: Handle,
    is_closed: watch::Sender<bool>,
}

impl Store {
    /// Prepares the connection. No request is made, and no folder is touched.
    ///
    /// # Errors
    /// If the settings in the environment are wrong.
    pub fn open(location: Location) -> Result<Self, BucketError> {
        let client = location.client()?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        // Each call to a folder that hangs keeps its thread.
        builder
            .worker_threads(1)
            .max_blocking_threads(8)
            .thread_name("bucket");
        let runtime = builder.enable_all().build();
        let runtime = runtime.map_err(|error| problem::lasting(format!("cannot start a thread: {error}")))?;
        Ok(Self {
            location,
            client,
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
            is_closed: watch::Sender::new(false),
        })
    }

    /// Makes all present and later calls fail at once.
    pub fn close(&self) {
        self.is_closed.send_replace(true);
    }

    /// Runs a call that moves `bytes`. `writes_to` is the name of the object that it creates, if it does.
    fn call<T>(
        &self,
        bytes: u64,
        writes_to: Option<&str>,
        call: impl AsyncFnOnce(&dyn ObjectStore) -> Result<T, Error>,
    ) -> Result<T, BucketError> {
        let patience = PATIENCE + Duration::from_secs(bytes / LEAST_BYTES_A_SECOND).min(LONGEST);
        let work = async {
            let client = self.client(writes_to).await?;
            // `object_store` panics at a setting that does not fit into a request, and that must not stop a member.
            match (
                AssertUnwindSafe(call(&*client)).catch_unwind().await,
                &self.location.place,
            ) {
                (Ok(done), _) => done.map_err(|error| problem::of_call(&self.location, &error)),
                (Err(_), Place::Bucket(cloud, _)) => Err(problem::of_settings(&self.location, *cloud)),
                (Err(panic), Place::Folder(_)) => std::panic::resume_unwind(panic),
            }
        };
        let mut is_closed = self.is_closed.subscribe();
        // Tokio's own `block_on` would panic in a task of the caller's runtime, and that task's budget must not apply.
        let _entered = self.handle.enter();
        futures::executor::block_on(tokio::task::coop::unconstrained(async {
            tokio::select! {
                biased;
                _ = is_closed.wait_for(|is_closed| *is_closed) => Err(problem::passing("this member stops".to_owned())),
                done = work => done,
                () = tokio::time::sleep(patience) => Err(problem::of_silence(&self.location, patience)),
            }
        }))
    }

    async fn client(&self, writes_to: Option<&str>) -> Result<Arc<dyn ObjectStore>, BucketError> {
        let (Place::Folder(root), None) = (&self.location.place, &self.client) else {
            return Ok(self.client.clone().expect("a bucket has a client"));
        };
        let top = writes_to.and_then(|name| Some(root.join(name.split_once('/')?.0)));
        let root = root.clone();
        let opening = tokio::task::spawn_blocking(move || open_folder(&root, top.as_deref()));
        let opened = opening.await.unwrap_or_else(|panic| Err(io::Error::other(panic)));
        opened.map_err(|error| problem::of_folder(&self.location, &error))
    }

    fn path(&self, name: &str) -> Path {
        self.location
            .prefix
            .parts()
            .chain(Path::from(name).parts())
            .collect()
    }

    fn name(&self, path: &Path) -> Option<String> {
        Some(Path::from_iter(path.prefix_match(&self.location.prefix)?).to_string())
    }
}

/// Opens a folder, which must exist: a missing one may be a disk that is not mounted. `top` is created in it.
fn open_folder(root: &std::path::Path, top: Option<&std::path::Path>) -> io::Result<Arc<dyn ObjectStore>> {
    std::fs::read_dir(root)?;
    // The objects hold all keys and values, so other users of the machine must not reach them.
    match top.map(|top| DirBuilder::new().mode(0o700).create(top)) {
        Some(Ok(())) => std::fs::File::open(root)?.sync_all()?,
        Some(Err(error)) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Some(Err(_)) | None => {}
    }
    let folder = LocalFileSystem::new_with_prefix(root).map_err(io::Error::other)?;
    Ok(Arc::new(folder.with_fsync(true).with_automatic_cleanup(true)))
}

impl Bucket for Store {
    fn create(&self, name: &str, bytes: Bytes) -> Result<Creation, BucketError> {
        self.call(bytes.len() as u64, Some(name), async |client| {
            match client
                .put_opts(&self.path(name), bytes.into(), PutMode::Create.into())
                .await
            {
                Ok(_) => Ok(Creation::Created),
                Err(Error::AlreadyExists { .. }) => Ok(Creation::Exists),
                Err(error) => Err(error),
            }
        })
    }

    fn read(&self, objects: &[Object]) -> Result<Vec<Option<Bytes>>, BucketError> {
        let bytes = objects
            .iter()
            .fold(0_u64, |sum, object| sum.saturating_add(object.bytes));
        self.call(bytes, None, async |client| {
            let read = async |object: &Object| match client.get(&self.path(&object.name)).await {
                Ok(found) => found.bytes().await.map(Some),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(error),
            };
            future::try_join_all(objects.iter().map(read)).await
        })
    }

    fn list(&self, folder: &str) -> Result<Listing, BucketError> {
        let path = self.path(folder);
        let listed = self.call(LISTING_BYTES, None, async |client| {
            client.list_with_delimiter(Some(&path)).await
        })?;
        let object = |found: &object_store::ObjectMeta| {
            let (name, bytes) = (self.name(&found.location)?, found.size);
            Some(Object { name, bytes })
        };
        Ok(Listing {
            folders: listed
                .common_prefixes
                .iter()
                .filter_map(|path| self.name(path))
                .collect(),
            objects: listed.objects.iter().filter_map(object).collect(),
        })
    }

    fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        names.chunks(DELETED_AT_ONCE).try_for_each(|names| {
            let paths = Vec::from_iter(names.iter().map(|name| Ok(self.path(name))));
            self.call(LISTING_BYTES, None, async |client| {
                let mut outcomes = client.delete_stream(stream::iter(paths).boxed());
                while let Some(outcome) = outcomes.next().await {
                    match outcome {
                        Ok(_) | Err(Error::NotFound { .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
                Ok(())
            })
        })
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // This waits for no thread, so it may happen in a task, and while a folder hangs.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({})", self.location)
    }
}

/// The time that a call without bytes may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// A slower transfer counts as hung.
const LEAST_BYTES_A_SECOND: u64 = 64 << 10;
const LONGEST: Duration = Duration::from_secs(3600);
/// The size of a few pages of a listing.
const LISTING_BYTES: u64 = 1 << 20;
const DELETED_AT_ONCE: usize = 250;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn store(folder: &std::path::Path) -> Store {
        Store::open(folder.to_str().unwrap().parse().unwrap()).unwrap()
    }

    #[test]
    fn a_folder_creates_once_keeps_others_out_and_is_empty_again_after_deleting() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        assert_eq!(store.create("a/b/c", "first".into()), Ok(Creation::Created));
        assert_eq!(store.create("a/b/c", "second".into()), Ok(Creation::Exists));
        assert_eq!(
            folder.path().join("a").metadata().unwrap().permissions().mode() & 0o077,
            0
        );
        assert_eq!(store.list("").unwrap().folders, ["a"]);
        let mut objects = store.list("a/b").unwrap().objects;
        let (name, bytes) = ("a/missing".to_owned(), 0);
        objects.push(Object { name, bytes });
        assert_eq!(store.read(&objects).unwrap(), [Some("first".into()), None]);
        store
            .delete(&["a/b/c".to_owned(), "a/missing".to_owned()])
            .unwrap();
        assert_eq!(store.list(""), Ok(Listing::default()));
        assert_eq!(store.list("a/b"), Ok(Listing::default()));
        store.close();
        assert!(store.list("").is_err());
    }

    #[test]
    fn a_missing_folder_is_not_created_and_does_not_look_empty() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("not mounted");
        let store = store(&folder);
        for error in [
            store.list("").unwrap_err(),
            store.create("a/b", Bytes::new()).unwrap_err(),
        ] {
            assert!(
                error.is_lasting && error.problem.contains("does not exist"),
                "{error}"
            );
        }
        std::fs::create_dir(&folder).unwrap();
        assert_eq!(store.create("a/b", Bytes::new()), Ok(Creation::Created));
    }
}
