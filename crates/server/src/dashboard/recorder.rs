//! The recent past of a member: load, leaders and revisions. It is sampled once a second, and kept in memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use quorate::NodeId;
use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;

use super::latencies::{CallLatencies, Summary};
use super::revision_times::RevisionTimes;
use crate::bool_channel::raised;
use crate::keyspace::query::Query;
use crate::node::Node;

/// The recent past of a member. Its times count from the start of the member.
pub(crate) struct Recorder {
    started: Instant,
    calls: Arc<CallLatencies>,
    past: Mutex<Past>,
}

#[derive(Default)]
struct Past {
    /// The reads, writes and syncs of each second.
    load: VecDeque<(u64, [Summary; 3])>,
    leaders: VecDeque<Leadership>,
    revisions: RevisionTimes,
    /// The commit index at the previous sample.
    committed: u64,
    /// The last sample, if this member was in touch with the cluster at all samples since it was confirmed to be current.
    in_touch: Option<Duration>,
}

struct Leadership {
    second: u64,
    term: u64,
    leader: Option<NodeId>,
}

impl Recorder {
    /// Creates a recorder of these calls.
    pub(crate) fn new(calls: Arc<CallLatencies>) -> Arc<Recorder> {
        Arc::new(Recorder {
            started: Instant::now(),
            calls,
            past: Mutex::default(),
        })
    }

    /// Takes samples until the server stops.
    pub(crate) async fn run(self: Arc<Self>, node: Arc<Node>) {
        let mut ticks = tokio::time::interval_at(self.started.into(), Duration::from_secs(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut stop = node.stop();
        loop {
            tokio::select! {
                _ = ticks.tick() => self.sample(&node),
                () = raised(&mut stop) => return,
            }
            // A member that was away knows of a leader long before it knows the cluster's revision.
            let is_unconfirmed =
                self.past.lock().in_touch.is_none() && node.has_leader() && !node.is_witness();
            if is_unconfirmed
                && let Ok(Ok(_)) =
                    tokio::time::timeout(CONFIRM_WITHIN, node.replica().read(Query::Nothing)).await
            {
                let (now, mut past) = (self.started.elapsed(), self.past.lock());
                past.in_touch = Some(now);
                past.revisions.note(now, node.header_now().revision);
            }
        }
    }

    /// The metadata that answers `quorate-millis-ago`, by which `quorate ctl undo` asks for the revision of a time.
    pub(crate) fn answer_metadata(&self, request: &HeaderMap) -> Option<(&'static str, HeaderValue)> {
        let millis = request.get("quorate-millis-ago")?.to_str().ok();
        let revision = match millis.and_then(|millis| millis.parse().ok()) {
            Some(millis) => self.revision_before(Duration::from_millis(millis)),
            None => Err("quorate-millis-ago must be a whole number".to_owned()),
        };
        Some(match revision {
            Ok(revision) => ("quorate-revision", revision.into()),
            Err(reason) => ("quorate-no-revision", reason.try_into().ok()?),
        })
    }

    /// The revision of some time ago. The error is a sentence for the user.
    pub(super) fn revision_before(&self, ago: Duration) -> Result<i64, String> {
        self.past.lock().revisions.before(self.started.elapsed(), ago)
    }

    /// The age of a revision, if it is known.
    pub(super) fn age_secs(&self, revision: i64) -> Option<u64> {
        let now = self.started.elapsed();
        let time = self.past.lock().revisions.time_of(now, revision)?;
        Some(now.saturating_sub(time).as_secs())
    }

    /// The leaders, and the load from the second `since` on.
    pub(super) fn report(&self, node: &Node, since: u64) -> Value {
        let past = self.past.lock();
        let first = past.load.partition_point(|(second, _)| *second < since);
        let load = past.load.range(first..).map(|(second, [reads, writes, syncs])| {
            json!({"second": second, "reads": reads, "writes": writes, "syncs": syncs})
        });
        let leaders = past.leaders.iter().map(|Leadership { second, term, leader }| {
            json!({"second": second, "term": term, "name": leader.map(|id| node.name_of(id))})
        });
        json!({
            "uptime": self.started.elapsed().as_secs(),
            "load": load.collect::<Value>(),
            "leaders": leaders.collect::<Value>(),
        })
    }

    fn sample(&self, node: &Node) {
        let (now, raft) = (self.started.elapsed(), node.raft());
        let (second, term, leader) = (now.as_secs(), raft.term.0, raft.leader);
        let load = [
            self.calls.reads.take(),
            self.calls.writes.take(),
            node.metrics().recent_syncs.take(),
        ];
        let mut past = self.past.lock();
        push(&mut past.load, (second, load), LOAD_SECONDS);
        let is_news = past.leaders.back().map_or(leader.is_some(), |last| {
            last.leader != leader || (leader.is_some() && last.term != term)
        });
        if is_news {
            push(
                &mut past.leaders,
                Leadership { second, term, leader },
                MAX_LEADERS,
            );
        }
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

fn push<T>(queue: &mut VecDeque<T>, item: T, capacity: usize) {
    if queue.len() == capacity {
        queue.pop_front();
    }
    queue.push_back(item);
}

const LOAD_SECONDS: usize = 15 * 60;
const MAX_LEADERS: usize = 50;
const CONFIRM_WITHIN: Duration = Duration::from_millis(500);
/// A longer time between two samples means that the process was paused.
const LONGEST_GAP: Duration = Duration::from_secs(3);
