//! The messages between nodes: a variant for each request and each response.
//!
//! Lost, repeated, delayed or reordered messages do no harm to safety. The sender's term travels in the
//! [`Envelope`], since the rule about terms (paper §5.1) is the same for all messages.

use std::fmt;

use bytes::Bytes;

use crate::entry::{LogSlice, Payload};
use crate::io::Rejection;
use crate::members::membership::{Precondition, Target};
use crate::snapshot::SnapshotMeta;
use crate::types::{EntryId, GroupId, Index, NodeId, Round, Session, Term};

/// A message with its sender, its receiver and the sender's term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The replicated log that the message is about.
    pub group: GroupId,
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term when it was sent.
    pub term: Term,
    /// The content.
    pub message: Message,
}

/// A request or a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender (thesis §9.6). Changes nothing at either end.
    RequestPreVote(RequestPreVote),
    /// The answer to a [`RequestPreVote`].
    PreVoteResponse(PreVoteResponse),
    /// Asks for the entries after this one, from a pre-candidate that cannot win only because its log is
    /// behind. Changes nothing at the receiver.
    FetchLog(EntryId),
    /// The answer to a [`Message::FetchLog`].
    LogSuffix(LogSuffix),
    /// Asks for the receiver's vote (paper §5.2).
    RequestVote(RequestVote),
    /// The answer to a [`RequestVote`].
    VoteResponse(Verdict),
    /// Entries to append, if the receiver's log contains the entry before them (paper §5.3).
    AppendEntries(AppendEntries),
    /// The answer to [`AppendEntries`] and to an installed snapshot.
    AppendEntriesResponse(AppendEntriesResponse),
    /// Shows that the sender still leads. The receiver has nothing to compare and nothing to write.
    Heartbeat(Heartbeat),
    /// The answer to a [`Heartbeat`].
    HeartbeatResponse(HeartbeatResponse),
    /// The leader's new commit index, within what the receiver is known to store. Has no answer.
    Commit(Index),
    /// A snapshot whose data has arrived by another way and is on the receiver's disk (paper §7).
    InstallSnapshot(SnapshotMeta),
    /// Asks the receiver to campaign at once, because the leader hands over to it (thesis §3.10).
    TimeoutNow,
    /// Tells a leader that the envelope's term is higher than its own. Ends the leadership of one that was
    /// cut off.
    StaleTerm,
    /// Commands that clients proposed at a follower, for the leader to append.
    Forward(Forward),
    /// The answer to a [`Forward`].
    ForwardResponse(ForwardResponse),
    /// Asks up to which index a follower must have applied to answer a read (thesis §6.4).
    ReadIndex(ReadId),
    /// The answer to a [`Message::ReadIndex`].
    ReadIndexResponse(ReadIndexResponse),
    /// A change of members that was asked for at a follower, for the leader to begin.
    Reconfigure(Box<Reconfigure>),
    /// The answer to a [`Reconfigure`].
    ReconfigureResponse(ReconfigureResponse),
}

/// Asks whether the sender could win an election (thesis §9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestPreVote {
    /// The term in which the sender would campaign: its own plus one.
    pub term: Term,
    /// The last entry of the sender's log.
    pub last: EntryId,
}

/// Answers a [`RequestPreVote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreVoteResponse {
    /// The term that was asked about.
    pub term: Term,
    /// The answer, with the reason for a refusal.
    pub verdict: PreVerdict,
}

/// A node's answer to the question whether it would vote for the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreVerdict {
    /// It would vote for the sender.
    Granted,
    /// It would not: it heard of a leader so recently that no other should be elected (thesis §4.2.3). With
    /// leases, also if its promise to a leader may still hold, as after a restart.
    HasLeader,
    /// It would not: its own log, which ends with this entry, is more up to date (paper §5.4.1).
    MoreUpToDate(EntryId),
    /// It would not: its own term is already as high as that of the election.
    TermPassed,
}

