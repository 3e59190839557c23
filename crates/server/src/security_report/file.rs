//! Keeps a member's record of its clients in the data directory. `docs/internals/formats/clients.md` has the format.
//!
//! The file never harms the member. An unusable one counts as missing, and only the saving task waits for a write.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate::storage::{Disk, OpenMode, OsDisk};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::tracker::SavedClient;
use super::unobserved::Unobserved;
use super::{SecurityState, now};
use crate::threads::blocking;

#[derive(Deserialize, Serialize)]
struct Contents {
    version: u32,
    unobserved: Option<Unobserved>,
    clients: Vec<SavedClient>,
}

/// Restores the record of the previous process run.
pub(super) fn load(state: &SecurityState, directory: &OsDisk) {
    match read(directory) {
        Ok(contents) => {
            state.clients.restore(contents.clients);
            *state.unobserved.lock() = contents.unobserved;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(%error, "ignoring {FILE}; starting a new record of active clients"),
    }
}

/// Saves important changes immediately, and the times of connections at intervals. Never returns.
pub(super) async fn keep_saved(state: &SecurityState, directory: Arc<OsDisk>) {
    // A member without client certificates writes no file.
    let mut saved = encode(&SecurityState::default());
    let mut has_failed = false;
    loop {
        let _ = timeout(SAVE_INTERVAL, state.clients.changed.notified()).await;
        let bytes = encode(state);
        if bytes == saved {
            continue;
        }
        let pause = Duration::from_millis(bytes.len() as u64 / BYTES_PER_MILLISECOND);
        let directory = Arc::clone(&directory);
        match blocking(move || write(&directory, &bytes).map(|()| bytes)).await {
            Ok(bytes) => {
                saved = bytes;
                has_failed = false;
            }
            Err(_) if has_failed => {}
            Err(error) => {
                tracing::warn!(%error, "failed to write {FILE}; keeping the record of active clients in memory");
                has_failed = true;
            }
        }
        sleep(pause).await;
    }
}

fn encode(state: &SecurityState) -> Vec<u8> {
    let contents = Contents {
        version: VERSION,
        unobserved: state.unobserved.lock().clone(),
        clients: state.clients.to_saved(now()),
    };
    serde_json::to_vec(&contents).expect("the contents have no maps and no custom serializers")
}

fn read(directory: &OsDisk) -> io::Result<Contents> {
    let file = directory.open(Path::new(FILE), OpenMode::Read)?;
    let mut bytes = vec![0; usize::try_from(file.len()?.min(MAX_BYTES)).map_err(io::Error::other)?];
    file.read_at(0, &mut bytes)?;
    let contents: Contents = serde_json::from_slice(&bytes)?;
    if contents.version != VERSION {
        return Err(io::Error::other("unsupported format version"));
    }
    Ok(contents)
}

fn write(directory: &OsDisk, bytes: &[u8]) -> io::Result<()> {
    let temporary = Path::new(FILE).with_extension("tmp");
    let written = directory.open_or_create(&temporary).and_then(|file| {
        file.set_len(0)?;
        file.write_at(0, bytes)?;
        file.sync_data()?;
        directory.rename(&temporary, Path::new(FILE))?;
        directory.sync_dir(Path::new(""))
    });
    // On a full disk, the temporary file must not keep its space.
    written.inspect_err(|_| drop(directory.remove(&temporary)))
}

const FILE: &str = "active-clients.json";
const VERSION: u32 = 1;
const MAX_BYTES: u64 = 16 << 20;
const SAVE_INTERVAL: Duration = Duration::from_secs(120);
/// Limits the disk load that a stream of new certificates causes.
const BYTES_PER_MILLISECOND: u64 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("../../tests/golden/active-clients-v1.json");

    fn loaded(text: &str) -> SecurityState {
        let directory = tempfile::tempdir().unwrap();
        let disk = OsDisk::open(directory.path()).unwrap();
        write(&disk, text.as_bytes()).unwrap();
        let state = SecurityState::default();
        load(&state, &disk);
        state
    }

    #[test]
    fn golden_file_round_trips() {
        assert_eq!(encode(&loaded(GOLDEN)), GOLDEN.trim_end().as_bytes());
    }

    #[test]
    fn truncated_or_newer_file_counts_as_missing() {
        for text in [
            "",
            &GOLDEN[..100],
            &GOLDEN.replace(r#""version":1"#, r#""version":2"#),
        ] {
            assert_eq!(encode(&loaded(text)), encode(&SecurityState::default()));
        }
    }
}
