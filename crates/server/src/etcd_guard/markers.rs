//! Reads and writes the marker files that keep etcd out of a data directory and reveal scripts written for etcd.
//!
//! etcd keeps its data in the subdirectory `member`, so its scripts replace or delete that. Quorate keeps only two
//! *markers* there, and refuses to start if they do not match the file `GUARD`, which such scripts leave alone.
//!
//! ```text
//! member/snap/db/README   database marker: an explanation for operators
//! member/wal/README.wal   log marker: the same text, and the record `token`
//! GUARD                   the records `member` and `GUARD` (file creation times, if available), and `token`
//! ```
//!
//! A *record* is a line with a label, a hexadecimal number and its bitwise complement. The *token* is a random
//! number that changes with every write. Release 0.2.0 wrote a regular file `member` without a token, and no `GUARD`.
//!
//! # Invariants
//!
//! - `GUARD` gets a token only after both markers are durable, and loses it before they change. So a crash never
//!   looks like a script.
//! - A record that is torn or fails its complement check reads as absent, and not as a different number.
//! - Files are overwritten in place, which preserves their creation times.

use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use quorate::storage::identity::{self, GUARD};
use quorate::storage::{Disk, OpenMode, OsDisk};

/// The state of `member` or of `GUARD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MarkerState {
    /// The file does not exist. For `member`, at least one marker does not exist.
    Missing,
    /// `member` holds files that Quorate did not write. Never the state of `GUARD`.
    ForeignFiles,
    /// The file is empty, corrupt, unreadable or from release 0.2.0.
    NoToken,
    Token(u64),
}

/// Writes both markers and `GUARD` with a new token. This erases the evidence of any earlier change to `member`.
///
/// The caller must have checked for such a change, or have just restored the directory.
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
    // A time that is unavailable is omitted, which leaves only the token to detect a copy.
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
pub(super) fn read_member(directory: &OsDisk) -> MarkerState {
    // Checked first, because copying etcd's files into `member` can leave both markers intact.
    if has_foreign_files(directory) {
        return MarkerState::ForeignFiles;
    }
    // A regular file has no markers below it, so the file itself is read.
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

/// True if the directory of `marker` has another file whose name ends with `suffix`, or if listing it is denied
/// although the identity file is readable.
fn has_foreign_sibling(directory: &OsDisk, marker: &str, suffix: &str) -> bool {
    let marker = Path::new(marker);
    match directory.list(parent_of(marker)) {
        Ok(names) => names.iter().any(|name| is_foreign_name(name, marker, suffix)),
        // A restore that ran as root leaves a `member` that cannot be listed. If the identity file, which every member
        // has next to its data, is unreadable too, the problem is the ownership of the whole data directory. Opening
        // the storage reports that.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            read_text(directory, identity::FILE).is_ok()
        }
        // Usually the directory does not exist. Counting that as etcd's files would refuse data that has no markers
        // yet.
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
pub(super) fn was_member_recreated(directory: &OsDisk) -> bool {
    let guard_text = read_text(directory, GUARD).unwrap_or_default();

    // Copying the whole data directory recreates both files. That is legitimate, because the data is copied too.
    // If the origin of `GUARD` is unknown, such a copy cannot be ruled out.
    if file_origin(directory, GUARD, parse_record(&guard_text, GUARD)) != FileOrigin::Original {
        return false;
    }

    // A copy from release 0.2.0 has neither a log marker nor a token, so only the time of `member` reveals it.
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
pub(super) fn read_token(directory: &OsDisk, name: &str) -> MarkerState {
    match read_text(directory, name) {
        Ok(text) => parse_record(&text, TOKEN).map_or(MarkerState::NoToken, MarkerState::Token),
        Err(error) if error.kind() == io::ErrorKind::NotFound => MarkerState::Missing,
        // An I/O error is no evidence of a deletion, so it must not be reported as one.
        Err(_) => MarkerState::NoToken,
    }
}

/// Reads the start of a file. Invalid UTF-8 is replaced, so that a corrupt byte does not hide the other lines.
pub(super) fn read_text(directory: &OsDisk, name: &str) -> io::Result<String> {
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

pub(super) fn parent_of(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

/// etcd's subdirectory, and the label of the record with the log marker's creation time.
pub(super) const MEMBER: &str = "member";
/// The name ends in `.wal` so that a script which deletes etcd's log by that pattern deletes this marker.
pub(super) const LOG_MARKER: &str = "member/wal/README.wal";
/// This path makes `db` a directory, so etcd fails to open its database instead of serving an empty store.
pub(super) const DATABASE_MARKER: &str = "member/snap/db/README";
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
