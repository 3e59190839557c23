//! Space for the keyspace: its quota, the memory and the disk.
//!
//! - A member that runs short of space raises etcd's alarm NOSPACE for itself, through the log. While any
//!   member has raised it, all members refuse requests that may grow the keyspace. Reads, deletions,
//!   compaction and leases still work.
//! - A learner raises no alarm, and a voter that has had no room since it joined raises one only if the others are no
//!   majority without it. So repairing one member stops no writes. Health reports its shortage.
//! - The quota counts keys, values and history before they are packed. The memory only has to hold their index.
//! - The alarm is raised while the disk still has room for another snapshot. Only a snapshot lets the log
//!   delete old entries, so the member could not go on without that room.
//! - Long before that, the replica gives up all that it can do without: see `quorate::storage::SpaceManager`.
//! - The deletions at the compacted revision do not count, because only a later revision can be compacted to remove
//!   them. If the memory is too small for them, the member compacts one revision further once there is one.
//! - The member that raised the alarm lifts it once there is clearly more space. For a member that is gone,
//!   the leader lifts it: see [`crate::background::alarms`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate::health::Effect;
use quorate::storage::{Allowance, DiskRoom};
use quorate::tuning::{CHECK_SPACE_EVERY, LOG_FILE_BYTES, SEGMENTS_UNDER_WAY};
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Caller, Command, MemberId, Resource, Revision};
use tokio::sync::Notify;
use tonic::Status;

use crate::background::beat::next_beat;
use crate::config::Limits;
use crate::keyspace::machine::Shared;
use crate::keyspace::memory::Memory;
use crate::node::Node;

/// The limits on the size of the keyspace on this member.
pub(crate) struct Space {
    /// The configured limit on keys, history and leases.
    data: Quota,
    /// The limit that the memory sets on their index, as of the last look.
    index: Quota,
    /// The size at which the disk would be short if nothing could be packed, as of the last look.
    by_disk: AtomicU64,
    /// The free bytes of the disk, as of the last look.
    free_disk: AtomicU64,
    refused: Notify,
    /// True if this member raised the active alarm itself, or found it at its start. An alarm that an operator
    /// raises later is left alone.
    owns_alarm: AtomicBool,
}

impl Space {
    pub(crate) fn of(limits: &Limits) -> Space {
        Space {
            data: Quota::new(limits.quota_bytes.unwrap_or(u64::MAX)),
            index: Quota::new(Memory::of(limits).index_bytes()),
            by_disk: AtomicU64::new(u64::MAX),
            free_disk: AtomicU64::new(u64::MAX),
            refused: Notify::new(),
            owns_alarm: AtomicBool::new(false),
        }
    }

    /// True if a request that may grow the keyspace still fits. Otherwise the alarm is about to be raised.
    pub(crate) fn admits(&self, request: usize, used: &Shared) -> bool {
        let fits = self.data.admits(request, used.bytes()) && self.index.admits(0, used.index_bytes());
        if !fits {
            // The alarm is raised at once, and not only at the next regular look.
            self.refused.notify_one();
        }
        fits
    }

    /// The size at which the first of quota, memory and disk runs short, if the keyspace grows by more of the same.
    /// So an alert on the ratio of size and quota comes in time, whichever it is.
    pub(crate) fn capacity(&self, used: &Shared) -> u64 {
        self.capacity_at(used.bytes(), used.index_bytes())
    }

    /// The free bytes of the disk, if they are known.
    pub(crate) fn free_disk_bytes(&self) -> Option<u64> {
        Some(self.free_disk.load(Ordering::Relaxed)).filter(|bytes| *bytes < u64::MAX)
    }

    fn capacity_at(&self, bytes: u64, index_bytes: u64) -> u64 {
        let scaled =
            u128::from(self.index.bytes()) * u128::from(bytes.max(1)) / u128::from(index_bytes.max(1));
        let by_memory = u64::try_from(scaled).unwrap_or(u64::MAX);
        by_memory
            .min(self.data.bytes())
            .min(self.by_disk.load(Ordering::Relaxed))
    }
}

/// One limit in bytes.
struct Quota {
    bytes: AtomicU64,
    /// The size of the largest request refused since there was last room for all; 0 if none was refused.
    wanted: AtomicU64,
}