/// Answers a [`Message::FetchLog`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogSuffix {
    /// The entries after it, as many as fit into a message. Empty if it is the last one.
    Entries(LogSlice),
    /// The sender's log does not contain the entry.
    Unknown {
        /// The entry that was asked about.
        prev: EntryId,
        /// The sender's last entry whose term and index do not exceed those of `prev`. The logs agree up to
        /// there at most. The pre-candidate looks for such an entry in its own log, and asks again from that
        /// one.
        hint: EntryId,
    },
}

/// Asks for a vote in the term of the envelope (paper §5.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVote {
    /// The last entry of the candidate's log.
    pub last: EntryId,
    /// The reason for the campaign.
    pub cause: Campaign,
}

/// The reason why a candidate campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Campaign {
    /// It heard of no leader for an election timeout.
    Timeout,
    /// The leader asked it to (thesis §3.10), so voters need not protect that leader.
    Transfer,
}

/// A voter's answer to a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The voter votes for the candidate.
    Granted,
    /// The voter does not vote for the candidate.
    Denied,
}

/// Entries for a follower's log (paper §5.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries {
    /// The entries, and the id of the entry that must come before them.
    pub slice: LogSlice,
    /// The leader's commit index when it sent this message.
    pub commit: Index,
}

/// Answers [`AppendEntries`] and [`Message::InstallSnapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendEntriesResponse {
    /// The follower's log equals the leader's up to `match_index`, and is stored on its disk that far.
    Accepted {
        /// The highest index at which the logs are known to be equal.
        match_index: Index,
    },
    /// The follower's log does not contain the entry that must come before.
    Rejected {
        /// The entry that is missing.
        prev: EntryId,
        /// The follower's last entry whose term and index do not exceed those of `prev`. The logs agree up to
        /// there at most. The leader looks for such an entry in its own log, and sends what follows that one.
        hint: EntryId,
    },
}

/// Shows that the sender leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The leader's commit index, but no more than the receiver has acknowledged. After that its log may have
    /// entries of another leader, which it must not commit.
    pub commit: Index,
    /// The number of the leader's current round. A read waits for the answers to a round that began after it
    /// (thesis §6.4).
    pub round: Round,
}

/// Answers a [`Heartbeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// The round that is answered.
    pub round: Round,
    /// The highest index at which the sender knows its log to agree with this leader's. After a restart it
    /// knows less than the leader does.
    pub verified: Index,
}

/// Commands that a follower forwards to the leader, which appends them at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The session of the sender. Numbers of different sessions are not compared.
    pub session: Session,
    /// The number of the forward. It grows with each request of a session.
    pub seq: u64,
    /// The commands, in the order to append them.
    pub commands: Vec<Bytes>,
}

/// Answers a [`Forward`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardResponse {
    /// The session of the forward.
    pub session: Session,
    /// The number of the forward.
    pub seq: u64,
    /// The leader's decision.
    pub outcome: Forwarded,
}

/// A leader's decision about a [`Forward`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forwarded {
    /// Its commands are entries of the leader's term. The first one is at `first`.
    Appended {
        /// The index of the first command.
        first: Index,
    },
    /// None of its commands was appended, and none will be.
    Refused,
    /// The same, because the leader's limits are reached.
    Overloaded,
}

/// The id of a read request. It is never used twice: a retry gets a new one, so that a late answer cannot
/// confirm it (docs/internals/scenarios.md S27).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId {
    /// The session of the reader.
    pub session: Session,
    /// The number of the request. It grows with each request of a session.
    pub seq: u64,
}

/// Answers a [`Message::ReadIndex`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexResponse {
    /// The read that is answered.
    pub id: ReadId,
    /// The leader's answer.
    pub outcome: ReadOutcome,
}

/// A leader's answer to a [`Message::ReadIndex`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The read may be served once the state machine has applied this index.
    Ready(Index),
    /// The sender does not lead, or has too many reads waiting.
    Refused,
}

/// A change of members that a follower forwards to the leader, which begins it at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reconfigure {
    /// The session of the sender.
    pub session: Session,
    /// The number of the request. It grows with each request of a session, [`Forward`]s included.
    pub seq: u64,
    /// The members after the change.
    pub target: Target,
    /// The condition on the members before the change.
    pub precondition: Precondition,
}

