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
//! - In the scenario `startup`, any number of directories are emptied or rolled back at once, and nodes also compare
//!   the random IDs of each other's directories. If such a loss goes unnoticed, clients' writes may be lost silently.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use quorate_node::admission::{Need, Objection};
use quorate_node::codec::{StartRecord, StreamKind, Welcome};
use quorate_raft::{Event, Index, NodeId, Term};
use quorate_wal::{Disk, MemDisk, OpenMode};

use super::client_workload::ClientWorkload;
use super::cluster::Cluster;
use super::environment::Environment;
use super::events::ScheduledEvent;
use super::managed::HealingMark;
use super::operator::can_lose;
use super::oracle::Oracle;
use crate::cut::Cut;
use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::server::{Death, Life};

/// The directories of a run that have forgotten something, and what followed from it.
#[derive(Debug, Default)]
pub(super) struct Amnesia {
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
    /// Each node with each peer that its current directory has recorded.
    acquaintances: BTreeSet<(NodeId, NodeId)>,
    /// True if directories were replaced without regard to whether the others can notice it.
    has_unbounded_loss: bool,
}

/// The result of exchanging start records.
pub(super) enum Handshake {
    Accepted,
    /// `peer` runs on an outdated directory, and must stop permanently.
    Rejected {
        peer: NodeId,
        reason: String,
    },
}

impl Amnesia {
    /// Draws how a node stops before its log is cut, and records the entries whose loss it must then detect.
    pub(super) fn plan_lost_tail(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        node: NodeId,
        rng: &mut Rng,
    ) -> Death {
        env.note(format!("discarding the tail of the WAL on {node}"));
        let death = *rng.pick(&[Death::Killed, Death::Stopped]);
        let server = cluster.server(node);
        let is_orderly = death == Death::Stopped && !server.is_full && !server.is_armed;
        self.must_reach = server.process.as_ref().filter(|_| is_orderly).map(|process| {
            let status = process.driver.status();
            (node, status.commit_index.min(status.durable_index))
        });
        death
    }

    /// True if this directory may forget something: the others can go on without the node, no other case is open,
    /// and none has gone unnoticed.
    pub(super) fn may_forget(
        &mut self,
        cluster: &Cluster,
        oracle: &Oracle,
        clients: &ClientWorkload,
        node: NodeId,
    ) -> bool {
        let is_pending = !self.changed.is_empty();
        let may = !is_pending && !self.unnoticed && can_lose(cluster, oracle, clients, node);
        if may {
            self.changed.insert(node);
            self.commit_indexes.remove(&node);
        }
        may
    }

    /// Records that a directory was emptied or rolled back, whatever has happened to the others.
    pub(super) fn note_replaced_directory(&mut self, node: NodeId) {
        self.has_unbounded_loss = true;
        self.changed.insert(node);
        self.commit_indexes.remove(&node);
        self.disputes.remove(&node);
        self.acquaintances.retain(|(owner, _)| *owner != node);
    }

    /// True if the current directory of `node` has certainly recorded `peer`.
    pub(super) fn remembers(&self, node: NodeId, peer: NodeId) -> bool {
        self.acquaintances.contains(&(node, peer))
    }

    /// True if this node's directory was replaced or shortened, and the node has not started since.
    pub(super) fn has_forgotten(&self, node: NodeId) -> bool {
        self.changed.contains(&node)
    }

    /// True if a member has refused something because of what was forgotten, and said why.
    pub(super) fn is_loss_reported(&self, cluster: &Cluster) -> bool {
        let refuses = |status: quorate_raft::Status| status.refuses.is_some();
        let mut running = cluster.processes();
        self.named || running.any(|process| refuses(process.driver.status()))
    }

    /// True if one of the losses has happened that no member can notice (docs/internals/design/membership.md).
    pub(super) fn is_loss_undetectable(&self) -> bool {
        self.replaced || self.alike || self.commit_forgotten || self.has_unbounded_loss
    }

    /// True if the members need not converge after an unnoticed loss: one has reported it, two leaders of one term have
    /// written entries with equal IDs, or several directories may have been replaced.
    pub(super) fn needs_operator(&self, cluster: &Cluster) -> bool {
        self.is_loss_reported(cluster) || self.alike || self.has_unbounded_loss
    }

