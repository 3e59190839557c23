//! The invariants that the simulator checks, by name.

use std::fmt;

/// A property that must always hold. Figures and sections are those of the Raft paper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// I1: at most one leader is elected in a term (figure 3).
    ElectionSafety,
    /// I2: a leader never overwrites or deletes entries of its log (figure 3).
    LeaderAppendOnly,
    /// I3: entries of equal index and term are equal, and so is all before them (figure 3).
    LogMatching,
    /// I4: an entry that was committed in a term is in the logs of the leaders of all higher terms (figure 3).
    LeaderCompleteness,
    /// I5: no two nodes apply different entries at an index (figure 3).
    StateMachineSafety,
    /// I6: term, commit and applied index never go back in one life; a vote never changes within a term.
    Monotone,
    /// I7: committed entries are durable on the disks of a quorum.
    DurableOnQuorum,
    /// I8: a leader commits by counting only entries of its own term (§5.4.2).
    OwnTermCommit,
    /// I9: a leader has at most one uncommitted change of the voters in its log.
    OneChange,
    /// I9: any quorum of a configuration meets any quorum of the one before it.
    QuorumsIntersect,
    /// I9: a leader is elected by a quorum of voters; learners and removed nodes are not counted.
    VotersOnly,
    /// I9: a node that begins to vote has all that was committed when its change began, or when its leader was
    /// elected if that was later (thesis §4.2.1).
    CaughtUp,
    /// I10: nodes that applied the same entries are in the same state.
    EqualState,
    /// I12: a node sends no vote and no acknowledgment before its disk has kept it.
    DurablePromise,
    /// I12: entries that a leader counts as replicated are on the follower's disk.
    MatchIsDurable,
    /// I13: while a leader may serve reads by a lease, no other leader commits an entry that the first has not.
    LeaseExcludes,
    /// I13: a leader holds a lease only while so many nodes have promised to stand by it that the others are no
    /// quorum.
    LeaseIsPromised,
    /// I13: a node that has promised to stand by a leader helps elect no other node meanwhile.
    PromiseKept,
    /// I14: the data that a node holds in memory stay within its limits.
    Bounded,
    /// I15: a node goes by the members that its log names.
    ConfigurationOfLog,
    /// I15: the part of a follower's log that a leader counts as replicated never shrinks.
    MonotonicMatch,
    /// I15: a log grows, loses an uncommitted end, or is replaced by a newer snapshot; nothing else.
    PermittedLogChanges,
    /// I15: roles follow each other as in the paper's figure 4.
    StateTransitions,
    /// I15: a term begins with a candidate (§5.1), or with a node that left its term because it fetched another
    /// log (ADR 0008).
    TermsByCampaign,
    /// I15: an entry that a client was told of is committed, and on the disks of a quorum.
    QuorumLog,
    /// D1: a node that starts finds all that it synced, and a prefix of what it wrote after that.
    Recovery,
    /// D2: a write that a client was told of is still there, or a member reports that data were lost. Nodes refuse
    /// a log that lost committed entries after an orderly stop, and a peer whose starts go back.
    SilentLoss,
    /// C1: every request is answered exactly once.
    AnsweredOnce,
    /// C2: a node reports what became of a command as soon as it can know it.
    OutcomeTold,
    /// H1: some order of all operations explains all answers (linearizability).
    Linearizable,
    /// H2: revisions of the keyspace follow the order of the writes in real time.
    RevisionOrder,
    /// H4: a request is carried out at most once, and exactly once if its client was told so.
    OnceOnly,
    /// H5: a local read finds a state that existed, and none older than the local read before it.
    PastState,
    /// L1: once faults end there is a leader, every request is answered, and all nodes are equal.
    Progress,
    /// L3: a cluster that has lost too much to elect a leader decides and answers nothing any more.
    FalseProgress,
    /// L2: nodes leave a leader alone while they hear from it, and ask for pre-votes before they campaign, unless
    /// a leader told them to campaign (thesis §4.2.3, §9.6).
    LeaderSheltered,
    /// An assertion of the code under test failed.
    Assertion,
    /// K1: each response, read and event of each member is that of the model at the same index.
    EqualByRevision,
    /// K2: a request is refused exactly if its caller lacks the right at that index.
    Permissions,
    /// K3: a lease has its keys and a deadline on each member, and does not expire early.
    KeyLeases,
    /// W1: events and progress never go back, nor before the start of the watch.
    WatchOrdered,
    /// W2: no event comes twice.
    WatchUnique,
    /// W3: no event is left out.
    WatchReliable,
    /// W4: the events of a revision come together.
    WatchAtomic,
    /// W5: a watch can begin on any member at any revision that is not compacted.
    WatchResumable,
    /// W6: progress is reported only after all events up to its revision.
    WatchBookmarkable,
    /// S1: only rot damages a record, and it is repaired if a member that has it can be reached.
    RecordsReadable,
    /// S2: a member at rest keeps exactly the versions and segments that it needs.
    Reclaimed,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ElectionSafety => "I1 election safety",
            Self::LeaderAppendOnly => "I2 leader append-only",
            Self::LogMatching => "I3 log matching",
            Self::LeaderCompleteness => "I4 leader completeness",
            Self::StateMachineSafety => "I5 state machine safety",
            Self::Monotone => "I6 monotone terms, votes and indexes",
            Self::DurableOnQuorum => "I7 committed is durable on a quorum",
            Self::OwnTermCommit => "I8 commit by counting in the own term",
            Self::OneChange => "I9 one change of voters at a time",
            Self::QuorumsIntersect => "I9 successive quorums intersect",
            Self::VotersOnly => "I9 only voters are counted",
            Self::CaughtUp => "I9 who begins to vote has caught up",
            Self::EqualState => "I10 equal state",
            Self::DurablePromise => "I12 promises are durable",
            Self::MatchIsDurable => "I12 what is counted is durable",
            Self::LeaseIsPromised => "I13 leases are no longer than promises",
            Self::PromiseKept => "I13 promises are kept",
            Self::LeaseExcludes => "I13 nobody else commits during a lease",
            Self::Bounded => "I14 bounded memory",
            Self::ConfigurationOfLog => "I15 the members are those of the log",
            Self::MonotonicMatch => "I15 what is counted never shrinks",
            Self::PermittedLogChanges => "I15 permitted changes of the log",
            Self::StateTransitions => "I15 permitted changes of the role",
            Self::TermsByCampaign => "I15 terms begin with a candidate",
            Self::QuorumLog => "I15 acknowledged is on a quorum",
            Self::Recovery => "D1 recovery finds what was written",
            Self::SilentLoss => "D2 no loss is silent",
            Self::AnsweredOnce => "C1 answered exactly once",
            Self::OutcomeTold => "C2 what can be known is told",
            Self::Linearizable => "H1 linearizability",
            Self::RevisionOrder => "H2 revisions follow real time",
            Self::OnceOnly => "H4 done once",
            Self::PastState => "H5 local reads go forward",
            Self::Progress => "L1 progress after healing",
            Self::FalseProgress => "L3 no false progress",
            Self::LeaderSheltered => "L2 a leader that is heard of is left alone",
            Self::Assertion => "an assertion of the code",
            Self::EqualByRevision => "K1 equal state by revision",
            Self::Permissions => "K2 permissions",
            Self::KeyLeases => "K3 leases of keys",
            Self::WatchOrdered => "W1 watches are ordered",
            Self::WatchUnique => "W2 events are unique",
            Self::WatchReliable => "W3 watches are reliable",
            Self::WatchAtomic => "W4 watches are atomic",
            Self::WatchResumable => "W5 watches are resumable",
            Self::WatchBookmarkable => "W6 watches are bookmarkable",
            Self::RecordsReadable => "S1 records are readable",
            Self::Reclaimed => "S2 space is reclaimed",
        })
    }
}

/// An invariant that does not hold, and the details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) invariant: Invariant,
    pub(crate) detail: String,
}

impl Invariant {
    /// Fails with `detail` unless `holds`.
    pub(crate) fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Result<(), Violation> {
        if holds {
            Ok(())
        } else {
            Err(self.violation(detail()))
        }
    }

    pub(crate) fn violation(self, detail: String) -> Violation {
        Violation {
            invariant: self,
            detail,
        }
    }
}
