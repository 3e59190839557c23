//! The file `member`, which guards a data directory against etcd and against scripts that were written for etcd.
//!
//! etcd keeps its data in the folder `member`, and ignores everything beside it. In our directory it would begin an
//! empty store, and serve that to clients. A plain file of that name makes it end at once.
//!
//! Scripts restore or wipe etcd by replacing or deleting `member`, which changes none of our data. So the file ends with
//! a random token, the file `GUARD` has the same, and a member does not start if they differ (ADR 0069).
//!
//! - The token changes at each start and stop, so that an earlier copy of the same file differs too.
//! - `GUARD` also has the times at which both files were created. They show a copy with the same token, or with none.
//! - A damaged token proves nothing. Nor does a missing one, because release 0.2.0 removes it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorate::storage::{Disk, OpenMode, OsDisk};

use crate::remedy::word;
use crate::server::StartError;

/// What is found under one of the two names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    Folder,
    NoToken,
    Token(u64),
}

/// Refuses a directory in which `member` was replaced or deleted. Changes nothing.
pub(crate) fn check(path: &Path) -> Result<(), StartError> {
    // The start reports a directory that cannot be opened.
    let Some(Ok(directory)) = path.is_dir().then(|| OsDisk::open(path)) else {
        return Ok(());
    };
    let has_data = ["IDENTITY", "wal", "set-aside"]
        .iter()
        .any(|name| path.join(name).exists());
    let what = match (read(&directory, FILE), read(&directory, TWIN)) {
        (Found::Folder, _) if has_data => "is a folder of etcd's, which cannot be read",
        (Found::Nothing, Found::Token(_)) if has_data => "was deleted",
        (Found::Token(found), Found::Token(own)) if found != own => "was replaced",
        _ if is_created_again(&directory) => "was replaced",
        (Found::Token(_), Found::Nothing) => "was put here without GUARD",
        (Found::NoToken, Found::Nothing) if !has_data => "was put here without GUARD",
        _ => return Ok(()),
    };
    let [file, twin] = [FILE, TWIN].map(|name| word(&path.join(name)));
    Err(StartError::MemberFile(format!(
        "{file} {what}. Unlike etcd, Quorate keeps its data beside `member` and not in it, so nothing was restored or \
         wiped. To restore, move the whole directory away on every member, and run `quorate snapshot restore BACKUP --data-dir {}` with \
         its --name and --initial-advertise-peer-urls, and with all members in --initial-cluster. To wipe, empty the whole \
         directory. To start with {}, move {file} and {twin} away, so that neither is left",
        word(path),
        if has_data {
            "the data that is here"
        } else {
            "no data"
        },
    )))
}

/// The names and the contents of both files, with a new token.
pub(crate) fn files() -> [(&'static str, String); 2] {
    let line = line(TOKEN, getrandom::u64().unwrap_or_default());
    [(FILE, format!("{TEXT}\n{line}")), (TWIN, line)]
}

/// Writes both files into a data directory. A member runs without them too, so a failure is only logged.
pub(crate) fn place(directory: &OsDisk) {
    // While the twin is empty, any `member` passes. So a crash in between does no harm.
    let [(_, text), (_, token)] = files();
    let time = |name| {
        created(directory, name)
            .map(|time| line(name, time))
            .unwrap_or_default()
    };
    let written = write(directory, TWIN, "")
        .and_then(|()| write(directory, FILE, &text))
        .and_then(|()| write(directory, TWIN, &[time(FILE), time(TWIN), token].concat()));
    if let Err(error) = written {
        let path = directory.root().join(FILE);
        tracing::warn!(%error, "{} could not be written: it may not stop etcd, or a script that replaces it", path.display());
    }
}

/// Changes the token at a stop, unless a file was touched while the member ran.
pub(crate) async fn renew(directory: Arc<OsDisk>) {
    let (done, ended) = tokio::sync::oneshot::channel();
    // A runtime would wait for ever for its own thread on a disk that hangs.
    let _ = std::thread::Builder::new().spawn(move || {
        let found = read(&directory, FILE);
        if matches!(found, Found::Token(_))
            && found == read(&directory, TWIN)
            && !is_created_again(&directory)
        {
            place(&directory);
        }
        done.send(())
    });
    let _ = tokio::time::timeout(RENEW_TIMEOUT, ended).await;
}

/// True if `member` is another file than it was, while `GUARD` is the same. In a copy of the directory both are new.
fn is_created_again(directory: &OsDisk) -> bool {
    let recorded = text_of(directory, TWIN).unwrap_or_default();
    let is_same = |name| Some(number_in(&recorded, name)? == created(directory, name)?);
    is_same(TWIN) == Some(true) && is_same(FILE) == Some(false)
}

/// The time of a file's creation in nanoseconds, if the file system keeps it.
fn created(directory: &OsDisk, name: &str) -> Option<u64> {
    let time = directory.root().join(name).metadata().ok()?.created().ok()?;
    time.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

fn read(directory: &OsDisk, name: &str) -> Found {
    match text_of(directory, name) {
        Ok(text) => number_in(&text, TOKEN).map_or(Found::NoToken, Found::Token),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Found::Nothing,
        Err(_) if directory.root().join(name).is_dir() => Found::Folder,
        Err(_) => Found::NoToken,
    }
}

fn text_of(directory: &OsDisk, name: &str) -> io::Result<String> {
    let mut bytes = [0; 4096];
    let length = directory
        .open(Path::new(name), OpenMode::Read)?
        .read_at(0, &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
}

/// The number is followed by its complement, which shows damage.
fn line(label: &str, number: u64) -> String {
    format!("{label} {number:016x} {:016x}\n", !number)
}

fn number_in(text: &str, label: &str) -> Option<u64> {
    let numbers = text.lines().find_map(|line| line.strip_prefix(label))?;
    let (number, complement) = numbers.strip_prefix(' ')?.split_once(' ')?;
    let [number, complement] = [number, complement].map(|hex| u64::from_str_radix(hex, 16).ok());
    number.filter(|number| Some(!number) == complement)
}

fn write(directory: &OsDisk, name: &str, text: &str) -> io::Result<()> {
    let file = directory.open_or_create(Path::new(name))?;
    file.write_at(0, text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_data()?;
    directory.sync_dir(Path::new(""))
}

const RENEW_TIMEOUT: Duration = Duration::from_secs(2);
const TOKEN: &str = "token";
const FILE: &str = "member";
const TWIN: &str = "GUARD";
const TEXT: &str = "\
This is a data directory of Quorate. etcd cannot read it, and would serve an empty store from it.
This file is here to keep etcd from starting: do not remove it.
It holds no data. To copy, restore or wipe this member, take the whole directory.

To go back to etcd with all data (docs/3-run/migrating.md has the steps for a cluster):

1. Stop the clients that write.
2. Save a backup:  quorate snapshot save backup.db --endpoints URL
   or, if Quorate is stopped:  quorate snapshot save backup.db --data-dir THIS-DIRECTORY
3. Restore it into a new directory:  etcdutl snapshot restore backup.db --data-dir NEW-DIRECTORY
   with the name and the URLs of the member. etcd 3.4 has that command in etcdctl.
4. Start etcd on the new directory.
";
