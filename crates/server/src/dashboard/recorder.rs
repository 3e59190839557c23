//! The revisions of a member in the recent past. They are sampled once a second, and kept in memory. A
//! member that starts gets the earlier ones from its peers, so they outlast a rolling restart.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use quorate::NodeId;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::revision_times::{RevisionLookupError, RevisionTimes};
use crate::keyspace::query::Query;
use crate::node::Node;
use crate::peer_requests;

/// The recent past of a member. Its times count from [`ORIGIN`] before the start of the member.
pub(crate) struct Recorder {
    started: Instant,
    past: Mutex<Past>,
}

#[derive(Default)]
struct Past {
    /// The leader and the term at the previous sample.
    leadership: (Option<NodeId>, u64),
    revisions: RevisionTimes,
    /// The commit index at the previous sample.
    committed: u64,
    /// The last sample, if this member was in touch with the cluster at all samples since it was confirmed to be current.
    in_touch: Option<Duration>,
}

impl Recorder {
    /// Creates a recorder that knows no times yet.
    pub(crate) fn new() -> Arc<Recorder> {
        Arc::new(Recorder {
            started: Instant::now(),
            past: Mutex::default(),
        })
    }

    /// Takes samples until the server stops.
    pub(crate) async fn run(self: Arc<Self>, node: Arc<Node>) {
        let mut ticks = tokio::time::interval_at(self.started.into(), Duration::from_secs(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut raft = node.watch_raft();
        let mut inheriting = JoinSet::new();
        loop {
            // The first look is taken as soon as there is a leader, to find a new cluster before its first write.
            let has_not_looked = self.past.lock().revisions.is_empty();
            tokio::select! {
                _ = ticks.tick() => self.sample(&node),
                Ok(()) = raft.changed(), if has_not_looked => {}
            }
            // A member that was away knows of a leader long before it knows the cluster's revision.
            let is_unconfirmed =
                self.past.lock().in_touch.is_none() && node.has_leader() && !node.is_witness();
            if is_unconfirmed
                && let Ok(Ok(_)) =
                    tokio::time::timeout(CONFIRM_WITHIN, node.replica().read(Query::Nothing)).await
            {
                let (now, mut past) = (self.now(), self.past.lock());
                past.in_touch = Some(now);
                if past.revisions.is_empty() {
                    inheriting.spawn(Arc::clone(&self).inherit(Arc::clone(&node)));
                }
                past.revisions.note(now, node.header_now().revision);
            }
        }
    }

    /// Answers a peer that has just started, if `request` is from one.
    pub(crate) fn answer_peer(&self, request: &[u8]) -> Option<Bytes> {
        (request == TIMES_REQUEST).then(|| self.past.lock().revisions.encode(self.now()).into())
    }

    async fn inherit(self: Arc<Self>, node: Arc<Node>) {
        let mut peers = node.raft().configuration.members();
        peers.remove(&node.replica().node());
        let inherit_from = async |peer| {
            if let Some(response) = peer_requests::ask(&node, peer, Bytes::from_static(TIMES_REQUEST)).await {
                self.past.lock().revisions.inherit(self.now(), &response);
            }
        };
        join_all(peers.into_iter().map(inherit_from)).await;
    }

    fn now(&self) -> Duration {
        ORIGIN + self.started.elapsed()
    }

    /// The metadata that answers `quorate-millis-ago`, by which `quorate ctl undo` asks for the revision of a time.
    pub(crate) fn answer_metadata(&self, request: &HeaderMap) -> Option<(&'static str, HeaderValue)> {
        let millis = request.get("quorate-millis-ago")?.to_str().ok();
        let revision = match millis.and_then(|millis| millis.parse().ok()) {
            Some(millis) => self
                .revision_before(Duration::from_millis(millis))
                .map_err(|error| error.to_string()),
            None => Err("the quorate-millis-ago header must be a non-negative integer".to_owned()),
        };
        Some(match revision {
            Ok(revision) => ("quorate-revision", revision.into()),
            Err(reason) => ("quorate-no-revision", reason.try_into().ok()?),
        })
    }

    /// The revision of some time ago.
    pub(super) fn revision_before(&self, ago: Duration) -> Result<i64, RevisionLookupError> {
        self.past.lock().revisions.before(self.now(), ago)
    }

    /// The age of a revision, if it is known.
    pub(super) fn age_secs(&self, revision: i64) -> Option<u64> {
        let now = self.now();
        let time = self.past.lock().revisions.time_of(now, revision)?;
        Some(now.saturating_sub(time).as_secs())
    }

    fn sample(&self, node: &Node) {
        let (now, raft) = (self.now(), node.raft());
        let (leader, mut past) = (raft.leader, self.past.lock());
        let leadership = (leader, raft.term.0);
        let is_news = std::mem::replace(&mut past.leadership, leadership) != leadership;
        let keeps_up = raft.applied_index.0 >= std::mem::replace(&mut past.committed, raft.commit_index.0);
        let is_steady = leader.is_some() && !is_news && keeps_up;
        past.in_touch = past
            .in_touch
            .filter(|last| is_steady && now - *last < LONGEST_GAP)
            .map(|_| now);
        if past.in_touch.is_some() {
            past.revisions.note(now, node.header_now().revision);
        }
    }
}

const CONFIRM_WITHIN: Duration = Duration::from_millis(500);
/// A longer time between two samples means that the process was paused.
const LONGEST_GAP: Duration = Duration::from_secs(3);

const TIMES_REQUEST: &[u8] = b"revision-times";

/// Longer than any peer has been running, so that inherited times are not negative.
const ORIGIN: Duration = Duration::from_secs(100 * 365 * 86_400);
