//! Rare events that must happen in some runs: a simulator that never reaches them proves nothing about them.
//!
//! Most marks come from the core's events, the rest from what the simulated world sees nodes do. A mark is neither
//! a fault nor a failure. Many seeds together must reach every one.

use quorate_node::application::sessions::Refusal;
use quorate_node::driver::Failure;
use quorate_raft::{Event, Rejection, StepDown};

use crate::exemption::Exemption;
use crate::name::named_enum;
use crate::world::HealingMark;

named_enum! {
    /// An event that must happen in some runs.
    pub enum Mark;

    /// All but those of [`Self::KEYSPACE`], in the order of their declaration.
    pub const ALL = [
        /// A leader was replaced by one of a higher term.
        LeaderReplaced,
        /// A leader heard from no quorum and stepped down.
        QuorumLost,
        /// A pre-candidate gave up without campaigning.
        PreVoteLost,
        /// A candidate gave up.
        ElectionLost,
        /// Entries that conflicted with a leader's were replaced.
        LogTruncated,
        /// A follower was so far behind that it needed a snapshot.
        SnapshotNeeded,
        /// A received snapshot replaced a log.
        SnapshotInstalled,
        /// A node was offered a snapshot that it already had, or while it was writing that or receiving another.
        SnapshotBusy,
        /// A transfer of a snapshot broke off.
        SnapshotBroken,
        /// A chunk of a snapshot arrived again after it had been written.
        ChunkAgain,
        /// Entries were compacted while a follower still lacked them: the log could not be read.
        LogGone,
        /// Entries that were no longer in memory were read from the log.
        LogRead,
        /// A leader handed over its leadership as asked.
        TransferDone,
        /// A transfer of leadership was given up.
        TransferAborted,
        /// A proposal came while a leader was handing over its leadership.
        ProposedInTransfer,
        /// A proposal was refused because too much was waiting.
        ProposalOverloaded,
        /// A request was refused because no leader was known.
        NoLeader,
        /// A request was passed on to a node that did not lead.
        NotLeader,
        /// Leadership was lost while a proposal was under way.
        OutcomeUnknown,
        /// A follower answered a read.
        ReadAtFollower,
        /// A follower answered a write.
        WriteAtFollower,
        /// A start found an unfinished tail of the log, and cut it off.
        TornTail,
        /// A start found a snapshot.
        StartedFromSnapshot,
        /// A disk failed, and its node stopped.
        DiskFailed,
        /// A disk failed while its node started.
        StartFailed,
        /// Altered bytes were refused, and their connection was closed.
        FrameRefused,
        /// The members of a log changed.
        MembersChanged,
        /// A joint configuration took effect: a node decided by two majorities.
        JointEntered,
        /// A learner that was to become a voter had caught up.
        LearnerCaughtUp,
        /// A leader completed a change to members without itself, and stepped down.
        LeaderRemoved,
        /// A node learned that it is no longer a member.
        NodeRemoved,
        /// A change of members was done as asked.
        ChangeDone,
        /// A change of members was refused because another was under way.
        ChangeInProgress,
        /// A change of members was refused because the members were not those that it was meant for.
        PreconditionFailed,
        /// A change of members was replaced by another.
        ChangeSuperseded,
        /// A directory was lost.
        DirectoryLost,
        /// A driver found that a peer refused connections.
        PeerGone,
        /// A command of a session that may have been applied was repeated and answered.
        CommandRepeated,
        /// A session had expired before its client was done with it.
        SessionEnded,
        /// A session was refused because there were too many.
        SessionRefused,
        /// A command was repeated, but the first response to it had not been kept.
        ResponseNotKept,
        /// A received snapshot contained sessions.
        SessionsRestored,
        /// A witness granted a vote.
        WitnessVoted,
        /// A log held writes back because its disk was full.
        LogFull,
        /// A snapshot could not be written because its disk was full.
        SnapshotFull,
        /// A node started though its disk was full.
        StartFull,
        /// A log that had held writes back because its disk was full resumed them.
        ResumedWithRoom,
        /// So many disks were lost that the remaining nodes had to halt.
        LossTooGreat,
        /// A leader could serve reads by a lease.
        LeaseHeld,
        /// A pre-candidate fetched a log that it lacked (ADR 0008).
        LogFetched,
        /// A leader whose disk was stalled handed over.
        LeaderStalled,
        /// A node heard that its leader's process was gone (ADR 0009).
        LeaderGone,
        /// A node that had forgotten something was refused, or refused to start.
        ForgottenNoticed,
        /// A node that had forgotten something took part, because no node that it reached remembered more.
        ForgottenUnnoticed,
        /// A node refused to follow a leader that lacks what is committed.
        LeaderRefused,
    ];

    /// The marks that only runs of the keyspace reach, in the order of their declaration.
    pub const KEYSPACE = [
        /// A user was refused a command.
        PermissionDenied,
        /// A lease of keys expired.
        KeyLeaseExpired,
        /// A reader was used after its revision had been compacted.
        ReaderOutlivedCompaction,
        /// A watcher got events.
        WatchEvents,
        /// A watcher was told its progress.
        WatchProgress,
        /// A watcher went on over a new stream.
        WatchResumed,
        /// A watcher was canceled because its history was compacted.
        WatchCompacted,
        /// A step rewrote or removed a segment.
        RoomReclaimed,
        /// A step of the storage engine found the disk full.
        SegmentsFull,
        /// The background work fetched a damaged record from another member.
        RecordRepaired,
        /// A member asked for a snapshot: it had to apply a command to a damaged value that no other member sent.
        RecordLost,
        /// A damaged snapshot was replaced at a start.
        SnapshotRepaired,
        /// A snapshot with a list of segments was received.
        ListReceived,
        /// Such a snapshot was received after its stream had broken.
        ListResumed,
    ];
}

