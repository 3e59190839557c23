//! Processing of announcements, and hashing of this member's state on request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_kv::{
    CheckReason, Command, Features, HashKv, HashProgress, HashStep, Keyspace, MemberId, Revision, StateCheck,
    StateHash,
};
use tokio::sync::{Notify, watch};
use tonic::Status;

use super::comparison::Comparisons;
use crate::keyspace::query::Query;
use crate::member_names::MemberNames;
use crate::node::{Node, answer};
use crate::translate;

/// The announcements of members, shared with the tasks that serve clients.
#[derive(Default)]
pub(crate) struct Announcements {
    /// The features of all members that have published themselves.
    pub(crate) features: watch::Sender<BTreeMap<MemberId, Features>>,
    /// The names of all members, for the log.
    pub(crate) names: MemberNames,
    /// The comparisons requested since this member became current.
    pub(crate) comparisons: watch::Sender<Comparisons>,
    /// The reason why this member must not serve clients; `None` if there is none.
    pub(crate) unfit: watch::Sender<Option<String>>,
    /// True once this member has applied all entries from before its start. Requests in those entries are
    /// outdated and get no answer.
    is_current: AtomicBool,
    /// The states to hash, oldest first, each with the position in the log of the request.
    waiting: Mutex<VecDeque<(u64, HashProgress)>>,
    requested: Notify,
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
            let hashing = match reason {
                CheckReason::Start => keyspace.begin_state_hash(),
                CheckReason::Periodic => keyspace.begin_state_hash().reading_values(),
            };
            let mut waiting = self.waiting.lock();
            if waiting.len() == MOST {
                waiting.pop_front();
            }
            waiting.push_back((at, hashing));
            self.requested.notify_one();
        }
        self.comparisons.send_modify(|comparisons| match state_check {
            StateCheck::Compare(occasion) => comparisons.begin(at, heard.member, occasion),
            StateCheck::Hashed(state) => comparisons.add(heard.member, state),
        });
    }

    /// Publishes the names and features again, because the keyspace or its members may have changed.
    pub(crate) fn look_at_members(&self, keyspace: &Keyspace) {
        self.names.add_published(keyspace);
        let features: BTreeMap<MemberId, Features> = keyspace.features().collect();
        self.features.send_if_modified(|known| {
            let is_new = *known != features;
            *known = features;
            is_new
        });
    }
}

/// Finishes the hashes that comparisons have asked for. Never returns.
pub(crate) async fn hash_states(node: Arc<Node>) {
    let announced = node.announced();
    loop {
        let next = announced.waiting.lock().pop_front();
        let Some((asked_at, hashing)) = next else {
            announced.requested.notified().await;
            continue;
        };
        match finish_hash(&node, hashing).await {
            Ok(Some((_, HashKv { hash, revision, .. }))) => {
                let state = StateHash {
                    asked_at,
                    revision,
                    hash,
                };
                announced
                    .comparisons
                    .send_modify(|comparisons| comparisons.tell(state));
            }
            // A snapshot has replaced the keyspace, so this member cannot say what its state was there.
            Ok(None) => {}
            Err(status) => tracing::warn!(
                error = status.message(),
                "failed to hash local data for the corruption check"
            ),
        }
    }
}

/// Returns the finished hash and the revision at that time; `None` if a snapshot has replaced the keyspace.
pub(crate) async fn finish_hash(
    node: &Node,
    mut hashing: HashProgress,
) -> Result<Option<(Revision, HashKv)>, Status> {
    loop {
        let (revision, rest, step) = answer!(node.read_local(Query::HashSome(hashing)).await?, HashSome);
        match step.map_err(translate::refused)? {
            HashStep::Left => hashing = rest,
            HashStep::Done(hash) => return Ok(Some((revision, hash))),
            HashStep::Replaced => return Ok(None),
        }
    }
}

/// The number of states that may wait. Compacted history is kept for them.
const MOST: usize = 4;

/// The bytes that one reader hashes. It keeps its index in memory as long as that takes.
pub(crate) const HASHED_AT_ONCE: usize = 2 << 20;
