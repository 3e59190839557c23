//! The state machine that the simulated nodes replicate: registers inside production's client sessions, and in some
//! runs the keyspace beside them. Then the first byte of each command and of each chunk tells the two apart.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_kv::{Proposal, Revision};
use quorate_node::application::sessions::{Reply, Sessions, Table};
use quorate_node::application::{DecodeResponseError, Repeatable};
use quorate_node::contract::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate_raft::{EntryId, Event, Index, Term};
use quorate_segments::Segments;

use crate::digest::Digest;
use crate::history::{Answer, Value};
use crate::keyspace::Member;
use crate::registers::{Registers, Response};

#[derive(Debug)]
pub(crate) struct Replicated {
    pub(crate) sessions: Inner,
    pub(crate) keyspace: Option<Member>,
}

type Inner = Sessions<Registers>;
type Chunks<'a> = dyn Iterator<Item = io::Result<Bytes>> + 'a;

/// A snapshot that is being read: first the keyspace, then the sessions.
pub(crate) struct View {
    keyspace: Option<quorate_kv::Snapshot>,
    sessions: <Inner as Machine>::Snapshot,
}

impl Replicated {
    pub(crate) fn machine(&self) -> &Registers {
        self.sessions.machine()
    }

    pub(crate) fn machine_mut(&mut self) -> &mut Registers {
        self.sessions.machine_mut()
    }

    pub(crate) fn table(&self) -> &Table {
        self.sessions.table()
    }

    pub(crate) fn encode_proposal(proposal: &Proposal, nonce: u64) -> Bytes {
        tagged(KEYSPACE, &proposal.encode_with_nonce(nonce))
    }

    pub(crate) fn encode_checkpoint(entry: &[u8]) -> Bytes {
        tagged(KEYSPACE, entry)
    }
}

impl Machine for Replicated {
    type Command = <Inner as Machine>::Command;
    type Response = <Inner as Machine>::Response;
    type Query = <Inner as Machine>::Query;
    type Answer = <Inner as Machine>::Answer;
    type Snapshot = View;

    const UPKEEP_EVERY: Option<Duration> = Inner::UPKEEP_EVERY;

    fn encode(command: Self::Command) -> Result<Bytes, EncodeError> {
        Inner::encode(command)
    }

    fn is_unique(command: &[u8]) -> bool {
        match command {
            [KEYSPACE, proposal @ ..] => Proposal::has_nonce(proposal),
            _ => Inner::is_unique(command),
        }
    }

    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<Self::Response, ApplyError> {
        match (&mut self.keyspace, command.first()) {
            (Some(member), Some(&KEYSPACE)) => {
                member.apply(id.index, command.slice(1..)).map(|()| Reply::Done)
            }
            _ => self.sessions.apply(id, command),
        }
    }

    fn batch_applied(&mut self) {
        self.sessions.batch_applied();
        self.keyspace.iter_mut().for_each(Member::batch_applied);
    }

    fn query(&mut self, query: Self::Query) -> Self::Answer {
        self.sessions.query(query)
    }

    fn observe(&mut self, event: &Event) {
        self.sessions.observe(event);
    }

    fn upkeep(&mut self, passed: Duration) -> Vec<Self::Command> {
        self.sessions.upkeep(passed)
    }

    fn begin_snapshot(&mut self) -> View {
        View {
            keyspace: self
                .keyspace
                .as_mut()
                .map(|member| member.keyspace.begin_index_snapshot()),
            sessions: self.sessions.begin_snapshot(),
        }
    }

    fn change_mark(&self) -> Option<u64> {
        Some(self.keyspace.as_ref()?.keyspace.revision().0.cast_unsigned())
    }

    fn begin_changes(&mut self, since: u64) -> Option<View> {
        let keyspace = &mut self.keyspace.as_mut()?.keyspace;
        Some(View {
            keyspace: Some(keyspace.begin_changes_snapshot(Revision(since.cast_signed()))?),
            sessions: self.sessions.begin_snapshot(),
        })
    }

    fn snapshot_chunk(&mut self, view: &mut View, max_bytes: usize) -> Result<Option<Bytes>, SnapshotError> {
        let Some((member, snapshot)) = self.keyspace.as_ref().zip(view.keyspace.as_mut()) else {
            return self.sessions.snapshot_chunk(&mut view.sessions, max_bytes);
        };
        if let Some(chunk) = member.keyspace.snapshot_chunk(snapshot, max_bytes) {
            return Ok(Some(tagged(KEYSPACE, &chunk)));
        }
        let chunk = self.sessions.snapshot_chunk(&mut view.sessions, max_bytes)?;
        Ok(chunk.map(|chunk| tagged(SESSIONS, &chunk)))
    }

