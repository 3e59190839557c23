//! The call and the fields that only the page of an earlier release reads. Such a page asks every member itself, so it
//! meets this release during an upgrade.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate::{NodeId, PeerMode};
use serde_json::{Value, json};
use tonic::Status;

use super::keys::{self, Cursor, Keys};
use super::{Dashboard, status};
use crate::node::Node;
use crate::usage;

/// The last changes of the leader: the second since the start of this member, the term, and the leader.
#[derive(Default)]
pub(super) struct Leaders(VecDeque<(u64, u64, Option<NodeId>)>);

impl Leaders {
    /// Notes a sample if it is news. A new term without a leader is none.
    pub(super) fn note(&mut self, second: u64, term: u64, leader: Option<NodeId>) {
        let is_news = self.0.back().map_or(leader.is_some(), |(_, last_term, last)| {
            *last != leader || (leader.is_some() && *last_term != term)
        });
        if is_news {
            if self.0.len() == MAX_LEADERS {
                self.0.pop_front();
            }
            self.0.push_back((second, term, leader));
        }
    }

    pub(super) fn json(&self, node: &Node) -> Value {
        let json = |(second, term, leader): &(u64, u64, Option<NodeId>)| json!({"second": second, "term": term, "name": leader.map(|id| node.name_of(id))});
        self.0.iter().map(json).collect()
    }
}

/// Adds to a status the leaders, the load from the second `since` on, and the state of the links to the members.
pub(super) fn extend_status(
    dashboard: &Dashboard,
    request: &Value,
    report: &mut Value,
) -> Result<(), Status> {
    let (node, recorder) = (&dashboard.node, &dashboard.recorder);
    let since = usage::number(request, "since", 0)?;
    report["past"]["load"] = usage::load_by_second(node, recorder.started_unix, since);
    report["past"]["leaders"] = recorder.leaders(node);
    let raft = node.raft();
    for id in raft.configuration.members() {
        let mut members = report["members"].as_array_mut().into_iter().flatten();
        if let Some(member) = members.find(|member| member["id"] == status::hex(id.0)) {
            let progress = raft.progress.get(&id);
            member["connected"] = (id == raft.id || node.metrics().peers.is_connected(id)).into();
            member["active"] = progress.map(|peer| peer.active).into();
            member["snapshot"] = progress.map(|peer| peer.mode == PeerMode::Snapshot).into();
        }
    }
    Ok(())
}

/// Lists the keys that were written or deleted after `target`, each as it is `now` and as it was `then`.
/// Only their values are read.
pub(super) async fn changes(range: Keys<'_>, target: i64) -> Result<Value, Status> {
    let current = range.revision();
    let (mut new, mut old) = (range.open(current).await?, range.open(target).await?);
    let (mut entries, mut read, mut bytes) = (Vec::new(), 0, 0);
    loop {
        let next = [new.peek().await?, old.peek().await?].into_iter().flatten().min();
        let has_room = entries.len() < MAX_CHANGES && read < keys::MAX_KEYS && bytes < keys::MAX_BYTES;
        let Some(key) = next.clone().filter(|_| has_room) else {
            return Ok(keys::page(entries, next, read));
        };
        read += 1;
        let (now, then) = (step_over(&mut new, &key).await?, step_over(&mut old, &key).await?);
        if now == then {
            continue;
        }
        let mut entry = json!({"key": usage::base64(&key)});
        for (name, written, revision) in [("now", now, current), ("then", then, target)] {
            if written.is_some()
                && let Some(kv) = range.get(&key, revision).await?
            {
                bytes += kv.key.len() + kv.value.len();
                entry[name] = keys::key_value(&kv);
            }
        }
        entries.push(entry);
    }
}

/// Steps over `key` if it is the next one, and returns the revision at which it was written.
async fn step_over(cursor: &mut Cursor, key: &Bytes) -> Result<Option<i64>, Status> {
    match cursor.peek().await?.as_ref() == Some(key) {
        true => Ok(cursor.next().await?.map(|kv| kv.mod_revision)),
        false => Ok(None),
    }
}

const MAX_LEADERS: usize = 50;
const MAX_CHANGES: usize = 1000;
