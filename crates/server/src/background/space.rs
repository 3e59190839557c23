//! Space for the keyspace: its quota, the memory and the disk.
//!
//! - While any member has raised etcd's alarm NOSPACE, all members refuse requests that may grow the keyspace. Reads,
//!   deletions, compaction and leases still work.
//! - A voter that reaches its quota raises the alarm. One that is out of disk space or memory raises it only if the
//!   other voters are not a quorum with space: see `quorate::health::space_alarm`.
//! - That condition also applies to a voter that has been over its quota since it joined, so that adding a
//!   misconfigured member stops no writes. A learner never raises the alarm.
//! - The quota counts keys, values and history before they are packed. The memory only has to hold their index.
//! - The deletions at the compacted revision do not count, because only a later revision can be compacted to remove
//!   them. If the memory is too small for them, the member compacts one revision further once there is one.
//! - The member that raised the alarm lifts it once there is clearly more space. For a member that cannot,
//!   the leader lifts it: see [`crate::background::alarms`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate::health::space_alarm::{self, AlarmDecision};
use quorate::health::{Cause, Effect, Finding, Size, Verdict};
use quorate::storage::DiskRoom;
use quorate::tuning::{CHECK_SPACE_EVERY, SEGMENTS_UNDER_WAY};
use quorate_kv::{Alarm, AlarmAction, AlarmKind, Caller, Command, MemberId, Resource, Revision};
use tokio::sync::Notify;
use tonic::Status;

use crate::background::alarms;
use crate::background::beat::next_beat;
use crate::config::Limits;
use crate::keyspace::machine::Shared;
use crate::keyspace::memory::Memory;
use crate::log_space::LogSpace;
use crate::node::Node;

