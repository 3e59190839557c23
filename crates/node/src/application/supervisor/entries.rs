//! The supervisor's own entries: the byte `c1`, the version of the format, and protobuf.
//!
//! No MessagePack value and no command of sessions begins with that byte.

use bytes::Bytes;
use prost::Message as _;
use quorate_raft::{EntryId, Index, NodeId, Term};

use super::state_digest::StateDigest;
use crate::contract::OWN_ENTRY_PREFIX;

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Own {
    /// All members run this program, whose version and commands count from here on.
    #[prost(message, tag = "1")]
    Upgrade(Upgrade),
    /// The time has reached this many microseconds since 1970.
    #[prost(uint64, tag = "2")]
    Time(u64),
    /// Each member is to hash its state.
    #[prost(message, tag = "3")]
    Check(Check),
    /// The hash that one member has found.
    #[prost(message, tag = "4")]
    Found(Found),
    /// The hash that is right. A member that has found another stops or heals.
    #[prost(message, tag = "5")]
    Verdict(Found),
    /// A rewind, or a step of the time soon after one. It is skipped if the time has gone back since it was proposed.
    #[prost(message, tag = "6")]
    Shift(Shift),
    /// A member asks for the turn to pause, or gives it back.
    #[prost(message, tag = "7")]
    Turn(Turn),
    /// Each member is to run the migrations of an upgrade, and undo them.
    #[prost(message, tag = "8")]
    Trial(Trial),
    /// One member's result of a trial.
    #[prost(message, tag = "9")]
    Report(Report),
    /// The trial at this index has timed out.
    #[prost(uint64, tag = "10")]
    Abandon(u64),
    /// A member could not finish an entry within the embedded store's limit.
    #[prost(message, tag = "11")]
    Exceeded(Exceeded),
    /// Whether a long write is completed or canceled.
    #[prost(message, tag = "12")]
    Decision(Decision),
    // Tag 15 is reserved for `contract::pin`.
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Trial {
    #[prost(message, required, tag = "1")]
    pub(super) upgrade: Upgrade,
    /// The proposer's cluster time in microseconds since 1970. The upgrade's time may be ahead of it.
    #[prost(uint64, tag = "2")]
    pub(super) proposed_at: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Report {
    /// The index of the trial.
    #[prost(uint64, tag = "1")]
    pub(super) trial: u64,
    #[prost(uint64, tag = "2")]
    pub(super) member: u64,
    /// The last entry in the state on which the migrations ran.
    #[prost(uint64, tag = "3")]
    pub(super) applied: u64,
    /// `None` if they passed.
    #[prost(string, optional, tag = "4")]
    pub(super) error: Option<String>,
}

/// Identifies one decision about an entry with a long write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct Question {
    /// The index of the entry.
    #[prost(uint64, tag = "1")]
    pub(super) entry: u64,
    /// The number of the entry's writes that earlier decisions have canceled.
    #[prost(uint64, tag = "2")]
    pub(super) round: u64,
}

/// Identifies a write within its entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct WritePosition {
    /// The number of the entry's earlier calls of the application, which are timers.
    #[prost(uint64, tag = "1")]
    pub(super) call: u64,
    /// The number of the call's earlier writes.
    #[prost(uint64, tag = "2")]
    pub(super) write: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Exceeded {
    #[prost(message, required, tag = "1")]
    pub(super) question: Question,
    #[prost(uint64, tag = "2")]
    pub(super) member: u64,
    #[prost(message, required, tag = "3")]
    pub(super) at: WritePosition,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Decision {
    #[prost(message, required, tag = "1")]
    pub(super) question: Question,
    /// The write that fails, together with the later ones of its call. `None` if the entry runs without a limit.
    #[prost(message, optional, tag = "2")]
    pub(super) cancel: Option<WritePosition>,
    /// The members that have exceeded the limit, if a write is canceled.
    #[prost(uint64, repeated, tag = "3")]
    pub(super) members: Vec<u64>,
}

/// The ID of a [`Trial`] entry.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct TrialId {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

impl From<EntryId> for TrialId {
    fn from(id: EntryId) -> Self {
        Self {
            index: id.index.0,
            term: id.term.0,
        }
    }
}

impl From<TrialId> for EntryId {
    fn from(id: TrialId) -> Self {
        Self::new(Index(id.index), Term(id.term))
    }
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Turn {
    #[prost(uint64, tag = "1")]
    pub(super) member: u64,
    #[prost(bool, tag = "2")]
    pub(super) begins: bool,
}

/// Both times are in microseconds since 1970.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Shift {
    /// The time that the proposer has seen in the log.
    #[prost(uint64, tag = "1")]
    pub(super) from: u64,
    #[prost(uint64, tag = "2")]
    pub(super) to: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Upgrade {
    #[prost(uint32, tag = "1")]
    pub(super) version: u32,
    /// The encoded shape of the commands.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) commands: Vec<u8>,
    /// The microseconds since 1970, for the migration.
    #[prost(uint64, tag = "3")]
    pub(super) time: u64,
    /// The encoded shape of the state.
    #[prost(bytes = "vec", tag = "4")]
    pub(super) state: Vec<u8>,
    /// The trial that has passed, if there was one. The migrations get its index, term and seed again.
    #[prost(message, optional, tag = "5")]
    pub(super) trial: Option<TrialId>,
    /// True if the cluster may cancel long writes in the following entries.
    #[prost(bool, tag = "6")]
    pub(super) limits_work: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Check {
    /// The members that hash their state only if it is small. More than one means all.
    #[prost(uint64, repeated, tag = "1")]
    pub(super) spared: Vec<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Found {
    /// The index of the check.
    #[prost(uint64, tag = "1")]
    pub(super) check: u64,
    /// The members that have found the digest.
    #[prost(uint64, repeated, tag = "2")]
    pub(super) members: Vec<u64>,
    #[prost(message, required, tag = "3")]
    pub(super) digest: StateDigest,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Wire {
    #[prost(oneof = "Own", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    own: Option<Own>,
}

impl Own {
    pub(super) fn into_entry(self) -> Bytes {
        // Release 0.2.0 stops at an entry of which it knows nothing, and ignores a `Found` of an unknown check. Of two fields of
        // one `oneof`, a reader takes the last that it knows.
        let is_optional = matches!(
            self,
            Self::Turn(_)
                | Self::Trial(_)
                | Self::Report(_)
                | Self::Abandon(_)
                | Self::Exceeded(_)
                | Self::Decision(Decision { cancel: None, .. })
        );
        let filler = is_optional.then(|| Self::Found(Found::default()));
        let filler = Wire { own: filler }.encode_to_vec();
        let body = Wire { own: Some(self) }.encode_to_vec();
        [&[OWN_ENTRY_PREFIX, FORMAT][..], &filler, &body].concat().into()
    }

    pub(super) fn of_entry(entry: &[u8]) -> Option<Self> {
        Wire::decode(entry.strip_prefix(&[OWN_ENTRY_PREFIX, FORMAT])?)
            .ok()?
            .own
    }
}

/// An entry of the supervisor's in words.
pub(crate) fn describe(entry: &[u8]) -> Option<String> {
    Some(match Own::of_entry(entry)? {
        Own::Upgrade(upgrade) => format!("all members run state machine version {}", upgrade.version),
        Own::Time(time) => {
            format!("fire the timers that are due at {time} microseconds since the Unix epoch")
        }
        Own::Shift(Shift { to, .. }) => {
            format!("set the cluster time to {to} microseconds since the Unix epoch")
        }
        Own::Check(_) => "start a state comparison between members".to_owned(),
        Own::Found(found) => format!("a member's state hash at entry {}", found.check),
        Own::Verdict(found) => format!("result of the state comparison at entry {}", found.check),
        Own::Turn(turn) if turn.begins => "a member requested a pause to take a snapshot".to_owned(),
        Own::Turn(_) => "a member resumed after a pause".to_owned(),
        Own::Trial(trial) => format!(
            "start a trial of the migration to version {}",
            trial.upgrade.version
        ),
        Own::Report(report) => {
            let member = NodeId(report.member);
            let result = report.error.as_deref().unwrap_or("passed");
            format!(
                "result of the migration trial at entry {} on {member}: {result}",
                report.trial
            )
        }
        Own::Abandon(trial) => format!("the migration trial at entry {trial} timed out"),
        Own::Exceeded(report) => format!(
            "a write in entry {} exceeded the embedded store's limit on {}",
            report.question.entry,
            NodeId(report.member)
        ),
        Own::Decision(decision) => {
            let action = decision.cancel.map_or("complete", |_| "cancel");
            format!("{action} the long write in entry {}", decision.question.entry)
        }
    })
}

const FORMAT: u8 = 1;