/// Answers a [`Reconfigure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReconfigureResponse {
    /// The session of the request.
    pub session: Session,
    /// The number of the request.
    pub seq: u64,
    /// The entry that begins the change, or the reason why it does not begin.
    pub outcome: Result<EntryId, Rejection>,
}

impl Envelope {
    /// The reason why no correct node can have sent this message to anybody, if there is one.
    pub(crate) fn fault(&self) -> Option<&'static str> {
        let (term, last) = match &self.message {
            Message::AppendEntries(append) => (append.slice.last_term(), append.slice.last().index),
            Message::InstallSnapshot(meta) => (meta.id.term, meta.id.index),
            Message::LogSuffix(LogSuffix::Entries(slice)) => (slice.last_term(), slice.last().index),
            Message::LogSuffix(LogSuffix::Unknown { .. })
            | Message::FetchLog(_)
            | Message::RequestPreVote(_)
            | Message::PreVoteResponse(_)
            | Message::RequestVote(_)
            | Message::VoteResponse(_)
            | Message::AppendEntriesResponse(_)
            | Message::Heartbeat(_)
            | Message::HeartbeatResponse(_)
            | Message::Commit(_)
            | Message::TimeoutNow
            | Message::StaleTerm
            | Message::Forward(_)
            | Message::ForwardResponse(_)
            | Message::ReadIndex(_)
            | Message::ReadIndexResponse(_)
            | Message::Reconfigure(_)
            | Message::ReconfigureResponse(_) => (self.term, Index::ZERO),
        };
        if self.names_no_voter() {
            Some("its configuration has no voter")
        } else if term > self.term {
            Some("its entries have a later term than its message")
        } else if self.term.0 > LARGEST_NUMBER || last.0 > LARGEST_NUMBER {
            Some("its term or index is impossibly large")
        } else {
            None
        }
    }

    /// True if the message would leave the receiver without members.
    fn names_no_voter(&self) -> bool {
        let unknown = |payload: &Payload| matches!(payload, Payload::Configuration(c) if c.is_unknown());
        let names_none = |slice: &LogSlice| slice.non_commands().any(|entry| unknown(&entry.payload));
        if let Message::AppendEntries(append) = &self.message {
            return names_none(&append.slice);
        }
        if let Message::LogSuffix(LogSuffix::Entries(slice)) = &self.message {
            return names_none(slice);
        }
        matches!(&self.message, Message::InstallSnapshot(meta) if meta.configuration.is_unknown())
    }
}

impl Message {
    /// True if this asks for a vote without the leader having asked for the campaign.
    pub(crate) fn is_unrequested_campaign(&self) -> bool {
        matches!(
            self,
            Self::RequestVote(RequestVote {
                cause: Campaign::Timeout,
                ..
            })
        )
    }

    /// True if only a node that accepts the receiver as its leader sends this. A request for pre-votes shows
    /// the contrary.
    pub(crate) fn is_from_follower(&self) -> bool {
        matches!(
            self,
            Self::AppendEntriesResponse(_)
                | Self::HeartbeatResponse(_)
                | Self::Forward(_)
                | Self::ReadIndex(_)
                | Self::Reconfigure(_)
        )
    }

    /// True if only the leader of the envelope's term sends this.
    pub(crate) fn is_from_leader(&self) -> bool {
        matches!(
            self,
            Self::AppendEntries(_)
                | Self::Heartbeat(_)
                | Self::Commit(_)
                | Self::InstallSnapshot(_)
                | Self::TimeoutNow
        )
    }
}