    /// Checks that a node that has refused a leader keeps its log, also after a restart.
    pub(super) fn check_dispute(
        &mut self,
        cluster: &Cluster,
        node: NodeId,
        event: &Event,
    ) -> Result<(), Violation> {
        let server = cluster.server(node);
        // A managed process sets disputed data aside when it takes a new member ID.
        let (_, member) = server.owner;
        // As in production, a disk that refuses this write does not end the node.
        if let (Event::LeaderLacksCommitted(lacking), Some(process)) = (event, &server.process)
            && process.progress.dispute(lacking.to).is_ok()
            && !server.is_full
        {
            self.disputes.insert(member, lacking.to);
        }
        if let Event::Committed { index } = event {
            self.disputes.retain(|of, own| *of != member || *own >= *index);
        }
        let is_replaced = matches!(event, Event::SnapshotInstalled { .. }) && !self.changed.contains(&node);
        Invariant::SilentLoss.require(!(is_replaced && self.disputes.contains_key(&member)), || {
            format!(
                "{node} replaced its log with a snapshot (\"{event}\") although it had detected that the \
                 leader was missing committed entries, so those entries may be lost"
            )
        })
    }

    /// Records what an event of a node means for a loss: it reports it, or it hides it.
    pub(super) fn note_for_losses(
        &mut self,
        cluster: &Cluster,
        oracle: &Oracle,
        node: NodeId,
        event: &Event,
    ) {
        self.named |= matches!(event, Event::SecondLeader { .. } | Event::LeaderLacksCommitted(_));
        self.replaced |= self.unnoticed && matches!(event, Event::SnapshotInstalled { .. });
        if let Event::BecameLeader { term } = event {
            let leader = (node, cluster.server(node).life);
            let first = *self.leaders.entry(*term).or_insert(leader);
            self.alike |= self.unnoticed && first != leader;
        }
        // Later commits may be of other entries than those that were forgotten.
        if let Event::Committed { index } = event
            && !self.unnoticed
        {
            let known = self.commit_indexes.entry(node).or_default();
            *known = (*known).max(*index);
        }
        if let Event::LogTruncated { from } = event {
            let is_known = self.commit_indexes.values().any(|known| known >= from);
            self.commit_forgotten |= self.unnoticed && !is_known && *from <= oracle.safety().commit_index();
        }
    }

    /// Checks that a log that is opened after an orderly stop has all entries that were synced and committed.
    pub(super) fn check_opened_log(&mut self, node: NodeId, last: Index) -> Result<(), Violation> {
        let Some((_, had)) = self.must_reach.take_if(|(of, _)| *of == node) else {
            return Ok(());
        };
        Invariant::SilentLoss.require(had <= last, || {
            format!(
                "{node} opened a log that ends at index {last}, but had committed index {had} before its \
                 clean shutdown"
            )
        })
    }

    /// Checks that a node reports data loss only if some was injected.
    pub(super) fn check_reported_loss(&self, node: NodeId, event: &Event) -> Result<(), Violation> {
        let has_forgotten = self.changed.contains(&node) || self.unnoticed;
        Invariant::Recovery.require(has_forgotten, || {
            format!("{node} reported data loss (\"{event}\") although no data loss was injected")
        })
    }

    /// Records that no peer has rejected a restarted node. If that node has lost data, Raft's guarantees end.
    pub(super) fn note_rejoined(&mut self, env: &mut Environment, oracle: &mut Oracle, node: NodeId) {
        if self.changed.remove(&node) {
            env.note(format!("no node detected the data loss on {node}"));
            env.reach(Mark::ForgottenUnnoticed);
            self.unnoticed = true;
            oracle.note_undetected_loss();
        }
    }

    /// Exchanges the start records of two processes, once, and checks the result.
    pub(super) fn handshake(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        a: NodeId,
        b: NodeId,
    ) -> Result<Handshake, Violation> {
        let lives = |node: NodeId| (node, cluster.server(node).life);
        let pair = (lives(a.min(b)), lives(a.max(b)));
        if self.met.contains(&pair) {
            return Ok(Handshake::Accepted);
        }
        for (node, peer) in [(a, b), (b, a)] {
            if env.scenario() == Scenario::Startup && !self.admits_directory(cluster, node, peer)? {
                env.reach_healing(HealingMark::DirectoryRejected);
                let reason = format!("{node} has known it with another data directory");
                return Ok(Handshake::Rejected { peer, reason });
            }
            let start = cluster
                .server(peer)
                .process
                .as_ref()
                .and_then(|it| it.progress.start());
            let Some(start) = start else {
                return Ok(Handshake::Accepted);
            };
            let Some(process) = cluster.server_mut(node).process.as_mut() else {
                return Ok(Handshake::Accepted);
            };
            if let Err(found) = process.admission.starts.meet(peer, &start) {
                let was_changed = self.changed.contains(&peer) || self.unnoticed;
                Invariant::Recovery.require(was_changed, || {
                    format!(
                        "{node} mistook the intact data directory of {peer} for an outdated copy: {found}"
                    )
                })?;
                let reason = format!("rejected by {node}: {found}");
                return Ok(Handshake::Rejected { peer, reason });
            }
            if let Some(unsaved) = process.admission.starts.unsaved() {
                // If the disk refuses this write, no promise is broken.
                let _ = unsaved.write();
            }
            self.check_admitted(cluster, node, peer, start)?;
        }
        self.met.insert(pair);
        Ok(Handshake::Accepted)
    }

