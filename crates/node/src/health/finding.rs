//! One trouble: whose it is, its cause, and what it stops.

use std::fmt;
use std::time::Duration;

use quorate_raft::NodeId;

/// One trouble of a member, or of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}", self.describe(|node| node.to_string()))]
#[non_exhaustive]
pub struct Finding {
    /// The member that has the trouble. `None` if it is the cluster's.
    pub member: Option<NodeId>,
    /// The kind of trouble.
    pub cause: Cause,
    /// The work that it stops.
    pub effect: Effect,
    /// The words that follow the member's name, such as "has a disk that hangs". They may change in any release.
    pub detail: String,
    /// The member at the other end of a link. Its name follows the detail.
    pub peer: Option<NodeId>,
}

/// The work that a trouble stops, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Effect {
    /// Nothing has stopped yet.
    Warning,
    /// Requests to the member fail. It still counts for a majority.
    NotServing,
    /// Requests to the member fail, and it does not count for a majority.
    NotStoring,
    /// Writes fail on all members.
    WritesStop,
}

impl Effect {
    /// The name in JSON. It does not change between releases.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::NotServing => "not_serving",
            Self::NotStoring => "not_storing",
            Self::WritesStop => "writes_stop",
        }
    }
}

macro_rules! causes {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $advice:literal;)*) => {
        /// The kind of a trouble.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Cause {
            $($(#[$doc])* $variant,)*
        }

        impl Cause {
            /// The name in reports, metrics and JSON. It does not change between releases.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// What an operator can do about it, in whole sentences.
            #[must_use]
            pub fn advice(self) -> &'static str {
                match self {
                    $(Self::$variant => $advice,)*
                }
            }

            pub(super) fn named(name: &str) -> Self {
                match name {
                    $($name => Self::$variant,)*
                    _ => Self::Other,
                }
            }
        }
    };
}

causes! {
    /// An operation of the log's disk does not end.
    DiskHung = "disk_hung", "Check the device and the file system of its data directory.";
    /// The disk works, but takes long.
    DiskSlow = "disk_slow", "Give it a faster disk, or one that nothing else writes to.";
    /// The disk has no space for the next snapshot or log file. The member stores entries until its reserve is used up.
    DiskFull = "disk_full", "Remove other files from its disk, or enlarge the disk. If space is free, check the inodes with `df -i`. The member then catches up automatically (docs/3-run/disaster-recovery.md#disk-full-or-quota-exceeded).";
    /// The disk answers a write with an error.
    DiskFailed = "disk_failed", "Check the device and the file system, and read the kernel's log.";
    /// The path of the data directory no longer leads to the directory in use.
    DirectoryMoved = "directory_moved", "Mount its volume again, or move the directory back. Do not restart it before that.";
    /// Another program has deleted or replaced files that the member needs.
    FilesDeleted = "files_deleted", "Exclude these files from cleanup jobs. Until they are rewritten, the running process may hold the last copy, so take a backup before you restart it.";
    /// The thread of the state machine makes no progress.
    ApplyStuck = "apply_stuck", "If this lasts and its disk is sound, restart it.";
    /// The loop that runs consensus makes no progress.
    LoopStuck = "loop_stuck", "If this lasts and its disk is sound, restart it.";
    /// No member hears this one, and its host does not say that the process has ended.
    Silent = "silent", "Check whether its process is frozen, and then its machine and its network.";
    /// The process has ended, was never started, or does not take part.
    Down = "down", "If it does not run, start it, and read its log. A member whose data is lost comes back by itself if a list manages the members, and must otherwise be replaced (docs/3-run/disaster-recovery.md#replacing-a-failed-member).";
    /// One member does not hear another, which runs.
    LinkCut = "link_cut", "Check the network and the firewalls between the two peer ports.";
    /// A member runs at another address than the one that the cluster has recorded.
    AddressDiffers = "address_differs", "If that member is to move, stop it and start it at the new address. Otherwise correct the address before any member restarts.";
    /// Committed entries reach the member too slowly.
    Behind = "behind", "It catches up by itself. If this lasts, check its network and its CPU.";
    /// Records on the disk are damaged, and have not been repaired.
    DamagedRecord = "damaged_record", "Read its log, and check its disk. If another member has the records, they are repaired from there. Otherwise follow docs/3-run/disaster-recovery.md#unrecoverable-values.";
    /// A certificate expires soon.
    CertificateEnding = "certificate_ending", "Replace the file. No restart is needed.";
    /// A certificate has expired, or is not valid yet.
    CertificateInvalid = "certificate_invalid", "Check its clock, and replace the file. No restart is needed.";
    /// The time of day differs from that of the other members.
    ClockSkew = "clock_skew", "Check the time synchronization of its machine.";
    /// The state will soon have no more room.
    SpaceLow = "space_low", "Delete data that is not needed, or give the member more memory, disk space or quota (docs/3-run/disaster-recovery.md#disk-full-or-quota-exceeded).";
    /// Requests are refused for lack of memory or other resources.
    Overloaded = "overloaded", "Give it more resources, or find the clients that hold them.";
    /// The application has raised an alarm.
    Alarm = "alarm", "Its log says how the alarm ends.";
    /// The member knows no leader.
    NoLeader = "no_leader", "A leader is elected once a majority of the voters works and is connected.";
    /// Too few voters can store entries.
    NoMajority = "no_majority", "Repair the members that are named. Writes then go on by themselves. If their data is gone, follow docs/3-run/disaster-recovery.md#quorum-loss.";
    /// Entries wait too long for a majority.
    Uncommitted = "uncommitted", "Check the disks of the members and the bandwidth between them.";
    /// A library's state machine cannot be saved, or the members differ or are not compared.
    StateMachine = "state_machine", "If the state machine is at fault, correct it, and restart the members one after the other.";
    /// Committed entries do not reach the continuous backup.
    BackupBehind = "backup_behind", "Writes go on, and the member keeps trying. Other settings for the backup need a restart.";
    /// The member's list of members is not that of the cluster.
    ListDiffers = "list_differs", "Give all members the same, correct list, and start those that are new in it. A member reads its list again without a restart.";
    /// The member has committed entries that a leader has lacked.
    HistoryDiffers = "history_differs", "Both histories are kept. Save the data of this member and of the leader. To keep the leader's, replace this member (with a list of members: restart it with an empty directory); to keep this member's, restore the cluster from its data (docs/3-run/disaster-recovery.md#split-brain).";
    /// A cause that only the application or a newer release knows.
    Other = "other", "Read its log.";
    /// A listed address leads to a member of another cluster.
    OtherCluster = "other_cluster", "The data of both clusters is kept. Look at the keys of each before you choose: either may have the only copy of the real data. Then stop the members of the cluster that you do not want, and move their directories away. If one was recovered from the other, a member of the old one that restarts waits until then.";
    /// The continuous backup cannot restore a part of the history.
    BackupGap = "backup_gap", "`quorate backup verify` shows what can be restored. Find out what has deleted or replaced objects, or why the backup was out of reach for so long.";
    /// Two clusters write their histories to one continuous backup.
    BackupShared = "backup_shared", "Both are kept, and a restore asks which is meant. Stop the cluster that does not belong there or give it another folder, and delete the folder of its lineage.";
    /// A library's member hashes, encodes or fetches a large state.
    Paused = "paused", "It goes on by itself, and another member serves meanwhile. Do not restart it.";
    /// The disk will soon be full.
    DiskLow = "disk_low", "Remove other files from its disk, or enlarge the disk (docs/3-run/disaster-recovery.md#disk-full-or-quota-exceeded).";
    /// The state has outgrown the member's memory.
    MemoryFull = "memory_full", "Give the member more memory, or delete data that is not needed (docs/3-run/disaster-recovery.md#disk-full-or-quota-exceeded).";
}

