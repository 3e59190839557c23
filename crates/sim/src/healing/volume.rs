//! The durable state of a process: a data directory, and the earlier ones that are set aside in it.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_node::codec::StartRecord;
use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::Former;
use quorate_raft::{
    Configuration, Entry, EntryId, HardState, Index, MemberKind, NodeId, Payload, Stored, Term, Write,
};
use quorate_wal::MemDisk;

/// Everything that is lost with a volume.
#[derive(Default)]
pub(super) struct Volume {
    pub(super) data: Option<Data>,
    /// The oldest first.
    pub(super) aside: Vec<Data>,
}

/// The data of one id.
#[derive(Clone)]
pub(super) struct Data {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) kind: MemberKind,
    /// The members before the first entry. They are unknown to a node that has joined.
    first: Configuration,
    hard_state: HardState,
    /// The whole log, from index 1.
    pub(super) entries: Vec<Entry>,
    pub(super) committed: Index,
    pub(super) start: StartRecord,
    /// The disk with the record of the peers' starts.
    pub(super) starts: MemDisk,
    /// The peers that it has ever let in.
    pub(super) met: BTreeSet<NodeId>,
    pub(super) condition: Condition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Sound,
    /// It is an old copy, which only the simulator knows.
    Stale,
    /// No node starts from it, because it is damaged or retired.
    Refused,
    /// Not even its cluster can be read.
    Unreadable,
}

impl Volume {
    /// The data in the directory itself, or else the last that was set aside.
    pub(super) fn newest(&self) -> Option<&Data> {
        self.data.as_ref().or(self.aside.last())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Data> {
        self.aside.iter().chain(&self.data)
    }

    pub(super) fn former(&self) -> Former {
        match self.newest() {
            None => Former::Nothing,
            Some(data) if data.condition == Condition::Unreadable => Former::Unknown,
            Some(data) => Former::Cluster(data.cluster),
        }
    }
}

impl Data {
    pub(super) fn new(cluster: ClusterId, node: NodeId, kind: MemberKind, first: Configuration) -> Self {
        Self {
            cluster,
            node,
            kind,
            first,
            hard_state: HardState::default(),
            entries: Vec::new(),
            committed: Index::ZERO,
            start: StartRecord::default(),
            starts: MemDisk::new(),
            met: BTreeSet::new(),
            condition: Condition::Sound,
        }
    }

    /// The directory of a cluster of one member that has all commands of this one.
    pub(super) fn recovered(&self, cluster: ClusterId, node: NodeId, alone: Configuration) -> Self {
        let mut data = Self::new(cluster, node, MemberKind::Full, Configuration::unknown());
        data.entries = self.entries.clone();
        for entry in &mut data.entries {
            if matches!(entry.payload, Payload::Configuration(_)) {
                entry.payload = Payload::Noop;
            }
        }
        let id = EntryId::new(self.last().index.next(), Term(self.hard_state.term.0 + 1));
        let payload = Payload::Configuration(Arc::new(alone));
        data.entries.push(Entry { id, payload });
        (data.hard_state.term, data.committed) = (id.term, id.index);
        data
    }

    /// A copy that shares nothing with this directory.
    pub(super) fn copy(&self) -> Self {
        Self {
            starts: self.starts.fork(),
            ..self.clone()
        }
    }

    pub(super) fn last(&self) -> EntryId {
        self.entries.last().map_or(EntryId::ZERO, |entry| entry.id)
    }

    /// The members at the end of the log.
    pub(super) fn members(&self) -> &Configuration {
        let newest = self.entries.iter().rev().find_map(configuration_of);
        newest.map_or(&self.first, |members| members)
    }

    /// True if it has the command of this entry.
    pub(super) fn has_command(&self, id: EntryId) -> bool {
        let entry = self.entries.get(position(id.index));
        entry.is_some_and(|entry| entry.id == id && matches!(entry.payload, Payload::Command(_)))
    }

    pub(super) fn write(&mut self, write: Write) {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        if let Some(first) = write.entries.first() {
            self.entries.truncate(position(first.id.index));
        }
        self.entries.extend(write.entries);
    }

    pub(super) fn stored(&self) -> Stored {
        let mut terms: Vec<EntryId> = self.entries.iter().map(|entry| entry.id).collect();
        terms.dedup_by_key(|id| id.term);
        let indexed = |entry: &Entry| Some((entry.id.index, Arc::clone(configuration_of(entry)?)));
        Stored {
            hard_state: self.hard_state,
            terms,
            last: self.last(),
            configurations: self.entries.iter().filter_map(indexed).collect(),
            ..Stored::new(self.first.clone())
        }
    }
}

pub(super) fn configuration_of(entry: &Entry) -> Option<&Arc<Configuration>> {
    match &entry.payload {
        Payload::Configuration(members) => Some(members),
        Payload::Noop | Payload::Command(_) | Payload::Stripped => None,
    }
}

/// The position of an entry in a whole log.
pub(super) fn position(index: Index) -> usize {
    usize::try_from(index.0 - 1).expect("a simulated log fits into memory")
}
