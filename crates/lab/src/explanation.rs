//! Says why a cluster is as it is, whatever the reader did to it: who leads, who could, and what waits for what.

use quorate_raft::{Node, NodeId, RoleKind, Status};

use crate::Millis;
use crate::cluster::Cluster;
use crate::narration::{self, names};
use crate::server::{SYNC_TIME, Server};
use crate::tally::{self, share};

/// The sentences about this moment. There is at least one.
pub(crate) fn of(cluster: &Cluster) -> Vec<String> {
    if cluster.is_without_raft {
        return vec!["Raft is disabled. Each node stores its own keys without replication.".to_owned()];
    }
    if let Some(comparison) = cluster.compare_replicas() {
        return vec![comparison.description().to_owned()];
    }
    let scene = Scene {
        cluster,
        running: cluster.nodes().map(Node::status).collect(),
    };
    let mut lines = scene.stopped_nodes();
    for status in &scene.running {
        if status.role == RoleKind::Leader {
            lines.extend(scene.leadership(status));
        }
    }
    lines.extend(scene.elections());
    lines.extend(cluster.servers.iter().flat_map(slowness));
    if lines.is_empty() {
        lines.push("No running node is a voter, so no leader can be elected.".to_owned());
    }
    lines
}

/// Explains the reader's latest request if it has failed since `since`. The cause may no longer be visible.
pub(crate) fn failed_request(cluster: &Cluster, since: Millis) -> Option<String> {
    let line = cluster.clients.console.back()?;
    let has_failed = matches!(line.state, "refused" | "unknown");
    (has_failed && line.time >= since).then(|| {
        format!(
            "The last request, \"{}\" on {}, failed ({}). It is not retried automatically.",
            line.request, line.node, line.answer
        )
    })
}

struct Scene<'a> {
    cluster: &'a Cluster,
    running: Vec<Status>,
}

