//! Protects a data directory against etcd, and against scripts that were written for etcd.
//!
//! etcd keeps its data in the subdirectory `member` and ignores everything else. Quorate keeps its data outside
//! `member`. Without this module, two operator mistakes would go unnoticed:
//!
//! 1. etcd is started on Quorate's data directory. It finds no data, and serves an empty store to clients.
//! 2. A script restores or wipes the member by replacing or deleting `member`. The script succeeds, but Quorate
//!    continues to serve the data that the operator meant to discard.
//!
//! So the server creates a `member` that holds only *markers*, which are small files without data:
//!
//! ```text
//! member/snap/db/README   database marker: `db` is a directory, so etcd cannot open its database and exits (1)
//! member/wal/README.wal   log marker: ends with the token, a random number
//! GUARD                   the same token, in a file that scripts for etcd do not touch (2)
//! ```
//!
//! [`check`] refuses to start a member if `member` does not match `GUARD`. Once the data directory is locked,
//! [`MarkerKeeper`] writes a new token, and does so again at shutdown, so that older copies of `member` stop
//! matching. A restore calls [`write_markers`], so that its result is protected before the first start.
//!
//! # Invariants
//!
//! - Only `member` and `GUARD` are written. A wrong decision can refuse a start or overlook a script, but cannot
//!   change the member's data.
//! - At startup, [`check`] runs before the markers are rewritten. Rewriting them erases the evidence of a script.
//! - A crash while the markers are written, or a corrupt token, never makes [`check`] fail.
//!
//! Detection is best effort: `docs/3-run/migration.md` lists the scripts that go unnoticed. See
//! `docs/internals/design/storage.md` for the rest of the data directory.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, UNIX_EPOCH};

use quorate::storage::identity::{self, GUARD};
use quorate::storage::layout::Contents;
use quorate::storage::{Disk, OpenMode, OsDisk};
use tokio::sync::oneshot;

use crate::remedy::shell_path;
use crate::server::StartError;

/// Refuses a data directory in which `member` was replaced or deleted.
pub(crate) fn check(path: &Path) -> Result<(), StartError> {
    // Opening a missing directory would create it, although the start may still fail.
    if !path.is_dir() {
        return Ok(());
    }
    // Storage opens the directory later, and reports the actual I/O error.
    let Ok(directory) = OsDisk::open(path) else {
        return Ok(());
    };
    // A restore may have installed only one of `member` and `GUARD`, and blaming a script would be the wrong advice.
    // Skipping the check is safe because storage does not open a partly restored directory.
    if has_unfinished_restore(path) {
        return Ok(());
    }

    let state = DirectoryState {
        has_data: has_data(&directory, path),
        member: read_member(&directory),
        guard: read_token(&directory, GUARD),
    };
    match detect_tampering(state, || was_member_recreated(&directory)) {
        Some(tampering) => Err(refusal(path, state, tampering)),
        None => Ok(()),
    }
}

/// The contents of a data directory, as far as the decision depends on them.
#[derive(Clone, Copy)]
struct DirectoryState {
    /// Whether the directory holds any of Quorate's data.
    has_data: bool,
    /// The state of `member`, which is `Missing` if either marker is missing.
    member: MarkerState,
    /// The state of `GUARD`.
    guard: MarkerState,
}

/// What happened to `member`. The text follows its path in the error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Tampering {
    #[error("contains etcd data files, or unreadable files owned by another user")]
    ForeignFiles,
    #[error("was partly or completely deleted")]
    Deleted,
    #[error("was replaced")]
    Replaced,
    #[error("exists without the matching GUARD marker file")]
    GuardMissing,
}

/// Returns the reason to refuse the directory, if there is one. The first matching rule applies.
///
/// `was_recreated` tells whether file creation times show that `member` was recreated while `GUARD` was not.
fn detect_tampering(state: DirectoryState, was_recreated: impl FnOnce() -> bool) -> Option<Tampering> {
    use MarkerState::{ForeignFiles, Missing, NoToken, Token};

    match (state.member, state.guard) {
        // This is etcd's own data directory. Storage refuses it with migration instructions, whereas our advice to
        // move `member` away would start an empty store.
        (ForeignFiles, Missing) if !state.has_data => None,

        // A script restored an etcd snapshot into `member`. Starting would ignore that snapshot.
        (ForeignFiles, _) => Some(Tampering::ForeignFiles),

        // A token in `GUARD` proves that both markers were durable, so a script deleted one to wipe the member.
        // If the data is gone too, the wipe had its intended effect and the member may start.
        (Missing, Token(_)) if state.has_data => Some(Tampering::Deleted),

        // `member` came from another directory or an earlier run, but the data did not.
        (Token(member), Token(guard)) if member != guard => Some(Tampering::Replaced),

        // Tokens miss two kinds of copy: one taken during a run that crashed still has the current token, and one
        // from release 0.2.0 has none.
        _ if was_recreated() => Some(Tampering::Replaced),

        // `GUARD` is created before any token is written, so no crash leaves this state. Typically a copy of `member`
        // was unpacked into an empty directory as if it were a backup, and starting would serve an empty store.
        (Token(_), Missing) => Some(Tampering::GuardMissing),

        // The same mistake with a copy from release 0.2.0, which wrote no token and no `GUARD`. If there is data,
        // this is an ordinary upgrade from that release.
        (NoToken, Missing) if !state.has_data => Some(Tampering::GuardMissing),

        // The tokens match, or there is no evidence: a new directory, an interrupted rewrite or a corrupt token.
        _ => None,
    }
}

