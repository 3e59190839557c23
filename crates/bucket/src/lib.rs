//! Implements the [`Bucket`] of a continuous backup for a directory, S3, GCS and Azure. `object_store` provides
//! the protocols and reads credentials from the environment. The caller decides what to write and delete; see
//! docs/internals/design/backup.md.
//!
//! - Objects are created only if their name is unused, so a former leader cannot overwrite its successor's objects.
//! - A missing directory or bucket never yields an empty listing, which would allow bootstrapping an empty cluster.
//!   An empty mount point, or a mistyped prefix in an existing bucket, does list as empty.
//! - After an error, a creation or deletion may still have taken effect. Both are safe to retry.
//! - Every request has a timeout that grows with its size, and [`Store::close`] fails all calls immediately.
//! - Errors contain no secrets: request URLs and response bodies are never passed on.
//! - A store has its own runtime, and its calls block the calling thread like those of `std::fs`.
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
    /// The client of a bucket. A directory gets a new one for each call, because it may have been (un)mounted.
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
    /// Prepares the connection. No request is made, and no directory is touched.
    ///
    /// # Errors
    /// If the settings in the environment are wrong.
    pub fn open(location: Location) -> Result<Self, BucketError> {
        let client = location.client(Checksum::Without)?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        // Each call to a directory that hangs keeps its thread.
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

    /// Enables retries of transient failures for up to ten minutes per request, for long jobs such as a restore.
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

    /// Decides whether to retry a request that has been failing for `elapsed`.
    fn should_retry(&self, error: &BucketError, elapsed: Duration) -> bool {
        if !self.is_retrying {
            return false;
        }
        // Before the first success, the likely cause is a wrong setting, which the operator should see immediately.
        if !self.has_answered.load(Ordering::Relaxed) {
            return false;
        }
        !error.is_lasting && elapsed <= RETRY_FOR
    }

    /// Runs a request with a timeout and retries. `bytes` includes concurrent requests, which share the bandwidth.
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

            if !self.should_retry(&error, begun.elapsed()) {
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

        let outcome = AssertUnwindSafe(call(&*client)).catch_unwind().await;
        match outcome {
            Ok(result) => result.map_err(|error| problem::of_call(&self.location, &error)),
            Err(panic) => match &self.location.kind {
                // `object_store` panics if a setting is not valid in an HTTP request. That must not stop a member.
                LocationKind::Bucket(cloud, _) => Err(problem::of_settings(&self.location, *cloud)),
                LocationKind::Folder(_) => std::panic::resume_unwind(panic),
            },
        }
    }

    /// Runs `work` on the backup directory. It gets a blocking thread, so that timeouts apply even if a mount hangs.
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
                // Reporting those as `Exists` would make the caller rely on an object that is not there.
                Err(error @ Error::AlreadyExists { .. }) if !problem::has_temporary_code(&error) => {
                    Ok(Creation::Exists)
                }
                Err(error) => {
                    self.enable_checksums_if_required(&error);
                    Err(error)
                }
            }
        })
        .await
    }

    /// A bucket with Object Lock requires checksums. They are off by default, because some S3-compatible services
    /// reject them.
    fn enable_checksums_if_required(&self, error: &Error) {
        if error.to_string().contains("Object Lock")
            && let Ok(Some(client)) = self.location.client(Checksum::With)
        {
            self.checksumming.get_or_init(|| client);
        }
    }

    /// Deletes objects in any order. After an error or a crash, any subset of them may remain.
    fn delete_batch(&self, names: &[String]) -> Result<(), BucketError> {
        let delete = async |client: &dyn ObjectStore| {
            let paths = Vec::from_iter(names.iter().map(|name| Ok(self.path(name))));
            let mut outcomes = client.delete_stream(stream::iter(paths).boxed());
            while let Some(outcome) = outcomes.next().await {
                match outcome {
                    // An earlier attempt may have deleted the object. Failing on that would make every retry fail.
                    Ok(_) | Err(Error::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        };
        self.block_on(self.request(LISTING_BYTES, async || self.call(delete).await))
    }

    /// Reads an object. Each piece must arrive within [`TIMEOUT`], so a stalled download of any size fails quickly.
    async fn get(&self, name: &str) -> Result<Option<Bytes>, BucketError> {
        let found = self.get_cached(name).await?;
        if found.is_some() || !self.is_file_system() {
            return Ok(found);
        }
        let missing = name.to_owned();
        self.in_folder(move |root| folder::revalidate(root, &missing))
            .await?;
        self.get_cached(name).await
    }

    async fn get_cached(&self, name: &str) -> Result<Option<Bytes>, BucketError> {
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

    /// The full path of an object. The prefix keeps requests away from other data in a shared bucket.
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

/// Opens a directory, which must exist: a missing one may be a disk that is not mounted.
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
        let result = put();

        let needs_checksums = !had_checksums && self.checksumming.get().is_some();
        if result.is_err() && needs_checksums {
            return put();
        }
        result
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

        // A file that was replaced with its modification time preserved must get a new version, to be verified again.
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
        for batch in names.chunks(DELETE_BATCH) {
            self.delete_batch(batch)?;
        }
        Ok(())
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
        // This waits for no thread, so it may happen in a task, and while a directory hangs.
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

/// The timeout of a request without a payload. It leaves time for the client's own retries, which take up to 5 s.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A slower transfer counts as hung.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;
/// Bounds the timeout even if a listing reports an absurd object size.
const MAX_TRANSFER_TIME: Duration = Duration::from_secs(3600);
/// The size of a few pages of a listing.
const LISTING_BYTES: u64 = 1 << 20;
/// Fits in one batch request to Azure (256 objects) or S3 (1,000).
const DELETE_BATCH: usize = 250;
/// The pause between retries doubles from this value up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Lets a long restore survive a restart of the storage service.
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
