//! Processing of announcements, and hashing of this member's state on request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_kv::{
    CheckReason, Command, Features, HashKv, HashProgress, HashStep, Keyspace, MemberId, Revision, StateCheck,
    StateHash,
};
use tokio::sync::{Notify, watch};
use tonic::Status;

use super::comparison::Comparisons;
use super::pace::Pace;
use crate::keyspace::query::Query;
use crate::member_names::MemberNames;
use crate::node::{Node, answer};
use crate::translate;

/// The announcements of members, shared with the tasks that serve clients.
#[derive(Default)]
pub(crate) struct Announcements {
    /// The features of all members that have published themselves.
    pub(crate) features: Mutex<BTreeMap<MemberId, Features>>,
    /// The names of all members, for the log.
    pub(crate) names: MemberNames,
    /// The comparisons requested since this member became current.
    pub(crate) comparisons: watch::Sender<Comparisons>,
    /// The reason why this member must not serve clients; `None` if there is none.
    pub(crate) unfit: watch::Sender<Option<String>>,
    /// True once this member has applied all entries from before its start. Requests in those entries are
    /// outdated and get no answer.
    is_current: AtomicBool,
    /// The states to hash for members that are starting. Clients wait for these.
    at_start: HashQueue,
    periodic: HashQueue,
    /// The time before which this member requests no periodic comparison.
    busy_until: Mutex<Option<Instant>>,
}

/// The states to hash, oldest first, each with the position in the log of the request.
#[derive(Default)]
struct HashQueue {
    waiting: Mutex<VecDeque<(u64, HashProgress)>>,
    requested: Notify,
}

impl HashQueue {
    fn push(&self, asked_at: u64, hashing: HashProgress) {
        let mut waiting = self.waiting.lock();
        if waiting.len() == MOST {
            waiting.pop_front();
        }
        waiting.push_back((asked_at, hashing));
        self.requested.notify_one();
    }

    async fn next(&self) -> (u64, HashProgress) {
        loop {
            let next = self.waiting.lock().pop_front();
            if let Some(next) = next {
                return next;
            }
            self.requested.notified().await;
        }
    }
}

impl Announcements {
    /// Records that this member has applied all entries from before its start.
    pub(crate) fn set_current(&self) {
        self.is_current.store(true, Ordering::Release);
    }

    /// True if this member has applied all entries from before its start.
    pub(crate) fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Acquire)
    }

    /// False while this member computes the hash for a periodic comparison, and during the rest after it.
    pub(super) fn is_rested(&self) -> bool {
        self.busy_until.lock().is_none_or(|until| until <= Instant::now())
    }
}

/// The announcement in a command.
pub(crate) struct ReceivedAnnouncement {
    member: MemberId,
    state_check: Option<StateCheck>,
}

impl ReceivedAnnouncement {
    /// The announcement in a command; `None` if it has none.
    pub(crate) fn in_command(command: &Command) -> Option<ReceivedAnnouncement> {
        let (member, state_check) = match command {
            Command::PublishMember(member) => (member.id, None),
            Command::Announce(announcement) => (announcement.member.id, announcement.state_check),
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::Compact { .. } => {
                return None;
            }
            Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } | Command::LeaseRenew { .. } => {
                return None;
            }
            Command::Alarm { .. } | Command::ReportShortage { .. } | Command::Auth(_) => return None,
        };
        Some(ReceivedAnnouncement { member, state_check })
    }
}

impl Announcements {
    /// Processes an announcement after its command, at position `at` in the log, has been applied. Begins a hash
    /// of the state if a comparison is requested.
    pub(crate) fn hear(&self, at: u64, heard: &ReceivedAnnouncement, keyspace: &Keyspace) {
        self.look_at_members(keyspace);
        let Some(state_check) = heard.state_check.filter(|_| self.is_current()) else {
            return;
        };
        if let StateCheck::Compare(reason) = state_check {
            // Clients wait for the comparison at a start, so it must not take minutes.
            match reason {
                CheckReason::Start => self.at_start.push(at, keyspace.begin_state_hash()),
                CheckReason::Periodic => self
                    .periodic
                    .push(at, keyspace.begin_state_hash().reading_values()),
            }
        }
        self.comparisons.send_modify(|comparisons| match state_check {
            StateCheck::Compare(occasion) => comparisons.begin(at, heard.member, occasion),
            StateCheck::Hashed(state) => comparisons.add(heard.member, state),
        });
    }

    /// Publishes the names and features again, because the keyspace or its members may have changed.
    pub(crate) fn look_at_members(&self, keyspace: &Keyspace) {
        self.names.add_published(keyspace);
        *self.features.lock() = keyspace.features().collect();
    }
}

/// Finishes the hashes that comparisons have asked for. Never returns.
pub(crate) async fn hash_states(node: Arc<Node>) {
    let announced = node.announced();
    let at_start = async {
        loop {
            let (asked_at, hashing) = announced.at_start.next().await;
            tell(&node, asked_at, finish_hash(&node, hashing).await);
        }
    };
    let periodic = async {
        loop {
            let (asked_at, hashing) = announced.periodic.next().await;
            let mut pace = Pace::default();
            let pause_after = |step| {
                let pause = pace.pause_after(step);
                *announced.busy_until.lock() = Some(Instant::now() + pause + pace.rest());
                pause
            };
            tell(
                &node,
                asked_at,
                finish_hash_with_pauses(&node, hashing, pause_after).await,
            );
        }
    };
    tokio::select! {
        () = at_start => {}
        () = periodic => {}
    }
}

fn tell(node: &Node, asked_at: u64, outcome: Result<Option<(Revision, HashKv)>, Status>) {
    match outcome {
        Ok(Some((_, HashKv { hash, revision, .. }))) => {
            let state = StateHash {
                asked_at,
                revision,
                hash,
            };
            let comparisons = &node.announced().comparisons;
            comparisons.send_modify(|comparisons| comparisons.tell(state));
        }
        // A snapshot has replaced the keyspace, so this member cannot say what its state was there.
        Ok(None) => {}
        Err(status) => tracing::warn!(
            error = status.message(),
            "failed to hash local data for the corruption check"
        ),
    }
}

/// Returns the finished hash and the revision at that time; `None` if a snapshot has replaced the keyspace.
pub(crate) async fn finish_hash(
    node: &Node,
    hashing: HashProgress,
) -> Result<Option<(Revision, HashKv)>, Status> {
    finish_hash_with_pauses(node, hashing, |_| Duration::ZERO).await
}

/// `pause_after` gets the duration of a step, and returns the time to wait before the next one.
async fn finish_hash_with_pauses(
    node: &Node,
    mut hashing: HashProgress,
    mut pause_after: impl FnMut(Duration) -> Duration,
) -> Result<Option<(Revision, HashKv)>, Status> {
    loop {
        let started = Instant::now();
        let (revision, rest, step) = answer!(node.read_local(Query::HashSome(hashing)).await?, HashSome);
        match step.map_err(translate::refused)? {
            HashStep::Left => hashing = rest,
            HashStep::Done(hash) => return Ok(Some((revision, hash))),
            HashStep::Replaced => return Ok(None),
        }
        let pause = pause_after(started.elapsed());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

/// The number of states that may wait. Compacted history is kept for them.
const MOST: usize = 4;

/// The bytes that one reader hashes. It keeps its index in memory as long as that takes.
pub(crate) const HASHED_AT_ONCE: usize = 2 << 20;
