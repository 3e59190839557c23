//! The rare events of managed members, and of the scenario `startup`, that many runs together must reach.

use quorate_node::managed::Wait;

macro_rules! marks {
    ($($mark:ident $name:literal $what:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum HealingMark {
            $(#[doc = $what] $mark,)*
        }

        impl HealingMark {
            /// In the order of the declaration.
            pub(crate) const NAMES: &[&str] = &[$($name,)*];
        }
    };
}

marks! {
    Begun "begun" "A cluster began.";
    BegunAgain "begun-again" "An empty cluster began after all acknowledged writes were lost.";
    Withdrawn "withdrawn" "A joiner gave up the cluster that it had agreed to.";
    OtherList "other-list" "Empty processes waited because their lists differed.";
    Joined "joined" "A joiner was admitted to a running cluster.";
    Replaced "replaced" "A leader replaced a voter with a new member ID.";
    TwinChosen "twin-chosen" "It did so while the voter ran, because the name led to another process.";
    Removed "removed" "A leader left out a voter that its list lacked.";
    NewcomerDropped "newcomer-dropped" "A leader left out a newcomer that had not begun to vote.";
    LeaderMoved "leader-moved" "A leader was asked to hand over while a new member was catching up.";
    DownloadKept "download-kept" "A new member kept a former leader's snapshot when the next leader offered its own.";
    AttemptDeleted "attempt-deleted" "The directory of an unfinished replacement was deleted when a later one began.";
    Renamed "renamed" "A member ran under another name than the log had.";
    SetAside "set-aside" "Old data was moved aside.";
    Forgotten "forgotten" "Old data was deleted.";
    GivenUp "given-up" "A process stopped its node.";
    Abandoned "abandoned" "A reconciler gave up a directory with an empty log.";
    Retired "retired" "A handshake showed that a directory was an old copy.";
    LaterMembers "later-members" "A member let in a node that had joined after the end of its log.";
    Halted "halted" "A member reported that its cluster could not go on.";
    WitnessAhead "witness-ahead" "The cluster was rebuilt because only a witness had the newest entries.";
    Recovered "recovered" "A survivor began a new cluster.";
    Healed "healed" "The run ended with the wanted members.";
    Waiting "waiting" "The run ended with processes that rightly waited for a backup.";
    CopyUnnoticed "copy-unnoticed" "The run ended early, because an undetected old copy broke G1 or G3.";
    TwoHistories "two-histories" "A cluster began beside another one, which no list led to. Both were kept.";
    HistoryChosen "history-chosen" "Health reported two clusters, and the person chose one.";
    ListTakenBack "list-taken-back" "The person listed the members with the data again.";
    MountedLate "mounted-late" "A process started on an empty mount point.";
    StartedOnCopy "started-on-copy" "A member was started on a copy of another member's directory.";
    HalfFull "half-full" "A damaged directory left little room on its disk.";
    RoomMade "room-made" "Old data was deleted early, because two other voters had it.";
    RepairedFromOldData "repaired-from-old-data" "A member got a snapshot that lacked records, and took them from its old data.";
    SuccessorMet "successor-met" "A member stopped, because it met its cluster's successor.";
    TakeoverRead "takeover-read" "A running member stopped, because it read the takeover of its backup location.";
    ReplacementRelayed "replacement-relayed" "A member stopped, because another member of its cluster had.";
    OwnerObjected "owner-objected" "A running cluster objected to the takeover of its backup location.";
    PredecessorExpired "predecessor-expired" "A cluster deleted an expired object of a cluster that it has replaced.";
    AllReplaced "all-replaced" "The operator replaced all members in one edit.";
    RecoveryDropped "recovery-dropped" "A restore failed, or its result was not used.";
    BackupUnread "backup-unread" "Empty processes waited because the backup could not be read.";
    BackupKept "backup-kept" "Empty processes waited because the backup had data that they must not restore.";
    ListMistyped "list-mistyped" "The person wrote a wrong list, and corrected it later.";
    CopyRefused "copy-refused" "A member refused a copy of a directory that ran at another address.";
    Restored "restored" "A joiner restored the backup as a cluster of itself alone.";
    Interleaved "interleaved" "A loop of the backup made a step between two calls of another.";
    Expired "expired" "A cluster deleted an object of its own.";
    LineageTakenOver "lineage-taken-over" "A successor closed the lineage of another cluster.";
    BucketEmptied "bucket-emptied" "All objects were deleted.";
    BucketSwapped "bucket-swapped" "The URL led to another backup location for a while.";
    BucketMoved "bucket-moved" "The operator copied the backup, and changed its URL to the copy.";
    BucketRenewed "bucket-renewed" "Health asked for another folder, and the person gave one.";
    ObjectHarmed "object-harmed" "An object was deleted or damaged.";
    ClockSet "clock-set" "The clock of a host was wrong for a while.";
    LossReported "loss-reported" "Health reported that the backup had lost writes.";
    LossNamed "loss-named" "A survey named revisions that were lost.";
    RestoreAsked "restore-asked" "A restore asked which history was meant.";
    RestoredByTime "restored-by-time" "A restore gave the state at a time.";
    TimeUnknown "time-unknown" "A restore refused a time at which the backup had not dated the writes.";
    Held "held" "A member started with a hold, because the backup had entries that its log lacked.";
    WitnessHeld "witness-held" "That member was a witness.";
    VolumesRolledBack "volumes-rolled-back" "All or most members were restarted on earlier snapshots of their volumes.";
    BackupChosen "backup-chosen" "Members waited because of the backup, and the operator continued with its data.";

    Converged "converged" "A run of the scenario `recovery` ended with one cluster. Its marks start with this one.";
    NothingLeft "nothing-left" "The run ended because the disasters had destroyed every copy of the data.";
    FilesRestored "files-restored" "All members were restored from file-level copies.";
    MajorityRestored "majority-restored" "Only a majority of the members was restored from such copies.";
    RollbackRecovered "rollback-recovered" "A recovery chose the backup while most members were held behind it.";
    RebuiltFromMember "rebuilt-from-member" "A recovery built a cluster from a member's data.";
    RebuiltFromBackup "rebuilt-from-backup" "A recovery built a cluster from the backup.";
    LaggingMemberSkipped "lagging-member-skipped" "A member's data lacked acknowledged writes of the chosen source.";
    OlderBackupSkipped "older-backup-skipped" "The backup lacked acknowledged writes of the chosen source.";
    RolledBack "rolled-back" "A point-in-time recovery was completed.";
    TwoClustersServed "two-clusters-served" "Two clusters had leaders at once.";
    SideKept "side-kept" "A recovery continued with the history that the operator had chosen.";
    FailedOver "failed-over" "A recovery made the other site active.";
    SwitchedOver "switched-over" "A switchover was completed.";
    ReplacedOnRequest "replaced-on-request" "A recovery replaced the member that the operator had named.";
    Rejoined "rejoined" "A recovery brought members into an existing cluster.";
    Resumed "resumed" "A recovery released the members that an interrupted one had fenced.";
    Superseded "superseded" "A coordinator stopped because another one had taken over.";
    BuilderGivenUp "builder-given-up" "The operator chose to continue without an unreachable builder.";
    BuildDiscarded "build-discarded" "A build failed, or its attempt had lost the fence.";
    InstructionRefused "instruction-refused" "A member refused an outdated instruction.";
    CompletedWhileStopped "completed-while-stopped" "A recovery was completed on the machine of a stopped member.";
    BuiltWhileStopped "built-while-stopped" "The command built the new cluster in place of its stopped member.";
    RestartedFenced "restarted-fenced" "A process found a fence at startup.";

    RememberedById "remembered-by-id" "A peer knew an empty member's chosen ID. The marks of `startup` start with this one.";
    RememberedByAddress "remembered-by-address" "A peer knew the address of an empty member with derived IDs.";
    RefusedForBackup "refused-for-backup" "An empty member did not bootstrap, because only the backup had data.";
    AwaitingRestore "awaiting-restore" "The run ended because only the backup had data.";
    AskedAgain "asked-again" "An empty member asked its peers again after it had read the backup.";
    StartedLate "started-late" "An initial member first started after the others had written the backup.";
    EmptyUnnoticed "empty-unnoticed" "An emptied member started, because nothing that it reached remembered it.";
    DirectoryRejected "directory-rejected" "A peer that remembered such a member refused it in a handshake.";
    UnmanagedRolledBack "unmanaged-rolled-back" "All or most unmanaged members were restarted on earlier snapshots.";
    UnmanagedHeld "unmanaged-held" "An unmanaged member started with a hold.";
    UnmanagedWitnessHeld "unmanaged-witness-held" "An unmanaged witness started with a hold.";
}

impl HealingMark {
    #[expect(clippy::wildcard_enum_match_arm, reason = "most waits are common")]
    pub(super) fn of_wait(wait: &Wait) -> Option<Self> {
        match wait {
            Wait::OtherList(_) => Some(Self::OtherList),
            Wait::ForBackup(_) => Some(Self::BackupUnread),
            Wait::ForPermission => Some(Self::BackupKept),
            _ => None,
        }
    }
}
