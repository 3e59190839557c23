//! One node of a cluster, with the work that it waits for.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_raft::{
    Configuration, Entry, Index, LogReadError, MemberKind, Node, ReadLog, SendSnapshot, SnapshotMeta, Status,
    Write,
};

use super::disk::Disk;

pub(super) type FoundEntries = Result<Vec<Entry>, LogReadError>;

/// The moment at which a disk reads the entries that a node asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogRead {
    /// At the request, so the entries may have been replaced when the answer comes.
    Early,
    /// At the answer.
    Late,
    /// Never: the disk answers that the entries are gone.
    Gone,
}

/// One node, with the work that it waits for.
#[derive(Debug)]
pub(crate) struct Member {
    pub(super) node: Option<Node>,
    /// The disk after a crash at this moment.
    pub(crate) durable: Disk,
    /// The disk once all writes under way are done.
    pub(crate) written: Disk,
    pub(super) writes: VecDeque<Write>,
    pub(super) applying: VecDeque<Entry>,
    pub(super) applied: Index,
    pub(super) handed: Index,
    pub(super) restore: Option<SnapshotMeta>,
    /// Reads of the log, with the entries that the disk had when the node asked.
    pub(super) log_reads: VecDeque<(ReadLog, FoundEntries)>,
    pub(super) snapshots: VecDeque<SendSnapshot>,
    pub(super) lives: u64,
    pub(super) kind: MemberKind,
    /// The configuration that the node reported last.
    pub(crate) configuration: Arc<Configuration>,
}

impl Member {
    pub(super) fn new(configuration: Configuration, kind: MemberKind) -> Self {
        Self {
            node: None,
            durable: Disk::new(configuration.clone()),
            configuration: Arc::new(configuration.clone()),
            kind,
            written: Disk::new(configuration),
            writes: VecDeque::new(),
            applying: VecDeque::new(),
            applied: Index::ZERO,
            handed: Index::ZERO,
            restore: None,
            log_reads: VecDeque::new(),
            snapshots: VecDeque::new(),
            lives: 0,
        }
    }

    /// The node's state; `None` while it is down.
    pub(crate) fn status(&self) -> Option<Status> {
        self.node.as_ref().map(Node::status)
    }

    /// Forgets everything that is not on the disk.
    pub(super) fn forget(&mut self) {
        self.written = self.durable.clone();
        self.writes.clear();
        self.applying.clear();
        self.applied = self.durable.snapshot.id.index;
        self.handed = self.applied;
        self.restore = None;
        self.log_reads.clear();
        self.snapshots.clear();
    }

    pub(super) fn is_idle(&self) -> bool {
        self.writes.is_empty()
            && self.applying.is_empty()
            && self.restore.is_none()
            && self.log_reads.is_empty()
            && self.snapshots.is_empty()
    }
}

pub(super) fn describe(write: &Write) -> String {
    let mut line = format!("writes {}", write.seq);
    if let Some(meta) = &write.reset {
        line += &format!(" snapshot {}", meta.id);
    }
    if let Some(hard_state) = write.hard_state {
        let vote = hard_state
            .vote
            .map_or("nobody".to_string(), |vote| vote.to_string());
        line += &format!(" term={} vote={vote}", hard_state.term);
    }
    if !write.entries.is_empty() {
        let entries: Vec<String> = write.entries.iter().map(ToString::to_string).collect();
        line += &format!(" [{}]", entries.join(", "));
    }
    line
}
