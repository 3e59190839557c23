//! Describes invariants and service rules in human-readable reports.
//!
//! The titles that [`Invariant`] and [`ServiceRule`] display are stable identifiers in JSON output. Reports show only
//! the ID from the title, followed by a sentence that states what must hold. The sentences can be reworded freely.

use crate::invariant::Invariant;
use crate::liveness::ServiceRule;

/// The human-readable form of a violation.
#[derive(derive_more::Display)]
#[display("violated {requirement}: {observed}")]
pub(crate) struct Description {
    /// The ID of the violated rule and the sentence that states what must hold.
    pub(crate) requirement: String,
    /// What the checker observed, without the title of the rule.
    observed: String,
}

/// Describes a violation of the service rule whose title prefixes `detail`, or otherwise of `invariant`.
pub(crate) fn describe(invariant: Invariant, detail: &str) -> Description {
    let (title, sentence, observed) = match ServiceRule::split(detail) {
        Some((rule, observed)) => (rule.to_string(), service_rule_sentence(rule), observed),
        None => (invariant.to_string(), invariant_sentence(invariant), detail),
    };
    // Every title except that of `Assertion` starts with an ID.
    let requirement = match title.split_once(' ') {
        Some((id, _)) if invariant != Invariant::Assertion => format!("invariant {id} ({sentence})"),
        Some(_) | None => format!("an internal invariant ({sentence})"),
    };
    Description {
        requirement,
        observed: observed.to_owned(),
    }
}