impl Quota {
    fn new(bytes: u64) -> Quota {
        Quota {
            bytes: AtomicU64::new(bytes),
            wanted: AtomicU64::new(0),
        }
    }

    fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn admits(&self, request: usize, used: u64) -> bool {
        let request = request as u64;
        let fits = used.saturating_add(request) <= self.bytes();
        if !fits {
            // Limited, so that a request which can never fit does not keep the alarm on for ever.
            self.wanted
                .fetch_max(request.min(self.margin()), Ordering::Relaxed);
        }
        fits
    }

    /// True if the keyspace has reached its quota. Once the alarm is raised, a sixteenth of the quota must be
    /// free before it is lifted, so that it does not flap.
    fn is_used_up(&self, used: u64, is_raised: bool) -> bool {
        let kept_free = if is_raised { self.margin() } else { 0 };
        let wanted = self.wanted.load(Ordering::Relaxed);
        let is_used_up = used.saturating_add(wanted).saturating_add(kept_free) > self.bytes();
        if !is_used_up {
            self.wanted.store(0, Ordering::Relaxed);
        }
        is_used_up
    }

    fn margin(&self) -> u64 {
        self.bytes() / 16
    }
}

/// Takes an alarm from before the start for this member's own. The state must be current, and clients must still
/// wait, so that none of their alarms is mistaken for it.
pub(crate) async fn adopt_alarm(node: &Node) {
    let is_absent = node
        .alarms()
        .await
        .is_ok_and(|alarms| !alarms.contains(&own_alarm(node)));
    node.space.owns_alarm.fetch_or(!is_absent, Ordering::Relaxed);
}

fn own_alarm(node: &Node) -> Alarm {
    Alarm {
        member: MemberId(node.identity().member_id),
        kind: AlarmKind::NoSpace,
    }
}

/// Checks the free space regularly, and raises and lifts the alarm, until the server stops.
pub(crate) async fn watch(node: Arc<Node>) {
    tracing::info!(
        "the index of keys and the leases may take up to {} of memory; values and history are on disk",
        size(node.space.index.bytes())
    );
    let mut watch = Watch {
        own: own_alarm(&node),
        is_new: node.has_joined,
        node: Arc::clone(&node),
    };
    loop {
        tokio::select! {
            () = next_beat(CHECK_SPACE_EVERY) => {}
            () = node.space.refused.notified() => {}
        }
        if node.is_witness() {
            // A witness keeps no keyspace and proposes nothing.
            continue;
        }
        if let Err(status) = watch.look().await {
            let error = status.message();
            tracing::warn!(%error, "the alarm NOSPACE could not be raised or lifted");
            // Refused requests wake the loop too, so without a pause it would spin while proposals fail.
            tokio::time::sleep(CHECK_SPACE_EVERY).await;
        }
    }
}

struct Watch {
    node: Arc<Node>,
    own: Alarm,
    /// True from its joining until it has had room for the whole state as a voter.
    is_new: bool,
}

impl Watch {
    async fn look(&mut self) -> Result<(), Status> {
        let memory = self.node.shared().memory.index_bytes();
        self.node.space.index.bytes.store(memory, Ordering::Relaxed);
        self.remove_last_deletions().await;
        // Asked first: the alarms must be at least as new.
        let is_current = self.node.is_current();
        let alarms = self.node.alarms().await?;
        let is_raised = alarms.contains(&self.own);
        let is_voter = self
            .node
            .raft()
            .configuration
            .is_voter(self.node.replica().node());
        let shortage = self.shortage(is_raised).await;
        self.is_new = !is_voter || self.is_new && (shortage.is_some() || !is_current);
        let owns_alarm = &self.node.space.owns_alarm;
        match shortage.filter(|_| is_voter && !(self.is_new && self.others_are_majority())) {
            Some(shortage) if !is_raised => {
                self.propose(Command::ReportShortage {
                    member: self.own.member,
                    resource: shortage.resource(),
                })
                .await?;
                owns_alarm.store(true, Ordering::Relaxed);
                tracing::warn!("{shortage}");
            }
            None if is_raised && owns_alarm.load(Ordering::Relaxed) => {
                self.propose(Command::Alarm {
                    action: AlarmAction::Deactivate,
                    alarm: self.own,
                })
                .await?;
                tracing::info!("there is enough space again: this member has lifted its alarm NOSPACE");
            }
            // A later alarm is somebody else's.
            None if !is_raised && is_current => owns_alarm.store(false, Ordering::Relaxed),
            Some(_) | None => {}
        }
        Ok(())
    }

