//! Proves that a request comes from a user who can write to a member's data directory.
//!
//! The sender writes the request's contents to a private file there, the *voucher*, and sends only the random token in
//! its name. Access to the peer port is therefore not enough to make a member act.
//!
//! - A voucher is redeemed at most once, because only one process can delete it.
//! - The sender deletes it when the request ends. If the sender is killed, it expires.
//! - It is never synced, because it need not survive a crash.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use quorate_node::recovery::wire::{MAX_RESPONSE_BYTES, Token};
use quorate_wal::{Disk, OpenMode, OsDisk};

use crate::managed::blocking;
use crate::threads::random;
use crate::{StartError, storage};

/// The topic of a coordinator's instructions. No application can use it, because their topics are lowercase.
pub(super) const INSTRUCTION: &str = "INSTRUCTION";

/// A voucher that is valid until it is redeemed or dropped.
pub(super) struct Voucher {
    pub(super) token: Token,
    path: PathBuf,
}

impl Voucher {
    pub(super) async fn issue(data_dir: &Path, topic: &str, contents: Bytes) -> Result<Self, StartError> {
        let token = Token(u128::from(random()?) << 64 | u128::from(random()?));
        let name = file_name(topic, token);
        let directory = data_dir.to_owned();
        let issued = blocking(move || {
            let voucher = Self {
                token,
                path: directory.join(&name),
            };
            // `OsDisk` gives a file that root creates to the owner of the directory.
            let file = OsDisk::open(&directory)?.open(Path::new(&name), OpenMode::CreateNew)?;
            file.write_at(0, &contents)?;
            delete_expired(&directory);
            io::Result::Ok(voucher)
        });
        Ok(issued
            .await
            .map_err(|error| storage::failed(&data_dir.display().to_string(), error))?)
    }
}

impl Drop for Voucher {
    fn drop(&mut self) {
        // The receiver has usually deleted it.
        let _ = fs::remove_file(&self.path);
    }
}

/// Consumes a voucher and returns its contents. Returns `None` unless it exists and is valid.
pub(super) fn redeem(data_dir: &Path, topic: &str, token: Token) -> Option<Bytes> {
    let path = data_dir.join(file_name(topic, token));
    let metadata = fs::symlink_metadata(&path).ok()?;
    // In a directory such as /tmp, any user can create a file without having access to the member's data.
    let directory = fs::metadata(data_dir).ok()?;
    let is_shared = directory.mode() & WRITABLE_BY_ALL != 0;
    let trusted_users = [0, directory.uid(), rustix::process::geteuid().as_raw()];
    let is_foreign = is_shared && !trusted_users.contains(&metadata.uid());
    if !metadata.is_file() || is_foreign || is_expired(&metadata) {
        return None;
    }
    let mut contents = Vec::new();
    File::open(&path)
        .ok()?
        .take(MAX_RESPONSE_BYTES as u64)
        .read_to_end(&mut contents)
        .ok()?;
    fs::remove_file(&path).ok()?;
    Some(contents.into())
}

/// Errors are ignored, because an expired voucher is harmless.
fn delete_expired(data_dir: &Path) {
    for entry in fs::read_dir(data_dir).into_iter().flatten().flatten() {
        let is_voucher = entry.file_name().to_string_lossy().starts_with(PREFIX);
        if is_voucher && entry.metadata().is_ok_and(|metadata| is_expired(&metadata)) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn is_expired(metadata: &Metadata) -> bool {
    let age = metadata.modified().ok().and_then(|time| time.elapsed().ok());
    age.is_some_and(|age| age > LIFETIME)
}

fn file_name(topic: &str, token: Token) -> String {
    format!("{PREFIX}{topic}.{:032x}", token.0)
}

const PREFIX: &str = "VOUCHER.";
const WRITABLE_BY_ALL: u32 = 0o002;
/// Much longer than a request, because the clock of a network file system may differ from this machine's.
const LIFETIME: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn voucher_is_redeemed_once_and_only_for_its_topic() {
        let dir = tempfile::tempdir().unwrap();
        let voucher = Voucher::issue(dir.path(), "reset", "payload".into())
            .await
            .unwrap();
        assert_eq!(redeem(dir.path(), INSTRUCTION, voucher.token), None);
        assert_eq!(redeem(dir.path(), "reset", voucher.token), Some("payload".into()));
        assert_eq!(redeem(dir.path(), "reset", voucher.token), None);
    }
}
