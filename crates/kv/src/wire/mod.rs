//! The encoding of a proposal: the number of a format, then a protobuf message.
//!
//! | format | what it can express beyond the previous one |
//! |---|---|
//! | 1 | commands of anonymous callers |
//! | 2 | callers; changes of users and roles |
//! | 3 | a batch of expired leases, and nothing else |
//! | 4 | a [`FollowEntry`](crate::follow::FollowEntry), and nothing else |
//! | 5 | the same with a takeover or a [`LoadEntry`](crate::load::LoadEntry) |
//!
//! Each proposal uses the lowest format that can express it. So a cluster that has never used authentication
//! writes only what older programs can read.
//!
//! A proposal may carry a mark, a number that makes its bytes differ from those of any other proposal. The mark is
//! the first field and has no effect. Decoders skip it, even those of programs older than marks.
//!
//! The messages mirror the public types. The decoder's recursion limit bounds the nesting of transactions.

mod auth;
mod convert;
mod member;
mod messages;

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::lease::{ClosedWindow, CommitTime};
use crate::log_entry::millis;
use crate::{
    Caller, Command, DecodeError, LeaseCheckpoint, LeaseEpoch, LeaseId, LogEntry, Proposal, WindowCheckpoint,
};
use auth::CallerMessage;
use messages::{
    Body, CheckpointMessage, ClosedWindowMessage, CommandMessage, CommitTimeMessage, ExpiriesMessage,
    LeaseRenewMessage, WindowPrefixMessage,
};

pub(crate) use auth::PermissionMessage;
pub(crate) use convert::{alarm_from_wire, alarm_to_wire, resource_from_wire, resource_to_wire};
pub(crate) use messages::MemberMessage;

const FORMAT_WITHOUT_CALLER: u8 = 1;

/// The newest format of a proposal.
const FORMAT: u8 = 2;

/// The newest format of a [`LogEntry`].
const FORMAT_OF_EXPIRIES: u8 = 3;

pub(crate) const FORMAT_OF_FOLLOWER: u8 = 4;

pub(crate) const FORMAT_OF_TAKEOVER: u8 = 5;

/// The protobuf tag of the mark: field number 14, type 64 bits.
const MARK: u8 = (14 << 3) | 1;

/// The protobuf tag of [`WindowPrefixMessage`]'s field: number 13, length-delimited.
const WINDOW_PREFIX: u8 = (13 << 3) | 2;

/// The size of the mark: its tag and its number.
pub(crate) const NONCE_BYTES: usize = 1 + size_of::<u64>();

pub(crate) fn encode(caller: &Caller, command: &Command, nonce: Option<u64>) -> Bytes {
    let message = CommandMessage {
        body: Some(command.into()),
        caller: CallerMessage::of(caller).filter(|_| !is_of_members(command)),
    };
    let mut bytes = BytesMut::with_capacity(1 + NONCE_BYTES + message.encoded_len());
    bytes.put_u8(match needs_caller(&message) {
        true => FORMAT,
        false => FORMAT_WITHOUT_CALLER,
    });
    // Before the message, so that `has_nonce` finds it without decoding.
    if let Some(nonce) = nonce {
        bytes.put_u8(MARK);
        bytes.put_u64_le(nonce);
    }
    message.encode(&mut bytes).expect("the buffer grows as needed");
    bytes.freeze()
}

pub(crate) fn encode_expiries(expired: &[(LeaseId, LeaseEpoch)]) -> Bytes {
    let (ids, epochs) = expired.iter().map(|(id, epoch)| (id.0, epoch.0)).unzip();
    with_format(FORMAT_OF_EXPIRIES, &ExpiriesMessage { ids, epochs })
}

pub(crate) fn encode_checkpoint(checkpoint: LeaseCheckpoint) -> Bytes {
    let checkpoint = Some(checkpoint_to_wire(checkpoint));
    let ids = Vec::new();
    let body = Some(Body::LeaseRenew(LeaseRenewMessage { ids, checkpoint }));
    with_format(FORMAT_WITHOUT_CALLER, &CommandMessage { body, caller: None })
}

pub(crate) fn encode_window_checkpoint(entry: &WindowCheckpoint) -> Bytes {
    let closed = entry.closed.iter().map(|window| ClosedWindowMessage {
        id: window.id.0,
        epoch: window.epoch.0,
        left_millis: millis(window.left),
    });
    let checkpoint = CheckpointMessage {
        closed_windows: closed.collect(),
        ..checkpoint_to_wire(entry.checkpoint)
    };
    let prefix = with_format(FORMAT, &WindowPrefixMessage { checkpoint });
    [prefix, entry.renewal().encode().slice(1..)].concat().into()
}

