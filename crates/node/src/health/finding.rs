//! One trouble: whose it is, its cause, and what it stops.

use std::fmt;
use std::time::Duration;

use quorate_raft::NodeId;

/// A health finding: a problem detected on one member or in the cluster as a whole.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}", self.describe(|node| node.to_string()))]
#[non_exhaustive]
pub struct Finding {
    /// The affected member, or `None` if the finding applies to the whole cluster.
    pub member: Option<NodeId>,
    /// The type of problem.
    pub cause: Cause,
    /// The problem's impact on availability.
    pub effect: Effect,
    /// A description that is displayed after the member name, such as "has a full disk". The wording may change in
    /// any release, so match on [`Self::cause`] instead.
    pub detail: String,
    /// The other member involved, if the problem concerns a connection between two members. Its name is displayed
    /// after [`Self::detail`].
    pub peer: Option<NodeId>,
}

/// The impact of a health finding on availability, ordered from least to most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Effect {
    /// The member still serves requests.
    Warning,
    /// Requests to the member fail, but the member still counts toward the quorum.
    NotServing,
    /// Requests to the member fail, and the member does not count toward the quorum.
    NotStoring,
    /// Writes fail on all members.
    WritesStop,
}

impl Effect {
    /// Returns the name used in JSON output. The name is stable across releases.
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
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $advice:literal $(, server: $server:literal)?;)*) => {
        /// The type of problem that a health finding reports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Cause {
            $($(#[$doc])* $variant,)*
        }

        impl Cause {
            /// Returns the name used in health reports, metrics and JSON output. The name is stable across releases.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the recommended operator action, as one or more complete sentences.
            #[must_use]
            pub fn advice(self) -> &'static str {
                match self {
                    $(Self::$variant => $advice,)*
                }
            }

            /// Like [`Self::advice`], but with the server's commands in place of the library's API.
            #[doc(hidden)]
            #[must_use]
            pub fn server_advice(self) -> &'static str {
                match self {
                    $($(Self::$variant => $server,)?)*
                    _ => self.advice(),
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
    /// A write or sync of the write-ahead log (WAL) is blocked.
    DiskHung = "disk_hung",
        "Check the storage device and file system that hold the member's data directory.";
    /// Disk latency is high.
    DiskSlow = "disk_slow", "Move the member's data directory to a faster or dedicated disk.";
    /// The disk has no space for the next snapshot or WAL file. The member continues to persist entries until its
    /// preallocated WAL space is exhausted.
    DiskFull = "disk_full",
        "Delete unrelated files from the member's disk, or old data that you no longer need from `set-aside` in its \
         data directory, or enlarge the disk. If the disk has free space, \
         check for inode exhaustion with `df -i`. The member catches up automatically once space is \
         available (see `quorate docs disaster-recovery disk-full-or-quota-exceeded`).";
    /// A disk write failed with an I/O error.
    DiskFailed = "disk_failed",
        "Check the member's storage device and file system, and look for I/O errors in the kernel log.";
    /// The data directory path no longer refers to the directory that the member has open.
    DirectoryMoved = "directory_moved",
        "Remount the member's volume, or move the data directory back to its original path. Do not \
         restart the member until you have done so.";
    /// Another process deleted or replaced files that the member needs.
    FilesDeleted = "files_deleted",
        "Exclude the data directory from cleanup jobs. Until the member has rewritten the deleted files, \
         its running process may hold the only copy, so take a backup before you restart the member.";
    /// The state machine thread is not making progress.
    ApplyStuck = "apply_stuck",
        "If all members stay in the same command, restart all of them with a fixed state machine, or with that \
         command's ID in `--skip-command` or `Config::skip_command`. Otherwise, if the problem persists and the \
         member's disk is healthy, restart the member.",
        server: "If the problem persists and the member's disk is healthy, restart the member.";
    /// The Raft thread is not making progress.
    LoopStuck = "loop_stuck",
        "If the problem persists and the member's disk is healthy, restart the member.";
    /// The member is unreachable: no peer receives messages from it, but its process is not known to have exited.
    Silent = "silent",
        "Check whether the member's process is suspended or hung, then check its host and network \
         connection.";
    /// The member's process has exited, was never started, or is not participating in the cluster.
    Down = "down",
        "Check the member's log, and start the member if it is not running. In a managed cluster, a \
         member that has lost its data rejoins automatically. In an unmanaged cluster, replace such a \
         member with a new one (see `quorate docs disaster-recovery replacing-a-failed-member`).",
        server: "Check the member's log, and start the member if it is not running. If it has lost its data \
         and does not rejoin automatically, run `quorate recover` on its machine.";
    /// Two running members are partitioned from each other in one or both directions.
    LinkCut = "link_cut", "Check network connectivity and firewall rules between the members' peer ports.";
    /// A member's actual peer address differs from the address in the cluster configuration.
    AddressDiffers = "address_differs",
        "If you intended to move the member, stop it and start it at the new peer address. Otherwise, \
         correct the peer address before any member restarts.";
    /// The member is lagging in persisting or applying committed entries.
    Behind = "behind",
        "The member catches up automatically. If the replication lag persists, check the member's network \
         connection and CPU usage.";
    /// The member has corrupt records on disk that have not been repaired.
    DamagedRecord = "damaged_record",
        "Check the member's log and disk. Corrupt records are repaired automatically if another member \
         has an intact copy, so start any members that are down. If no member has an intact copy, recover \
         the affected values from a backup (see `quorate docs disaster-recovery unrecoverable-values`).";
    /// A certificate expires soon.
    CertificateEnding = "certificate_ending",
        "Renew the certificate and replace the certificate file. The member reloads the file without a \
         restart.";
    /// A certificate has expired or is not valid yet, or the server certificate lacks server authentication or an
    /// advertised host.
    CertificateInvalid = "certificate_invalid",
        "Replace the certificate file. If only its dates are wrong, check the member's system clock \
         first. The member reloads the file without a restart.";
    /// The member's system clock differs from the clocks of the other members.
    ClockSkew = "clock_skew", "Check time synchronization (NTP) on the member's host.";
    /// The stored data is approaching the member's memory, disk or quota limit.
    SpaceLow = "space_low",
        "Delete unneeded data, or increase the member's memory, disk space or storage quota (see \
         `quorate docs disaster-recovery disk-full-or-quota-exceeded`).";
    /// The member is rejecting requests because it is short of memory or other resources.
    Overloaded = "overloaded",
        "Give the member more resources, or identify the clients that are causing the load.";
    /// The application has raised an alarm.
    Alarm = "alarm", "See the member's log for instructions on clearing the alarm.",
        server: "A NOSPACE alarm clears automatically once space is available (see \
         `quorate docs troubleshooting disk-full`). For a CORRUPT alarm, replace the affected member's data \
         with `quorate recover --replace NAME`.";
    /// The member has no leader or has lost contact with the leader.
    NoLeader = "no_leader",
        "Make sure that a majority of the voting members are running and can reach each other. A leader \
         is then elected automatically.";
    /// The cluster has lost quorum: fewer than a majority of the voting members can persist entries.
    NoMajority = "no_majority",
        "Start or repair the failed members, and writes resume automatically. If that is not possible, \
         recover the cluster with `quorate::recovery`.",
        server: "Start or repair the failed members, and writes resume automatically. If that is not \
         possible, run `quorate recover` on a member's machine. It shows its plan before it changes anything.";
    /// Log entries are taking too long to commit.
    Uncommitted = "uncommitted", "Check disk latency on the members and network bandwidth between them.";
    /// An application's state machine cannot be serialized, has diverged between members, or cannot be fully checked
    /// for divergence.
    StateMachine = "state_machine",
        "If the cause is a bug in the state machine, fix the bug and restart the members one at a time.";
    /// Committed entries are not reaching the continuous backup.
    BackupBehind = "backup_behind",
        "Client writes are not affected, and the member keeps retrying the backup. If you change the \
         backup settings, restart the member to apply them.";
    /// The member's members file does not match the cluster membership.
    ListDiffers = "list_differs",
        "Make sure that the members file is correct and identical on all members, and start any newly \
         listed members. Members reload the file without a restart.";
    /// The Raft logs have diverged: the member has committed entries that were missing from a leader's log.
    HistoryDiffers = "history_differs",
        "The Raft logs have diverged, and neither has been overwritten. Do not delete any data directory. \
         Choose which data to keep with `quorate::recovery`.",
        server: "The Raft logs have diverged, and neither has been overwritten. Do not delete any data \
         directory. Run `quorate recover` to compare them and choose which data to keep.";
    /// An application-defined cause, or a cause that was introduced in a newer release.
    Other = "other", "See the member's log for details.";
    /// An address in the members file belongs to a member of a different cluster.
    OtherCluster = "other_cluster",
        "The data of both clusters is preserved. Check the peer addresses and the mounted volumes. If they \
         are correct, choose which cluster to keep with `quorate::recovery`.",
        server: "The data of both clusters is preserved. Check the peer addresses and the mounted volumes. \
         If they are correct, run `quorate recover` to compare the clusters and choose which to keep.";
    /// The continuous backup has a gap, so some points in time cannot be restored.
    BackupGap = "backup_gap",
        "Run `quorate backup verify` to see what can be restored. Find out what deleted or replaced the \
         backup objects, or why the backup location was unreachable for an extended period.";
    /// Two clusters are writing to the same backup location.
    BackupShared = "backup_shared",
        "The backups of both clusters are preserved, and you must choose between them when you restore. \
         Stop the cluster that should not use this backup location, or give it a separate location. Then \
         move the directory of that cluster's backup lineage (timeline) elsewhere. Do not delete it, because it \
         may also contain this cluster's earlier history.";
    /// The member has paused applying commands while it hashes, serializes or fetches a large state. Reported only
    /// for applications that use the library.
    Paused = "paused",
        "The member resumes automatically, so do not restart it. Unless all members are paused, another one \
         serves requests in the meantime.";
    /// The disk will soon be full.
    DiskLow = "disk_low",
        "Delete unrelated files from the member's disk, or old data that you no longer need from `set-aside` in its \
         data directory, or enlarge the disk (see \
         `quorate docs disaster-recovery disk-full-or-quota-exceeded`).";
    /// The state has outgrown the member's memory.
    MemoryFull = "memory_full",
        "Give the member more memory, or delete unneeded data (see \
         `quorate docs disaster-recovery disk-full-or-quota-exceeded`).";
    /// The member has no data yet, and another initial member has or may have imported a database. Reported only for
    /// applications that use the library.
    AwaitingImport = "awaiting_import",
        "Start all initial members. An imported database is then copied automatically. If no member has \
         imported a database, `Config::assume_no_import` lets a majority start the cluster.";
    /// The member's embedded database has a different version than that of other members. Reported only for
    /// applications that use the library.
    EngineDiffers = "engine_differs",
        "Different database versions can execute a command differently, which makes the members diverge. \
         Complete the rolling upgrade, or deploy a build with the same database version on all members.";
    /// Two clusters with a common origin are running, for example the original and one that was restored from its backup.
    SplitBrain = "split_brain",
        "Each cluster may have acknowledged writes that the other lacks, so keep all data directories. Stop \
         the clients, and choose one cluster with `quorate::recovery`.",
        server: "Each cluster may have acknowledged writes that the other lacks, so keep all data directories. Stop \
         the clients, and choose one cluster with `quorate recover` on a member's machine.";
    /// The cluster has a leader, but lacks committed entries that its continuous backup has.
    RolledBack = "rolled_back",
        "Stop the clients, and restore the backup with `quorate::recovery`. To keep the members' data \
         instead, configure a new backup location.",
        server: "Stop the clients, and run `quorate recover --keep backup`, which discards the writes since the \
         rollback. To keep the members' data instead, configure a new backup location.";
    /// Members have missing, corrupt or outdated data, and cannot repair it automatically. Only a survey finds this.
    NeedsRecovery = "needs_recovery",
        "Plan a recovery with `quorate::recovery`.",
        server: "Run `quorate recover` on this machine. It shows its plan before it changes anything.";
    /// A recovery is running or was interrupted. Only a survey finds this.
    RecoveryUnfinished = "recovery_unfinished",
        "Start any stopped members. If the recovery was interrupted, run it again.",
        server: "Start any stopped members. If the recovery was interrupted, run `quorate recover` again.";
    /// No reachable member or backup has usable data. Only a survey finds this.
    NoData = "no_data",
        "Start all members, and check that their volumes are mounted. If the data is lost, restore a backup.",
        server: "Start all members, and check that their data and backup volumes are mounted. If the data \
         is lost, run `quorate recover --source PATH` with a snapshot file or a backup location.";
    /// The replica of a live migration is loading a snapshot. Only the server reports this cause and the following six.
    MigrationLoading = "migration_loading",
        "Start all members, and wait for the load to complete. The source keeps serving its clients.";
    /// The replicator of a live migration is not running, or reports a problem.
    MigrationStalled = "migration_stalled",
        "The source keeps serving its clients. Start all members, and fix the problems in the replicator's log. \
         With --replicate-from, that is normally the leader's log.";
    /// The two clusters of a live migration have different data.
    MigrationDiverged = "migration_diverged",
        "The source keeps serving its clients. Stop any client that writes to the replica, and run \
         `quorate migrate check` to see the difference and how to repair it.";
    /// A member's flags or release do not suit the state of a live migration.
    MigrationSettings = "migration_settings",
        "Until `quorate migrate finish`, run all members with the same release and the same --replicate-from \
         flags. Otherwise, remove these flags (see `quorate docs migration`).";
    /// The cluster is configured as a replica, but has its own data.
    MigrationSkipped = "migration_skipped",
        "A recovery or restore ends a live migration. If Quorate was the source, run \
         `quorate migrate finish --keep quorate`, which checks the proxies and prints the remaining steps. If etcd \
         serves the clients, cancel the migration (`quorate docs migration canceling-a-live-migration`). To start \
         again, use empty data directories and a new backup location.";
    /// A live migration has ended in favor of the other cluster.
    MigrationEnded = "migration_ended",
        "Stop this cluster. After a forced rollback, first save a snapshot of it, because it may have writes that \
         the other cluster lacks.";
    /// A live migration has finished, but nothing accepts connections at the addresses that its clients use.
    MigrationProxiesDown = "migration_proxies_down",
        "Start the proxies, or restart the members on etcd's original client addresses. \
         `quorate migrate finish` prints the steps.";
    /// A witness has helped to commit entries that only one full member has on disk.
    SingleCopy = "single_copy",
        "Losing that member's disk would lose acknowledged writes. Start, repair or add another full member, \
         which then catches up automatically.";
    /// The member is running, but a file or directory that it needs at startup has become unusable.
    CannotRestart = "cannot_restart",
        "Correct the named file or directory before the member restarts. Until then, the member keeps running with \
         what it loaded earlier.";
    /// The file system of the data directory has few or no free inodes.
    InodesLow = "inodes_low",
        "Delete unrelated files from the member's file system, and check the result with `df -i`. Without free \
         inodes, the member can neither save a snapshot nor restart.";
    /// An active client cannot connect, although its certificate was not revoked. Only the server reports this cause.
    ClientLockedOut = "client_locked_out",
        "Renew the certificate with `quorate credentials issue USER` or with your own CA, and restart the client. \
         If the client should no longer have access, revoke its certificate.";
    /// The member has started with older data than the continuous backup has, and no member with newer data is running.
    BehindBackup = "behind_backup",
        "Start any stopped members. If their data is lost, or all members were restored from older copies, restore the \
         backup with `quorate::recovery`, or with `Config::restore_archive` in an unmanaged cluster. To discard the \
         newer writes instead, restart the members with a new backup location.",
        server: "Start any stopped members. If their data is lost, or all members were restored from older copies, run \
         `quorate recover`. To discard the newer writes instead, restart the members with a new backup location.";
}

impl Finding {
    /// Creates a finding for `member`, or for the whole cluster if `member` is `None`. `detail` is displayed after
    /// the member name, so it should start with a verb, as in "has a full disk".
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

    /// Returns a finding if one of `member`'s certificates has expired, expires soon, or is not valid yet.
    ///
    /// `what` describes the certificate, for example "peer certificate". `valid` and `now` are in seconds since the
    /// Unix epoch. The finding has the given `effect` if the certificate is invalid, and is a warning otherwise.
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
            let when = format!("expired {} ago", until(valid.end()));
            (Cause::CertificateInvalid, effect, when)
        } else if now < *valid.start() {
            let when = format!("will not be valid for another {}", until(valid.start()));
            (Cause::CertificateInvalid, effect, when)
        } else if until(valid.end()).0 < ENDS_SOON.min(life / 10) {
            let when = format!("expires in {}", until(valid.end()));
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

    /// Formats the finding as a sentence without a final period. `name` maps node IDs to display names.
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