/// True if a restore has not installed all of its files. It installs the identity file last, so a leftover staging
/// directory does not disable the check once that file exists.
fn has_unfinished_restore(path: &Path) -> bool {
    path.join("unfinished-restore").exists() && !path.join(identity::FILE).exists()
}

/// True if the directory holds anything that a wipe should have removed.
fn has_data(directory: &OsDisk, path: &Path) -> bool {
    let contents = Contents::of(directory, Path::new(""));
    let has_data_files = contents.is_ok_and(|contents| !contents.data.is_empty());

    // The identity file is proof even if the listing failed. The listing does not count the data that a managed
    // member has set aside from an earlier member ID.
    has_data_files || path.join(identity::FILE).exists() || path.join(identity::SET_ASIDE).exists()
}

fn refusal(path: &Path, state: DirectoryState, tampering: Tampering) -> StartError {
    let member = shell_path(&path.join(MEMBER));
    let guard = shell_path(&path.join(GUARD));
    let data = if state.has_data {
        "the existing data"
    } else {
        "no data"
    };
    StartError::MemberFile(format!(
        "{member} {tampering}. A script written for etcd may have tried to restore or wipe this member. \
         Quorate does not store its data in `member/`, so nothing was restored or wiped. To wipe this \
         member, move the entire data directory away \
         (see `quorate docs disaster-recovery replacing-a-failed-member`). \
         To restore the cluster, move the entire data directory away on every member and run \
         `quorate snapshot restore` (see `quorate docs disaster-recovery restoring-a-backup`). To start \
         with {data}, move both {member} and {guard} out of the data directory, if they exist"
    ))
}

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
        // Sending fails if the thread is not running, in which case there is nothing to wait for.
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

/// True if only the log marker was deleted. A script that wipes etcd stops the member first, or deletes more.
fn is_log_marker_pruned(directory: &OsDisk) -> bool {
    // The directory must exist and be empty. A missing one suggests a wipe, and other files in it a restore.
    let log_files = directory.list(parent_of(Path::new(LOG_MARKER)));
    let is_log_directory_empty = log_files.is_ok_and(|names| names.is_empty());

    // Deleting both markers, as `find member -type f -delete` does, is a wipe too.
    is_log_directory_empty && read_text(directory, DATABASE_MARKER).is_ok()
}

/// Writes a new token at shutdown, so that a copy of `member` taken during this run no longer matches `GUARD`.
fn rotate_token(directory: &OsDisk) {
    let member = read_member(directory);
    let guard = read_token(directory, GUARD);

    // If a script changed `member` during this run, the next start must see that. A copy from this run has the
    // current token, so only its creation time reveals it.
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
/// Long enough for the 13 syncs of a rewrite on a healthy disk, and short enough that a hung disk barely delays shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of `member` or of `GUARD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MarkerState {
    /// The file does not exist. For `member`, at least one marker does not exist.
    Missing,
    /// `member` holds files that Quorate did not write. Never the state of `GUARD`.
    ForeignFiles,
    /// The file is empty, corrupt, unreadable or from release 0.2.0.
    NoToken,
    Token(u64),
}

