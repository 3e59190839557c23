//! The rare events of managed members that many runs together must reach.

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
    Withdrawn "withdrawn" "An applicant gave up the cluster that it had agreed to.";
    OtherList "other-list" "Empty processes waited because their lists differed.";
    Joined "joined" "An applicant got a place in a running cluster.";
    Replaced "replaced" "A leader gave the place of a voter to a new id.";
    TwinChosen "twin-chosen" "It did so while the voter ran, because the name led to another process.";
    Removed "removed" "A leader left out a voter that its list lacked.";
    NewcomerDropped "newcomer-dropped" "A leader left out a newcomer that had not begun to vote.";
    SetAside "set-aside" "Old data was moved aside.";
    Forgotten "forgotten" "Old data was deleted.";
    GivenUp "given-up" "A keeper gave up its id.";
    Abandoned "abandoned" "A keeper gave up a directory with an empty log.";
    Retired "retired" "A handshake showed that a directory was an old copy.";
    LaterMembers "later-members" "A member let in a node that had joined after the end of its log.";
    WriteLost "write-lost" "A crash lost a write to a log.";
    Halted "halted" "A member reported that its cluster could not go on.";
    WitnessAhead "witness-ahead" "A survivor was named because only a witness had the newest entries.";
    Recovered "recovered" "A survivor began a new cluster.";
    Healed "healed" "The run ended with the wanted members.";
    Waiting "waiting" "The run ended with processes that rightly waited for a backup.";
    CopyUnnoticed "copy-unnoticed" "The run ended early: an old copy met a peer that remembered no more.";
    DataUnlisted "data-unlisted" "The run ended early: a list led to none of the members of a cluster that had data.";
    BackupUnread "backup-unread" "Empty processes waited because the backup could not be read.";
    BackupKept "backup-kept" "Empty processes waited because the backup had data that they must not restore.";
    ListMistyped "list-mistyped" "The person wrote a wrong list, and corrected it later.";
    CopyRefused "copy-refused" "A member refused a copy of a directory that ran at another address.";
    Restored "restored" "An applicant restored the backup as a cluster of itself alone.";
}
