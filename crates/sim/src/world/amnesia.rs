//! Data directories that forget: they are replaced by older copies, or their logs lose the end.
//!
//! - Nodes that meet tell each other the record of their last start, as production's handshake does. A node that
//!   is shown to have forgotten something ends, and counts as lost. That must never happen to a node that has
//!   forgotten nothing.
//! - A node must refuse a log that lost committed entries after an orderly stop. A running node must refuse a peer
//!   whose starts go back.
//! - If no node that remembers more can be reached, the node takes part, and Raft promises nothing any more. From
//!   then on only this is checked: no assertion fails, and whatever a client was told is there in the end, or some
//!   member has refused something and said why.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use quorate_node::codec::StartRecord;
use quorate_raft::{Event, Index, NodeId, RoleKind, Term};
use quorate_wal::{Disk, MemDisk, OpenMode};

use super::World;
use super::events::ScheduledEvent;
use crate::cut::Cut;
use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::network::NetworkFaultId;
use crate::rng::Rng;
use crate::safety::Safety;
use crate::server::{Death, Life};

/// The directories of a run that have forgotten something, and what followed from it.
#[derive(Debug, Default)]
pub(super) struct AmnesiaState {
    /// The nodes whose directories were replaced or shortened.
    changed: BTreeSet<NodeId>,
    /// True if one of them takes part.
    unnoticed: bool,
    /// True if a member has refused something and said why.
    named: bool,
    /// True if a snapshot has replaced a log since then: what was committed before it can no longer be compared.
    replaced: bool,
    /// The first leader of each term, and the life in which it led. A node that has forgotten its vote can help elect a
    /// second one, and a leader that has forgotten its term can lead that again.
    leaders: BTreeMap<Term, (NodeId, Life)>,
    /// True if a term got a second leader. Entries of the two have equal ids and differ only in their contents.
    alike: bool,
    /// The highest commit index that each node has known. The node that has forgotten something begins anew.
    commit_indexes: BTreeMap<NodeId, Index>,
    /// True if a committed entry was cut off that only the node that has forgotten it knew to be committed.
    commit_forgotten: bool,
    /// The commit index of each node that has refused a leader, until a leader agrees with it.
    disputes: BTreeMap<NodeId, Index>,
    /// The pairs of nodes that have met, each in one of its lives.
    met: BTreeSet<((NodeId, Life), (NodeId, Life))>,
    /// The last start of each peer that a node has admitted in one of its lives.
    admitted: BTreeMap<(NodeId, Life, NodeId), StartRecord>,
    /// The node whose log was shortened after an orderly stop, and its last synced and committed entry.
    must_reach: Option<(NodeId, Index)>,
}

impl World {
    /// Copies a node's directory, and later puts the copy in its place. In half of the cases another node is cut
    /// off in between, and is then the only one that the old copy meets.
    pub(super) fn copy_directory(&mut self, node: NodeId, lasts: Duration, rng: &mut Rng) {
        let server = self.server(node);
        server.copy = Some(server.disk.fork());
        let others: Vec<NodeId> = self
            .everyone()
            .into_iter()
            .filter(|other| *other != node)
            .collect();
        let behind = (rng.coin() && !others.is_empty()).then(|| {
            let behind = *rng.pick(&others);
            let cut = Cut::around(behind, &self.everyone());
            (behind, self.network.cut(cut))
        });
        self.schedule.after(lasts, ScheduledEvent::PutBack(node, behind));
    }

    pub(super) fn put_back(&mut self, node: NodeId, behind: Option<(NodeId, NetworkFaultId)>) {
        if let Some((_, cut)) = behind {
            self.network.mend(cut);
        }
        let copy = self.server(node).copy.take();
        let Some(copy) = copy.filter(|_| !self.are_faults_over() && self.may_forget(node)) else {
            return;
        };
        self.note(format!(
            "replaced the data directory of {node} with an older copy"
        ));
        self.die(node, Death::Killed);
        self.server(node).disk = copy;
        self.schedule.after(Duration::ZERO, ScheduledEvent::Restart(node));
        let Some((behind, _)) = behind else { return };
        for other in self.everyone() {
            if other != node && other != behind {
                self.restart(other, Death::Killed, self.profile.strike_lasts);
            }
        }
    }

    /// Cuts off the end of a node's log while the node does not run.
    pub(super) fn lose_end(&mut self, node: NodeId, rng: &mut Rng) {
        if !self.may_forget(node) {
            return;
        }
        self.note(format!("discarding the tail of the WAL on {node}"));
        let death = *rng.pick(&[Death::Killed, Death::Stopped]);
        let server = &self.servers[&node];
        let is_orderly = death == Death::Stopped && !server.is_full && !server.is_armed;
        self.forgetting.must_reach = server.process.as_ref().filter(|_| is_orderly).map(|process| {
            let status = process.driver.status();
            (node, status.commit_index.min(status.durable_index))
        });
        self.die(node, death);
        cut_end(&self.server(node).disk, rng);
    }