/// Writes both markers and `GUARD` with a new token. This erases the evidence of any earlier change to `member`.
pub(crate) fn write_markers(directory: &OsDisk) -> io::Result<()> {
    // A crash before this write leaves the old state. After it, `GUARD` is empty, and the next start accepts missing
    // markers and any token. Without it, a crash below could leave two different tokens.
    write_durably(directory, GUARD, "")?;

    // The file from release 0.2.0 holds no data, and has the name that the directory needs. After a crash right
    // after its removal, nothing keeps etcd out until the next start writes the markers.
    if has_legacy_marker(directory) {
        directory.remove(Path::new(MEMBER))?;
    }

    // The token is not a secret. Without randomness, a constant token only weakens the detection of copies.
    let token = getrandom::u64().unwrap_or_default();
    let token_record = format_record(TOKEN, token);
    let log_text = format!("{README}\n{token_record}");
    assert!(
        log_text.len() <= MAX_FILE_BYTES,
        "the token must be within the bytes that are read back"
    );
    assert_eq!(
        parse_record(&log_text, TOKEN),
        Some(token),
        "no line of the README may hide the token record"
    );
    create_marker(directory, DATABASE_MARKER, README)?;
    create_marker(directory, LOG_MARKER, &log_text)?;

    // This write enables detection again. If a crash tears it, each record is either correct or absent.
    let mut guard_text = String::new();
    if let Some(time) = creation_time(directory, LOG_MARKER) {
        guard_text.push_str(&format_record(MEMBER, time));
    }
    if let Some(time) = creation_time(directory, GUARD) {
        guard_text.push_str(&format_record(GUARD, time));
    }
    guard_text.push_str(&token_record);
    write_durably(directory, GUARD, &guard_text)
}

/// Reads the state of `member`.
fn read_member(directory: &OsDisk) -> MarkerState {
    // Checked first, because copying etcd's files into `member` can leave both markers intact.
    if has_foreign_files(directory) {
        return MarkerState::ForeignFiles;
    }
    if has_legacy_marker(directory) {
        return read_token(directory, MEMBER);
    }
    // `rm -r member/snap` is an attempt to wipe the member, although it leaves the token intact.
    if read_token(directory, DATABASE_MARKER) == MarkerState::Missing {
        return MarkerState::Missing;
    }
    read_token(directory, LOG_MARKER)
}

/// True if `member` appears to hold an etcd database or log.
fn has_foreign_files(directory: &OsDisk) -> bool {
    // `member/snap/db` is a regular file in etcd's layout, and a directory in ours.
    let database_marker = directory.root().join(DATABASE_MARKER);
    if parent_of(&database_marker).is_file() {
        return true;
    }
    // etcd's log files end in `.wal`. `cp BACKUP member/snap/db` puts a file of any name next to the database marker.
    has_foreign_sibling(directory, LOG_MARKER, ".wal") || has_foreign_sibling(directory, DATABASE_MARKER, "")
}

/// True if the directory of `marker` has another file whose name ends with `suffix`, or belongs to another user.
fn has_foreign_sibling(directory: &OsDisk, marker: &str, suffix: &str) -> bool {
    let marker = Path::new(marker);
    match directory.list(parent_of(marker)) {
        Ok(names) => names.iter().any(|name| is_foreign_name(name, marker, suffix)),
        // A restore that ran as root leaves a `member` that cannot be listed. If the identity file is unreadable too,
        // the problem is the ownership of the whole data directory, which storage reports.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            read_text(directory, identity::FILE).is_ok()
        }
        Err(_) => false,
    }
}

fn is_foreign_name(name: &str, marker: &Path, suffix: &str) -> bool {
    // File managers and a failed start of etcd leave hidden files, which must not keep the member down.
    let is_hidden = name.starts_with('.');
    let is_marker = marker.ends_with(name);
    name.ends_with(suffix) && !is_hidden && !is_marker
}

/// True if creation times prove that `member` was recreated, for example by `tar`, while `GUARD` was not.
///
/// This cannot replace the token: `cp` overwrites a file in place, and some file systems have no creation times.
fn was_member_recreated(directory: &OsDisk) -> bool {
    let guard_text = read_text(directory, GUARD).unwrap_or_default();

    // Copying the whole data directory recreates both files. That is legitimate, because the data is copied too.
    if file_origin(directory, GUARD, parse_record(&guard_text, GUARD)) != FileOrigin::Original {
        return false;
    }

    let marker = if has_legacy_marker(directory) {
        MEMBER
    } else {
        LOG_MARKER
    };
    file_origin(directory, marker, parse_record(&guard_text, MEMBER)) == FileOrigin::Recreated
}

/// The result of comparing a file's creation time with the one recorded in `GUARD`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileOrigin {
    Original,
    Recreated,
    /// One of the times is unavailable, which proves nothing.
    Unknown,
}

fn file_origin(directory: &OsDisk, name: &str, recorded_time: Option<u64>) -> FileOrigin {
    let Some(recorded_time) = recorded_time else {
        return FileOrigin::Unknown;
    };
    match creation_time(directory, name) {
        Some(time) if time == recorded_time => FileOrigin::Original,
        Some(_) => FileOrigin::Recreated,
        None => FileOrigin::Unknown,
    }
}