#[expect(clippy::too_many_lines, reason = "an arm for each invariant")]
fn invariant_sentence(invariant: Invariant) -> &'static str {
    match invariant {
        Invariant::ElectionSafety => "at most one leader may be elected in each term",
        Invariant::LeaderAppendOnly => "a leader must never overwrite or delete entries in its own log",
        Invariant::LogMatching => {
            "two logs that contain an entry with the same index and term must be identical up to and \
             including that entry"
        }
        Invariant::LeaderCompleteness => {
            "a committed entry must be present in the log of every leader of a later term"
        }
        Invariant::StateMachineSafety => "all nodes must commit and apply the same entry at each log index",
        Invariant::Monotone => {
            "a running node's term, commit index and applied index must never decrease, entries must be \
             applied in order, and a node must never change its vote within a term"
        }
        Invariant::DurableOnQuorum => {
            "a committed entry must be persisted on a quorum that includes at least one node that is not a \
             witness, and two such nodes while their disks work"
        }
        Invariant::OwnTermCommit => {
            "a leader may advance the commit index only to an entry from its current term"
        }
        Invariant::OneChange => {
            "a leader's log must contain at most one uncommitted change to the set of voters"
        }
        Invariant::QuorumsIntersect => {
            "every quorum of a new configuration must overlap every quorum of the previous configuration"
        }
        Invariant::VotersOnly => {
            "a leader must be elected by a quorum of voters, not counting learners or removed nodes"
        }
        Invariant::CaughtUp => {
            "before a node is promoted to voter, it must have persisted every entry that was committed when \
             the membership change began or the leader was elected, whichever was later"
        }
        Invariant::EqualState => {
            "nodes that have applied the same entries must have identical state and produce identical \
             snapshots"
        }
        Invariant::DurablePromise => {
            "a node must persist a vote before sending it, and must persist a log entry before \
             acknowledging it or treating it as durable"
        }
        Invariant::MatchIsDurable => {
            "a leader may count an entry as replicated to a follower only if the follower has persisted the \
             entry"
        }
        Invariant::LeaseExcludes => {
            "while a leader holds a read lease, no other leader may commit an entry that the lease holder \
             does not have"
        }
        Invariant::LeaseIsPromised => {
            "a leader may hold a read lease only while enough nodes are barred from voting to prevent the \
             election of another leader, and must give up the lease before transferring leadership"
        }
        Invariant::PromiseKept => {
            "a node that has granted a read lease to a leader must not start an election or vote for \
             another node until the grant expires, except in a leadership transfer"
        }
        Invariant::Bounded => {
            "the log entries and pending reads that a node holds in memory must stay within the configured \
             limits"
        }
        Invariant::ConfigurationOfLog => {
            "the membership that a node uses or stores in a snapshot must match the membership recorded in \
             the log"
        }
        Invariant::MonotonicMatch => {
            "a leader's match index for a follower must never decrease within a term"
        }
        Invariant::PermittedLogChanges => {
            "a node may change its log only by appending entries, truncating uncommitted entries or \
             installing a newer snapshot of committed state"
        }
        Invariant::StateTransitions => {
            "a node may change roles only as Raft permits, and its reported role must match its actual role"
        }
        Invariant::TermsByCampaign => {
            "a new term may begin only when a node starts an election or replaces log entries with entries \
             fetched from a peer"
        }
        Invariant::QuorumLog => {
            "a write that was acknowledged to a client must be committed and persisted on a quorum"
        }
        Invariant::Recovery => {
            "a node must be able to recover all data that it synced to disk, must reject an inconsistent \
             data directory, and must not report a storage failure unless one was injected"
        }
        Invariant::SilentLoss => {
            "an acknowledged write must not be lost unless a node reports the loss, and nodes must reject \
             logs and peers that have detectably lost data"
        }
        Invariant::AnsweredOnce => "every client request must receive exactly one response",
        Invariant::OutcomeTold => {
            "once a node has committed an entry from a later term, it must report a definite outcome for \
             each command that it accepted in an earlier term"
        }
        Invariant::Linearizable => "the history of client operations must be linearizable",
        Invariant::RevisionOrder => {
            "a write that starts after another write has completed must be ordered after that write"
        }
        Invariant::OnceOnly => {
            "a request must be executed at most once, and a successful response must come from that \
             execution"
        }
        Invariant::PastState => {
            "a local read must return a state that actually existed, and successive local reads on a \
             running node must never return an older state"
        }
        Invariant::Progress => {
            "after fault injection ends, the cluster must elect a leader, respond to every request and \
             converge to the same state on all nodes; at any time, a voter without a leader must campaign"
        }
        Invariant::FalseProgress => {
            "a cluster that has permanently lost quorum must not have a working leader, commit entries or \
             complete operations that require a quorum"
        }
        Invariant::LeaderSheltered => {
            "except in a leadership transfer, a node must not try to replace a leader that it is still in \
             contact with, or start an election without a pre-vote; and a leader with a stalled disk must \
             step down only if a successor can be elected"
        }
        Invariant::Assertion => {
            "the code under test must not panic, fail an assertion or return an unexpected error"
        }
        Invariant::EqualByRevision => {
            "every member's responses, key-value state and watch events must match the reference model at \
             the same log index"
        }
        Invariant::Permissions => {
            "a request must be denied if and only if the user lacks the required permission at that log \
             index"
        }
        Invariant::KeyLeases => {
            "every member must track the attached keys and the expiration time of each lease, and a lease \
             must not expire early"
        }
        Invariant::WatchOrdered => {
            "a watch must deliver events and progress notifications in revision order, beginning no earlier \
             than its start revision"
        }
        Invariant::WatchUnique => "a watch must not deliver the same event twice",
        Invariant::WatchReliable => "a watch must not skip any matching event",
        Invariant::WatchAtomic => {
            "a watch must deliver all events of a revision together, and must deliver each revision written \
             after the watch was created in a separate response"
        }
        Invariant::WatchResumable => {
            "a client must be able to start a watch on any member from any revision that has not been \
             compacted"
        }
        Invariant::WatchBookmarkable => {
            "a watch may send a progress notification for a revision only after delivering all events up to \
             that revision"
        }
        Invariant::RecordsReadable => {
            "stored records must remain readable unless corruption was injected, and a corrupt record must \
             be repaired if a reachable member has an intact copy"
        }
        Invariant::Reclaimed => {
            "once background cleanup has finished, a member must store exactly the key versions and segment \
             files that are still needed"
        }
    }
}

