//! The work of the apply thread as the keyspace grows.
//!
//! Keys with values of 256 bytes are put in random order. At each size a snapshot of the whole index is read,
//! with a put between two chunks. Its cost per put follows from the rule that it waits for four times its size in log.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_kv::{Command, Keyspace, Put, Storage};
use quorate_segments::{Options, Segments};
use quorate_wal::OsDisk;

pub(crate) fn run() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let disk = Arc::new(OsDisk::open(directory.path())?);
    let (segments, mut background) = Segments::open(disk, Path::new("segments"), Options::default(), &[])?;
    let mut keyspace = Keyspace::on(Storage::new(segments.clone()));
    println!("     keys       put  snapshot  its begin  a chunk, p50  longest  snapshots per put");
    for keys in [40_000, 400_000, 4_000_000] {
        let (before, mut putting) = (keyspace.size().keys, Duration::ZERO);
        while keyspace.size().keys < keys {
            let begun = Instant::now();
            (0..1000).try_for_each(|_| put(&mut keyspace))?;
            putting += begun.elapsed();
            while background.write(1 << 20)? {}
        }
        let per_put = putting / u32::try_from(keyspace.size().keys - before)?;

        let mut begun = Instant::now();
        let mut snapshot = keyspace.begin_index_snapshot();
        segments.cut()?;
        // The first put after it copies a path of the index.
        put(&mut keyspace)?;
        let (begin, mut pauses, mut bytes) = (begun.elapsed(), Vec::new(), 0);
        begun = Instant::now();
        while let Some(chunk) = keyspace.snapshot_chunk(&mut snapshot, 256 << 10) {
            bytes += chunk.len();
            put(&mut keyspace)?;
            pauses.push(std::mem::replace(&mut begun, Instant::now()).elapsed());
        }
        keyspace.end_snapshot(snapshot);
        pauses.push(begun.elapsed());
        background.list()?;

        pauses.sort();
        let (median, longest) = (pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
        let share = (begin + pauses.iter().sum::<Duration>()) / u32::try_from(4 * bytes / LOGGED_BYTES)?;
        let megabytes = bytes as f64 / 1e6;
        println!(
            "{keys:9}{per_put:>10.1?}{megabytes:7.1} MB{begin:>11.0?}{median:>14.0?}{longest:>9.0?}{share:>19?}"
        );
    }
    Ok(())
}

fn put(keyspace: &mut Keyspace) -> Result<(), quorate_kv::Error> {
    let number = (keyspace.size().keys as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let put = Put::new(
        format!("/registry/items/{number:016x}"),
        Bytes::from_static(&[7; 256]),
    );
    keyspace.apply(Command::Put(put)).result.map(drop)
}

/// The size of such a put in the log, roughly.
const LOGGED_BYTES: usize = 320;
