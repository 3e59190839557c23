//! The folder `member`, which guards a data directory against etcd and against scripts that were written for etcd.
//!
//! etcd keeps its data in the folder `member`, and ignores everything beside it. In our directory it would begin an
//! empty store, and serve that to clients. Ours has a folder in place of etcd's database, so etcd ends at once.
//!
//! Scripts restore or wipe etcd by replacing or deleting `member` or a part of it, which changes none of our data. So it
//! has one marker file where etcd has its log, and one where etcd has its database. The first ends with a random token,
//! and the file `GUARD` has the same. A member does not start if they differ, or if a marker is gone (ADR 0069).
//!
//! - The token changes at each start and stop, so that an earlier copy of the same file differs too.
//! - `GUARD` also has the times at which it and the first marker were created. They show a copy with the same token, or with none.
//! - A damaged token proves nothing. Nor does a missing one, because release 0.2.0 has a plain file `member` without it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, UNIX_EPOCH};

use quorate::storage::identity::GUARD;
use quorate::storage::layout::Contents;
use quorate::storage::{Disk, OpenMode, OsDisk};
use tokio::sync::oneshot;

use crate::remedy::shell_path;
use crate::server::StartError;

/// What is found under one of the two names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MarkerState {
    Missing,
    ForeignFiles,
    NoToken,
    Token(u64),
}

/// Refuses a directory in which `member` was replaced or deleted. Changes nothing.
pub(crate) fn check(path: &Path) -> Result<(), StartError> {
    // The start reports a directory that cannot be opened.
    let Some(Ok(directory)) = path.is_dir().then(|| OsDisk::open(path)) else {
        return Ok(());
    };
    // It also reports a restore that has moved only some of its files into place.
    if path.join("unfinished-restore").exists() && !path.join("IDENTITY").exists() {
        return Ok(());
    }
    let has_files = Contents::of(&directory, Path::new("")).is_ok_and(|contents| !contents.data.is_empty());
    let has_data = has_files
        || ["IDENTITY", "set-aside"]
            .iter()
            .any(|name| path.join(name).exists());
    let what = match (read_member(&directory), read_token(&directory, GUARD)) {
        // Storage refuses a directory that is all etcd's, with the steps of a migration.
        (MarkerState::ForeignFiles, MarkerState::Missing) if !has_data => return Ok(()),
        (MarkerState::ForeignFiles, _) => {
            "contains etcd data files, or unreadable files owned by another user"
        }
        (MarkerState::Missing, MarkerState::Token(_)) if has_data => "was partly or completely deleted",
        (MarkerState::Token(found), MarkerState::Token(own)) if found != own => "was replaced",
        _ if was_member_recreated(&directory) => "was replaced",
        (MarkerState::Token(_), MarkerState::Missing) => "exists without the matching GUARD marker file",
        (MarkerState::NoToken, MarkerState::Missing) if !has_data => {
            "exists without the matching GUARD marker file"
        }
        _ => return Ok(()),
    };
    let [file, guard] = [MEMBER, GUARD].map(|name| shell_path(&path.join(name)));
    Err(StartError::MemberFile(format!(
        "{file} {what}. A script written for etcd may have tried to restore or wipe this member. Quorate \
         does not store its data in `member/`, so nothing was restored or wiped. To wipe this member, move \
         the entire data directory away (see `quorate docs disaster-recovery replacing-a-failed-member`). \
         To restore the cluster, move the entire data directory away on every member and run \
         `quorate snapshot restore` (see `quorate docs disaster-recovery restoring-a-backup`). To start \
         with {}, move both {file} and {guard} out of the data directory, if they exist",
        if has_data { "the existing data" } else { "no data" },
    )))
}

/// As [`write_markers`], but a failure is only logged: a member runs without these files too.
fn write_markers_or_warn(directory: &OsDisk) {
    if let Err(error) = write_markers(directory) {
        let path = directory.root().join(MEMBER);
        tracing::warn!(%error, "failed to write marker files in {}; the data directory may not be \
             protected against accidental use by etcd or by scripts written for etcd", path.display());
    }
}

