//! The requests and responses exchanged between nodes.
//!
//! The protocol remains safe if messages are lost, duplicated, delayed or reordered. The sender's term is
//! part of the [`Envelope`], because the receiver checks the term before dispatching any message
//! (paper §5.1).

use std::fmt;

use bytes::Bytes;

use crate::entry::{LogSlice, Payload};
use crate::io::Rejection;
use crate::members::membership::{Precondition, Target};
use crate::snapshot::SnapshotMeta;
use crate::types::{EntryId, GroupId, Index, NodeId, Round, Session, Term};

/// A message together with its routing information and the sender's term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The Raft group that the message belongs to.
    pub group: GroupId,
    /// The ID of the sending node.
    pub from: NodeId,
    /// The ID of the receiving node.
    pub to: NodeId,
    /// The sender's term when the message was sent.
    pub term: Term,
    /// The message body.
    pub message: Message,
}

/// A Raft request or response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender (thesis §9.6). Does not change the term or vote of
    /// either node.
    RequestPreVote(RequestPreVote),
    /// The response to a [`RequestPreVote`].
    PreVoteResponse(PreVoteResponse),
    /// Requests the log entries that follow the specified entry. Sent by a pre-candidate that could win an
    /// election if its log were up to date. Does not change the receiver's term, vote or log.
    FetchLog(EntryId),
    /// The response to a [`Message::FetchLog`].
    LogSuffix(LogSuffix),
    /// Requests the receiver's vote in an election (paper §5.2).
    RequestVote(RequestVote),
    /// The response to a [`RequestVote`].
    VoteResponse(Verdict),
    /// Replicates log entries. The receiver appends the entries only if its log contains the preceding entry
    /// (paper §5.3).
    AppendEntries(AppendEntries),
    /// The response to [`AppendEntries`] or [`Message::InstallSnapshot`].
    AppendEntriesResponse(AppendEntriesResponse),
    /// A leader heartbeat. Unlike [`AppendEntries`], a heartbeat involves no log consistency check and
    /// appends no entries.
    Heartbeat(Heartbeat),
    /// The response to a [`Heartbeat`].
    HeartbeatResponse(HeartbeatResponse),
    /// Announces the leader's new commit index, capped at the receiver's match index. No response is sent.
    Commit(Index),
    /// Instructs the receiver to install a snapshot (paper §7). The snapshot data is transferred out of band
    /// and must already be persisted on the receiver.
    InstallSnapshot(SnapshotMeta),
    /// Instructs the target of a leadership transfer to start an election immediately (thesis §3.10).
    TimeoutNow,
    /// Notifies a stale leader of the higher term in the envelope, which causes that leader to step down, for
    /// example after a network partition heals.
    StaleTerm,
    /// Forwards client proposals from a follower to the leader.
    Forward(Forward),
    /// The response to a [`Forward`].
    ForwardResponse(ForwardResponse),
    /// Requests a read index from the leader, so that a follower can serve a linearizable read (thesis §6.4).
    ReadIndex(ReadId),
    /// The response to a [`Message::ReadIndex`].
    ReadIndexResponse(ReadIndexResponse),
    /// Forwards a membership change request from a follower to the leader.
    Reconfigure(Box<Reconfigure>),
    /// The response to a [`Reconfigure`].
    ReconfigureResponse(ReconfigureResponse),
}

/// A pre-vote request, which checks whether the sender could win an election (thesis §9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestPreVote {
    /// The term of the proposed election, which is the sender's current term plus one.
    pub term: Term,
    /// The ID of the last entry in the sender's log.
    pub last: EntryId,
}

/// The response to a [`RequestPreVote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreVoteResponse {
    /// The proposed election term, copied from the request.
    pub term: Term,
    /// Whether the pre-vote was granted and, if not, why.
    pub verdict: PreVerdict,
}

/// A voter's decision on a pre-vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreVerdict {
    /// The voter would vote for the pre-candidate.
    Granted,
    /// Rejected because the voter was recently in contact with a leader (thesis §4.2.3). With leader leases,
    /// also returned while a lease may still be valid, such as shortly after the voter restarts.
    HasLeader,
    /// Rejected because the voter's log is more up to date than the pre-candidate's log (paper §5.4.1).
    /// Contains the ID of the voter's last entry.
    MoreUpToDate(EntryId),
    /// Rejected because the voter's current term is greater than or equal to the proposed election term.
    TermPassed,
}

/// The response to a [`Message::FetchLog`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogSuffix {
    /// The entries that follow the requested entry, up to the message size limit. Empty if the requested
    /// entry is the last entry in the responder's log.
    Entries(LogSlice),
    /// The responder's log does not contain the entry specified in the request.
    Unknown {
        /// The entry ID specified in the request.
        prev: EntryId,
        /// The responder's last entry whose term and index do not exceed those of `prev`. The two logs cannot
        /// match beyond this entry. The pre-candidate uses this hint to skip conflicting entries when it
        /// retries.
        hint: EntryId,
    },
}

