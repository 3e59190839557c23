//! The messages between a client and a member. `docs/internals/formats/library.md` draws them.
//!
//! Decoding does no I/O, and no bytes make it panic.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::replica::Consistency;
use crate::sessions::{Command, Refusal, Reply, Seq, SessionId};

/// The first bytes that each end sends.
pub(super) const GREETING: &[u8; 12] = b"QUORCLI\n\x02\0\0\0";
/// The number of queries that a connection may have in flight. A member does not read past a query that exceeds it.
pub(super) const MAX_QUERIES: usize = 128;

/// Reads the other end's greeting. A later protocol version is accepted, because it supports this one.
pub(super) async fn read_greeting(input: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let mut greeting = [0; GREETING.len()];
    input.read_exact(&mut greeting).await?;
    match greeting
        .strip_prefix(&GREETING[..8])
        .map(|mut version| version.get_u32_le())
    {
        Some(2..) => Ok(()),
        Some(_) => Err(invalid(
            "the remote endpoint runs Quorate 0.2.1 or older; upgrade it",
        )),
        None => Err(invalid(
            "the remote endpoint is not using the Quorate client protocol",
        )),
    }
}

/// A message with the number that ties an answer to its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame<T> {
    pub(super) id: u64,
    pub(super) message: T,
}

/// A message of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    /// The time after which the client no longer waits for the answer. A query with a deadline only has to start by then.
    pub(super) timeout_millis: u32,
    pub(super) call: Call,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Propose(Command<Bytes>),
    Query(Query),
    Overview,
    /// Cancels the query that has the ID of this frame. It has no answer.
    Cancel,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Query {
    pub(super) consistency: Consistency,
    /// The time for which the client waits as long as the member sends heartbeats. `None` if the query has no deadline.
    pub(super) deadline_millis: Option<u32>,
    pub(super) body: Bytes,
}

impl Call {
    pub(super) fn has_deadline(&self) -> bool {
        matches!(self, Self::Query(query) if query.deadline_millis.is_some())
    }
}

/// A message of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The first message.
    Welcome(Welcome),
    /// The reply of the sessions. The answer to a query is `Applied`.
    Reply(Reply<Bytes>),
    /// Nothing was applied. Another member, or a later attempt, may succeed.
    Later(String),
    /// Nothing was applied, and another attempt is of no use.
    Never(String),
    /// The command may be applied.
    Unknown,
    /// The member is still working on the query, and another answer follows.
    Heartbeat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Welcome {
    pub(super) cluster: u64,
    pub(super) max_request_bytes: u64,
    /// The id in the settings of a managed cluster. Clients recognize it by this id, because `cluster` is random.
    pub(super) alias: Option<u64>,
}

impl Frame<Request> {
    pub(super) fn encode(&self) -> Bytes {
        let timeout = self.message.timeout_millis.to_le_bytes();
        match &self.message.call {
            Call::Propose(command) => frame(self.id, PROPOSE, &timeout, &command.encode()),
            Call::Query(query) => {
                let (plain, with_deadline) = match query.consistency {
                    Consistency::Linearizable => (READ, READ_UNTIL),
                    Consistency::Lease => (READ_BY_LEASE, READ_BY_LEASE_UNTIL),
                    Consistency::Local => (READ_LOCAL, READ_LOCAL_UNTIL),
                };
                let Some(deadline) = query.deadline_millis else {
                    return frame(self.id, plain, &timeout, &query.body);
                };
                let fields = [timeout, deadline.to_le_bytes()];
                frame(self.id, with_deadline, fields.as_flattened(), &query.body)
            }
            Call::Cancel => frame(self.id, CANCEL, &timeout, &[]),
            Call::Overview => frame(self.id, OVERVIEW, &timeout, &[]),
        }
    }

    /// Decodes the bytes after the length.
    pub(super) fn decode(mut bytes: Bytes) -> io::Result<Self> {
        let (id, kind) = (bytes.try_get_u64_le()?, bytes.try_get_u8()?);
        let timeout_millis = bytes.try_get_u32_le()?;
        let has_deadline = matches!(kind, READ_UNTIL | READ_BY_LEASE_UNTIL | READ_LOCAL_UNTIL);
        let deadline_millis = has_deadline.then(|| bytes.try_get_u32_le()).transpose()?;
        let query = |consistency, body| {
            Call::Query(Query {
                consistency,
                deadline_millis,
                body,
            })
        };
        let call = match kind {
            PROPOSE => Call::Propose(Command::decode(bytes).map_err(io::Error::other)?),
            READ | READ_UNTIL => query(Consistency::Linearizable, bytes),
            READ_BY_LEASE | READ_BY_LEASE_UNTIL => query(Consistency::Lease, bytes),
            READ_LOCAL | READ_LOCAL_UNTIL => query(Consistency::Local, bytes),
            CANCEL => Call::Cancel,
            OVERVIEW => Call::Overview,
            _ => return Err(invalid("unknown request type")),
        };
        let message = Request { timeout_millis, call };
        Ok(Self { id, message })
    }
}

