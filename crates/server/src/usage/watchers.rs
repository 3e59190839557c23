//! The watch streams that lag.
//!
//! A stream lags if an event still waits for it that existed at the sample before. So a busy stream that keeps up does
//! not, though it has events waiting at any moment. Events that the network's buffers hold count as sent.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use parking_lot::Mutex;
use quorate_kv::{KeyRange, Revision, StreamId, WatchHub, WatchId};
use serde::Serialize;

use super::text::shown;
use super::traffic::{CallerName, Client};
use crate::node::Node;

/// The open watch streams.
#[derive(Default)]
pub(crate) struct Watchers {
    streams: Mutex<BTreeMap<StreamId, Arc<WatchPosition>>>,
    lags: Mutex<Lags>,
}

/// The events that a stream is handing to its connection.
pub(crate) struct WatchPosition {
    caller: CallerName,
    /// The first revision of these events, or 0 while the stream has none.
    revision: AtomicI64,
    watcher: AtomicI64,
}

#[derive(Default)]
struct Lags {
    /// The hub's revision at the last sample.
    published: i64,
    streams: BTreeMap<StreamId, Lag>,
}

struct Lag {
    since: Instant,
    /// The time since which the same revision has been waiting.
    moved: Instant,
    waiting: (Revision, WatchId),
    position: Arc<WatchPosition>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct WatchersReport {
    streams: usize,
    watchers: usize,
    pub(super) lagging_streams: usize,
    /// The streams that have lagged longest.
    pub(super) lagging: Vec<LagReport>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LagReport {
    pub(super) caller: CallerName,
    pub(super) keys: Option<String>,
    pub(super) revisions_behind: i64,
    pub(super) seconds: u64,
    /// The time since it last took an event.
    pub(super) stalled_seconds: u64,
}

impl WatchPosition {
    /// Notes the first revision of the response that is being sent, and its watcher.
    pub(crate) fn sending(&self, revision: Revision, watcher: WatchId) {
        self.watcher.store(watcher.0, Relaxed);
        self.revision.store(revision.0, Relaxed);
    }

    /// Notes that the connection has taken all responses.
    pub(crate) fn sent_all(&self) {
        self.revision.store(0, Relaxed);
    }

    fn waiting(&self) -> Option<(Revision, WatchId)> {
        let revision = self.revision.load(Relaxed);
        (revision > 0).then(|| (Revision(revision), WatchId(self.watcher.load(Relaxed))))
    }
}

impl Watchers {
    /// Follows a stream until it is closed.
    pub(crate) fn open(&self, stream: StreamId, client: Client<'_>) -> Arc<WatchPosition> {
        let position = Arc::new(WatchPosition {
            caller: CallerName::of(client),
            revision: AtomicI64::new(0),
            watcher: AtomicI64::new(0),
        });
        self.streams.lock().insert(stream, Arc::clone(&position));
        position
    }

    pub(crate) fn close(&self, stream: StreamId) {
        self.streams.lock().remove(&stream);
    }

    /// Finds the streams that lag. The hub is locked for a few streams at a time, because writes wait for it.
    pub(super) fn sample(&self, hub: &Mutex<WatchHub>, now: Instant) {
        let streams = Vec::from_iter(self.streams.lock().clone());
        let lags = &mut *self.lags.lock();
        let published = std::mem::replace(&mut lags.published, hub.lock().revision().0);
        let before = std::mem::take(&mut lags.streams);
        for streams in streams.chunks(STREAMS_AT_ONCE) {
            let hub = hub.lock();
            for (stream, position) in streams {
                let oldest = position.waiting().or_else(|| hub.oldest_unfetched(*stream));
                let Some(waiting) = oldest.filter(|(revision, _)| revision.0 <= published) else {
                    continue;
                };
                let known = before.get(stream);
                let lag = Lag {
                    since: known.map_or(now, |lag| lag.since),
                    moved: known
                        .filter(|lag| lag.waiting == waiting)
                        .map_or(now, |lag| lag.moved),
                    waiting,
                    position: Arc::clone(position),
                };
                lags.streams.insert(*stream, lag);
            }
        }
    }

    pub(super) fn report(&self, node: &Node) -> WatchersReport {
        let streams = self.streams.lock().len();
        let lags = self.lags.lock();
        let mut longest = Vec::from_iter(&lags.streams);
        longest.sort_by_key(|(_, lag)| (lag.since, Reverse(lag.waiting)));
        let hub = node.shared().watches.lock();
        let report = |(stream, lag): (&StreamId, &Lag)| LagReport {
            caller: lag.position.caller.clone(),
            keys: hub.watched_keys(*stream, lag.waiting.1).map(describe),
            revisions_behind: hub.revision().0 - lag.waiting.0.0 + 1,
            seconds: lag.since.elapsed().as_secs(),
            stalled_seconds: lag.moved.elapsed().as_secs(),
        };
        WatchersReport {
            streams,
            watchers: hub.watchers(),
            lagging_streams: longest.len(),
            lagging: longest.into_iter().take(MAX_LISTED).map(report).collect(),
        }
    }
}

/// A key, a prefix with `*`, or a range.
fn describe(keys: &KeyRange) -> String {
    match keys {
        _ if *keys == KeyRange::all() => "*".to_owned(),
        KeyRange::Single(key) => shown(key),
        KeyRange::From(key) => format!("{} to the end of the keyspace", shown(key)),
        KeyRange::Span { start, .. } if *keys == KeyRange::prefix(start.clone()) => {
            format!("{}*", shown(start))
        }
        KeyRange::Span { start, end } => format!("{} to {}", shown(start), shown(end)),
    }
}

const STREAMS_AT_ONCE: usize = 64;
const MAX_LISTED: usize = 20;