impl Scene<'_> {
    fn status(&self, id: NodeId) -> Option<&Status> {
        self.running.iter().find(|status| status.id == id)
    }

    fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        self.status(to).is_some() && !self.cluster.network.is_cut(from, to)
    }

    fn reaches_majority(&self, node: &Status) -> bool {
        node.configuration.has_quorum(|id| self.reaches(node.id, id))
    }

    /// True if the node leads, or gets the heartbeats of a leader whose term it accepts.
    fn hears_leader(&self, node: &Status) -> bool {
        self.running.iter().any(|other| {
            other.role == RoleKind::Leader && other.term >= node.term && self.reaches(other.id, node.id)
        })
    }

    fn stopped_nodes(&self) -> Vec<String> {
        let stopped = self
            .cluster
            .servers
            .iter()
            .filter(|server| server.process.is_none());
        let (empty, off): (Vec<&Server>, Vec<&Server>) =
            stopped.partition(|server| matches!(server.at_rest.role, "refused" | "empty disk"));
        let lost = |server: &&Server| {
            format!(
                "{} has lost its disk. It cannot rejoin the cluster and must be replaced.",
                server.id
            )
        };
        let mut lines: Vec<String> = empty.iter().map(lost).collect();
        if !off.is_empty() {
            let (ids, verb) = (
                off.iter().map(|server| server.id),
                if off.len() == 1 { "is" } else { "are" },
            );
            lines.push(format!(
                "{} {verb} down. A stopped voter still counts toward the quorum size, but cannot vote or store entries.",
                names(ids)
            ));
        }
        lines
    }

    fn leadership(&self, leader: &Status) -> Vec<String> {
        let (id, term) = (leader.id, leader.term);
        let reach = share(&leader.configuration, |other| self.reaches(id, other));
        let newer = self.running.iter().filter(|other| other.role == RoleKind::Leader);
        let mut lines = vec![match newer
            .map(|other| other.term)
            .max()
            .filter(|newest| *newest > term)
        {
            Some(newest) => format!(
                "{id} is a stale leader from term {term}: it has not received a message from term {newest}. It cannot \
                 commit new entries."
            ),
            None if self.reaches_majority(leader) => format!(
                "{id} is the leader in term {term} and can reach {reach}, including itself. That is a quorum, so it \
                 can commit entries. Nodes that receive its heartbeats do not start an election."
            ),
            None => format!(
                "{id} is the leader in term {term}, but can reach only {reach}, including itself. It cannot commit \
                 new entries, and will step down after an election timeout."
            ),
        }];
        lines.extend(self.open_entry(leader));
        if leader.load.pending_reads > 0 {
            lines.push(format!(
                "A read on {id} is waiting for a quorum to confirm that {id} is still the leader."
            ));
        }
        lines
    }

    /// The reason why the first entry that a leader has not committed waits.
    fn open_entry(&self, leader: &Status) -> Option<String> {
        let server = self.cluster.find(leader.id)?;
        let entry = server.entry(leader.commit_index.next())?;
        let (id, index, content) = (leader.id, entry.id.index, narration::entry(entry));
        let has = |node| tally::has_copy(leader, node, index);
        let copies = share(&leader.configuration, has);
        Some(match leader.configuration.has_quorum(has) {
            true if entry.id.term < leader.term => format!(
                "Entry {index} ({content}) is stored on {copies}, but is from the earlier term {}. {id} can commit \
                 it only by committing an entry from term {}.",
                entry.id.term, leader.term
            ),
            _ => {
                format!("Entry {index} ({content}) is not committed: {id} has acknowledgments from {copies}.")
            }
        })
    }

    /// The chances of the voters that hear no leader.
    fn elections(&self) -> Vec<String> {
        let waits = |node: &&Status| node.configuration.is_voter(node.id) && !self.hears_leader(node);
        let (hopeful, hopeless): (Vec<&Status>, Vec<&Status>) = self
            .running
            .iter()
            .filter(waits)
            .partition(|node| self.reaches_majority(node));
        let mut lines: Vec<String> = hopeful.into_iter().map(|node| self.chance(node)).collect();
        match hopeless.as_slice() {
            [] => {}
            [node] => lines.push(format!(
                "{} has no leader and cannot be elected: it can reach only {}, including itself.",
                node.id,
                share(&node.configuration, |id| self.reaches(node.id, id))
            )),
            nodes => lines.push(format!(
                "{} have no leader and cannot be elected: none of them can reach a quorum.",
                names(nodes.iter().map(|node| node.id))
            )),
        }
        lines
    }

    fn chance(&self, node: &Status) -> String {
        let id = node.id;
        let asked = self
            .running
            .iter()
            .filter(|other| node.configuration.is_voter(other.id));
        let (mut loyal, mut newer, mut willing) = (Vec::new(), Vec::new(), Vec::new());
        for other in asked.filter(|other| self.reaches(id, other.id)) {
            match (self.hears_leader(other), other.last > node.last) {
                (true, _) => loyal.push(other.id),
                (false, true) => newer.push(other.id),
                (false, false) => willing.push(other.id),
            }
        }
        if node.configuration.has_quorum(|voter| willing.contains(&voter)) {
            let voters = names(willing);
            return format!(
                "{id} can be elected if its election timer expires first: {voters} would vote for it."
            );
        }
        let reason = |ids: Vec<NodeId>, one, several| {
            let words = if ids.len() == 1 { one } else { several };
            (!ids.is_empty()).then(|| format!("{} {words}", names(ids)))
        };
        let reasons = [
            reason(loyal, "still has a leader", "still have a leader"),
            reason(newer, "has a more up-to-date log", "have more up-to-date logs"),
        ];
        let reasons: Vec<String> = reasons.into_iter().flatten().collect();
        format!(
            "{id} has no leader, but cannot win an election: {}.",
            reasons.join(", and ")
        )
    }
}

fn slowness(server: &Server) -> Vec<String> {
    let (id, mut lines) = (server.id, Vec::new());
    if server.sync_ends().is_some() && server.sync_time > SYNC_TIME {
        lines.push(format!(
            "{id} has a slow disk, and cannot acknowledge new entries until its sync completes."
        ));
    }
    if server.process.is_some() && server.clock_percent < 100 {
        lines.push(format!(
            "{id} has a slow clock, so its heartbeats and timeouts are delayed."
        ));
    }
    lines
}
