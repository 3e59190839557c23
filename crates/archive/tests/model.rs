//! The history of a cluster, and a machine whose state shows each command that it has ever applied.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use quorate_archive::{Keys, Workspace};
use quorate_node::Machine;
use quorate_node::codec::Incarnation;
use quorate_node::codec::frame::ClusterId;
use quorate_node::machine::{ApplyError, EncodeError, RestoreError, SnapshotError};
use quorate_node::storage::predecessor::Predecessor;
use quorate_raft::{Configuration, Entry, EntryId, Index, NodeId, Payload, Term};
use quorate_segments::{Options, Position, Segments};
use quorate_wal::{Disk, MemDisk};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It has no segments, and its revision is the index.
    Plain,
    /// It has segments, and only some commands raise its revision.
    Listed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// The number of commands that have raised the revision.
    pub(crate) raised: u64,
    commands: u64,
    /// Hashes of all commands up to each of the last ones, the newest first.
    hashes: [u64; 8],
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    /// The same for a cluster and its copies, and for no others.
    pub(crate) family: u64,
    pub(crate) keys: Keys,
    pub(crate) predecessor: Option<Predecessor>,
    pub(crate) is_alive: bool,
    /// The first one stands for the state with which the cluster began.
    pub(crate) history: Vec<Committed>,
}

#[derive(Clone)]
pub(crate) struct Committed {
    pub(crate) entry: Entry,
    pub(crate) state: State,
    pub(crate) members: Arc<Configuration>,
    pub(crate) time: Duration,
}

pub(crate) struct Subject {
    kind: Kind,
    state: State,
    segments: Segments,
}

impl Kind {
    pub(crate) fn revision(self, state: &State, index: Index) -> u64 {
        match self {
            Self::Plain => index.0,
            Self::Listed => state.raised,
        }
    }

    pub(crate) fn segments(self) -> Option<Options> {
        (self == Self::Listed).then_some(Options {
            segment_bytes: 4 << 10,
            tail_bytes: 1 << 10,
            waiting_limit: 32 << 10,
            dictionary_bytes: 1 << 20,
        })
    }
}

impl Workspace<Subject> for Kind {
    fn machine(&mut self) -> Subject {
        Subject {
            kind: *self,
            state: State::default(),
            segments: Segments::in_memory(),
        }
    }

    fn disk(&mut self) -> io::Result<Arc<dyn Disk>> {
        let disk = MemDisk::new();
        Ok(Arc::new(disk))
    }
}

impl State {
    fn apply(&mut self, command: &[u8]) {
        let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3) ^ 1;
        self.hashes.rotate_right(1);
        self.hashes[0] = command.iter().fold(self.hashes[1], add);
        self.commands += 1;
        self.raised += u64::from(!command[0].is_multiple_of(4));
    }

    /// The records that a machine with segments has in this state.
    pub(crate) fn records(&self) -> Vec<(Position, Bytes)> {
        let kept = (1..=self.commands).rev().zip(self.hashes);
        let mut records = Vec::from_iter(kept.map(|(number, hash)| record(number, hash)));
        records.reverse();
        records
    }

    pub(crate) fn chunks(&self) -> Vec<Bytes> {
        let chunk = |numbers: &[u64]| numbers.iter().flat_map(|it| it.to_be_bytes()).collect();
        vec![chunk(&[self.raised, self.commands]), chunk(&self.hashes)]
    }
}

fn record(number: u64, hash: u64) -> (Position, Bytes) {
    (Position::new(number, 0), hash.to_be_bytes().repeat(3).into())
}

impl Cluster {
    pub(crate) fn new(id: u64, family: u64, keys: Keys, first: EntryId, state: State) -> Self {
        let (id, payload) = (ClusterId(id), Payload::Noop);
        let beginning = Committed {
            entry: Entry { id: first, payload },
            state,
            members: members(3),
            time: Duration::ZERO,
        };
        Self {
            id,
            family,
            keys,
            predecessor: None,
            is_alive: true,
            history: vec![beginning],
        }
    }