/// The number of times that each mark was reached, and that each exemption from a check was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marks {
    ordinary: [u64; Mark::ALL.len() + Mark::KEYSPACE.len()],
    managed: [u64; HealingMark::NAMES.len()],
    /// A mark of the keyspace. [`Mark`] is an exhaustive public enum, so it cannot gain a variant for it.
    renewals_in_memory: u64,
    exemptions: [u64; Exemption::ALL.len()],
}

impl Mark {
    /// The mark that an event of a core reaches.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most events are common, and there will be more"
    )]
    pub(crate) fn of_event(event: &Event) -> Option<Self> {
        match event {
            Event::SteppedDown { reason, .. } => match reason {
                StepDown::HigherTerm => Some(Self::LeaderReplaced),
                StepDown::LostQuorum => Some(Self::QuorumLost),
                StepDown::Removed => Some(Self::LeaderRemoved),
                StepDown::StalledDisk => Some(Self::LeaderStalled),
            },
            Event::LogFetched { .. } => Some(Self::LogFetched),
            Event::LeaderGone { .. } => Some(Self::LeaderGone),
            Event::LeaderLacksCommitted(_) => Some(Self::LeaderRefused),
            Event::ConfigurationChanged { .. } => Some(Self::MembersChanged),
            Event::CaughtUp { .. } => Some(Self::LearnerCaughtUp),
            Event::Removed { .. } => Some(Self::NodeRemoved),
            Event::LogTruncated { .. } => Some(Self::LogTruncated),
            Event::SnapshotNeeded { .. } => Some(Self::SnapshotNeeded),
            Event::SnapshotInstalled { .. } => Some(Self::SnapshotInstalled),
            Event::TransferAborted { .. } => Some(Self::TransferAborted),
            _ => None,
        }
    }

    /// The mark that a session's refusal reaches.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the enum may grow, and other refusals are failures"
    )]
    pub(crate) fn of_refusal(refusal: Refusal) -> Option<Self> {
        match refusal {
            Refusal::UnknownSession(_) => Some(Self::SessionEnded),
            Refusal::TooManySessions { .. } => Some(Self::SessionRefused),
            Refusal::ResponseNotKept => Some(Self::ResponseNotKept),
            _ => None,
        }
    }

    /// The mark that a failed request reaches.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the enum may grow, and what has no mark is common"
    )]
    pub(crate) fn of_failure(failure: Failure) -> Option<Self> {
        match failure {
            Failure::Unknown => Some(Self::OutcomeUnknown),
            Failure::Rejected(Rejection::Transferring) => Some(Self::ProposedInTransfer),
            Failure::Rejected(Rejection::Overloaded) => Some(Self::ProposalOverloaded),
            Failure::Rejected(Rejection::NoLeader) => Some(Self::NoLeader),
            Failure::Rejected(Rejection::NotLeader { .. }) => Some(Self::NotLeader),
            Failure::Rejected(Rejection::ChangeInProgress) => Some(Self::ChangeInProgress),
            Failure::Rejected(Rejection::PreconditionFailed) => Some(Self::PreconditionFailed),
            Failure::Rejected(Rejection::Superseded) => Some(Self::ChangeSuperseded),
            _ => None,
        }
    }
}