impl Frame<Answer> {
    pub(super) fn encode(&self) -> Bytes {
        let with = |kind, numbers: &[u64], body: &[u8]| {
            let fields = Vec::from_iter(numbers.iter().flat_map(|number| number.to_le_bytes()));
            frame(self.id, kind, &fields, body)
        };
        match &self.message {
            Answer::Welcome(welcome) => {
                let numbers = [
                    &[welcome.cluster, welcome.max_request_bytes],
                    welcome.alias.as_slice(),
                ];
                with(WELCOME, &numbers.concat(), &[])
            }
            Answer::Later(why) => with(LATER, &[], why.as_bytes()),
            Answer::Never(why) => with(NEVER, &[], why.as_bytes()),
            Answer::Heartbeat => with(HEARTBEAT, &[], &[]),
            Answer::Unknown => with(UNKNOWN, &[], &[]),
            Answer::Reply(Reply::Applied(response)) => with(APPLIED, &[], response),
            Answer::Reply(Reply::Opened(session)) => with(OPENED, &[session.0], &[]),
            Answer::Reply(Reply::Done) => with(DONE, &[], &[]),
            Answer::Reply(Reply::Refused(refusal)) => match *refusal {
                Refusal::UnknownSession(session) => with(EXPIRED, &[session.0], &[]),
                Refusal::BeyondWindow { seq, end } => with(BEYOND_WINDOW, &[seq.0, end.0], &[]),
                Refusal::Acknowledged {
                    seq,
                    acknowledged_below,
                } => with(ACKNOWLEDGED, &[seq.0, acknowledged_below.0], &[]),
                Refusal::ResponseNotKept => with(RESPONSE_NOT_KEPT, &[], &[]),
                // A client does nothing about the others but report them.
                Refusal::TooManySessions { .. } | Refusal::NameTaken(_) | _ => {
                    with(NEVER, &[], refusal.to_string().as_bytes())
                }
            },
        }
    }

    /// Decodes the bytes after the length.
    pub(super) fn decode(mut bytes: Bytes) -> io::Result<Self> {
        let (id, kind) = (bytes.try_get_u64_le()?, bytes.try_get_u8()?);
        let refused = |refusal| Answer::Reply(Reply::Refused(refusal));
        let mut number = || bytes.try_get_u64_le();
        let message = match kind {
            WELCOME => Answer::Welcome(Welcome {
                cluster: number()?,
                max_request_bytes: number()?,
                alias: number().ok(),
            }),
            LATER => Answer::Later(String::from_utf8_lossy(&bytes).into_owned()),
            NEVER => Answer::Never(String::from_utf8_lossy(&bytes).into_owned()),
            HEARTBEAT => Answer::Heartbeat,
            UNKNOWN => Answer::Unknown,
            APPLIED => Answer::Reply(Reply::Applied(bytes)),
            OPENED => Answer::Reply(Reply::Opened(SessionId(number()?))),
            DONE => Answer::Reply(Reply::Done),
            EXPIRED => refused(Refusal::UnknownSession(SessionId(number()?))),
            BEYOND_WINDOW => refused(Refusal::BeyondWindow {
                seq: Seq(number()?),
                end: Seq(number()?),
            }),
            ACKNOWLEDGED => refused(Refusal::Acknowledged {
                seq: Seq(number()?),
                acknowledged_below: Seq(number()?),
            }),
            RESPONSE_NOT_KEPT => refused(Refusal::ResponseNotKept),
            _ => return Err(invalid("unknown response type")),
        };
        Ok(Self { id, message })
    }
}

fn frame(id: u64, kind: u8, fields: &[u8], body: &[u8]) -> Bytes {
    let length = 9 + fields.len() + body.len();
    let mut bytes = BytesMut::with_capacity(4 + length);
    // Both ends refuse to send frames long before their length reaches `u32::MAX`.
    bytes.put_u32_le(u32::try_from(length).unwrap_or(u32::MAX));
    bytes.put_u64_le(id);
    bytes.put_u8(kind);
    bytes.put_slice(fields);
    bytes.put_slice(body);
    bytes.freeze()
}