    /// True if a majority of the voters stores entries without this member.
    fn others_are_majority(&self) -> bool {
        let (raft, health) = (self.node.raft(), self.node.replica().health());
        let troubles = health
            .findings
            .iter()
            .filter(|it| it.effect == Effect::NotStoring);
        let out = Vec::from_iter(troubles.filter_map(|it| it.member).chain([raft.id]));
        raft.configuration.has_quorum(|node| !out.contains(&node))
    }

    /// Compacts one revision further if the deletions at the compacted one take memory that the index needs.
    async fn remove_last_deletions(&self) {
        let (space, used) = (&self.node.space, self.node.shared());
        let kept = *used.last_deletions.lock();
        let all = used.index_bytes().saturating_add(kept.index_bytes as u64);
        let is_in_the_way = kept.index_bytes as u64 > space.index.margin() && all > space.index.bytes();
        if is_in_the_way && used.revision() > kept.revision {
            let revision = Revision(kept.revision.0 + 1);
            // A failure is tried again at the next look, unless a client has compacted further.
            if self.propose(Command::Compact { revision }).await.is_ok() {
                tracing::info!(
                    revision = revision.0,
                    "the history was compacted by one more revision, to free the memory of deleted keys"
                );
            }
        }
    }

    async fn propose(&self, command: Command) -> Result<(), Status> {
        self.node.propose(Caller::Member, command).await.map(drop)
    }

    /// The resource that has run short; `None` if there is enough space.
    async fn shortage(&self, is_raised: bool) -> Option<Shortage> {
        let (space, used) = (&self.node.space, self.node.shared());
        if space.data.is_used_up(used.bytes(), is_raised) {
            return Some(Shortage::Quota(space.data.bytes()));
        }
        if space.index.is_used_up(used.index_bytes(), is_raised) {
            return Some(Shortage::Memory(space.index.bytes()));
        }
        let needed = used.index_bytes() + used.bytes().min(SEGMENTS_UNDER_WAY);
        let node = Arc::clone(&self.node);
        let room = tokio::task::spawn_blocking(move || node.replica().disk_room()).await;
        match room {
            Ok(Ok(room)) => {
                space.free_disk.store(room.free, Ordering::Relaxed);
                let needed = needed.min(most_needed(&room));
                let left = room.free.saturating_sub(needed + DISK_MARGIN);
                space
                    .by_disk
                    .store(used.bytes().saturating_add(left), Ordering::Relaxed);
                // The new snapshot replaces a much larger one, and lets the log reuse the files before it.
                if is_worth_a_snapshot(&room, needed) {
                    // Fails only if the replica has stopped, which is reported elsewhere.
                    let _ = self.node.replica().trigger_snapshot().await;
                }
                is_short(&room, needed, is_raised).then_some(Shortage::Disk(room))
            }
            Ok(Err(error)) => {
                tracing::debug!(%error, "the free space of the disk is unknown");
                None
            }
            // The runtime is shutting down.
            Err(_cancelled) => None,
        }
    }
}

/// True if the log has no reserve, or the disk has no room for a snapshot that writes this many bytes. Once
/// the alarm is raised, a quarter more room is required before it is lifted.
fn is_short(room: &DiskRoom, state: u64, is_raised: bool) -> bool {
    let snapshot = state.saturating_add(DISK_MARGIN);
    let needed = match is_raised {
        true => snapshot.saturating_add(snapshot / 4),
        false => snapshot,
    };
    !room.has_log_reserve || room.free.saturating_add(room.reclaimable) < needed
}

/// The bound on the room that a snapshot is expected to need. It keeps the alarm within what the replica takes for
/// scarce, so an alarm never lasts while the replica still keeps something that it could give up.
fn most_needed(room: &DiskRoom) -> u64 {
    Allowance::of(LOG_FILE_BYTES).wanted_free(room.snapshot) / 10 * 7
}

/// True if a new snapshot would free scarce disk space, because the last one was taken of a much larger
/// state.
fn is_worth_a_snapshot(room: &DiskRoom, state: u64) -> bool {
    let is_scarce = room.free < room.snapshot.saturating_add(DISK_MARGIN);
    is_scarce && room.snapshot / 2 > state.saturating_add(DISK_MARGIN)
}