impl fmt::Display for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{} -> {} {}", self.from, self.term, self.to, self.message)
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RequestPreVote(ask) => write!(f, "RequestPreVote term={} last={}", ask.term, ask.last),
            Self::PreVoteResponse(answer) => match answer.verdict {
                PreVerdict::Granted => write!(f, "PreVoteGranted term={}", answer.term),
                denial @ (PreVerdict::HasLeader | PreVerdict::MoreUpToDate(_) | PreVerdict::TermPassed) => {
                    write!(f, "PreVoteDenied term={} {denial}", answer.term)
                }
            },
            Self::FetchLog(prev) => write!(f, "FetchLog prev={prev}"),
            Self::LogSuffix(LogSuffix::Entries(slice)) => write!(f, "LogSuffix {slice}"),
            Self::LogSuffix(LogSuffix::Unknown { prev, hint }) => {
                write!(f, "LogUnknown prev={prev} hint={hint}")
            }
            Self::RequestVote(RequestVote {
                last,
                cause: Campaign::Timeout,
            }) => write!(f, "RequestVote last={last}"),
            Self::RequestVote(RequestVote {
                last,
                cause: Campaign::Transfer,
            }) => {
                write!(f, "RequestVote last={last} transfer")
            }
            Self::VoteResponse(verdict) => write!(f, "Vote{verdict}"),
            Self::AppendEntries(append) => {
                write!(f, "AppendEntries {} commit={}", append.slice, append.commit)
            }
            Self::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index }) => {
                write!(f, "Accepted match={match_index}")
            }
            Self::AppendEntriesResponse(AppendEntriesResponse::Rejected { prev, hint }) => {
                write!(f, "Rejected prev={prev} hint={hint}")
            }
            Self::Heartbeat(heartbeat) => write!(
                f,
                "Heartbeat commit={} round={}",
                heartbeat.commit, heartbeat.round
            ),
            Self::HeartbeatResponse(answer) => {
                write!(
                    f,
                    "HeartbeatResponse round={} verified={}",
                    answer.round, answer.verified
                )
            }
            Self::Commit(index) => write!(f, "Commit {index}"),
            Self::InstallSnapshot(meta) => write!(f, "InstallSnapshot {meta}"),
            Self::TimeoutNow => write!(f, "TimeoutNow"),
            Self::StaleTerm => write!(f, "StaleTerm"),
            Self::Forward(forward) => {
                write!(
                    f,
                    "Forward {}/{} commands={}",
                    forward.session,
                    forward.seq,
                    forward.commands.len()
                )
            }
            Self::ForwardResponse(answer) => answer.fmt(f),
            Self::ReadIndex(id) => write!(f, "ReadIndex {}/{}", id.session, id.seq),
            Self::ReadIndexResponse(answer) => answer.fmt(f),
            Self::Reconfigure(ask) => write!(f, "Reconfigure {}/{} {}", ask.session, ask.seq, ask.target),
            Self::ReconfigureResponse(answer) => answer.fmt(f),
        }
    }
}

impl fmt::Display for ReconfigureResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (session, seq) = (self.session, self.seq);
        match self.outcome {
            Ok(id) => write!(f, "ReconfigureBegun {session}/{seq} {id}"),
            Err(rejection) => write!(f, "ReconfigureRefused {session}/{seq} {rejection}"),
        }
    }
}

impl fmt::Display for ForwardResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (session, seq) = (self.session, self.seq);
        match self.outcome {
            Forwarded::Appended { first } => write!(f, "ForwardAppended {session}/{seq} first={first}"),
            Forwarded::Refused => write!(f, "ForwardRefused {session}/{seq}"),
            Forwarded::Overloaded => write!(f, "ForwardOverloaded {session}/{seq}"),
        }
    }
}

impl fmt::Display for ReadIndexResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ReadId { session, seq } = self.id;
        match self.outcome {
            ReadOutcome::Ready(index) => write!(f, "ReadIndexReady {session}/{seq} index={index}"),
            ReadOutcome::Refused => write!(f, "ReadIndexRefused {session}/{seq}"),
        }
    }
}

impl fmt::Display for PreVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Granted => write!(f, "granted"),
            Self::HasLeader => write!(f, "has a leader"),
            Self::MoreUpToDate(last) => write!(f, "log ends at {last}"),
            Self::TermPassed => write!(f, "term has passed"),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Granted => "Granted",
            Self::Denied => "Denied",
        })
    }
}

/// The highest plausible term or index. At a million a second it would take 146,000 years to get there.
const LARGEST_NUMBER: u64 = 1 << 62;