/// A file's creation time in nanoseconds since the Unix epoch, if the file system records it.
fn creation_time(directory: &OsDisk, name: &str) -> Option<u64> {
    let time = directory.root().join(name).metadata().ok()?.created().ok()?;
    time.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

/// True if `member` is a regular file, as release 0.2.0 wrote it.
fn has_legacy_marker(directory: &OsDisk) -> bool {
    directory.root().join(MEMBER).is_file()
}

/// Reads the token of one file.
fn read_token(directory: &OsDisk, name: &str) -> MarkerState {
    match read_text(directory, name) {
        Ok(text) => parse_record(&text, TOKEN).map_or(MarkerState::NoToken, MarkerState::Token),
        Err(error) if error.kind() == io::ErrorKind::NotFound => MarkerState::Missing,
        // An I/O error is no evidence of a deletion, so it must not be reported as one.
        Err(_) => MarkerState::NoToken,
    }
}

/// Reads the start of a file. Invalid UTF-8 is replaced, so that a corrupt byte does not hide the other lines.
fn read_text(directory: &OsDisk, name: &str) -> io::Result<String> {
    let mut bytes = [0; MAX_FILE_BYTES];
    let length = directory
        .open(Path::new(name), OpenMode::Read)?
        .read_at(0, &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
}

fn format_record(label: &str, number: u64) -> String {
    format!("{label} {number:016x} {:016x}\n", !number)
}

/// Returns the number in the first line that starts with `label`, if that line is a valid record.
fn parse_record(text: &str, label: &str) -> Option<u64> {
    let fields = text.lines().find_map(|line| line.strip_prefix(label))?;
    let (number, complement) = fields.strip_prefix(' ')?.split_once(' ')?;
    let number = u64::from_str_radix(number, 16).ok()?;
    let complement = u64::from_str_radix(complement, 16).ok()?;

    // Without this check, a flipped bit would look like a replaced `member` and prevent the start.
    if complement != !number {
        return None;
    }
    Some(number)
}

fn create_marker(directory: &OsDisk, name: &str, text: &str) -> io::Result<()> {
    directory.create_dir(parent_of(Path::new(name)))?;
    write_durably(directory, name, text)
}

/// Overwrites a file in place. The write is durable on return, but not atomic.
fn write_durably(directory: &OsDisk, name: &str, text: &str) -> io::Result<()> {
    let file = directory.open_or_create(Path::new(name))?;
    file.write_at(0, text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_data()?;

    // Any ancestor may be new. If a crash lost one after `GUARD` got its token, the marker would look deleted.
    for ancestor in Path::new(name).ancestors().skip(1) {
        directory.sync_dir(ancestor)?;
    }
    Ok(())
}

fn parent_of(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

/// etcd's subdirectory, and the label of the record with the log marker's creation time.
const MEMBER: &str = "member";
/// The name ends in `.wal` so that a script which deletes etcd's log by that pattern deletes this marker.
const LOG_MARKER: &str = "member/wal/README.wal";
/// This path makes `db` a directory, so etcd fails to open its database instead of serving an empty store.
const DATABASE_MARKER: &str = "member/snap/db/README";
/// The label of the token record.
const TOKEN: &str = "token";
/// Larger than any file written here. It bounds the read if a script has overwritten a marker with a large file.
const MAX_FILE_BYTES: usize = 4096;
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

#[cfg(test)]
mod tests {
    use super::MarkerState::{ForeignFiles, Missing, NoToken, Token};
    use super::*;

    #[test]
    fn interrupted_rewrite_is_not_tampering() {
        for member in [Missing, NoToken, Token(1)] {
            let state = DirectoryState {
                has_data: true,
                member,
                guard: NoToken,
            };
            assert_eq!(detect_tampering(state, || false), None, "{member:?}");
        }
    }

    #[test]
    fn presence_of_data_distinguishes_scripts_from_wipes_and_upgrades() {
        for (member, guard, with_data, without_data) in [
            (ForeignFiles, Missing, Some(Tampering::ForeignFiles), None),
            (Missing, Token(1), Some(Tampering::Deleted), None),
            (NoToken, Missing, None, Some(Tampering::GuardMissing)),
            (Missing, Missing, None, None),
        ] {
            for (has_data, expected) in [(true, with_data), (false, without_data)] {
                let state = DirectoryState {
                    has_data,
                    member,
                    guard,
                };
                assert_eq!(
                    detect_tampering(state, || false),
                    expected,
                    "{member:?}, {guard:?}"
                );
            }
        }
    }

    #[test]
    fn matching_tokens_pass_unless_member_was_recreated() {
        let state = DirectoryState {
            has_data: true,
            member: Token(1),
            guard: Token(1),
        };
        assert_eq!(detect_tampering(state, || false), None);
        assert_eq!(detect_tampering(state, || true), Some(Tampering::Replaced));
    }
}