/// A resource that has run short. `Display` adds the remedy.
enum Shortage {
    Quota(u64),
    Memory(u64),
    Disk(DiskRoom),
}

impl Shortage {
    fn resource(&self) -> Resource {
        match self {
            Shortage::Quota(_) => Resource::Quota,
            Shortage::Memory(_) => Resource::Memory,
            Shortage::Disk(_) => Resource::Disk,
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Shortage::Quota(bytes) => write!(
                f,
                "the keys and their history take up the quota of {}: delete and compact until at most {} are in use ({HOW}), or raise --quota-backend-bytes",
                size(*bytes),
                size(bytes - bytes / 16)
            ),
            Shortage::Memory(bytes) => write!(
                f,
                "the index of keys and the leases take up the {} that fit into memory: delete and compact ({HOW}), or give this member more memory",
                size(*bytes)
            ),
            Shortage::Disk(room) => write!(
                f,
                "the disk is almost full, with {} left: remove other files from it, or delete and compact ({HOW})",
                size(room.free)
            ),
        }
    }
}

/// A number of bytes in KiB or MiB.
fn size(bytes: u64) -> String {
    match bytes {
        0..MANY_BYTES => format!("{} KiB", bytes >> 10),
        _ => format!("{} MiB", bytes >> 20),
    }
}

const HOW: &str =
    "`quorate ctl del`, then `quorate ctl compaction` to the present revision; the alarm then ends by itself";
const MANY_BYTES: u64 = 10 << 20;
/// Disk space that must stay free in addition to the room for a snapshot.
const DISK_MARGIN: u64 = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_is_lifted_only_when_a_part_of_it_is_free() {
        let quota = Quota::new(1600);
        assert!(quota.admits(600, 1000) && !quota.is_used_up(1600, false));
        assert!(!quota.admits(10, 1591));
        assert!(quota.is_used_up(1591, false), "a request was refused");
        assert!(quota.is_used_up(1491, true));
        assert!(!quota.is_used_up(1490, true));
        assert!(!quota.is_used_up(1591, false), "what was refused is forgotten");
    }

    #[test]
    fn a_request_that_never_fits_does_not_keep_others_out_for_ever() {
        let quota = Quota::new(1600);
        assert!(!quota.admits(10_000, 0));
        assert!(!quota.is_used_up(1400, true));
    }

    #[test]
    fn the_least_of_quota_memory_and_disk_counts() {
        let of = |quota_bytes, memory_bytes| {
            let limits = Limits {
                quota_bytes,
                memory_bytes: Some(memory_bytes),
                ..Limits::default()
            };
            Space::of(&limits)
        };
        assert_eq!(of(Some(1000), 4 << 30).capacity_at(0, 0), 1000);
        let space = of(Some(1 << 40), 1 << 30);
        assert_eq!(space.capacity_at(10 << 30, space.index.bytes() / 4), 40 << 30);
        space.by_disk.store(20 << 30, Ordering::Relaxed);
        assert_eq!(space.capacity_at(10 << 30, space.index.bytes() / 4), 20 << 30);
        assert!(of(None, 64 << 20).capacity_at(0, 0) > 0);
    }

    #[test]
    fn a_disk_is_short_before_it_has_no_room_for_a_snapshot() {
        let room = |free: u64, reclaimable: u64| {
            let mut room = DiskRoom::default();
            (room.free, room.reclaimable, room.has_log_reserve) = (free << 20, reclaimable << 20, true);
            room
        };
        let state = 100 << 20;
        assert!(!is_short(&room(200, 0), state, false));
        assert!(!is_short(&room(8, 100), state, false));
        assert!(is_short(&room(8, 99), state, false));
        assert!(is_short(&room(120, 0), state, true), "it must be clearly more");
        assert!(!is_short(&room(135, 0), state, true));
        let mut emptied = room(50, 0);
        emptied.snapshot = 60 << 20;
        assert!(is_worth_a_snapshot(&emptied, 1 << 20));
        assert!(!is_worth_a_snapshot(&emptied, 40 << 20), "it would free little");
        emptied.free = 900 << 20;
        assert!(!is_worth_a_snapshot(&emptied, 0), "there is no need");
        let mut without_reserve = room(900, 0);
        without_reserve.has_log_reserve = false;
        assert!(is_short(&without_reserve, state, false));
    }
}
