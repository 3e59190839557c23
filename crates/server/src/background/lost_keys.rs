//! Names in the log the keys whose values are damaged here, and that no other member has sent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_kv::LostVersion;

use crate::background::beat::next_beat;
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};

/// Names each lost version once. Ends with the replica.
pub(crate) async fn name_in_log(node: Arc<Node>) {
    let (mut records, mut named) = (Vec::new(), BTreeSet::new());
    while let Ok(answer) = node.read_local(Query::LostVersions(records.clone())).await {
        if let Some((now, versions)) = answer!(answer, LostVersions) {
            let new: Vec<&LostVersion> = versions
                .iter()
                .filter(|version| !named.contains(*version))
                .collect();
            for LostVersion { key, revision } in new.iter().take(MAX_LINES) {
                tracing::error!(
                    key = %key.escape_ascii(),
                    revision = revision.0,
                    lost = versions.len(),
                    "the value of this key is corrupt at this revision, and no other member has supplied an \
                     intact copy; start any members that are down. If no member has an intact copy, discard \
                     the corrupt value: overwrite or delete the key without --prev-kv, then compact. To try \
                     to recover the value before discarding it, run \
                     `quorate snapshot save --partial --data-dir`, which can correct a single flipped bit"
                );
            }
            (records, named) = (now, versions.into_iter().collect());
        }
        next_beat(LOOK_EVERY).await;
    }
}

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The most keys that are named at once. A whole file may be lost.
const MAX_LINES: usize = 100;