/// Writes `member` and `GUARD` with a new token.
pub(crate) fn write_markers(directory: &OsDisk) -> io::Result<()> {
    // While `GUARD` is empty, a `member` passes with any token or marker missing. So a crash in between stops no start.
    write_durably(directory, GUARD, "")?;
    if token_file(directory) == MEMBER {
        directory.remove(Path::new(MEMBER))?;
    }
    let token = format_record(TOKEN, getrandom::u64().unwrap_or_default());
    for (marker, text) in [
        (DATABASE_MARKER, README),
        (LOG_MARKER, &format!("{README}\n{token}")),
    ] {
        directory.create_dir(parent_of(Path::new(marker)))?;
        write_durably(directory, marker, text)?;
    }
    let time =
        |label, name| creation_time(directory, name).map_or(String::new(), |time| format_record(label, time));
    write_durably(
        directory,
        GUARD,
        &[time(MEMBER, LOG_MARKER), time(GUARD, GUARD), token].concat(),
    )
}

/// Maintains the markers of a running member. It has its own thread, because a runtime would wait forever for one of
/// its threads on a disk that hangs.
pub(crate) struct MarkerKeeper {
    stop: mpsc::Sender<oneshot::Sender<()>>,
}

impl MarkerKeeper {
    /// Writes the markers, and checks them regularly until this is stopped or dropped.
    pub(crate) fn start(directory: &Arc<OsDisk>) -> Self {
        write_markers_or_warn(directory);
        let directory = Arc::clone(directory);
        let (stop, requests) = mpsc::channel::<oneshot::Sender<()>>();
        let started = std::thread::Builder::new().name("markers".into()).spawn(move || {
            loop {
                match requests.recv_timeout(CHECK_INTERVAL) {
                    Err(RecvTimeoutError::Timeout) => rewrite_if_pruned(&directory),
                    Err(RecvTimeoutError::Disconnected) => return,
                    Ok(done) => {
                        rewrite_if_pruned(&directory);
                        rotate_token(&directory);
                        let _ = done.send(());
                        return;
                    }
                }
            }
        });
        if let Err(error) = started {
            tracing::warn!(
                %error,
                "cannot start the thread that maintains the marker files in the data directory's `member` \
                 subdirectory; raise the process's thread limit and restart"
            );
        }
        Self { stop }
    }

    /// Changes the token for an orderly stop.
    pub(crate) async fn stop(&self) {
        let (done, finished) = oneshot::channel();
        if self.stop.send(done).is_ok() {
            let _ = tokio::time::timeout(STOP_TIMEOUT, finished).await;
        }
    }
}

/// Rewrites the markers if only the log's marker was deleted, as a cleanup job for `*.wal` does. A script that wipes
/// etcd stops it first, or removes more than that.
fn rewrite_if_pruned(directory: &OsDisk) {
    let log_files = directory.list(parent_of(Path::new(LOG_MARKER)));
    let is_pruned =
        log_files.is_ok_and(|names| names.is_empty()) && read_text(directory, DATABASE_MARKER).is_ok();
    if is_pruned && write_markers(directory).is_ok() {
        let file = directory.root().join(LOG_MARKER);
        tracing::warn!(file = %file.display(), "recreated a required marker file that another program had deleted");
    }
}

/// Changes the token, unless `member` was touched while the member ran. A deleted `GUARD` is written again, because
/// scripts for etcd do not know that file.
fn rotate_token(directory: &OsDisk) {
    let found = read_member(directory);
    let guard = read_token(directory, GUARD);
    let is_untouched =
        matches!(found, MarkerState::Token(_)) && found == guard && !was_member_recreated(directory);
    let directory_exists = directory.root().is_dir();
    let has_lost_guard = guard == MarkerState::Missing && found != MarkerState::ForeignFiles;
    if is_untouched || (has_lost_guard && directory_exists) {
        write_markers_or_warn(directory);
    }
}

/// True if the file with the token is another one than it was, while `GUARD` is the same. In a copy of the directory both are new.
fn was_member_recreated(directory: &OsDisk) -> bool {
    let recorded = read_text(directory, GUARD).unwrap_or_default();
    let is_same = |label, name| Some(parse_record(&recorded, label)? == creation_time(directory, name)?);
    is_same(GUARD, GUARD) == Some(true) && is_same(MEMBER, token_file(directory)) == Some(false)
}

