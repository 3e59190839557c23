//! The requests that a process answers on its peer port for diagnosis and recovery, whether or not it runs a node.
//!
//! A request is [`PREFIX`], a version byte and protobuf. A response is a version byte and protobuf. Fields may be added
//! with new tags, and must be safe to omit.
//!
//! # Invariants
//!
//! - No request carries an instruction or a command. It only names a [`Token`], for which the receiver looks up a
//!   *voucher*: a file that an operator's tool has written to a member's data directory.
//! - Malformed bytes cause an error, never a panic.
//! - Decoded names, addresses and messages have no control characters, so they are safe to print and to store in the
//!   line-based files `FENCE` and `ANCESTRY`.

mod instruction;
mod report;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use prost::Message as _;
use quorate_raft::{Configuration, MemberKind, NodeId};

use self::instruction::WireOrder;
use self::report::WireReport;
use super::{Applicant, Instruction, MemberReport, Site};
use crate::codec::frame::ClusterId;
use crate::codec::{DecodeError, WireConfiguration};
use crate::storage::ancestry::Ancestry;

/// The bytes with which every request starts.
pub const PREFIX: &[u8] = b"recovery";
/// The size limit of a response. Requests have the much lower limit of a handshake.
pub const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// The random name of a voucher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token(pub u128);

/// A request to a member's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Asks for [`Response::Report`].
    Report,
    /// Asks the receiver to fetch an instruction from the sender's member with [`Self::Redeem`], and to follow it.
    Instruct {
        /// The name of the member whose data directory has the voucher.
        name: String,
        /// Its peer address. The receiver uses it only if it already knows that address.
        address: String,
        /// The voucher.
        token: Token,
    },
    /// Consumes the voucher of an instruction, and asks for its [`Response::Order`].
    Redeem(Token),
    /// Passes a read-only request to the application's handler for this topic.
    Query(String, Bytes),
    /// Consumes a voucher in the receiver's own data directory, and passes it to the handler for this topic.
    Command(String, Token),
    /// Asks an unmanaged cluster to add the process at this address. The receiver sends [`Self::Applicant`] there.
    Join(String),
    /// Asks a process that a recovery has told to rejoin for [`Response::Applicant`].
    Applicant,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The request has failed for this reason.
    Refused(String),
    /// The request has succeeded, with this result of the application.
    Done(Bytes),
    /// The state of the process and its data.
    Report(Box<MemberReport>),
    /// The name of a member, and the instruction for it.
    Order(String, Instruction, Attachment),
    /// The identity with which the process would join.
    Applicant(Applicant),
    /// A committed configuration that includes the applicant.
    Admitted(Box<Configuration>),
}

/// What the operator's tool sends along with an instruction.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
pub struct Attachment {
    /// For a fence: the [request](super::Coordinator::request) to record.
    pub request: Vec<String>,
    /// For a build: bytes for the application's builder, which may be confidential.
    #[debug(skip)]
    pub build_context: Bytes,
}

impl Request {
    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let with_token = |name, address, token: Token| WireArguments {
            name,
            address,
            bytes: Bytes::copy_from_slice(&token.0.to_be_bytes()),
        };
        let kind = match self.clone() {
            Self::Report => RequestKind::Report(()),
            Self::Instruct { name, address, token } => {
                RequestKind::Instruct(with_token(name, address, token))
            }
            Self::Redeem(token) => RequestKind::Redeem(with_token(String::new(), String::new(), token)),
            Self::Query(name, bytes) => RequestKind::Query(WireArguments {
                name,
                address: String::new(),
                bytes,
            }),
            Self::Command(topic, token) => RequestKind::Command(with_token(topic, String::new(), token)),
            Self::Join(address) => RequestKind::Join(address),
            Self::Applicant => RequestKind::Applicant(()),
        };
        let body = WireRequest { kind: Some(kind) }.encode_to_vec();
        [PREFIX, &[VERSION], &body].concat().into()
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// Fails if the bytes are malformed or have an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let bytes = bytes
            .strip_prefix(PREFIX)
            .ok_or(DecodeError::Missing("recovery request"))?;
        let kind = WireRequest::decode(body_of(bytes)?)?.kind;
        Ok(match kind.ok_or(DecodeError::Missing("supported request"))? {
            RequestKind::Report(()) => Self::Report,
            RequestKind::Instruct(wire) => Self::Instruct {
                name: name(wire.name)?,
                address: address(wire.address)?,
                token: token(&wire.bytes)?,
            },
            RequestKind::Redeem(wire) => Self::Redeem(token(&wire.bytes)?),
            RequestKind::Query(wire) => Self::Query(topic(wire.name)?, wire.bytes),
            RequestKind::Command(wire) => Self::Command(topic(wire.name)?, token(&wire.bytes)?),
            RequestKind::Join(text) => Self::Join(address(text)?),
            RequestKind::Applicant(()) => Self::Applicant,
        })
    }
}

