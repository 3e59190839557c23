//! Decides when a running member rewrites its marker files.
//!
//! Scripts written for etcd restore or wipe a member through the subdirectory `member`, where Quorate keeps no data.
//! To detect them, `member` holds a *log marker* (`wal/README.wal`) and a *database marker* (`snap/db/README`). The
//! log marker and the file `GUARD` contain the same random *token*. The next start is refused if a marker is missing
//! or the tokens differ.
//!
//! A rewrite creates all three files with a new token. That makes earlier copies of `member` detectable, but also
//! erases the evidence of a script that has already run.
//!
//! # Invariants
//!
//! - After startup, the files are rewritten only if they are intact, if only the log marker was deleted, or if `GUARD`
//!   was deleted and `member` holds no files of etcd. Scripts for etcd do not touch `GUARD`.
//! - A failed rewrite never stops the member, because the files hold no data.
//! - The process may exit at any point: the next start accepts a partial rewrite (see [`write_markers`]).

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use quorate::storage::identity::GUARD;
use quorate::storage::{Disk, OsDisk};
use tokio::sync::oneshot;

use super::markers::{
    DATABASE_MARKER, LOG_MARKER, MEMBER, MarkerState, parent_of, read_member, read_text, read_token,
    was_member_recreated, write_markers,
};

/// Maintains the markers of a running member. It uses its own thread, because the async runtime waits for its
/// threads at shutdown, and would wait forever for one that is blocked on a hung disk.
pub(crate) struct MarkerKeeper {
    stop: mpsc::Sender<StopRequest>,
}

/// Asks the thread to rotate the token and exit.
struct StopRequest {
    done: oneshot::Sender<()>,
}

impl MarkerKeeper {
    /// Writes the markers, and checks them periodically until the keeper is stopped or dropped.
    ///
    /// The directory must have passed the startup check, and must be locked by this process.
    pub(crate) fn start(directory: &Arc<OsDisk>) -> Self {
        write_markers_or_warn(directory);

        let directory = Arc::clone(directory);
        let (stop, requests) = mpsc::channel();
        let started = std::thread::Builder::new()
            .name("markers".into())
            .spawn(move || maintain(&directory, &requests));
        // The member runs on with the markers written above, but they are neither repaired nor rotated at shutdown.
        if let Err(error) = started {
            tracing::warn!(
                %error,
                "cannot start the thread that maintains the marker files in the data directory's `member` \
                 subdirectory; raise the process's thread limit and restart"
            );
        }
        Self { stop }
    }

    /// Rotates the token for a clean shutdown. Call this while the directory is still locked.
    pub(crate) async fn stop(&self) {
        let (done, finished) = oneshot::channel();
        // Sending fails if the thread is not running. The check is only defensive: a failed send drops `done`, which
        // would end the wait immediately.
        if self.stop.send(StopRequest { done }).is_ok() {
            let _ = tokio::time::timeout(STOP_TIMEOUT, finished).await;
        }
    }
}

fn maintain(directory: &OsDisk, requests: &mpsc::Receiver<StopRequest>) {
    loop {
        match requests.recv_timeout(CHECK_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => rewrite_if_pruned(directory),
            // The server was dropped and may have released its lock, so the token stays as it would after a crash.
            Err(RecvTimeoutError::Disconnected) => return,
            Ok(request) => {
                // A marker that was pruned since the last check would otherwise prevent the next start.
                rewrite_if_pruned(directory);
                rotate_token(directory);
                let _ = request.done.send(());
                return;
            }
        }
    }
}

/// Repairs the effect of a cleanup job for `*.wal` files, which would otherwise prevent the next start.
fn rewrite_if_pruned(directory: &OsDisk) {
    if !is_log_marker_pruned(directory) {
        return;
    }
    // Failures are not logged, because this is retried at every check while the marker is missing.
    if write_markers(directory).is_ok() {
        let file = directory.root().join(LOG_MARKER);
        tracing::warn!(file = %file.display(), "recreated a required marker file that another program had deleted");
    }
}

/// True if only the log marker was deleted. A script that wipes etcd stops the member first, or deletes more. `GUARD`
/// and other files in `member/snap` are not examined, but a rewrite leaves etcd's files for the next start to detect.
fn is_log_marker_pruned(directory: &OsDisk) -> bool {
    // The directory must exist and be empty. A missing one suggests a wipe, and other files in it a restore.
    let log_files = directory.list(parent_of(Path::new(LOG_MARKER)));
    let is_log_directory_empty = log_files.is_ok_and(|names| names.is_empty());

    // Deleting both markers, as `find member -type f -delete` does, is a wipe too.
    is_log_directory_empty && read_text(directory, DATABASE_MARKER).is_ok()
}

/// Writes a new token at shutdown, so that a copy of `member` taken during this run no longer matches `GUARD`.
fn rotate_token(directory: &OsDisk) {
    // Each state is `Token`, `NoToken` (empty, corrupt or unreadable) or `Missing`. `member` is `Missing` if either
    // marker is, and `ForeignFiles` if it appears to hold etcd's database or log.
    let member = read_member(directory);
    let guard = read_token(directory, GUARD);

    // If a script changed `member` during this run, the next start must see that. A copy from this run has the
    // current token, so only its creation time reveals it.
    // `was_member_recreated` compares that time with the one recorded in `GUARD`, and is false if either is
    // unavailable.
    let is_intact = tokens_match(member, guard) && !was_member_recreated(directory);
    // `GUARD` is also missing if the whole data directory was deleted. Writing there would only fail with a warning.
    let directory_exists = directory.root().is_dir();
    let needs_repair = directory_exists && may_recreate_guard(member, guard);

    if is_intact || needs_repair {
        write_markers_or_warn(directory);
    }
}

/// True if both files have the same valid token. Two missing or corrupt tokens do not show that `member` is intact.
fn tokens_match(member: MarkerState, guard: MarkerState) -> bool {
    matches!(member, MarkerState::Token(_)) && member == guard
}

/// True if `GUARD` was deleted and may be written again. Scripts for etcd do not know that file, so its loss should
/// not prevent the next start. But if `member` holds etcd's files, markers must not be mixed into that data.
///
/// It is true even if `member` was deleted or replaced with other markers, which then goes undetected. Removing both
/// `member` and `GUARD` is how an operator overrides a refusal. A replacement cannot be recognized without the token
/// and creation times in `GUARD`.
fn may_recreate_guard(member: MarkerState, guard: MarkerState) -> bool {
    guard == MarkerState::Missing && member != MarkerState::ForeignFiles
}

fn write_markers_or_warn(directory: &OsDisk) {
    if let Err(error) = write_markers(directory) {
        let path = directory.root().join(MEMBER);
        tracing::warn!(%error, "failed to write marker files in {}; the data directory may not be \
             protected against accidental use by etcd or by scripts written for etcd", path.display());
    }
}

/// A crash between the pruning of a marker and the next check prevents the next start, so the interval is short. A
/// check normally costs one directory listing.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for the 13 syncs of a rewrite on a healthy disk, and short enough that a hung disk barely delays
/// shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
