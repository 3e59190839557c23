//! An observer of all nodes and clients, which notices when one of Raft's promises is broken.
//!
//! It reports harm that was done, not a rule that was skipped: a player has to exploit the bug.

use quorate_kv::Revision;
use quorate_raft::{Entry, EntryId, Index, Node, NodeId, Term};

use crate::Millis;
use crate::journal::Journal;

/// A promise of Raft (thesis, figure 3.2), or of the store to its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// A term has at most one leader.
    ElectionSafety,
    /// Every later leader has every committed entry.
    LeaderCompleteness,
    /// No two nodes apply different entries at one index.
    StateMachineSafety,
    /// A write that was answered with OK is never lost.
    Durability,
    /// A read sees every write that was answered before the read began.
    Linearizability,
}

impl Invariant {
    /// The usual name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ElectionSafety => "Election Safety",
            Self::LeaderCompleteness => "Leader Completeness",
            Self::StateMachineSafety => "State Machine Safety",
            Self::Durability => "Durability",
            Self::Linearizability => "Linearizability",
        }
    }
}

/// The first breach of an invariant.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The invariant.
    pub invariant: Invariant,
    /// The facts, as a sentence.
    pub detail: String,
}

/// The entry that was applied first at an index.
struct Committed {
    id: EntryId,
    /// A hash of its command. Two leaders of one term give the same id to different commands.
    digest: u64,
    /// The term of the node that applied it first. It was committed in that term or before.
    by_term: Term,
    /// The request, if its client was answered.
    acknowledged: Option<Box<str>>,
}

#[derive(Default)]
pub(crate) struct Safety {
    pub(crate) violations: Vec<Violation>,
    pub(crate) elections: Vec<(Millis, Term, NodeId)>,
    /// The newest revision that a client was told of.
    pub(crate) revision: Option<Revision>,
    pub(crate) acknowledged: u64,
    /// True if the nodes have promised nothing, because they do not run Raft together.
    is_off: bool,
    /// In order of the index.
    committed: Vec<Committed>,
}

impl Safety {
    /// An observer that reports nothing.
    pub(crate) fn off() -> Self {
        Self {
            is_off: true,
            ..Self::default()
        }
    }

    /// The entries that were committed, in order.
    pub(crate) fn committed(&self) -> impl Iterator<Item = EntryId> {
        self.committed.iter().map(|entry| entry.id)
    }

    pub(crate) fn elected(&mut self, journal: &mut Journal, node: &Node) {
        let status = node.status();
        let (id, term) = (status.id, status.term);
        if let Some((.., other)) = self
            .elections
            .iter()
            .find(|(_, led, by)| *led == term && *by != id)
        {
            self.report(
                journal,
                Invariant::ElectionSafety,
                format!("{other} and {id} were both elected in term {term}."),
            );
        }
        self.elections.push((journal.now, term, id));
        let in_log = self
            .committed
            .iter()
            .filter(|entry| entry.id.index > status.base.index);
        let lacks =
            |entry: &&Committed| entry.by_term < term && node.term_at(entry.id.index) != Some(entry.id.term);
        let missing: Vec<Index> = in_log.filter(lacks).map(|entry| entry.id.index).collect();
        for index in missing {
            let detail = format!("{id} was elected in term {term} without committed entry {index}.");
            self.report(journal, Invariant::LeaderCompleteness, detail);
            self.lost(journal, index, &format!("the new leader {id} does not have it"));
        }
    }

    /// Checks an entry that a node applies. Returns true if no node has applied one at this index before.
    pub(crate) fn applying(
        &mut self,
        journal: &mut Journal,
        node: NodeId,
        by_term: Term,
        entry: &Entry,
    ) -> bool {
        let (id, digest) = (entry.id, digest(entry));
        let Some(first) = self.at(id.index) else {
            self.committed.push(Committed {
                id,
                digest,
                by_term,
                acknowledged: None,
            });
            return true;
        };
        if (first.id, first.digest) != (id, digest) {
            let detail = format!(
                "{node} applied a different entry at index {} than was previously applied there.",
                id.index
            );
            self.report(journal, Invariant::StateMachineSafety, detail);
            self.lost(
                journal,
                id.index,
                &format!("{node} committed a different entry at its index"),
            );
        }
        false
    }

    pub(crate) fn written(&mut self, journal: &mut Journal, id: EntryId, revision: Revision, request: &str) {
        self.revision = self.revision.max(Some(revision));
        self.acknowledged += 1;
        let Some(first) = self.at(id.index) else { return };
        first.acknowledged = Some(request.into());
        if first.id != id {
            self.lost(
                journal,
                id.index,
                "other nodes committed a different entry at its index",
            );
        }
    }

    /// Checks a linearizable read, which began when clients knew of the revision `floor`.
    pub(crate) fn read(&mut self, journal: &mut Journal, node: NodeId, floor: Revision, revision: Revision) {
        self.revision = self.revision.max(Some(revision));
        if revision < floor {
            let detail = format!(
                "{node} served a read at revision {revision} after a client had seen revision {floor}."
            );
            self.report(journal, Invariant::Linearizability, detail);
        }
    }

    fn at(&mut self, index: Index) -> Option<&mut Committed> {
        let position = self
            .committed
            .binary_search_by_key(&index, |entry| entry.id.index)
            .ok()?;
        self.committed.get_mut(position)
    }

    fn lost(&mut self, journal: &mut Journal, index: Index, reason: &str) {
        if let Some(request) = self.at(index).and_then(|entry| entry.acknowledged.as_ref()) {
            let detail = format!("The acknowledged write \"{request}\" was lost: {reason}.");
            self.report(journal, Invariant::Durability, detail);
        }
    }

    fn report(&mut self, journal: &mut Journal, invariant: Invariant, detail: String) {
        if !self.is_off && self.violations.iter().all(|known| known.invariant != invariant) {
            journal.trace(format_args!("violation of {}", invariant.name()));
            journal.note(
                "violation",
                format!("{} was violated. {detail}", invariant.name()),
            );
            self.violations.push(Violation { invariant, detail });
        }
    }
}

fn digest(entry: &Entry) -> u64 {
    let quorate_raft::Payload::Command(bytes) = &entry.payload else {
        return 0;
    };
    crate::journal::hash(1, bytes)
}
