//! Reading history for the watchers that need it, on several threads while their clients receive the batch before.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_kv::{CatchUp, Compacted, Error, HistoryBatch, HistoryLimits, Reader};
use tonic::Status;

use crate::keyspace::machine::{Query, Shared};
use crate::node::{Node, answer};
use crate::threads::THREADS_PER_RESPONSE;

/// The state of the next catch-up, after the apply thread has done its share.
pub(crate) enum CatchUpStep {
    /// No watcher needs history.
    Done,
    /// The history was in memory, and has been delivered.
    Delivered,
    /// The history must be read from files.
    Unread(Box<(Reader, CatchUp)>),
}

/// Sends history to the watchers that need it, until the replica stops.
pub(crate) async fn catch_up_watchers(node: Arc<Node>) {
    while step(&node).await.is_ok() {
        // Stalled clients must be disconnected before they have taken much more. The others still get their turns.
        let events = node.shared().budget.events();
        if events.is_full() {
            let is_far_beyond = events.used() > events.limit() / 4 * 5;
            tokio::time::sleep(if is_far_beyond { LONG_PAUSE } else { SHORT_PAUSE }).await;
        }
    }
}

async fn step(node: &Node) -> Result<(), Status> {
    match answer!(node.read_local(Query::CatchUp).await?, CatchUp) {
        CatchUpStep::Done => node.shared().catch_ups.notified().await,
        CatchUpStep::Delivered => {}
        CatchUpStep::Unread(unread) => {
            let (reader, request) = *unread;
            let history = read(node, &reader, &request).await?;
            deliver(node.shared(), request, history);
        }
    }
    Ok(())
}

/// The outer error is that of a member that stops.
async fn read(
    node: &Node,
    reader: &Reader,
    request: &CatchUp,
) -> Result<Result<HistoryBatch, Error>, Status> {
    let (keys, limits) = (Arc::new(request.keys().clone()), limits(node.shared()));
    let parts = reader.history_parts(request.from(), &limits, *THREADS_PER_RESPONSE);
    let readings = parts.into_iter().map(|part| {
        let keys = Arc::clone(&keys);
        node.read_files(move || (part.read(&keys, &limits), part))
    });
    let mut batches = try_join_all(readings).await?.into_iter();
    let (mut first, _) = batches.next().expect("history has at least one part");
    // A later part that fails will fail again when it is the first. Only then is its error that of the watchers.
    for (batch, part) in batches {
        if let (Ok(first), Ok(batch)) = (&mut first, batch) {
            part.append(batch, first);
        }
    }
    Ok(first)
}

/// The limits of one batch. More than a stream may queue would be read in vain.
pub(crate) fn limits(shared: &Shared) -> HistoryLimits {
    let most = HistoryLimits::default();
    let bytes = shared.budget.events().stream_bytes(most.bytes);
    HistoryLimits { bytes, ..most }
}

/// Gives watchers their history. The hub was not locked while that was read, because all watch streams need it.
pub(crate) fn deliver(shared: &Shared, request: CatchUp, history: Result<HistoryBatch, Error>) {
    let history = match history {
        Ok(batch) => Ok(batch),
        Err(Error::Compacted { compacted }) => Err(Compacted { compacted }),
        Err(error) => {
            // No member has this revision, and watchers must not skip it. Their clients list again, as after a compaction.
            tracing::warn!(%error, "failed to read revision history; canceling the watchers that need it");
            Err(Compacted {
                compacted: request.from().next(),
            })
        }
    };
    shared.watches.lock().catch_up(request, history);
}

const SHORT_PAUSE: Duration = Duration::from_millis(10);
const LONG_PAUSE: Duration = Duration::from_millis(100);
