//! The rules of service, by name.

use std::fmt;

use crate::invariant::{Invariant, Violation};

/// A promise of service within a stated time, or of managed members. [`Failure::rule`](crate::Failure::rule) names
/// the promise that a run breaks. Its invariant is [`Invariant::Progress`], and for G1 to G5, G17, G18 and G21 to G23
/// the nearest one of safety.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServiceRule {
    /// L4: a member that is connected with a healthy majority serves writes and reads within five seconds.
    WritesGoOn,
    /// L5: once faults end, every member serves writes and reads within five seconds.
    ServesAgain,
    /// L6: a healthy leader that is connected with a healthy majority stays, however narrow the links are.
    StableLeader,
    /// V1: a member's verdict is "well", or says that it serves, only while writes through it go on.
    WellMeansWrites,
    /// V2: a hung or full disk, a silent member and a cut link are named within five seconds.
    TroubleNamed,
    /// V3: ten seconds after the last trouble, every verdict is "well".
    WellAgain,
    /// S3: after everything is deleted and compacted, half of each disk is free within twenty seconds.
    SpaceComesBack,
    /// S4: no member has to be replaced because of a damaged record while the others are sound.
    DamageHeals,
    /// G1: no cluster commits while another does or could.
    OneCluster,
    /// G2: no empty cluster begins while a listed directory has an acknowledged write.
    NeverEmpty,
    /// G3: a cluster never commits another entry at the index of one that it has committed.
    WritesAreKept,
    /// G4: no id starts in an empty directory twice.
    IdsAreUsedOnce,
    /// G5: data moves only for a committed new id, and is deleted only when that id has its writes.
    LastCopyStays,
    /// G6: no voter is replaced while it answers its leader, and the members come to rest.
    NoTurns,
    /// G7: a leader leaves out a listed voter only for a new id of the same name.
    SilenceRemovesNobody,
    /// G8: once faults end, the cluster has the wanted members within thirty seconds, unless it needs a backup.
    MembersHeal,
    /// G9: a removal leaves a majority that runs, and takes no working voter while listed ones are missing.
    RemovalsKeepEnough,
    /// G10: no wrong list gives a member a wrong address, or removes one, and no member admits a copy.
    MistakesChangeNothing,
    /// G11: health names a wrong list within fifteen seconds.
    MistakesAreNamed,
    /// G12: once faults end, a cluster that has a leader is never without one for long, whoever is being repaired.
    RepairsStopNobody,
    /// G13: a member that is being replaced keeps its new id, whoever leads.
    ReplacementKeepsId,
    /// G14: a leader change does not discard the snapshot that a new member is receiving.
    ReplacementKeepsProgress,
    /// G15: unfinished replacements leave at most two directories in `set-aside`.
    SetAsideIsBounded,
    /// G16: a leader does not undo a manual membership change that was accepted.
    ManualChangesLast,
    /// B1: a restore has all that health calls safe. If the bucket is harmed, health says so within thirty seconds.
    SafeMeansRestorable,
    /// B2: no cluster deletes from another's lineage, and only a successor closes one, whose writer must be silent.
    BackupHasOwner,
    /// B3: a restore gives the state that was asked for, and refuses none that is kept. A survey says which those are.
    RestoresAreExact,
    /// B4: once faults end, the backup catches up and expires within thirty seconds, or health asks for a person.
    BackupCatchesUp,
    /// L7: a leader with a full disk hands over within five seconds, if a healthy majority exists.
    FullLeaderHandsOver,
    /// L8: if no quorum has disk space, writes are refused within five seconds, which keeps the reserve for deletions.
    ReserveIsKept,
    /// G17: a recovery loses no acknowledged write that a reachable source has, unless the operator has chosen that.
    RecoveryKeepsWrites,
    /// G18: two clusters serve only if a recovery could not reach a member, and the planner then reports split brain.
    OneClusterIsLive,
    /// G19: the survey from which a recovery is planned or refused changes no file.
    RefusalsChangeNothing,
    /// G20: once faults end, repeating the recovery brings all members into one cluster, if any data is left.
    RecoveriesConverge,
    /// G21: no member serves, campaigns with or votes for a log that its reachable backup contradicts.
    BackupIsHeeded,
    /// G22: no unmanaged member starts empty if a reachable peer remembers it, or only its backup has the data.
    EmptyMembersAreRefused,
    /// G23: after a recovery, revisions are above those that clients of the surveyed clusters have seen.
    RevisionsOnlyGrow,
}

impl ServiceRule {
    /// Fails with `detail` unless `holds`.
    pub(crate) fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Result<(), Violation> {
        let of_safety = OF_SAFETY.into_iter().find(|(rule, _)| *rule == self);
        let invariant = of_safety.map_or(Invariant::Progress, |(_, invariant)| invariant);
        invariant.require(holds, || format!("{self}: {}", detail()))
    }