    /// True if this directory may forget something: the others can go on without the node, no other case is open,
    /// and none has gone unnoticed.
    fn may_forget(&mut self, node: NodeId) -> bool {
        let is_pending = !self.forgetting.changed.is_empty();
        let may = !is_pending && !self.forgetting.unnoticed && self.can_lose(node);
        if may {
            self.forgetting.changed.insert(node);
            self.forgetting.commit_indexes.remove(&node);
        }
        may
    }

    /// True if this node's directory was replaced or shortened, and the node has not started since.
    pub(super) fn has_forgotten(&self, node: NodeId) -> bool {
        self.forgetting.changed.contains(&node)
    }

    /// True if Raft's promises have ended, because a member that has forgotten something takes part.
    pub(crate) fn have_guarantees_ended(&self) -> bool {
        self.forgetting.unnoticed || self.has_several_histories()
    }

    /// True if a member has refused something because of what was forgotten, and said why.
    pub(crate) fn is_loss_reported(&self) -> bool {
        let refuses = |status: quorate_raft::Status| status.refuses.is_some();
        let mut running = self.processes();
        self.forgetting.named || running.any(|process| refuses(process.driver.status()))
    }

    /// True if one of the losses has happened that no member can notice (ADR 0022).
    pub(crate) fn is_loss_undetectable(&self) -> bool {
        self.forgetting.replaced || self.forgetting.alike || self.forgetting.commit_forgotten
    }

    /// True if two leaders of one term have written entries with equal ids.
    pub(super) fn has_ambiguous_entries(&self) -> bool {
        self.forgetting.alike
    }

    /// Checks that a node that has refused a leader keeps its log, also after a restart.
    pub(super) fn check_dispute(&mut self, node: NodeId, event: &Event) -> Result<(), Violation> {
        let (server, state) = (&self.servers[&node], &mut self.forgetting);
        // As in production, a disk that refuses this write does not end the node.
        if let (Event::LeaderLacksCommitted(lacking), Some(process)) = (event, &server.process)
            && process.progress.dispute(lacking.to).is_ok()
            && !server.is_full
        {
            state.disputes.insert(node, lacking.to);
        }
        if let Event::Committed { index } = event {
            state.disputes.retain(|of, own| *of != node || *own >= *index);
        }
        let is_replaced = matches!(event, Event::SnapshotInstalled { .. }) && !state.changed.contains(&node);
        Invariant::SilentLoss.require(!(is_replaced && state.disputes.contains_key(&node)), || {
            format!(
                "{node} replaced its log with a snapshot (\"{event}\") although it had detected that the \
                 leader was missing committed entries, so those entries may be lost"
            )
        })
    }

    /// Records what an event of a node means for a loss: it reports it, or it hides it.
    pub(super) fn note_for_losses(&mut self, node: NodeId, event: &Event) {
        let state = &mut self.forgetting;
        state.named |= matches!(event, Event::SecondLeader { .. } | Event::LeaderLacksCommitted(_));
        state.replaced |= state.unnoticed && matches!(event, Event::SnapshotInstalled { .. });
        if let Event::BecameLeader { term } = event {
            let leader = (node, self.servers[&node].life);
            let first = *state.leaders.entry(*term).or_insert(leader);
            state.alike |= state.unnoticed && first != leader;
        }
        // Later commits may be of other entries than those that were forgotten.
        if let (Event::Committed { index }, false) = (event, state.unnoticed) {
            let known = state.commit_indexes.entry(node).or_default();
            *known = (*known).max(*index);
        }
        if let Event::LogTruncated { from } = event {
            let is_known = state.commit_indexes.values().any(|known| known >= from);
            state.commit_forgotten |= state.unnoticed && !is_known && *from <= self.safety.commit_index();
        }
    }

    /// Makes a check that relies on Raft's promises, unless these have ended. It gets the id of the machine's node.
    pub(super) fn check_safety(
        &mut self,
        machine: NodeId,
        check: impl FnOnce(&mut Safety, NodeId) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        match self.have_guarantees_ended() || self.is_copy(machine) {
            true => Ok(()),
            false => check(&mut self.safety, self.servers[&machine].owner.1),
        }
    }

    /// Checks that a node that refuses its own directory has reason to.
    pub(super) fn refused_to_start(&mut self, node: NodeId, detail: String) -> Result<(), Violation> {
        Invariant::Recovery.require(self.forgetting.changed.contains(&node), || detail.clone())?;
        self.retire(node, &detail);
        Ok(())
    }

    /// Checks that a log that is opened after an orderly stop has all entries that were synced and committed.
    pub(super) fn check_opened_log(&mut self, node: NodeId, last: Index) -> Result<(), Violation> {
        let Some((_, had)) = self.forgetting.must_reach.take_if(|(of, _)| *of == node) else {
            return Ok(());
        };
        Invariant::SilentLoss.require(had <= last, || {
            format!(
                "{node} opened a log that ends at index {last}, but had committed index {had} before its \
                 clean shutdown"
            )
        })
    }

    /// Ends a node whose log lacks what it has acknowledged, as production does, and checks that it has forgotten
    /// something.
    pub(super) fn noticed_own_loss(&mut self, node: NodeId, event: &Event) -> Result<(), Violation> {
        let has_forgotten = self.forgetting.changed.contains(&node) || self.forgetting.unnoticed;
        Invariant::Recovery.require(has_forgotten, || {
            format!("{node} reported data loss (\"{event}\") although no data loss was injected")
        })?;
        self.retire(node, &format!("detected local data loss (\"{event}\")"));
        Ok(())
    }