    /// Lets `node` record the directory of `peer`. Returns false if it has recorded another one before.
    fn admits_directory(
        &mut self,
        cluster: &mut Cluster,
        node: NodeId,
        peer: NodeId,
    ) -> Result<bool, Violation> {
        let caller = cluster.server(peer).process.as_ref();
        let hello = caller.map(|process| process.admission.hello(node, StreamKind::Messages));
        let Some((hello, process)) = hello.zip(cluster.server_mut(node).process.as_mut()) else {
            return Ok(true);
        };
        // The caller compares the start records.
        let welcome = Welcome {
            release: hello.release,
            incarnation: hello.incarnation,
            start: None,
            origin: hello.origin,
        };
        let admission = &mut process.admission;
        let mut verdict = admission.on_welcome(peer, &welcome);
        if let Err(Objection::Need(Need::Record(seen))) = verdict {
            let recorded = admission.known.first_seen(peer, seen);
            recorded.expect("disks do not fail in this scenario");
            verdict = admission.on_welcome(peer, &welcome);
        }
        self.acquaintances.insert((node, peer));

        let was_changed = self.changed.contains(&peer) || self.unnoticed;
        let is_justified = matches!(verdict, Err(Objection::LostDirectory(_))) && was_changed;
        Invariant::Recovery.require(verdict.is_ok() || is_justified, || {
            format!("{node} refused the intact data directory of {peer}: {verdict:?}")
        })?;
        Ok(verdict.is_ok())
    }

    /// Checks that the starts of a peer that one process admits never go back.
    fn check_admitted(
        &mut self,
        cluster: &Cluster,
        node: NodeId,
        peer: NodeId,
        start: StartRecord,
    ) -> Result<(), Violation> {
        let key = (node, cluster.server(node).life, peer);
        let before = self.admitted.insert(key, start).unwrap_or(start);
        let is_same = (before.number, before.name()) == (start.number, start.name());
        Invariant::SilentLoss.require(is_same || before.number < start.number, || {
            format!(
                "{node} accepted a connection from restarted peer {peer} although the peer's process start \
                 counter did not increase, which indicates an outdated data directory (now: {start:?}; \
                 previously: {before:?})"
            )
        })
    }

    /// Records that the data loss of a node was detected.
    pub(super) fn note_detected(&mut self, env: &mut Environment, node: NodeId, why: &str) {
        env.note(format!("{node} stopped permanently: {why}"));
        env.reach(Mark::ForgottenNoticed);
        self.named = true;
        self.changed.remove(&node);
    }
}

/// Copies a node's directory, and later puts the copy in its place. In half of the cases another node is cut
/// off in between, and is then the only one that the old copy meets.
pub(super) fn copy_directory(
    env: &mut Environment,
    cluster: &mut Cluster,
    node: NodeId,
    lasts: Duration,
    rng: &mut Rng,
) {
    let server = cluster.server_mut(node);
    server.copy = Some(server.disk.fork());
    let others: Vec<NodeId> = cluster
        .remaining_nodes()
        .into_iter()
        .filter(|other| *other != node)
        .collect();
    let behind = if rng.coin() && !others.is_empty() {
        let behind = *rng.pick(&others);
        let cut = Cut::around(behind, &cluster.remaining_nodes());
        Some((behind, cluster.network_mut().cut(cut)))
    } else {
        None
    };
    env.schedule(lasts, ScheduledEvent::PutBack(node, behind));
}

/// Removes the newest file of the log, or overwrites its last sectors with zeros.
pub(super) fn cut_end(disk: &MemDisk, rng: &mut Rng) {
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