/// A candidate's request for a vote in the term specified by the [`Envelope`] (paper §5.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVote {
    /// The ID of the last entry in the candidate's log (`lastLogIndex` and `lastLogTerm` in the paper).
    pub last: EntryId,
    /// The reason the election was started.
    pub cause: Campaign,
}

/// The reason a candidate started an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Campaign {
    /// The candidate's election timer expired without contact from a leader.
    Timeout,
    /// The leader initiated a leadership transfer (thesis §3.10). Voters process the vote request even if
    /// they are still in contact with the leader.
    Transfer,
}

/// A voter's decision on a [`RequestVote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The vote was granted.
    Granted,
    /// The vote was denied.
    Denied,
}

/// A request from the leader to append entries to a follower's log (paper §5.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries {
    /// The entries to append and the ID of the preceding entry (`prevLogIndex` and `prevLogTerm` in the
    /// paper).
    pub slice: LogSlice,
    /// The leader's commit index when the request was sent.
    pub commit: Index,
}

/// The response to [`AppendEntries`] or [`Message::InstallSnapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendEntriesResponse {
    /// The follower's log matches the leader's log and is durable up to `match_index`.
    Accepted {
        /// The highest index at which the follower's log is known to match the leader's log.
        match_index: Index,
    },
    /// The consistency check failed: the follower's log does not contain the entry that precedes the new
    /// entries.
    Rejected {
        /// The ID of the missing preceding entry, copied from the request.
        prev: EntryId,
        /// The follower's last entry whose term and index do not exceed those of `prev`. The two logs cannot
        /// match beyond this entry. The leader uses this hint to skip conflicting entries when it retries.
        hint: EntryId,
    },
}

/// A message that the leader sends to maintain its leadership and to confirm linearizable reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The leader's commit index, capped at the follower's match index. Beyond the match index, the
    /// follower's log may contain entries from another leader that must not be committed.
    pub commit: Index,
    /// The current heartbeat round. A linearizable read is confirmed when a quorum acknowledges a round that
    /// started after the read arrived (thesis §6.4).
    pub round: Round,
}

/// The response to a [`Heartbeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatResponse {
    /// The heartbeat round being acknowledged.
    pub round: Round,
    /// The highest index at which the follower has verified that its log matches the leader's log. After the
    /// follower restarts, this value can be lower than the match index tracked by the leader.
    pub verified: Index,
}

/// A batch of proposals forwarded from a follower to the leader. The leader appends each batch at most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The sender's session ID. Sequence numbers are comparable only within a session.
    pub session: Session,
    /// The sequence number, which increases with each request in a session.
    pub seq: u64,
    /// The commands, in the order in which they must be appended.
    pub commands: Vec<Bytes>,
}

/// The response to a [`Forward`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardResponse {
    /// The session ID, copied from the request.
    pub session: Session,
    /// The sequence number, copied from the request.
    pub seq: u64,
    /// Whether the leader appended the forwarded commands.
    pub outcome: Forwarded,
}

/// The result of a [`Forward`] request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forwarded {
    /// The leader appended the commands as consecutive entries in its current term. The entries are not
    /// necessarily committed yet.
    Appended {
        /// The log index of the first command.
        first: Index,
    },
    /// The request was rejected. None of the commands were appended, and none will be appended later.
    Refused,
    /// The request was rejected because it exceeds the leader's flow control limits. None of the commands
    /// were appended, and none will be appended later.
    Overloaded,
}

/// The unique ID of a ReadIndex request. A retry uses a new ID, so that a delayed response to an earlier
/// attempt cannot confirm the retry (scenario S27 in `docs/internals/scenarios.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadId {
    /// The session ID of the requesting node.
    pub session: Session,
    /// The sequence number, which increases with each request in a session.
    pub seq: u64,
}

/// The response to a [`Message::ReadIndex`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexResponse {
    /// The ID of the ReadIndex request.
    pub id: ReadId,
    /// The read index, or a rejection.
    pub outcome: ReadOutcome,
}

/// The result of a [`Message::ReadIndex`] request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The confirmed read index. The read can be served once the state machine has applied this index.
    Ready(Index),
    /// The request was rejected because the responder is not the leader or has too many pending reads.
    Refused,
}

/// A membership change request forwarded from a follower to the leader. The leader executes each request at
/// most once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reconfigure {
    /// The sender's session ID.
    pub session: Session,
    /// The sequence number, which increases with each request in a session. The counter is shared with
    /// [`Forward`] requests.
    pub seq: u64,
    /// The desired membership.
    pub target: Target,
    /// The condition that the current membership must satisfy for the change to start.
    pub precondition: Precondition,
}

/// The response to a [`Reconfigure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReconfigureResponse {
    /// The session ID, copied from the request.
    pub session: Session,
    /// The sequence number, copied from the request.
    pub seq: u64,
    /// The ID of the log entry that starts the membership change, or the reason the change was rejected.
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
            Some("the membership configuration has no voters")
        } else if term > self.term {
            Some("an entry has a higher term than the message")
        } else if self.term.0 > LARGEST_NUMBER || last.0 > LARGEST_NUMBER {
            Some("the term or index is out of range")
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