/// Reads the bytes of a frame after its length. Memory grows with the bytes that arrive.
pub(super) async fn read_body(input: &mut (impl AsyncRead + Unpin), length: u32) -> io::Result<Bytes> {
    let mut body = Vec::with_capacity(length.min(FIRST_READ_BYTES) as usize);
    input.take(length.into()).read_to_end(&mut body).await?;
    match body.len() == length as usize {
        true => Ok(body.into()),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Writes frames, and flushes once after the last.
pub(super) async fn write_all<'a>(
    output: &mut (impl AsyncWrite + Unpin),
    frames: impl Iterator<Item = &'a Bytes>,
) -> io::Result<()> {
    for frame in frames {
        output.write_all(frame).await?;
    }
    output.flush().await
}

pub(super) fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

const FIRST_READ_BYTES: u32 = 64 << 10;
const PROPOSE: u8 = 1;
const READ: u8 = 2;
const READ_BY_LEASE: u8 = 3;
const READ_LOCAL: u8 = 4;
const OVERVIEW: u8 = 5;
const READ_UNTIL: u8 = 6;
const READ_BY_LEASE_UNTIL: u8 = 7;
const READ_LOCAL_UNTIL: u8 = 8;
const CANCEL: u8 = 9;
const WELCOME: u8 = 1;
const LATER: u8 = 2;
const NEVER: u8 = 3;
const UNKNOWN: u8 = 4;
const APPLIED: u8 = 5;
const OPENED: u8 = 6;
const DONE: u8 = 7;
const EXPIRED: u8 = 8;
const BEYOND_WINDOW: u8 = 9;
const RESPONSE_NOT_KEPT: u8 = 10;
const ACKNOWLEDGED: u8 = 11;
const HEARTBEAT: u8 = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn greeting_of_an_earlier_protocol_is_refused_with_the_remedy() {
        read_greeting(&mut &GREETING[..]).await.unwrap();
        read_greeting(&mut &b"QUORCLI\n\x03\0\0\0"[..]).await.unwrap();
        let error = read_greeting(&mut &b"QUORCLI\n\x01\0\0\0"[..]).await.unwrap_err();
        assert!(error.to_string().ends_with("upgrade it"), "{error}");
    }

    fn query(consistency: Consistency, deadline_millis: Option<u32>) -> Call {
        let body = Bytes::from_static(b"\x2a");
        Call::Query(Query {
            consistency,
            deadline_millis,
            body,
        })
    }

    fn request_line(call: Call) -> String {
        let timeout_millis = 1000;
        let message = Request { timeout_millis, call };
        let frame = Frame { id: 7, message };
        assert_eq!(
            Frame::<Request>::decode(frame.encode().slice(4..)).unwrap(),
            frame
        );
        format!("{:x}", frame.encode())
    }

    fn answer_line(message: Answer) -> String {
        let frame = Frame { id: 7, message };
        assert_eq!(Frame::<Answer>::decode(frame.encode().slice(4..)).unwrap(), frame);
        format!("{:x}", frame.encode())
    }

    #[test]
    fn frames_added_in_version_2_match_the_golden_file() {
        let lines = [
            request_line(query(Consistency::Linearizable, Some(60_000))),
            request_line(query(Consistency::Lease, Some(60_000))),
            request_line(query(Consistency::Local, Some(60_000))),
            request_line(Call::Cancel),
            answer_line(Answer::Heartbeat),
        ];
        let golden = include_str!("../../tests/golden/client-frames-v2.txt");
        assert_eq!(Vec::from_iter(golden.lines()), lines);
    }

    #[test]
    fn frames_of_clients_have_the_bytes_of_their_first_version() {
        let (session, body) = (SessionId(3), Bytes::from_static(b"\x2a"));
        let mut lines = Vec::new();
        for call in [
            Call::Propose(Command::Close { session }),
            query(Consistency::Linearizable, None),
            query(Consistency::Lease, None),
            query(Consistency::Local, None),
            Call::Overview,
        ] {
            lines.push(request_line(call));
        }
        let (seq, end) = (Seq(9), Seq(8));
        let welcome = |alias| Welcome {
            cluster: 1,
            max_request_bytes: 2,
            alias,
        };
        for message in [
            Answer::Welcome(welcome(None)),
            Answer::Welcome(welcome(Some(3))),
            Answer::Later("a".to_owned()),
            Answer::Never("b".to_owned()),
            Answer::Unknown,
            Answer::Reply(Reply::Applied(body)),
            Answer::Reply(Reply::Opened(session)),
            Answer::Reply(Reply::Done),
            Answer::Reply(Reply::Refused(Refusal::UnknownSession(session))),
            Answer::Reply(Reply::Refused(Refusal::BeyondWindow { seq, end })),
            Answer::Reply(Reply::Refused(Refusal::ResponseNotKept)),
            Answer::Reply(Reply::Refused(Refusal::Acknowledged {
                seq,
                acknowledged_below: end,
            })),
        ] {
            lines.push(answer_line(message));
        }
        let golden = include_str!("../../tests/golden/client-frames-v1.txt");
        assert_eq!(lines, Vec::from_iter(golden.lines()));
    }

    proptest::proptest! {
        #[test]
        fn no_frame_of_a_client_causes_a_panic(bytes in proptest::collection::vec(0..13_u8, 0..64)) {
            let bytes = Bytes::from(bytes);
            if let Ok(frame) = Frame::<Request>::decode(bytes.clone()) {
                assert_eq!(Frame::<Request>::decode(frame.encode().slice(4..)).unwrap(), frame);
            }
            if let Ok(frame) = Frame::<Answer>::decode(bytes) {
                assert_eq!(Frame::<Answer>::decode(frame.encode().slice(4..)).unwrap(), frame);
            }
        }
    }
}