impl Marks {
    /// Counts of zero for all marks.
    #[must_use]
    pub fn new() -> Self {
        Self {
            ordinary: [0; _],
            managed: [0; _],
            renewals_in_memory: 0,
            exemptions: [0; _],
        }
    }

    /// Counts a mark once more.
    pub(crate) fn reach(&mut self, mark: Mark) {
        self.ordinary[mark as usize] += 1;
    }

    /// Counts a mark of managed members once more.
    pub(crate) fn reach_healing(&mut self, mark: HealingMark) {
        self.managed[mark as usize] += 1;
    }

    /// Counts a lease of keys that all members have renewed without a log entry.
    pub(crate) fn reach_renewal_in_memory(&mut self) {
        self.renewals_in_memory += 1;
    }

    /// Counts one use of an exemption.
    pub(crate) fn exempt(&mut self, exemption: Exemption) {
        self.exemptions[exemption as usize] += 1;
    }

    /// The name of each mark of [`Scenario::Healing`](crate::Scenario::Healing), and the number of times that it was
    /// reached. There are none if that scenario has not run.
    pub fn of_healing(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.of_managed(0..HealingMark::Converged as usize)
    }

    /// As [`Self::of_healing`], for [`Scenario::Recovery`](crate::Scenario::Recovery).
    pub fn of_recovery(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.of_managed(HealingMark::Converged as usize..HealingMark::RememberedById as usize)
    }

    /// As [`Self::of_healing`], for [`Scenario::Startup`](crate::Scenario::Startup).
    pub fn of_startup(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.of_managed(HealingMark::RememberedById as usize..self.managed.len())
    }

    fn of_managed(&self, marks: std::ops::Range<usize>) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let has_run = marks.clone().any(|mark| self.managed[mark] > 0);
        marks
            .filter(move |_| has_run)
            .map(|mark| (HealingMark::NAMES[mark], self.managed[mark]))
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        let counts = self
            .ordinary
            .iter_mut()
            .chain(&mut self.managed)
            .chain(&mut self.exemptions);
        let others = other
            .ordinary
            .iter()
            .chain(&other.managed)
            .chain(&other.exemptions);
        for (mine, theirs) in counts.zip(others) {
            *mine += theirs;
        }
        self.renewals_in_memory += other.renewals_in_memory;
    }

    /// Each mark, and the number of times that it was reached. Those of the keyspace are left out if it has not run.
    pub fn iter(&self) -> impl Iterator<Item = (Mark, u64)> + '_ {
        let of_keyspace = Mark::KEYSPACE.into_iter().filter(|_| self.has_keyspace_run());
        Mark::ALL.into_iter().chain(of_keyspace).zip(self.ordinary)
    }

    /// The name and the count of each mark of the keyspace that is not a [`Mark`]. There are none if it has not run.
    pub fn of_keyspace(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let renewals = ("key-lease-renewed-in-memory", self.renewals_in_memory);
        self.has_keyspace_run().then_some(renewals).into_iter()
    }

    fn has_keyspace_run(&self) -> bool {
        self.ordinary[Mark::ALL.len()..].iter().any(|count| *count > 0)
    }

    /// The name of each exemption from a check, and the number of times that it was applied.
    pub fn exemptions(&self) -> impl Iterator<Item = (String, u64)> + '_ {
        Exemption::ALL
            .iter()
            .map(ToString::to_string)
            .zip(self.exemptions)
    }

    /// The marks that were never reached.
    pub fn missing(&self) -> impl Iterator<Item = Mark> + '_ {
        self.iter().filter(|(_, count)| *count == 0).map(|(mark, _)| mark)
    }

    /// Checks that `seeds` seeds, with all kinds of run taking turns, have reached every mark together. A small
    /// number of seeds always passes.
    ///
    /// # Errors
    /// If there are 2,000 seeds or more, and a mark was never reached.
    pub fn check(&self, seeds: u64) -> Result<(), NeverReached> {
        let mut missing: Vec<String> = self.missing().map(|mark| mark.to_string()).collect();
        let of_keyspace = self.of_keyspace().filter(|(_, count)| *count == 0);
        missing.extend(of_keyspace.map(|(name, _)| name.to_owned()));
        if missing.is_empty() || seeds < SEEDS_FOR_ALL_MARKS {
            return Ok(());
        }
        Err(NeverReached {
            seeds,
            missing: missing.join(", "),
        })
    }
}

