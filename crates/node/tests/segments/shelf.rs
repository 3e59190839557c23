//! A machine with segments and no index. It also reads and writes snapshots without segments.

use std::io;

use bytes::{Buf, Bytes};
use quorate_node::contract::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate_raft::EntryId;
use quorate_segments::{Options, Position, Segments};

/// A command `(number, kept)` appends the records up to `number`, and removes those before it that are no multiples
/// of `kept`. To repeat it changes nothing. If `kept` is 0, it only reads the record `number`. A query returns the segments.
pub(crate) struct Shelf(pub(crate) Segments, pub(crate) Saving);

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Saving {
    Whole,
    /// A snapshot then has a byte for each number that was appended, as if it had an index.
    Changes,
}

pub(crate) const OPTIONS: Options = Options {
    segment_bytes: 8 << 10,
    tail_bytes: 16 << 10,
    waiting_limit: 32 << 10,
    dictionary_bytes: 512,
};
pub(crate) const HEAD: Bytes = Bytes::from_static(b"shelf");

pub(crate) fn shelf() -> Shelf {
    Shelf(Segments::in_memory(), Saving::Whole)
}

pub(crate) fn at(number: u64) -> Position {
    Position::new(number, 0)
}

pub(crate) fn record(number: u64) -> Bytes {
    let field = |n: u64| {
        format!(
            r#"{{"type":"Ready","uid":"{:x}"}}"#,
            (number * 8 + n).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        )
    };
    [
        &number.to_be_bytes(),
        (0..6).map(field).collect::<String>().as_bytes(),
    ]
    .concat()
    .into()
}

/// The numbers of all records, each of which is read and compared.
pub(crate) fn numbers(segments: &Segments) -> Vec<u64> {
    let records = segments.from(Position::START).unwrap();
    records
        .map(|(position, read)| {
            assert_eq!(read.unwrap(), record(position.main));
            position.main
        })
        .collect()
}

impl Machine for Shelf {
    type Command = (u64, u64);
    type Response = ();
    type Query = ();
    type Answer = Segments;
    type Snapshot = Option<Bytes>;

    fn encode((number, kept): (u64, u64)) -> Result<Bytes, EncodeError> {
        Ok([number.to_be_bytes(), kept.to_be_bytes()].concat().into())
    }

    fn apply(&mut self, _id: EntryId, mut command: Bytes) -> Result<(), ApplyError> {
        let (last, kept) = (command.get_u64(), command.get_u64());
        if kept == 0 {
            let read = self
                .0
                .place(at(last))
                .ok()
                .flatten()
                .map(|location| location.read());
            return read
                .transpose()
                .map(drop)
                .map_err(|error| ApplyError(error.to_string()));
        }
        let appended =
            (self.0.last().main + 1..=last).try_for_each(|number| self.0.append(at(number), record(number)));
        let mut removed = (1..last).filter(|number| number % kept != 0);
        appended
            .and_then(|()| removed.try_for_each(|number| self.0.remove(at(number)).map(drop)))
            .map_err(|error| ApplyError(error.to_string()))
    }

    fn query(&mut self, (): ()) -> Segments {
        self.0.clone()
    }

    fn begin_snapshot(&mut self) -> Option<Bytes> {
        self.begin_changes(0).unwrap_or(Some(HEAD))
    }

    fn change_mark(&self) -> Option<u64> {
        (self.1 == Saving::Changes).then(|| self.0.last().main)
    }

    fn begin_changes(&mut self, since: u64) -> Option<Option<Bytes>> {
        let last = self.change_mark()?;
        let numbers = [since, last].into_iter().flat_map(u64::to_be_bytes);
        Some(Some(numbers.chain((since..last).map(|_| b'i')).collect()))
    }

    fn snapshot_chunk(
        &mut self,
        view: &mut Option<Bytes>,
        _max: usize,
    ) -> Result<Option<Bytes>, SnapshotError> {
        Ok(view.take())
    }

    fn end_snapshot(&mut self, _view: Option<Bytes>) {}

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        if let Some(mut last) = self.change_mark() {
            for (number, chunk) in chunks.enumerate() {
                let mut chunk = chunk?;
                assert_eq!(chunk.is_empty(), number % 2 == 1);
                if !chunk.is_empty() {
                    let since = chunk.get_u64();
                    assert_eq!(chunk.get_u64(), std::mem::replace(&mut last, since));
                }
            }
            assert_eq!(last, 0);
            return Ok(());
        }
        assert_eq!(chunks.next().unwrap()?, HEAD);
        for chunk in chunks {
            let chunk = chunk?;
            self.0
                .append(at(chunk.clone().get_u64()), chunk)
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn segment_options(&self) -> Option<Options> {
        Some(OPTIONS)
    }

    fn attach(&mut self, segments: Segments) {
        self.0 = segments;
    }
}