#[expect(clippy::too_many_lines, reason = "an arm for each rule")]
fn service_rule_sentence(rule: ServiceRule) -> &'static str {
    match rule {
        ServiceRule::WritesGoOn => {
            "a member that is connected to a healthy quorum must serve reads and writes within 5 seconds, \
             plus an allowance for slow network links"
        }
        ServiceRule::ServesAgain => {
            "after fault injection ends, every member must serve reads and writes within 5 seconds, plus an \
             allowance for slow network links"
        }
        ServiceRule::StableLeader => {
            "an established, healthy leader that is connected to a healthy quorum must remain leader unless \
             another member has a higher leadership priority"
        }
        ServiceRule::WellMeansWrites => {
            "a member must not keep reporting that it is healthy or serving requests while it cannot \
             complete writes"
        }
        ServiceRule::TroubleNamed => {
            "a member's health status must report a hung disk, a full disk or an unreachable peer within 5 \
             seconds, and must warn when the member's disk is nearly full"
        }
        ServiceRule::WellAgain => {
            "every member must report that it is healthy within 10 seconds after the last fault ends"
        }
        ServiceRule::SpaceComesBack => {
            "once all keys are deleted and compacted and fault injection has ended, half of each disk must \
             be free within 20 seconds"
        }
        ServiceRule::DamageHeals => {
            "a member that cannot apply a command because of a corrupt record must request a snapshot from \
             its peers to repair its data"
        }
        ServiceRule::OneCluster => {
            "a new cluster may take over only through a permitted recovery or when the previous cluster \
             cannot continue, and the previous cluster must never commit entries again"
        }
        ServiceRule::NeverEmpty => {
            "members must not bootstrap a new cluster that discards data held by an existing member or by \
             the backup"
        }
        ServiceRule::WritesAreKept => {
            "a cluster must never lose a committed entry or replace it with a different entry"
        }
        ServiceRule::IdsAreUsedOnce => "a member ID must never be reused with an empty data directory",
        ServiceRule::LastCopyStays => {
            "a member that is being replaced must keep its old data in place until its new member ID is \
             committed, and intact until the acknowledged writes in that data are safely stored elsewhere"
        }
        ServiceRule::NoTurns => {
            "a voting member must not be replaced while it responds to heartbeats, and membership must \
             stabilize even if two processes use the same member name"
        }
        ServiceRule::SilenceRemovesNobody => {
            "a leader may remove a voting member that is listed in the members file only to replace it with \
             a new member of the same name"
        }
        ServiceRule::MembersHeal => {
            "within 30 seconds after the last fault or operator action, the cluster must have the intended \
             voting members, each with all acknowledged writes, unless a manual restore from backup is \
             required"
        }
        ServiceRule::RemovalsKeepEnough => {
            "removing a voting member must not cause quorum loss, and removing a healthy voting member must \
             not leave fewer voting members than the members file lists"
        }
        ServiceRule::MistakesChangeNothing => {
            "an incorrect members file must not cause a member to be removed or given a wrong name or \
             address, and members must distinguish a peer's data directory from a copy of that directory"
        }
        ServiceRule::MistakesAreNamed => {
            "a member must report an incorrect members file in its health status within 15 seconds"
        }
        ServiceRule::RepairsStopNobody => {
            "once fault injection has ended and a leader has been elected, the cluster must not be without \
             a leader for more than 5 seconds, even while members are being replaced"
        }
        ServiceRule::ReplacementKeepsId => {
            "a replacement member must not lose its new member ID because of a leader change or a lagging \
             peer"
        }
        ServiceRule::ReplacementKeepsProgress => {
            "a leader change must not cause a replacement member to discard a usable snapshot that it is \
             downloading or has just downloaded"
        }
        ServiceRule::SetAsideIsBounded => {
            "a member must keep old data from at most two unfinished member replacements in its `set-aside` \
             subdirectory"
        }
        ServiceRule::ManualChangesLast => {
            "a leader must not revert a manual membership change that was accepted"
        }
        ServiceRule::RecoveryKeepsWrites => {
            "a disaster recovery must keep every acknowledged write that a reachable member or backup has, \
             unless the operator has chosen to discard it"
        }
        ServiceRule::OneClusterIsLive => {
            "two clusters may serve at once only if a disaster recovery could not reach a member, and one \
             of them must stop within ten seconds once they can reach each other or the backup"
        }
        ServiceRule::RefusalsChangeNothing => "planning a disaster recovery must not change any file",
        ServiceRule::RecoveriesConverge => {
            "after fault injection ends, repeating the disaster recovery must bring all members into one \
             cluster, unless no copy of the data is left"
        }
        ServiceRule::BackupIsHeeded => {
            "until it follows a leader, a member must not serve, campaign with or vote for data that its \
             backup contradicted when the member started"
        }
        ServiceRule::EmptyMembersAreRefused => {
            "an unmanaged member must not start with an empty data directory if a reachable peer remembers it, \
             or if its reachable backup has data and no reachable peer does"
        }
        ServiceRule::RevisionsOnlyGrow => {
            "after a disaster recovery, the cluster must not reuse a revision that clients of any surveyed \
             cluster have seen"
        }
        ServiceRule::SafeMeansRestorable => {
            "every write that a member reports as backed up must be restorable, and the health status must \
             report the backup lag and any detectable loss of backup data"
        }
        ServiceRule::BackupHasOwner => {
            "a cluster must maintain exclusive ownership of the backup that it writes, and must not modify \
             another cluster's backup except by a takeover to which no running owner objects"
        }
        ServiceRule::RestoresAreExact => {
            "restoring any revision or time within the retention period must produce exactly the state at \
             that point, and backup verification must report exactly the corrupt or missing objects"
        }
        ServiceRule::BackupCatchesUp => {
            "within 30 seconds after the cluster recovers, all writes must be backed up and expired backups \
             deleted, unless the health status correctly reports that operator action is required"
        }
        ServiceRule::FullLeaderHandsOver => {
            "a leader with a full disk must transfer leadership within 5 seconds if it is connected to a \
             healthy quorum"
        }
        ServiceRule::ReserveIsKept => {
            "if fewer than a quorum of members have free disk space, the cluster must stop accepting writes \
             within 5 seconds"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::Violation;
    use crate::world::{Wiring, World};
    use crate::{Digest, Failure, Options, Scenario, Time};

    fn check_report(violation: Violation, expected: &str) -> Failure {
        let world = World::new(7, &Options::default(), (Scenario::Ordinary, Wiring::Sound));
        let failure = Failure {
            seed: 7,
            profile: Box::new(world.env().profile().clone()),
            invariant: violation.invariant,
            detail: violation.detail,
            time: Time(1_500_000),
            hash: Digest::EMPTY,
            incidents: Vec::new(),
            lines: vec!["last event".to_owned()],
            replay: "quorate sim replay 7".to_owned(),
        };
        let summary = format!("seed 7 failed at 1.500000s: {expected}");
        assert_eq!(failure.summary(), summary);
        let report = format!(
            "last event\n{summary}\n  {}\nto reproduce the failure, run: quorate sim replay 7",
            failure.profile
        );
        assert_eq!(failure.to_string(), report);
        failure
    }

    #[test]
    fn invariant_is_reported_with_its_id_and_requirement() {
        let failure = check_report(
            Invariant::ElectionSafety.violation("two leaders".to_owned()),
            "violated invariant I1 (at most one leader may be elected in each term): two leaders",
        );
        assert_eq!(failure.broken(), "I1 election safety");
    }

    #[test]
    fn service_rule_is_reported_without_its_title() {
        let result = ServiceRule::IdsAreUsedOnce.require(false, || "n1: reused an ID".to_owned());
        let failure = check_report(
            result.unwrap_err(),
            "violated invariant G4 (a member ID must never be reused with an empty data directory): n1: \
             reused an ID",
        );
        assert_eq!(failure.broken(), "G4 a lost id never votes");
        assert_eq!(failure.detail, "G4 a lost id never votes: n1: reused an ID");
    }

    #[test]
    fn failed_assertion_is_reported_without_an_id() {
        check_report(
            Invariant::Assertion.violation("overflow".to_owned()),
            "violated an internal invariant (the code under test must not panic, fail an assertion or \
             return an unexpected error): overflow",
        );
    }
}
