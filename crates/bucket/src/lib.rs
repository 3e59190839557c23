//! A folder, or a bucket of S3, GCS or Azure, as the [`Bucket`] of a continuous backup. The crate `object_store` speaks
//! their protocols, and finds the credentials in the environment.
//!
//! - Every call has a deadline that grows with its bytes, and [`Store::close`] ends all calls at once.
//! - A [retrying](Store::retrying) store repeats each request that fails, alone.
//! - No error has a secret: the texts of the service and of `object_store` are never passed on (`problem`).
//! - A store has a runtime of its own, so its calls block the calling thread, as those of `std::fs` do.
//!
//! This crate is a part of `quorate`, and may change in any release.

#![forbid(unsafe_code)]

mod folder;
mod location;
mod problem;
mod temporary;

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
use quorate_archive::{Bucket, BucketError, Creation, Listing, Object};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;

pub use location::Location;
use location::{Checksum, LocationKind};

/// The connection to a [`Location`].
pub struct Store {
    location: Location,
    /// The client of a bucket. A folder gets a new one for each call, because it may be mounted or unmounted meanwhile.
    client: Option<Arc<dyn ObjectStore>>,
    /// The client that sends checksums, once the bucket has asked for them.
    checksumming: OnceLock<Arc<dyn ObjectStore>>,
    is_retrying: bool,
    has_answered: AtomicBool,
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
        let client = location.client(Checksum::Without)?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        // Each call to a folder that hangs keeps its thread.
        builder
            .worker_threads(1)
            .max_blocking_threads(8)
            .thread_name("bucket");
        let runtime = builder.enable_all().build();
        let runtime = runtime
            .map_err(|error| problem::permanent(format!("cannot start the backup I/O thread: {error}")))?;
        Ok(Self {
            location,
            client,
            checksumming: OnceLock::new(),
            is_retrying: false,
            has_answered: AtomicBool::new(false),
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
            is_closed: watch::Sender::new(false),
        })
    }

    /// Makes all present and later calls fail at once.
    pub fn close(&self) {
        self.is_closed.send_replace(true);
    }

    /// Makes it repeat a request that fails, for a long job that a person waits for. The first request is not repeated,
    /// because its failure more likely comes from a wrong setting.
    #[must_use]
    pub fn retrying(mut self) -> Self {
        self.is_retrying = true;
        self
    }

    /// Waits for some work, or until the store is closed.
    fn block_on<T>(&self, work: impl Future<Output = Result<T, BucketError>>) -> Result<T, BucketError> {
        let mut is_closed = self.is_closed.subscribe();
        // Tokio's own `block_on` would panic in a task of the caller's runtime, and that task's budget must not apply.
        let _entered = self.handle.enter();
        futures::executor::block_on(tokio::task::coop::unconstrained(async {
            tokio::select! {
                biased;
                _ = is_closed.wait_for(|is_closed| *is_closed) => {
                    Err(problem::transient("the member is shutting down".to_owned()))
                }
                done = work => done,
            }
        }))
    }

    /// Makes a request that moves `bytes`, or shares the link with others that move them.
    async fn request<T>(
        &self,
        bytes: u64,
        request: impl AsyncFn() -> Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        let timeout = TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND).min(MAX_TRANSFER_TIME);
        let begun = Instant::now();
        let mut pause = FIRST_PAUSE;
        loop {
            let error = match self.with_timeout(timeout, request()).await.flatten() {
                Ok(done) => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    return Ok(done);
                }
                Err(error) => error,
            };
            let repeats = self.is_retrying && self.has_answered.load(Ordering::Relaxed);
            if !repeats || error.is_lasting || begun.elapsed() > RETRY_FOR {
                return Err(error);
            }
            if pause >= LONGEST_PAUSE {
                tracing::warn!("backup storage request failed, retrying: {error}");
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    async fn with_timeout<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, BucketError> {
        let done = tokio::time::timeout(timeout, work).await;
        done.map_err(|_| problem::of_timeout(&self.location, timeout))
    }

    /// Makes one call of `object_store`.
    async fn call<T>(
        &self,
        call: impl AsyncFnOnce(&dyn ObjectStore) -> Result<T, Error>,
    ) -> Result<T, BucketError> {
        let client = match self.checksumming.get().or(self.client.as_ref()) {
            Some(client) => Arc::clone(client),
            None => self.in_folder(open_folder).await?,
        };
        // `object_store` panics at a setting that does not fit into a request, and that must not stop a member.
        match (
            AssertUnwindSafe(call(&*client)).catch_unwind().await,
            &self.location.kind,
        ) {
            (Ok(done), _) => done.map_err(|error| problem::of_call(&self.location, &error)),
            (Err(_), LocationKind::Bucket(cloud, _)) => Err(problem::of_settings(&self.location, *cloud)),
            (Err(panic), LocationKind::Folder(_)) => std::panic::resume_unwind(panic),
        }
    }

    /// Does work in the root of a file system, on a thread that may hang.
    async fn in_folder<T: Send + 'static>(
        &self,
        work: impl FnOnce(&std::path::Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BucketError> {
        let LocationKind::Folder(root) = self.location.kind.clone() else {
            unreachable!("a bucket has a client");
        };
        let done = tokio::task::spawn_blocking(move || work(&root)).await;
        let done = done.unwrap_or_else(|panic| Err(io::Error::other(panic)));
        done.map_err(|error| problem::of_folder(&self.location, &error))
    }

    async fn put(&self, name: &str, bytes: Bytes) -> Result<Creation, BucketError> {
        if self.is_file_system() {
            let name = name.to_owned();
            return self
                .in_folder(move |root| folder::create(root, &name, &bytes))
                .await;
        }
        self.call(async |client| {
            match client
                .put_opts(&self.path(name), bytes.into(), PutMode::Create.into())
                .await
            {
                Ok(_) => Ok(Creation::Created),
                // `object_store` reports every status 409 in this way, including conflicts that stored nothing.
                Err(error @ Error::AlreadyExists { .. }) if !problem::has_temporary_code(&error) => {
                    Ok(Creation::Exists)
                }
                Err(error) => {
                    // A bucket with Object Lock demands a checksum, and some imitations of S3 refuse one.
                    if error.to_string().contains("Object Lock")
                        && let Ok(Some(client)) = self.location.client(Checksum::With)
                    {
                        self.checksumming.get_or_init(|| client);
                    }
                    Err(error)
                }
            }
        })
        .await
    }

    /// Reads an object. Its answer must begin, and go on, within the time of a request without bytes.
    async fn get(&self, name: &str) -> Result<Option<Bytes>, BucketError> {
        let found = self.call(async |client| match client.get(&self.path(name)).await {
            Err(Error::NotFound { .. }) => Ok(None),
            found => found.map(Some),
        });
        let Some(found) = self.with_timeout(TIMEOUT, found).await?? else {
            return Ok(None);
        };
        let mut pieces = found.into_stream();
        let mut bytes = Vec::new();
        while let Some(piece) = self.with_timeout(TIMEOUT, pieces.next()).await? {
            bytes.extend_from_slice(&piece.map_err(|error| problem::of_call(&self.location, &error))?);
        }
        Ok(Some(bytes.into()))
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

/// Opens a folder, which must exist: a missing one may be a disk that is not mounted.
fn open_folder(root: &std::path::Path) -> io::Result<Arc<dyn ObjectStore>> {
    std::fs::read_dir(root)?;
    let folder = LocalFileSystem::new_with_prefix(root).map_err(io::Error::other)?;
    Ok(Arc::new(folder.with_fsync(true).with_automatic_cleanup(true)))
}

impl Bucket for Store {
    fn create(&self, name: &str, bytes: Bytes) -> Result<Creation, BucketError> {
        let had_checksums = self.checksumming.get().is_some();
        let put =
            || self.block_on(self.request(bytes.len() as u64, async || self.put(name, bytes.clone()).await));
        put().or_else(|error| match self.checksumming.get() {
            Some(_) if !had_checksums => put(),
            Some(_) | None => Err(error),
        })
    }

    fn read(&self, objects: &[Object]) -> Result<Vec<Option<Bytes>>, BucketError> {
        let bytes = objects
            .iter()
            .fold(0_u64, |sum, object| sum.saturating_add(object.bytes));
        let read = async |object: &Object| self.request(bytes, async || self.get(&object.name).await).await;
        self.block_on(future::try_join_all(objects.iter().map(read)))
    }

    fn list(&self, folder: &str) -> Result<Listing, BucketError> {
        let path = self.path(folder);
        let list = async || {
            self.call(async |client| client.list_with_delimiter(Some(&path)).await)
                .await
        };
        let listed = self.block_on(self.request(LISTING_BYTES, list))?;
        let object = |found: &object_store::ObjectMeta| {
            let name = self.name(&found.location)?;
            let bytes = found.size;
            let tag = found.e_tag.as_deref().unwrap_or_default();
            let version = format!("{tag} {}", found.last_modified.timestamp_micros());
            Some(Object { name, bytes, version })
        };
        let mut objects = Vec::from_iter(listed.objects.iter().filter_map(object));
        if self.is_file_system() && !objects.is_empty() {
            let read_versions = async || {
                let objects = objects.clone();
                self.in_folder(move |root| folder::with_versions(root, objects))
                    .await
            };
            objects = self.block_on(self.request(LISTING_BYTES, read_versions))?;
        }
        Ok(Listing {
            folders: listed
                .common_prefixes
                .iter()
                .filter_map(|path| self.name(path))
                .collect(),
            objects,
        })
    }

    fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        names.chunks(DELETE_BATCH).try_for_each(|names| {
            let delete = async |client: &dyn ObjectStore| {
                let paths = Vec::from_iter(names.iter().map(|name| Ok(self.path(name))));
                let mut outcomes = client.delete_stream(stream::iter(paths).boxed());
                while let Some(outcome) = outcomes.next().await {
                    match outcome {
                        Ok(_) | Err(Error::NotFound { .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
                Ok(())
            };
            self.block_on(self.request(LISTING_BYTES, async || self.call(delete).await))
        })
    }

    fn is_file_system(&self) -> bool {
        self.client.is_none()
    }

    fn create_folder(&self, name: &str) -> Result<(), BucketError> {
        let create = async || {
            let name = name.to_owned();
            self.in_folder(move |root| folder::create_folder(root, &root.join(name)))
                .await
        };
        if self.is_file_system() {
            self.block_on(self.request(0, create))
        } else {
            Ok(())
        }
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
const TIMEOUT: Duration = Duration::from_secs(10);
/// A slower transfer counts as hung.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(3600);
/// The size of a few pages of a listing.
const LISTING_BYTES: u64 = 1 << 20;
const DELETE_BATCH: usize = 250;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
const RETRY_FOR: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn store(folder: &std::path::Path) -> Store {
        Store::open(folder.to_str().unwrap().parse().unwrap()).unwrap()
    }

    #[test]
    fn directory_objects_are_immutable_private_and_deletable() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path());
        std::fs::set_permissions(&folder, PermissionsExt::from_mode(0o755)).unwrap();
        assert!(store.create("a/b/c", "beneath a mount".into()).is_err());
        store.create_folder("a").unwrap();
        assert_eq!(store.create("a/b/c", "first".into()), Ok(Creation::Created));
        assert_eq!(store.create("a/b/c", "second".into()), Ok(Creation::Exists));
        assert_eq!(
            folder.path().join("a").metadata().unwrap().permissions().mode() & 0o077,
            0
        );
        assert_eq!(store.list("").unwrap().folders, ["a"]);
        let mut objects = store.list("a/b").unwrap().objects;
        let name = "a/missing".to_owned();
        let bytes = 0;
        objects.push(Object::unlisted(name, bytes));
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
        std::fs::set_permissions(&folder, PermissionsExt::from_mode(0o775)).unwrap();
        store.create_folder("a").unwrap();
        assert_eq!(store.create("a/b", Bytes::new()), Ok(Creation::Created));
        let mode = |name| folder.join(name).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!([mode("a"), mode("a/b")], [0o770, 0o660]);
    }
}