    /// Lets a node that has started meet all others that it reaches. Returns false if it must not go on.
    pub(super) fn call_all(&mut self, node: NodeId) -> Result<bool, Violation> {
        for peer in self.everyone() {
            let is_cut = !self.network.connects(node, peer);
            if peer != node && !is_cut && self.pause_of(peer).is_zero() {
                self.meet(node, peer)?;
            }
        }
        let goes_on = self.servers[&node].process.is_some();
        if goes_on && self.forgetting.changed.remove(&node) {
            self.note(format!("no node detected the data loss on {node}"));
            self.marks.reach(Mark::ForgottenUnnoticed);
            self.forgetting.unnoticed = true;
        }
        Ok(goes_on)
    }

    /// Lets two nodes tell each other the record of their last start, once. Returns false if they must not talk.
    pub(super) fn meet(&mut self, a: NodeId, b: NodeId) -> Result<bool, Violation> {
        let lives = |node: NodeId| (node, self.servers[&node].life);
        let pair = (lives(a.min(b)), lives(a.max(b)));
        if self.forgetting.met.contains(&pair) {
            return Ok(true);
        }
        for (node, peer) in [(a, b), (b, a)] {
            let start = self.servers[&peer]
                .process
                .as_ref()
                .and_then(|it| it.progress.start());
            let (Some(start), Some(process)) = (start, self.server(node).process.as_mut()) else {
                return Ok(true);
            };
            if let Err(found) = process.admission.starts.meet(peer, &start) {
                let was_changed = self.forgetting.changed.contains(&peer) || self.forgetting.unnoticed;
                Invariant::Recovery.require(was_changed, || {
                    format!(
                        "{node} mistook the intact data directory of {peer} for an outdated copy: {found}"
                    )
                })?;
                self.retire(peer, &format!("rejected by {node}: {found}"));
                return Ok(false);
            }
            if let Some(unsaved) = process.admission.starts.unsaved() {
                // If the disk refuses this write, no promise is broken.
                let _ = unsaved.write();
            }
            self.check_admitted(node, peer, start)?;
        }
        self.forgetting.met.insert(pair);
        Ok(true)
    }

    /// Checks that the starts of a peer that one process admits never go back.
    fn check_admitted(&mut self, node: NodeId, peer: NodeId, start: StartRecord) -> Result<(), Violation> {
        let key = (node, self.servers[&node].life, peer);
        let before = self.forgetting.admitted.insert(key, start).unwrap_or(start);
        let is_same = (before.number, before.name()) == (start.number, start.name());
        Invariant::SilentLoss.require(is_same || before.number < start.number, || {
            format!(
                "{node} accepted a connection from restarted peer {peer} although the peer's process start \
                 counter did not increase, which indicates an outdated data directory (now: {start:?}; \
                 previously: {before:?})"
            )
        })
    }

    /// Records what the others have acknowledged to a leader, as production does at each tick.
    pub(super) fn note_acknowledged(&mut self, node: NodeId) {
        let process = self.server(node).process.as_mut();
        if let Some(process) = process.filter(|process| process.role() == RoleKind::Leader) {
            process.admission.note_status(&process.driver.status());
        }
    }

    /// Ends a node for good, for the reason `why`.
    fn retire(&mut self, node: NodeId, why: &str) {
        self.note(format!("{node} stopped permanently: {why}"));
        self.marks.reach(Mark::ForgottenNoticed);
        self.forgetting.named = true;
        self.forgetting.changed.remove(&node);
        self.kill(node);
        self.server(node).is_lost = true;
        self.clients.know(self.everyone());
    }
}

/// Removes the newest file of the log, or overwrites its last sectors with zeros.
fn cut_end(disk: &MemDisk, rng: &mut Rng) {
    let log = Path::new("wal");
    let mut files = disk.list(log).unwrap_or_default();
    files.retain(|name| name.len() == "0000002a.wal".len());
    let Some(newest) = files.iter().max().map(|name| log.join(name)) else {
        return;
    };
    if rng.coin() {
        disk.remove(&newest).expect("a file that was just listed");
        return;
    }
    let file = disk
        .open(&newest, OpenMode::ReadWrite)
        .expect("a file that was just listed");
    let length = file.len().expect("it is open");
    let mut bytes = vec![0; usize::try_from(length).expect("a segment is small")];
    file.read_at(0, &mut bytes).expect("it is open");
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or_default() as u64;
    let from = end / SECTOR * SECTOR;
    let from = from.saturating_sub(SECTOR * rng.below(40)).max(HEADER);
    if from < length {
        let zeros = usize::try_from(length - from).expect("a segment is small");
        file.write_at(from, &vec![0; zeros])
            .expect("it is within the file");
        file.sync_data().expect("it is open");
    }
}

const SECTOR: u64 = 512;
/// The size of the header of a log file.
const HEADER: u64 = 4096;
