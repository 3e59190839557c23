//! The state of a run for the eye: JSON for the page, and text for a terminal.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroUsize;

use quorate_kv::{KeyRange, Range};
use quorate_raft::{Entry, Index, Message, NodeId, RoleKind};
use serde_json::{Value, json};

use crate::network::{Content, Packet};
use crate::server::{Server, Summary};
use crate::tally::{self, Tally};
use crate::{Millis, Run, counter, machine, narration};

impl Summary {
    fn of(server: &Server) -> Self {
        let Some(node) = server.node() else {
            return server.at_rest;
        };
        let status = node.status();
        Self {
            role: match status.role {
                RoleKind::Leader => "leader",
                _ if server.retires.is_some() => "removed",
                RoleKind::Candidate => "candidate",
                RoleKind::PreCandidate => "pre-candidate",
                RoleKind::Follower if status.configuration.is_voter(server.id) => "follower",
                RoleKind::Follower => "learner",
            },
            term: status.term,
            vote: node.view().vote,
            base: status.base.index,
            commit: status.commit_index,
            durable: status.durable_index,
        }
    }
}

/// The last entries of a log that begins after `base`.
fn last_entries(server: &Server, base: Index, most: usize) -> &[Entry] {
    let first = server.log.partition_point(|entry| entry.id.index <= base);
    &server.log[first.max(server.log.len().saturating_sub(most))..]
}

/// The part of the state that moves in every frame.
pub(crate) fn motion(run: &Run) -> Value {
    let (now, cluster) = (run.now(), &run.cluster);
    json!({
        "now": now,
        "hash": format!("{:016x}", run.hash()),
        "stuck": run.is_stuck(),
        "timers": list(&cluster.servers, |server| json!(timer(server, now))),
        "packets": list(&cluster.network.packets, |on_link| packet(on_link, now)),
    })
}

/// The part of the state that changes only when the trace grows.
pub(crate) fn state(run: &Run) -> Value {
    let (cluster, safety) = (&run.cluster, &run.cluster.safety);
    json!({
        "nodes": list(&cluster.servers, node),
        "leader": cluster.leader().map(|id| id.0),
        "cuts": list(&cluster.network.cuts, |(a, b)| json!([a.0, b.0])),
        "load": cluster.background.load,
        "chaos": cluster.background.next_fault.is_some(),
        "notes": list(run.notes(), |note| json!([note.number, note.time, note.topic, note.text])),
        "console": list(&cluster.clients.console, |line| json!([line.node.0, line.request, line.state, line.answer])),
        "elections": list(&safety.elections, |(time, term, _)| json!([time, term.0])),
        "acknowledged": safety.acknowledged,
        "violations": list(&safety.violations, |broken| json!([broken.invariant.name(), broken.detail])),
        "beginnings": list(&run.progress.visits, |visit| json!([visit.time, visit.commands])),
        "places": list(&run.progress.visits, |visit| json!(visit.step_index)),
        "remarks": list(&run.progress.visits, |visit| json!(visit.remarks)),
        "strayed": run.progress.has_strayed,
        "calls": list(&cluster.clients.latest, |line| json!([line.node.0, line.request, line.state, line.answer, line.time])),
        "tallies": list(cluster.servers.iter().flat_map(tally::of), |tally| count(&tally)),
        "machines": machines(run),
        "why": run.explanation(),
        "remaining": run.remaining_commands(),
    })
}

pub(crate) fn list<T>(items: impl IntoIterator<Item = T>, show: impl FnMut(T) -> Value) -> Value {
    Value::Array(items.into_iter().map(show).collect())
}

fn machines(run: &Run) -> Option<Value> {
    let comparison = run.cluster.compare_replicas()?;
    Some(json!({
        "comparison": comparison.name(),
        "description": comparison.description(),
        "replicas": list(run.cluster.replicas(), |(id, store)| json!({
            "id": id.0,
            "value": counter::value(&store.keyspace),
            "history": store.counter.recent(),
        })),
    }))
}

fn node(server: &Server) -> Value {
    let summary = Summary::of(server);
    let entries = last_entries(server, summary.base, ENTRIES_ON_PAGE);
    let status = server.status();
    let progress = status.iter().flat_map(|status| &status.progress);
    let process = server.process.as_deref();
    let refused = |id| {
        let indexes = process.and_then(|process| process.refused_next.get(id));
        list(indexes.into_iter().flatten(), |index| json!(index.0))
    };
    let refusal = process.and_then(|process| process.refusals.values().max_by_key(|refusal| refusal.time));
    let joint = status
        .as_ref()
        .map(|status| &status.configuration)
        .filter(|members| members.is_joint());
    let ids = |ids: &BTreeSet<NodeId>| list(ids, |id| json!(id.0));
    json!({
        "id": server.id.0,
        "up": server.process.is_some(),
        "role": summary.role,
        "term": summary.term.0,
        "vote": summary.vote.map(|id| id.0),
        "base": summary.base.0,
        "commit": summary.commit.0,
        "durable": summary.durable.0,
        "log": list(entries, |entry| json!([entry.id.index.0, entry.id.term.0, narration::entry(entry)])),
        "syncing": server.sync_ends().is_some(),
        "disk": server.sync_time,
        "clock": server.clock_percent,
        "keys": keys(server),
        "members": status.as_ref().map(|status| narration::members(&status.configuration)),
        "matches": list(progress, |(id, peer)| json!([id.0, peer.match_index.0, peer.next_index.0, refused(id)])),
        "joint": joint.map(|members| [ids(members.outgoing()), ids(members.voters())]),
        "refusal": refusal.map(|refusal| json!([refusal.time, refusal.to.0, refusal.reason])),
    })
}