pub(crate) fn decode_window_checkpoint(bytes: &Bytes) -> Result<Option<WindowCheckpoint>, DecodeError> {
    if !bytes.starts_with(&[FORMAT, WINDOW_PREFIX]) {
        return Ok(None);
    }
    let message = WindowPrefixMessage::decode(&bytes[1..])?.checkpoint;
    let Proposal {
        caller: Caller::Member,
        command: Command::LeaseRenew { ids },
    } = decode(bytes.clone())?
    else {
        return Err(DecodeError::Field("body"));
    };
    let closed = message.closed_windows.iter().map(|window| ClosedWindow {
        id: LeaseId(window.id),
        epoch: LeaseEpoch(window.epoch),
        left: Duration::from_millis(window.left_millis),
    });
    Ok(Some(WindowCheckpoint {
        checkpoint: checkpoint_from_wire(&message),
        ids,
        closed: closed.collect(),
    }))
}

fn checkpoint_to_wire(checkpoint: LeaseCheckpoint) -> CheckpointMessage {
    CheckpointMessage {
        after: checkpoint.after,
        elapsed_millis: millis(checkpoint.elapsed),
        previous_commit: checkpoint.previous_commit.map(|commit| CommitTimeMessage {
            millis: millis(commit.duration),
            last_epoch: commit.last_epoch.0,
        }),
        closed_windows: Vec::new(),
    }
}

fn checkpoint_from_wire(message: &CheckpointMessage) -> LeaseCheckpoint {
    LeaseCheckpoint {
        after: message.after,
        elapsed: Duration::from_millis(message.elapsed_millis),
        previous_commit: message.previous_commit.map(|commit| CommitTime {
            duration: Duration::from_millis(commit.millis),
            last_epoch: LeaseEpoch(commit.last_epoch),
        }),
    }
}

pub(crate) fn with_format(format: u8, message: &impl Message) -> Bytes {
    let mut bytes = vec![format];
    message.encode(&mut bytes).expect("the buffer grows as needed");
    bytes.into()
}

pub(crate) fn decode_entry(bytes: Bytes) -> Result<LogEntry, DecodeError> {
    match bytes.first() {
        Some(&FORMAT_OF_EXPIRIES) => return decode_expiries(&bytes[1..]),
        Some(&found) if found > FORMAT_OF_TAKEOVER => {
            let known = FORMAT_OF_TAKEOVER;
            return Err(DecodeError::UnknownFormat { found, known });
        }
        Some(_) | None => {}
    }
    let message = decode_message(bytes)?;
    if let Some(Body::LeaseRenew(LeaseRenewMessage {
        ids,
        checkpoint: Some(checkpoint),
    })) = &message.body
        && ids.is_empty()
    {
        return Ok(LogEntry::Checkpoint(checkpoint_from_wire(checkpoint)));
    }
    proposal_of(message).map(LogEntry::Proposal)
}

fn decode_expiries(bytes: &[u8]) -> Result<LogEntry, DecodeError> {
    let ExpiriesMessage { ids, epochs } = ExpiriesMessage::decode(bytes)?;
    if ids.len() != epochs.len() {
        return Err(DecodeError::Field("epochs"));
    }
    let expired = ids
        .into_iter()
        .map(LeaseId)
        .zip(epochs.into_iter().map(LeaseEpoch));
    Ok(LogEntry::Expiries(expired.collect()))
}

pub(crate) fn decode(bytes: Bytes) -> Result<Proposal, DecodeError> {
    proposal_of(decode_message(bytes)?)
}

#[inline]
fn decode_message(mut bytes: Bytes) -> Result<CommandMessage, DecodeError> {
    if !bytes.has_remaining() {
        return Err(DecodeError::Empty);
    }
    let found = bytes.get_u8();
    if found != FORMAT && found != FORMAT_WITHOUT_CALLER {
        return Err(DecodeError::UnknownFormat { found, known: FORMAT });
    }
    let message = CommandMessage::decode(bytes)?;
    if found == FORMAT_WITHOUT_CALLER && needs_caller(&message) {
        // A program that knows only format 1 would ignore the caller, and so apply the command differently.
        return Err(DecodeError::Field("format"));
    }
    Ok(message)
}

#[inline]
fn proposal_of(message: CommandMessage) -> Result<Proposal, DecodeError> {
    let command = message.body.ok_or(DecodeError::Field("body"))?.try_into()?;
    let caller = message.caller.map(Caller::try_from).transpose()?;
    let caller = caller
        .filter(|_| !is_of_members(&command))
        .unwrap_or(Caller::Anonymous);
    Ok(Proposal { caller, command })
}

/// True if these are the bytes of a proposal with a mark.
pub(crate) fn has_nonce(bytes: &[u8]) -> bool {
    bytes.get(1) == Some(&MARK)
}

fn needs_caller(message: &CommandMessage) -> bool {
    message.caller.is_some() || matches!(message.body, Some(Body::Auth(_)))
}

/// True for commands that need no permission. Their caller is left out, so that older programs can read them.
fn is_of_members(command: &Command) -> bool {
    matches!(command, Command::PublishMember(_) | Command::Announce(_))
        || matches!(
            command,
            Command::LeaseRevoke {
                cause: crate::RevokeCause::Expired { .. },
                ..
            }
        )
}
