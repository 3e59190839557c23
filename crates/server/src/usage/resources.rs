//! What a member's memory and disk are used for.

use std::time::Duration;

use serde_json::{Value, json};

use crate::metrics::resident_bytes;
use crate::node::Node;

/// The uses of the memory and of the disk. The disk's are null if it does not answer.
pub(super) async fn report(node: &Node) -> (Value, Value) {
    let (stats, reader, folders) = tokio::join!(
        tokio::time::timeout(TIMEOUT, node.keyspace_stats()),
        tokio::time::timeout(TIMEOUT, node.reader()),
        node.usage.files.measure()
    );
    let files = match stats {
        Ok(Ok(stats)) => stats.files,
        _ => Default::default(),
    };
    let cache = reader
        .ok()
        .and_then(Result::ok)
        .map_or(0, |reader| reader.cached_bytes());
    let (shared, resident) = (node.shared(), resident_bytes());
    let [connections, calls, events] = shared.budget.uses();
    let mut memory = vec![
        ("index", "key index and leases", shared.index_bytes()),
        ("recent", "recently written values", files.tail_bytes as u64),
        ("cache", "value cache", cache as u64),
        ("connections", "connections", connections as u64),
        ("calls", "requests, responses and watchers", calls as u64),
        ("events", "queued watch events", events as u64),
    ];
    let known: u64 = memory.iter().map(|(_, _, bytes)| bytes).sum();
    let rest = resident.unwrap_or(0).saturating_sub(known);
    memory.push(("other", "binary, Raft log cache and allocator", rest));
    let limit = Some(shared.memory.bytes()).filter(|bytes| *bytes < u64::MAX);
    let memory = json!({"usedBytes": known + rest, "limitBytes": limit, "uses": uses(&memory)});
    let disk = folders.map(|folders| {
        let dead = files.dead_bytes.min(folders.segments);
        let disk = [
            (
                "values",
                "values and history (compressed)",
                folders.segments - dead,
            ),
            ("dead", "compacted data not yet reclaimed", dead),
            ("log", "WAL, including preallocated space", folders.log),
            ("snapshots", "snapshots", folders.snapshots),
            ("setAside", "old data in set-aside", folders.set_aside),
            ("other", "reserved space and other files", folders.other),
        ];
        let used: u64 = disk.iter().map(|(_, _, bytes)| bytes).sum();
        let space = node.replica().space_gauge().and_then(|gauge| gauge.space());
        let free = space.map(|space| space.free_bytes);
        json!({"usedBytes": used, "freeBytes": free, "uses": uses(&disk)})
    });
    (memory, disk.into())
}

fn uses(uses: &[(&str, &str, u64)]) -> Value {
    let json = |(name, text, bytes): &(&str, &str, u64)| json!({"name": name, "text": text, "bytes": bytes});
    uses.iter().map(json).collect()
}

/// The figures of a state machine that takes longer than this are reported as zero.
const TIMEOUT: Duration = Duration::from_millis(500);