fn count(tally: &Tally) -> Value {
    json!({
        "node": tally.node.0,
        "kind": tally.kind,
        "term": tally.term.0,
        "title": tally.title,
        "decided": tally.is_decided,
        "result": tally.result,
        "groups": list(&tally.groups, |group| json!({
            "name": group.name,
            "needed": group.needed,
            "seats": list(&group.seats, |(id, answer)| json!([id.0, answer])),
        })),
    })
}

fn keys(server: &Server) -> Option<String> {
    let range = Range {
        limit: NonZeroUsize::new(8),
        ..Range::new(KeyRange::all())
    };
    let store = server.process.as_ref()?.applier.machine();
    Some(machine::pairs(&store.keyspace.range(&range).ok()?))
}

/// The thousandths of the election timeout that are left.
fn timer(server: &Server, now: Millis) -> Option<u64> {
    let (elapsed, timeout) = server.node()?.election_timer()?;
    let (tick, next_tick) = (server.tick_time(), server.process.as_ref()?.next_tick);
    let left = u64::from(timeout.checked_sub(elapsed + 1)?) * tick + next_tick.saturating_sub(now).min(tick);
    Some(1000 * left / (u64::from(timeout) * tick))
}

fn packet(packet: &Packet, now: Millis) -> Value {
    let (kind, meaning) = narration::packet(packet);
    let mut entry = None;
    if let Content::Message(envelope) = &packet.content
        && let Message::AppendEntries(append) = &envelope.message
    {
        entry = append
            .slice
            .entries()
            .last()
            .map(|last| [last.id.index.0, last.id.term.0]);
    }
    json!({
        "id": packet.number,
        "from": packet.from.0,
        "to": packet.to.0,
        "progress": packet.progress(now),
        "kind": kind,
        "meaning": meaning,
        "entry": entry,
        "text": packet.to_string(),
    })
}

impl Run {
    /// The votes that candidates count and the copies that leaders count, a line each.
    #[must_use]
    pub fn tallies(&self) -> Vec<String> {
        if self.cluster.has_counter {
            // Votes and quorums are introduced in later lessons.
            return Vec::new();
        }
        let tallies = self.cluster.servers.iter().flat_map(tally::of);
        tallies.map(|tally| tally.to_string()).collect()
    }

    /// The messages in flight, a line each.
    #[must_use]
    pub fn messages(&self) -> Vec<String> {
        let line = |packet: &Packet| {
            format!(
                "{} {} -> {}: {}",
                packet.number,
                packet.from,
                packet.to,
                narration::packet(packet).1
            )
        };
        self.cluster.network.packets.iter().map(line).collect()
    }
}

/// The nodes with their logs, and the links that are cut.
impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(comparison) = self.cluster.compare_replicas() {
            for (id, store) in self.cluster.replicas() {
                let value = counter::value(&store.keyspace);
                let line = format!("  {id} x={value:<4} {}", store.counter.recent().join(", "));
                writeln!(f, "{}", line.trim_end())?;
            }
            writeln!(f, "  {}", comparison.description())?;
            if self.guidance().is_some_and(|step| !step.panels.contains(&"logs")) {
                return Ok(());
            }
            writeln!(f)?;
        }
        for server in &self.cluster.servers {
            let summary = Summary::of(server);
            let Summary { role, term, base, .. } = summary;
            let entries = last_entries(server, base, ENTRIES_IN_TEXT);
            write!(f, "  {} {role:<13} term {term} ", server.id)?;
            if base > Index::ZERO {
                write!(f, " snapshot..{base}")?;
            }
            if entries.first().is_some_and(|first| first.id.index > base.next()) {
                write!(f, " ...")?;
            }
            for entry in entries {
                let (open, close) = match entry.id.index {
                    index if index > summary.durable => ('~', '~'),
                    index if index > summary.commit => ('(', ')'),
                    _ => ('[', ']'),
                };
                write!(f, " {open}{} {}{close}", entry.id, narration::entry(entry))?;
            }
            writeln!(f)?;
        }
        let cuts: Vec<String> = self
            .cluster
            .network
            .cuts
            .iter()
            .map(|(a, b)| format!("{a}-{b}"))
            .collect();
        if !cuts.is_empty() {
            writeln!(f, "  cut links: {}", cuts.join(" "))?;
        }
        writeln!(f, "  entries are index@term: [committed] (on disk) ~not synced~")
    }
}

const ENTRIES_ON_PAGE: usize = 24;
const ENTRIES_IN_TEXT: usize = 6;