    /// The rule that the details of a failure begin with, and the rest of them.
    pub(crate) fn split(detail: &str) -> Option<(Self, &str)> {
        let split = |(rule, name): (Self, &str)| Some((rule, detail.strip_prefix(name)?.strip_prefix(": ")?));
        NAMES.into_iter().find_map(split)
    }
}

impl fmt::Display for ServiceRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAMES[*self as usize].1)
    }
}

/// In the order of the declaration. The names are identifiers, not prose: JSON output reports them as `invariant`, and
/// the public `Failure`, which cannot gain a field, carries its rule as a prefix of `detail`.
const NAMES: [(ServiceRule, &str); 37] = [
    (ServiceRule::WritesGoOn, "L4 writes go on"),
    (ServiceRule::ServesAgain, "L5 every member serves again"),
    (ServiceRule::StableLeader, "L6 a healthy leader stays"),
    (ServiceRule::WellMeansWrites, "V1 well only while writes go on"),
    (ServiceRule::TroubleNamed, "V2 troubles are named"),
    (ServiceRule::WellAgain, "V3 all is well again"),
    (ServiceRule::SpaceComesBack, "S3 space comes back"),
    (ServiceRule::DamageHeals, "S4 damage costs no member"),
    (ServiceRule::OneCluster, "G1 one cluster"),
    (ServiceRule::NeverEmpty, "G2 never an empty cluster"),
    (ServiceRule::WritesAreKept, "G3 writes are kept"),
    (ServiceRule::IdsAreUsedOnce, "G4 a lost id never votes"),
    (ServiceRule::LastCopyStays, "G5 the last copy stays"),
    (ServiceRule::NoTurns, "G6 twins take no turns"),
    (ServiceRule::SilenceRemovesNobody, "G7 silence removes nobody"),
    (ServiceRule::MembersHeal, "G8 the members heal"),
    (ServiceRule::RemovalsKeepEnough, "G9 removals leave enough"),
    (ServiceRule::MistakesChangeNothing, "G10 mistakes change nothing"),
    (ServiceRule::MistakesAreNamed, "G11 mistakes are named"),
    (ServiceRule::RepairsStopNobody, "G12 repairs stop nobody"),
    (ServiceRule::ReplacementKeepsId, "G13 a replacement keeps its id"),
    (
        ServiceRule::ReplacementKeepsProgress,
        "G14 a replacement keeps its progress",
    ),
    (ServiceRule::SetAsideIsBounded, "G15 set-aside is bounded"),
    (ServiceRule::ManualChangesLast, "G16 manual changes last"),
    (ServiceRule::SafeMeansRestorable, "B1 safe means restorable"),
    (ServiceRule::BackupHasOwner, "B2 a backup has an owner"),
    (ServiceRule::RestoresAreExact, "B3 restores are exact"),
    (ServiceRule::BackupCatchesUp, "B4 the backup catches up"),
    (ServiceRule::FullLeaderHandsOver, "L7 a full leader hands over"),
    (ServiceRule::ReserveIsKept, "L8 the reserve is kept"),
    (
        ServiceRule::RecoveryKeepsWrites,
        "G17 a recovery keeps reachable writes",
    ),
    (ServiceRule::OneClusterIsLive, "G18 one live cluster"),
    (
        ServiceRule::RefusalsChangeNothing,
        "G19 a refusal changes nothing",
    ),
    (ServiceRule::RecoveriesConverge, "G20 recoveries converge"),
    (ServiceRule::BackupIsHeeded, "G21 no outdated data is served"),
    (
        ServiceRule::EmptyMembersAreRefused,
        "G22 emptied members are refused",
    ),
    (ServiceRule::RevisionsOnlyGrow, "G23 revisions only grow"),
];

const OF_SAFETY: [(ServiceRule, Invariant); 10] = [
    (ServiceRule::RevisionsOnlyGrow, Invariant::RevisionOrder),
    (ServiceRule::EmptyMembersAreRefused, Invariant::SilentLoss),
    (ServiceRule::BackupIsHeeded, Invariant::SilentLoss),
    (ServiceRule::RecoveryKeepsWrites, Invariant::SilentLoss),
    (ServiceRule::OneClusterIsLive, Invariant::ElectionSafety),
    (ServiceRule::OneCluster, Invariant::ElectionSafety),
    (ServiceRule::NeverEmpty, Invariant::SilentLoss),
    (ServiceRule::WritesAreKept, Invariant::StateMachineSafety),
    (ServiceRule::IdsAreUsedOnce, Invariant::DurablePromise),
    (ServiceRule::LastCopyStays, Invariant::DurableOnQuorum),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_is_read_back_from_its_violation() {
        for (rule, _) in NAMES {
            let violation = rule.require(false, || "n1: why".to_owned()).unwrap_err();
            assert_eq!(ServiceRule::split(&violation.detail), Some((rule, "n1: why")));
        }
        assert_eq!(ServiceRule::split("nobody leads"), None);
    }
}