impl Finding {
    /// A trouble of `member`, or of the cluster. `detail` continues a sentence that begins with the member's name.
    #[must_use]
    pub fn new(
        member: impl Into<Option<NodeId>>,
        cause: Cause,
        effect: Effect,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            member: member.into(),
            cause,
            effect,
            detail: detail.into(),
            peer: None,
        }
    }

    /// The trouble with a certificate of `member`, if there is one. `what` names it, such as "peer certificate".
    /// `effect` applies while it is not valid. Times are seconds since 1970.
    #[must_use]
    pub fn of_certificate(
        member: NodeId,
        what: &str,
        valid: std::ops::RangeInclusive<i64>,
        now: i64,
        effect: Effect,
    ) -> Option<Self> {
        let until = |time: &i64| Span(Duration::from_secs(time.abs_diff(now)));
        let life = Duration::from_secs(valid.end().abs_diff(*valid.start()));
        let (cause, effect, when) = if now > *valid.end() {
            let when = format!("ended {} ago", until(valid.end()));
            (Cause::CertificateInvalid, effect, when)
        } else if now < *valid.start() {
            let when = format!("is not valid for another {}", until(valid.start()));
            (Cause::CertificateInvalid, effect, when)
        } else if until(valid.end()).0 < ENDS_SOON.min(life / 10) {
            let when = format!("ends in {}", until(valid.end()));
            (Cause::CertificateEnding, Effect::Warning, when)
        } else {
            return None;
        };
        Some(Self::new(
            member,
            cause,
            effect,
            format!("has a {what} that {when}"),
        ))
    }

    /// The trouble as a sentence without its period, with members as `name` calls them.
    #[must_use]
    pub fn describe(&self, name: impl Fn(NodeId) -> String) -> String {
        let subject = self.member.map_or_else(|| "the cluster".to_owned(), &name);
        match self.peer {
            Some(peer) => format!("{subject} {} {}", self.detail, name(peer)),
            None => format!("{subject} {}", self.detail),
        }
    }
}

/// A duration in the words of a finding.
#[derive(Clone, Copy, Debug)]
pub struct Span(pub Duration);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounded = |unit: u64| self.0.as_secs().saturating_add(unit / 2) / unit;
        match self.0.as_secs() {
            0 => write!(f, "{} ms", self.0.as_millis()),
            1..10 => write!(f, "{:.1} s", self.0.as_secs_f64()),
            10..120 => write!(f, "{} s", self.0.as_secs()),
            120..7200 => write!(f, "{} minutes", rounded(60)),
            7200..172_800 => write!(f, "{} hours", rounded(3600)),
            _ => write!(f, "{} days", rounded(86_400)),
        }
    }
}

const ENDS_SOON: Duration = Duration::from_secs(14 * 86_400);