/// The time of a file's creation in nanoseconds, if the file system keeps it.
fn creation_time(directory: &OsDisk, name: &str) -> Option<u64> {
    let time = directory.root().join(name).metadata().ok()?.created().ok()?;
    time.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

/// The file that holds the token of `member`.
fn token_file(directory: &OsDisk) -> &'static str {
    match directory.root().join(MEMBER).is_file() {
        true => MEMBER,
        false => LOG_MARKER,
    }
}

/// A `member` that lacks a marker counts as nothing.
fn read_member(directory: &OsDisk) -> MarkerState {
    let has_beside = |marker: &str, suffix: &str| match directory.list(parent_of(Path::new(marker))) {
        // File managers and a failed start of etcd leave hidden files.
        Ok(names) => names.iter().any(|name| {
            name.ends_with(suffix) && !name.starts_with('.') && !Path::new(marker).ends_with(name)
        }),
        // Another user has put it here, unless all files are that user's.
        Err(error) => {
            error.kind() == io::ErrorKind::PermissionDenied && read_text(directory, "IDENTITY").is_ok()
        }
    };
    let database = directory.root().join(DATABASE_MARKER);
    if parent_of(&database).is_file() || has_beside(LOG_MARKER, ".wal") || has_beside(DATABASE_MARKER, "") {
        return MarkerState::ForeignFiles;
    }
    match token_file(directory) {
        LOG_MARKER if read_token(directory, DATABASE_MARKER) == MarkerState::Missing => MarkerState::Missing,
        name => read_token(directory, name),
    }
}

fn read_token(directory: &OsDisk, name: &str) -> MarkerState {
    match read_text(directory, name) {
        Ok(text) => parse_record(&text, TOKEN).map_or(MarkerState::NoToken, MarkerState::Token),
        Err(error) if error.kind() == io::ErrorKind::NotFound => MarkerState::Missing,
        Err(_) => MarkerState::NoToken,
    }
}

fn read_text(directory: &OsDisk, name: &str) -> io::Result<String> {
    let mut bytes = [0; 4096];
    let length = directory
        .open(Path::new(name), OpenMode::Read)?
        .read_at(0, &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
}

/// The number is followed by its complement, which shows damage.
fn format_record(label: &str, number: u64) -> String {
    format!("{label} {number:016x} {:016x}\n", !number)
}

fn parse_record(text: &str, label: &str) -> Option<u64> {
    let numbers = text.lines().find_map(|line| line.strip_prefix(label))?;
    let (number, complement) = numbers.strip_prefix(' ')?.split_once(' ')?;
    let [number, complement] = [number, complement].map(|hex| u64::from_str_radix(hex, 16).ok());
    number.filter(|number| Some(!number) == complement)
}

fn write_durably(directory: &OsDisk, name: &str, text: &str) -> io::Result<()> {
    let file = directory.open_or_create(Path::new(name))?;
    file.write_at(0, text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_data()?;
    let mut folders = Path::new(name).ancestors().skip(1);
    folders.try_for_each(|folder| directory.sync_dir(folder))
}

fn parent_of(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const TOKEN: &str = "token";
const MEMBER: &str = "member";
/// Scripts delete etcd's log by the pattern `*.wal`.
const LOG_MARKER: &str = "member/wal/README.wal";
const DATABASE_MARKER: &str = "member/snap/db/README";
const README: &str = "\
This is a Quorate data directory. etcd cannot read Quorate's data and would serve an empty store.
The `member` directory exists to prevent etcd from starting here. It contains no data; do not modify it.
To copy, restore or wipe this member, operate on the entire data directory.

To migrate the data back to etcd (for a multi-member cluster, see `quorate docs migration`):

1. Stop all clients that write to the cluster.
2. Save a backup:  quorate snapshot save backup.db --endpoints URL
   or, if Quorate is stopped:  quorate snapshot save backup.db --data-dir THIS-DIRECTORY
3. Restore the backup into a new directory:  etcdutl snapshot restore backup.db --data-dir NEW-DIRECTORY
   Also pass the member's name and URLs. With etcd 3.4, use etcdctl instead of etcdutl.
4. Start etcd with the new data directory.
";