    pub(crate) fn directory(&self, member: u64) -> Incarnation {
        Incarnation(u128::from(self.family) << 8 | u128::from(member))
    }

    pub(crate) fn last(&self) -> &Committed {
        self.history.last().unwrap()
    }

    pub(crate) fn at(&self, index: Index) -> Option<&Committed> {
        let after = index.0.checked_sub(self.history[0].entry.id.index.0)?;
        self.history.get(usize::try_from(after).unwrap())
    }

    /// The entries after `after`, up to and including `last`.
    pub(crate) fn entries(&self, after: Index, last: Index) -> Vec<Entry> {
        let entry = |index| self.at(Index(index)).unwrap().entry.clone();
        (after.0 + 1..=last.0).map(entry).collect()
    }

    /// Commits an entry. One without a payload begins a term.
    pub(crate) fn commit(&mut self, payload: Payload, time: Duration) {
        let mut next = self.last().clone();
        let term = Term(next.entry.id.term.0 + u64::from(payload == Payload::Noop));
        match &payload {
            Payload::Command(command) => next.state.apply(command),
            Payload::Configuration(members) => next.members = Arc::clone(members),
            Payload::Noop | Payload::Stripped => {}
        }
        let id = EntryId::new(next.entry.id.index.next(), term);
        (next.entry, next.time) = (Entry { id, payload }, time);
        self.history.push(next);
    }
}

pub(crate) fn members(count: u64) -> Arc<Configuration> {
    Arc::new(Configuration::new((1..=count).map(NodeId), []).unwrap())
}

impl Subject {
    /// The state, after a comparison with the records in the segments.
    pub(crate) fn state(&self) -> State {
        if self.kind == Kind::Listed {
            let records = self.segments.from(Position::START).unwrap();
            let records = Vec::from_iter(records.map(|(position, read)| (position, read.unwrap())));
            assert_eq!(records, self.state.records());
        }
        self.state
    }
}

impl Machine for Subject {
    type Command = Bytes;
    type Response = ();
    type Query = ();
    type Answer = ();
    type Snapshot = std::vec::IntoIter<Bytes>;

    fn encode(command: Bytes) -> Result<Bytes, EncodeError> {
        Ok(command)
    }

    fn apply(&mut self, _id: EntryId, command: Bytes) -> Result<(), ApplyError> {
        self.state.apply(&command);
        if self.kind == Kind::Listed {
            let (position, record) = record(self.state.commands, self.state.hashes[0]);
            self.segments.append(position, record).unwrap();
            if let Some(old @ 1..) = position.main.checked_sub(self.state.hashes.len() as u64) {
                assert!(self.segments.remove(Position::new(old, 0)).unwrap());
            }
        }
        Ok(())
    }

    fn query(&mut self, (): ()) {}

    fn begin_snapshot(&mut self) -> Self::Snapshot {
        self.state.chunks().into_iter()
    }

    fn snapshot_chunk(
        &mut self,
        view: &mut Self::Snapshot,
        _: usize,
    ) -> Result<Option<Bytes>, SnapshotError> {
        Ok(view.next())
    }

    fn end_snapshot(&mut self, _view: Self::Snapshot) {}

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        let [mut counts, mut hashes] = chunks.collect::<io::Result<Vec<_>>>()?.try_into().unwrap();
        self.state = State {
            raised: counts.get_u64(),
            commands: counts.get_u64(),
            hashes: std::array::from_fn(|_| hashes.get_u64()),
        };
        Ok(())
    }

    fn segment_options(&self) -> Option<Options> {
        self.kind.segments()
    }

    fn attach(&mut self, segments: Segments) {
        self.segments = segments;
    }

    fn kind(&self) -> Option<String> {
        (self.kind == Kind::Plain).then(|| "a plain machine".to_owned())
    }

    fn archived_revision(&self, applied: Index) -> u64 {
        self.kind.revision(&self.state, applied)
    }
}