    fn end_snapshot(&mut self, view: View) {
        self.sessions.end_snapshot(view.sessions);
        if let Some((member, snapshot)) = self.keyspace.as_mut().zip(view.keyspace) {
            member.keyspace.end_snapshot(snapshot);
        }
    }

    fn restore(&mut self, chunks: &mut Chunks<'_>) -> Result<(), RestoreError> {
        let Some(member) = &mut self.keyspace else {
            return self.sessions.restore(chunks);
        };
        let chunks: Vec<Bytes> = chunks.collect::<io::Result<_>>()?;
        member.restore(&mut with_tag(KEYSPACE, &chunks))?;
        self.sessions.restore(&mut with_tag(SESSIONS, &chunks))
    }

    fn segment_options(&self) -> Option<quorate_segments::Options> {
        self.keyspace.as_ref().map(|member| member.sizes.segments)
    }

    fn attach(&mut self, segments: Segments) {
        if let Some(member) = &mut self.keyspace {
            member.attach(segments);
        }
    }
}

fn tagged(tag: u8, bytes: &[u8]) -> Bytes {
    [&[tag], bytes].concat().into()
}

fn with_tag(tag: u8, chunks: &[Bytes]) -> impl Iterator<Item = io::Result<Bytes>> {
    // Each layer has all sessions, so only the newest counts for them.
    let layers = chunks
        .iter()
        .take_while(move |chunk| tag == KEYSPACE || !chunk.is_empty());
    let wanted = layers.filter(move |chunk| chunk.first() == Some(&tag));
    wanted.map(|chunk| Ok(chunk.slice(1..)))
}

/// A hash over the registers and the sessions.
pub(crate) fn content(machine: &Replicated) -> Digest {
    let registers = machine.machine().content();
    registers.display(&format_args!("{:?}", machine.table()))
}

impl Repeatable for Registers {
    fn encode_response(response: &Response) -> Result<Bytes, EncodeError> {
        let (kind, value) = match response.answer {
            Answer::Written => (WRITTEN, None),
            Answer::Swapped => (SWAPPED, None),
            Answer::Kept(value) => (KEPT, value),
            Answer::Found(_) => {
                return Err(EncodeError(
                    "a read result is not a valid response to a command".to_owned(),
                ));
            }
        };
        let mut bytes = BytesMut::with_capacity(25);
        bytes.put_u64(response.id.index.0);
        bytes.put_u64(response.id.term.0);
        bytes.put_u8(kind);
        bytes.put_u64(value.map_or(0, |value| value.0 + 1));
        Ok(bytes.freeze())
    }

    fn decode_response(mut bytes: Bytes) -> Result<Response, DecodeResponseError> {
        let cut = |error: bytes::TryGetError| DecodeResponseError(error.to_string());
        let index = Index(bytes.try_get_u64().map_err(cut)?);
        let term = Term(bytes.try_get_u64().map_err(cut)?);
        let kind = bytes.try_get_u8().map_err(cut)?;
        let value = bytes.try_get_u64().map_err(cut)?.checked_sub(1).map(Value);
        let answer = match kind {
            WRITTEN => Answer::Written,
            SWAPPED => Answer::Swapped,
            KEPT => Answer::Kept(value),
            other => return Err(DecodeResponseError(format!("unknown response type {other}"))),
        };
        Ok(Response {
            id: EntryId::new(index, term),
            answer,
        })
    }
}

/// No command of a session begins with this byte.
const KEYSPACE: u8 = 0xff;
const SESSIONS: u8 = 0;

const WRITTEN: u8 = 1;
const SWAPPED: u8 = 2;
const KEPT: u8 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_given_again_as_they_were() {
        let answers = [
            Answer::Written,
            Answer::Swapped,
            Answer::Kept(None),
            Answer::Kept(Some(Value(0))),
        ];
        for answer in answers {
            let id = EntryId::new(Index(3), Term(2));
            let bytes = Registers::encode_response(&Response { id, answer }).unwrap();
            assert_eq!(Registers::decode_response(bytes), Ok(Response { id, answer }));
        }
        assert!(Registers::decode_response(Bytes::from_static(&[9; 25])).is_err());
        assert!(Registers::decode_response(Bytes::from_static(b"short")).is_err());
    }
}