/// The marks that many runs together never reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{seeds} seeds did not reach these coverage points: {missing}; the corresponding situations were not \
     tested"
)]
pub struct NeverReached {
    seeds: u64,
    missing: String,
}

/// The number of seeds, with all kinds of run taking turns, that must reach every mark together.
const SEEDS_FOR_ALL_MARKS: u64 = 2_000;

impl Default for Marks {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::Term;

    #[test]
    fn every_mark_counts_at_its_own_index() {
        for (index, mark) in Mark::ALL.into_iter().chain(Mark::KEYSPACE).enumerate() {
            assert_eq!(mark as usize, index, "{mark}");
        }
        let mut marks = Marks::new();
        marks.reach(Mark::LogGone);
        marks.reach(Mark::LogGone);
        let mut sum = marks.clone();
        sum.add(&marks);
        assert!(
            sum.iter()
                .all(|(mark, count)| count == if mark == Mark::LogGone { 4 } else { 0 })
        );
        assert_eq!(sum.missing().count(), Mark::ALL.len() - 1);
    }

    #[test]
    fn many_seeds_must_reach_every_mark_and_few_need_not() {
        let mut marks = Marks::new();
        for mark in Mark::ALL.into_iter().filter(|mark| *mark != Mark::LogGone) {
            marks.reach(mark);
        }
        assert_eq!(marks.check(SEEDS_FOR_ALL_MARKS - 1), Ok(()));
        let never = marks.check(SEEDS_FOR_ALL_MARKS).unwrap_err().to_string();
        assert!(
            never.starts_with("2000 seeds did not reach these coverage points: log-gone;"),
            "{never}"
        );
        marks.reach(Mark::LogGone);
        assert_eq!(marks.check(SEEDS_FOR_ALL_MARKS), Ok(()));
    }

    #[test]
    fn keyspace_runs_must_renew_a_lease_in_memory() {
        let mut marks = Marks::new();
        for mark in Mark::ALL.into_iter().chain(Mark::KEYSPACE) {
            marks.reach(mark);
        }
        assert!(marks.check(SEEDS_FOR_ALL_MARKS).is_err());
        marks.reach_renewal_in_memory();
        assert_eq!(marks.check(SEEDS_FOR_ALL_MARKS), Ok(()));
    }

    #[test]
    fn exemptions_are_summed_by_name() {
        let mut marks = Marks::new();
        marks.exempt(Exemption::RolledBackWrite);
        marks.add(&marks.clone());
        let applied = Vec::from_iter(marks.exemptions().filter(|(_, count)| *count > 0));
        assert_eq!(applied, [("rolled-back-write".to_owned(), 2)]);
    }

    #[test]
    fn events_reach_their_marks() {
        let event = |reason| Event::SteppedDown {
            term: Term(1),
            reason,
        };
        assert_eq!(
            Mark::of_event(&event(StepDown::LostQuorum)),
            Some(Mark::QuorumLost)
        );
        assert_eq!(Mark::of_event(&Event::BecameLeader { term: Term(1) }), None);
    }
}