impl Response {
    /// Encodes the response.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let kind = match self {
            Self::Refused(reason) => ResponseKind::Refused(reason.clone()),
            Self::Done(payload) => ResponseKind::Done(payload.clone()),
            Self::Report(report) => ResponseKind::Report(Box::new(WireReport::of(report))),
            Self::Order(name, instruction, attachment) => {
                ResponseKind::Order(Box::new(WireOrder::of(name, instruction, attachment)))
            }
            Self::Applicant(applicant) => ResponseKind::Applicant(WireApplicant {
                name: applicant.name.clone(),
                cluster: applicant.cluster.0,
                node: applicant.node.0,
                is_witness: applicant.kind == MemberKind::Witness,
                is_learner: applicant.is_learner,
            }),
            Self::Admitted(members) => ResponseKind::Admitted(Box::new(members.as_ref().into())),
        };
        let body = WireResponse { kind: Some(kind) }.encode_to_vec();
        [&[VERSION][..], &body].concat().into()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// Fails if the bytes are malformed or have an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let kind = WireResponse::decode(body_of(bytes)?)?.kind;
        Ok(match kind.ok_or(DecodeError::Missing("supported response"))? {
            ResponseKind::Refused(reason) => Self::Refused(printable(&reason)),
            ResponseKind::Done(payload) => Self::Done(payload),
            ResponseKind::Report(wire) => Self::Report(Box::new(wire.checked()?)),
            ResponseKind::Order(wire) => wire.checked()?,
            ResponseKind::Applicant(wire) => Self::Applicant(Applicant {
                name: name(wire.name)?,
                cluster: ClusterId(wire.cluster),
                node: NodeId(wire.node),
                is_learner: wire.is_learner,
                kind: if wire.is_witness {
                    MemberKind::Witness
                } else {
                    MemberKind::Full
                },
            }),
            ResponseKind::Admitted(wire) => Self::Admitted(Box::new((*wire).try_into()?)),
        })
    }
}

fn body_of(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    match bytes {
        [] => Err(DecodeError::Empty),
        [VERSION, body @ ..] => Ok(body),
        [version, ..] => Err(DecodeError::Kind(*version)),
    }
}

pub(super) fn is_name(text: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&text.len()) && !text.contains(char::is_control)
}

pub(super) fn is_address(text: &str) -> bool {
    is_name(text) && !text.contains(char::is_whitespace)
}

fn name(text: String) -> Result<String, DecodeError> {
    is_name(&text)
        .then_some(text)
        .ok_or(DecodeError::Missing("valid member name"))
}

fn address(text: String) -> Result<String, DecodeError> {
    is_address(&text)
        .then_some(text)
        .ok_or(DecodeError::Missing("valid peer address"))
}

/// A topic becomes part of a voucher's file name, so it must not be able to name another path.
fn topic(text: String) -> Result<String, DecodeError> {
    let is_word = text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    let is_valid = is_word && (1..=MAX_TOPIC_BYTES).contains(&text.len());
    is_valid
        .then_some(text)
        .ok_or(DecodeError::Missing("valid topic"))
}

fn token(bytes: &[u8]) -> Result<Token, DecodeError> {
    let bytes = bytes
        .try_into()
        .map_err(|_| DecodeError::Missing("valid token"))?;
    Ok(Token(u128::from_be_bytes(bytes)))
}

fn ancestry(text: &str) -> Result<Ancestry, DecodeError> {
    Ancestry::parse(text)
        .filter(|ancestry| ancestry.peers.iter().all(|peer| is_address(peer)))
        .ok_or(DecodeError::Missing("valid ancestry"))
}

fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
        .chars()
        .take(MAX_MESSAGE_CHARS)
        .collect()
}

/// Returns the number that stands for `value`, which is its position in `table`.
fn code_of<T: PartialEq>(table: &[T], value: &T) -> u32 {
    let (code, _) = (0..)
        .zip(table)
        .find(|(_, other)| *other == value)
        .expect("the table has every variant");
    code
}

/// An unknown number is an error, because any default could make a plan choose the wrong data.
fn variant_of<T: Copy>(table: &[T], code: u32) -> Result<T, DecodeError> {
    table
        .get(code as usize)
        .copied()
        .ok_or(DecodeError::Missing("supported enum value"))
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireRequest {
    #[prost(oneof = "RequestKind", tags = "1, 2, 3, 4, 5, 6, 7")]
    kind: Option<RequestKind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum RequestKind {
    #[prost(message, tag = "1")]
    Report(()),
    #[prost(message, tag = "2")]
    Instruct(WireArguments),
    #[prost(message, tag = "3")]
    Redeem(WireArguments),
    #[prost(message, tag = "4")]
    Query(WireArguments),
    #[prost(message, tag = "5")]
    Command(WireArguments),
    #[prost(string, tag = "6")]
    Join(String),
    #[prost(message, tag = "7")]
    Applicant(()),
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireArguments {
    /// The name of a member or of a topic.
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    address: String,
    /// A token, or the payload of a query.
    #[prost(bytes = "bytes", tag = "3")]
    bytes: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireResponse {
    #[prost(oneof = "ResponseKind", tags = "1, 2, 3, 4, 5, 6")]
    kind: Option<ResponseKind>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum ResponseKind {
    #[prost(string, tag = "1")]
    Refused(String),
    #[prost(bytes = "bytes", tag = "2")]
    Done(Bytes),
    #[prost(message, boxed, tag = "3")]
    Report(Box<WireReport>),
    #[prost(message, boxed, tag = "4")]
    Order(Box<WireOrder>),
    #[prost(message, tag = "5")]
    Applicant(WireApplicant),
    #[prost(message, boxed, tag = "6")]
    Admitted(Box<WireConfiguration>),
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireApplicant {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(fixed64, tag = "2")]
    cluster: u64,
    #[prost(fixed64, tag = "3")]
    node: u64,
    #[prost(bool, tag = "4")]
    is_witness: bool,
    #[prost(bool, tag = "5")]
    is_learner: bool,
}

const VERSION: u8 = 1;
const SITES: [Site; 2] = [Site::Primary, Site::Standby];
const MAX_NAME_BYTES: usize = 1024;
const MAX_TOPIC_BYTES: usize = 64;
const MAX_MESSAGE_CHARS: usize = 2000;