/// The limits on the size of the keyspace on this member.
pub(crate) struct Space {
    /// The configured limit on keys, history and leases.
    data: Quota,
    /// The limit that the memory sets on their index, as of the last look.
    index: Quota,
    /// The size at which the disk would be short if nothing could be packed, as of the last look.
    by_disk: AtomicU64,
    /// True while the other members keep growing the index beyond this member's memory. It applies their writes anyway,
    /// so refusing those of its own clients would save nothing.
    is_index_limit_waived: AtomicBool,
    pub(crate) log: LogSpace,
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
            is_index_limit_waived: AtomicBool::new(false),
            log: LogSpace::default(),
            refused: Notify::new(),
            owns_alarm: AtomicBool::new(false),
        }
    }

    /// True if a request that may grow the keyspace still fits on this member.
    pub(crate) fn admits(&self, request: usize, used: &Shared) -> bool {
        let index_fits =
            self.index.admits(0, used.index_bytes()) || self.is_index_limit_waived.load(Ordering::Relaxed);
        let fits = self.data.admits(request, used.bytes()) && index_fits;
        if !fits {
            // The alarm is raised at once, and not only at the next regular look.
            self.refused.notify_one();
        }
        fits && self.log.admits_growth()
    }

    /// The size at which the first of quota, memory and disk runs short, if the keyspace grows by more of the same.
    /// So an alert on the ratio of size and quota comes in time, whichever it is.
    pub(crate) fn capacity(&self, used: &Shared) -> u64 {
        self.capacity_at(used.bytes(), used.index_bytes())
    }

    /// As [`Self::capacity`], but for the quota and the memory only.
    pub(crate) fn capacity_without_disk(&self, used: &Shared) -> u64 {
        self.capacity_without_disk_at(used.bytes(), used.index_bytes())
    }

    fn capacity_at(&self, bytes: u64, index_bytes: u64) -> u64 {
        let by_disk = self.by_disk.load(Ordering::Relaxed);
        self.capacity_without_disk_at(bytes, index_bytes).min(by_disk)
    }

    fn capacity_without_disk_at(&self, bytes: u64, index_bytes: u64) -> u64 {
        let scaled =
            u128::from(self.index.bytes()) * u128::from(bytes.max(1)) / u128::from(index_bytes.max(1));
        let by_memory = u64::try_from(scaled).unwrap_or(u64::MAX);
        by_memory.min(self.data.bytes())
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

/// Exchanges the figures about the disk with the replica. This does not wait for the disk or the cluster.
pub(crate) fn refresh_disk_figures(node: &Node) {
    let replica = node.replica();
    replica.set_next_snapshot_bytes(next_snapshot_bytes(node.shared()));
    if let Some(gauge) = replica.space_gauge() {
        let by_disk = node.shared().bytes().saturating_add(gauge.usable_bytes());
        node.space.by_disk.store(by_disk, Ordering::Relaxed);
    }
    node.space.log.update(&replica.health(), node.raft().leader);
}

fn next_snapshot_bytes(used: &Shared) -> u64 {
    used.index_bytes() + used.bytes().min(SEGMENTS_UNDER_WAY)
}

/// Checks the free space regularly, and raises and lifts the alarm, until the server stops.
pub(crate) async fn watch(node: Arc<Node>) {
    tracing::info!(
        "memory limit for the key index and leases is {}; values and revision history are stored on disk",
        Size(node.space.index.bytes())
    );
    let mut watch = Watch {
        own: own_alarm(&node),
        is_new: node.has_joined,
        shortage: None,
        next_look: Instant::now(),
        outgrown_since: None,
        node: Arc::clone(&node),
    };
    loop {
        tokio::select! {
            () = watch.until_due() => {}
            () = node.space.refused.notified() => {}
        }
        if node.is_witness() {
            // A witness keeps no keyspace and proposes nothing.
            continue;
        }
        if let Err(status) = watch.look().await {
            let error = status.message();
            tracing::warn!(%error, "failed to raise or clear the NOSPACE alarm; retrying");
            // Refused requests wake the loop too, so without a pause it would spin while proposals fail.
            tokio::time::sleep(CHECK_SPACE_EVERY).await;
        }
    }
}

struct Watch {
    node: Arc<Node>,
    own: Alarm,
    /// True from its joining until the whole state has been within its quota as a voter.
    is_new: bool,
    /// The result of the previous look.
    shortage: Option<Shortage>,
    next_look: Instant,
    /// The time since which this member has been out of memory while a quorum has space.
    outgrown_since: Option<Instant>,
}

impl Watch {
    /// Waits for the next regular look. During a shortage the looks are more frequent, because the log's reserve may
    /// be running out, or writes may be waiting for the alarm to end.
    async fn until_due(&mut self) {
        loop {
            next_beat(LOOK_IN_SHORTAGE_EVERY).await;
            let is_short = self.shortage.is_some() || has_full_disk(&self.node.replica().health());
            if is_short || Instant::now() >= self.next_look {
                self.next_look = Instant::now() + CHECK_SPACE_EVERY - LOOK_IN_SHORTAGE_EVERY / 2;
                return;
            }
        }
    }

    async fn look(&mut self) -> Result<(), Status> {
        let memory = self.node.shared().memory.index_bytes();
        self.node.space.index.bytes.store(memory, Ordering::Relaxed);
        self.remove_last_deletions().await;
        self.replace_oversized_snapshot().await;
        // Asked first: the alarms must be at least as new.
        let is_current = self.node.is_current();
        let is_raised = self.node.alarms().await?.contains(&self.own);
        let verdict = self.node.replica().health();
        self.shortage = self.find_shortage(&verdict, is_raised);
        self.report_memory();

        let members = &self.node.raft().configuration;
        let is_over_quota = matches!(self.shortage, Some(Shortage::Quota(_)));
        let has_fitted = is_current && !is_over_quota;
        let is_still_new = self.is_new && !has_fitted;
        self.is_new = !members.is_voter(verdict.node) || is_still_new;

        let decision = match self.shortage {
            Some(Shortage::Quota(_)) if !self.is_new => AlarmDecision::Raise,
            Some(_) => space_alarm::decide_in_shortage(&verdict, members),
            None => space_alarm::decide(&verdict, members),
        };
        self.update_index_waiver(decision);

        let owns_alarm = &self.node.space.owns_alarm;
        match (decision, self.shortage) {
            (AlarmDecision::Raise, Some(shortage)) if !is_raised => {
                self.propose(Command::ReportShortage {
                    member: self.own.member,
                    resource: shortage.resource(),
                })
                .await?;
                owns_alarm.store(true, Ordering::Relaxed);
                tracing::warn!("{shortage}");
            }
            (AlarmDecision::Clear, _) if is_raised && self.is_automatic().await? => {
                self.propose(Command::Alarm {
                    action: AlarmAction::Deactivate,
                    alarm: self.own,
                })
                .await?;
                tracing::info!(
                    "cleared this member's NOSPACE alarm because a quorum of members has enough \
                     free space again"
                );
            }
            // A later alarm is somebody else's.
            (AlarmDecision::Clear, _) if !is_raised && is_current => {
                owns_alarm.store(false, Ordering::Relaxed)
            }
            _ => {}
        }
        Ok(())
    }

    /// True unless an operator has raised this member's alarm. Only a member records a cause, which identifies its
    /// alarm even if the proposal was committed after it had timed out.
    async fn is_automatic(&self) -> Result<bool, Status> {
        let owns_alarm = self.node.space.owns_alarm.load(Ordering::Relaxed);
        Ok(owns_alarm || alarms::shortage(&self.node, &self.own).await?.is_some())
    }

    fn update_index_waiver(&mut self, decision: AlarmDecision) {
        let is_outgrown = matches!(
            (self.shortage, decision),
            (Some(Shortage::Memory(_)), AlarmDecision::Clear)
        );
        if !is_outgrown {
            self.outgrown_since = None;
        } else if self.outgrown_since.is_none() {
            self.outgrown_since = Some(Instant::now());
        }

        // Members with equal memory run out together. The delay lets their reports arrive before the limit is waived.
        let is_waived = self
            .outgrown_since
            .is_some_and(|since| since.elapsed() >= 2 * CHECK_SPACE_EVERY);
        self.node
            .space
            .is_index_limit_waived
            .store(is_waived, Ordering::Relaxed);
    }

    /// Tells the other members whether this one is out of memory.
    fn report_memory(&self) {
        let replica = self.node.replica();
        let mut findings = Vec::new();
        if let Some(Shortage::Memory(bytes)) = self.shortage {
            let detail = format!("has reached the {} memory limit for its key index", Size(bytes));
            findings.push(Finding::new(
                replica.node(),
                Cause::MemoryFull,
                Effect::Warning,
                detail,
            ));
        }
        replica.set_findings("index memory", findings);
    }

    /// Compacts one revision further if the deletions at the compacted one take memory that the index needs.
    async fn remove_last_deletions(&self) {
        let space = &self.node.space;
        let used = self.node.shared();
        let kept = *used.last_deletions.lock();
        let all = used.index_bytes().saturating_add(kept.index_bytes as u64);
        let is_in_the_way = kept.index_bytes as u64 > space.index.margin() && all > space.index.bytes();
        if is_in_the_way && used.revision() > kept.revision {
            let revision = Revision(kept.revision.0 + 1);
            let limit = self.node.compaction_limit().await;
            let is_permitted = limit.is_ok_and(|limit| limit.is_none_or(|limit| revision <= limit));
            // A failure is tried again at the next look, unless a client has compacted further.
            if is_permitted && self.propose(Command::Compact { revision }).await.is_ok() {
                tracing::info!(
                    revision = revision.0,
                    "compacted one additional revision to free the memory used by keys that were deleted at \
                     the previous compaction revision"
                );
            }
        }
    }

    async fn propose(&self, command: Command) -> Result<(), Status> {
        self.node.propose(Caller::Member, command).await.map(drop)
    }

    /// The resource that has run short; `None` if there is enough space.
    fn find_shortage(&self, verdict: &Verdict, is_raised: bool) -> Option<Shortage> {
        let space = &self.node.space;
        let used = self.node.shared();
        let was_out_of_memory = matches!(self.shortage, Some(Shortage::Memory(_)));
        if space.data.is_used_up(used.bytes(), is_raised) {
            Some(Shortage::Quota(space.data.bytes()))
        } else if space
            .index
            .is_used_up(used.index_bytes(), is_raised || was_out_of_memory)
        {
            Some(Shortage::Memory(space.index.bytes()))
        } else {
            has_full_disk(verdict).then_some(Shortage::Disk)
        }
    }

    /// Takes a snapshot if it would replace a much larger one. That also lets the log reuse the files before it.
    async fn replace_oversized_snapshot(&self) {
        let node = Arc::clone(&self.node);
        let room = tokio::task::spawn_blocking(move || node.replica().disk_room()).await;
        if let Ok(Ok(room)) = room
            && is_worth_a_snapshot(&room, next_snapshot_bytes(self.node.shared()))
        {
            // Fails only if the replica has stopped, which is reported elsewhere.
            let _ = self.node.replica().trigger_snapshot().await;
        }
    }
}

fn has_full_disk(verdict: &Verdict) -> bool {
    let mut findings = verdict.findings.iter();
    findings.any(|finding| finding.member == Some(verdict.node) && finding.cause == Cause::DiskFull)
}

/// True if a new snapshot would free scarce disk space, because the last one was taken of a much larger
/// state.
fn is_worth_a_snapshot(room: &DiskRoom, state: u64) -> bool {
    let is_scarce = room.free < room.snapshot.saturating_add(DISK_MARGIN);
    is_scarce && room.snapshot / 2 > state.saturating_add(DISK_MARGIN)
}

/// A resource that has run short. `Display` adds the remedy.
#[derive(Clone, Copy)]
enum Shortage {
    Quota(u64),
    Memory(u64),
    Disk,
}

impl Shortage {
    fn resource(&self) -> Resource {
        match self {
            Shortage::Quota(_) => Resource::Quota,
            Shortage::Memory(_) => Resource::Memory,
            Shortage::Disk => Resource::Disk,
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Shortage::Quota(bytes) => write!(
                f,
                "keys and revision history have reached the storage quota of {}; increase \
                 --quota-backend-bytes, or reduce usage to {} or less ({HOW})",
                Size(*bytes),
                Size(bytes - bytes / 16)
            ),
            Shortage::Memory(bytes) => write!(
                f,
                "the key index and leases have reached their memory limit of {}; give this member more \
                 memory, or reduce usage ({HOW})",
                Size(*bytes)
            ),
            Shortage::Disk => f.write_str(
                "this member's disk is almost full, and the members that still have free space do not form \
                 a quorum; free disk space, or start any members that are down; see \
                 `quorate docs disaster-recovery disk-full-or-quota-exceeded`",
            ),
        }
    }
}

const HOW: &str = "delete keys with `quorate ctl del`, then compact to the current revision with \
     `quorate ctl compaction`; the NOSPACE alarm then clears automatically";
const LOOK_IN_SHORTAGE_EVERY: Duration = Duration::from_millis(200);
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
    fn oversized_snapshot_is_replaced_only_if_space_is_scarce() {
        let mut emptied = DiskRoom::default();
        emptied.free = 50 << 20;
        emptied.snapshot = 60 << 20;
        assert!(is_worth_a_snapshot(&emptied, 1 << 20));
        assert!(!is_worth_a_snapshot(&emptied, 40 << 20), "it would free little");
        emptied.free = 900 << 20;
        assert!(!is_worth_a_snapshot(&emptied, 0), "there is no need");
    }
}
