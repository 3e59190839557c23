//! The keyspace and its watchers as the state machine of a node. Answers are text for the console.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_kv::{
    Event, HistoryLimits, Keyspace, OpResponse, Proposal, Range, RangeResponse, Response, Revision, Snapshot,
    StreamId, TxnResponse, WatchConfig, WatchHub, WatchOutput, WatchSpec,
};
use quorate_node::contract::{ApplyError, EncodeError, Machine, RestoreError, SnapshotError};
use quorate_raft::EntryId;

use crate::client::Reply;
use crate::counter::{Counter, Update};
use crate::rng::Rng;

pub(crate) struct Store {
    pub(crate) keyspace: Keyspace,
    pub(crate) counter: Counter,
    hub: WatchHub,
    stream: StreamId,
}

impl Store {
    pub(crate) fn new(rng: Rng) -> Self {
        let keyspace = Keyspace::new();
        // Nothing sleeps here: the node polls after each input.
        let mut hub = WatchHub::new(WatchConfig::default(), keyspace.revision(), Arc::new(|| {}));
        let stream = hub.open_stream(Arc::new(|| {}));
        Self {
            keyspace,
            counter: Counter::new(rng),
            hub,
            stream,
        }
    }

    pub(crate) fn watch(&mut self, spec: WatchSpec) {
        self.hub.create(self.stream, spec);
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.hub.watchers() > 0
    }

    /// Takes the news for watchers.
    pub(crate) fn poll(&mut self) -> Vec<String> {
        while let Some(request) = self.hub.next_catch_up() {
            let history = self
                .keyspace
                .history(request.keys(), request.from(), &HistoryLimits::default());
            self.hub.catch_up(request, history);
        }
        let mut lines = Vec::new();
        for output in self.hub.poll(self.stream) {
            match output {
                WatchOutput::Events { events, .. } => lines.extend(events.iter().map(|event| change(event))),
                WatchOutput::Refused { reason, .. } => lines.push(reason.to_string()),
                WatchOutput::Canceled { .. } => {
                    lines.push("canceled: the revision has been compacted".to_owned())
                }
                WatchOutput::Created { .. } | WatchOutput::Progress { .. } => {}
            }
        }
        lines
    }
}

impl Machine for Store {
    type Command = Bytes;
    type Response = Reply;
    type Query = Range;
    type Answer = Reply;
    type Snapshot = Snapshot;

    fn encode(command: Bytes) -> Result<Bytes, EncodeError> {
        Ok(command)
    }

    fn is_unique(command: &[u8]) -> bool {
        Proposal::has_nonce(command)
    }

    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<Reply, ApplyError> {
        if let Some(update) = Update::decode(&command) {
            let result = self.counter.apply(&mut self.keyspace, update);
            return Ok(Reply::Written {
                id,
                revision: self.keyspace.revision(),
                text: format!("x={result}"),
            });
        }
        let proposal = Proposal::decode(command).map_err(|error| ApplyError(error.to_string()))?;
        let applied = self.keyspace.apply(proposal);
        if !applied.changes.is_empty() {
            self.hub.publish(&applied.changes, applied.revision);
        }
        while self.keyspace.needs_compact_step() && self.keyspace.compact_step(1000) {}
        let text = match applied.result {
            Ok(Response::Txn(txn)) => transaction(&txn),
            Ok(Response::DeleteRange(delete)) => format!("{} deleted", delete.deleted),
            Ok(_) => "OK".to_owned(),
            Err(error) => return Ok(Reply::Refused(error.to_string())),
        };
        Ok(Reply::Written {
            id,
            revision: applied.revision,
            text: at(&text, applied.revision),
        })
    }

    fn query(&mut self, range: Range) -> Reply {
        match self.keyspace.range(&range) {
            Ok(found) => Reply::Read {
                revision: found.revision,
                text: at(&pairs(&found), found.revision),
            },
            Err(error) => Reply::Refused(error.to_string()),
        }
    }

    fn begin_snapshot(&mut self) -> Snapshot {
        self.keyspace.begin_snapshot()
    }

    fn snapshot_chunk(
        &mut self,
        view: &mut Snapshot,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, SnapshotError> {
        Ok(self.keyspace.snapshot_chunk(view, max_bytes))
    }

    fn end_snapshot(&mut self, view: Snapshot) {
        self.keyspace.end_snapshot(view);
    }

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        self.keyspace =
            Keyspace::restore(chunks).map_err(|error| RestoreError::Invalid(error.to_string()))?;
        self.hub.restored(self.keyspace.revision());
        Ok(())
    }
}

pub(crate) fn pairs(found: &RangeResponse) -> String {
    if found.kvs.is_empty() {
        return "nothing".to_owned();
    }
    let pairs: Vec<String> = found.kvs.iter().map(|kv| pair(&kv.key, &kv.value)).collect();
    pairs.join(" ") + if found.more { " …" } else { "" }
}

pub(crate) fn pair(key: &[u8], value: &[u8]) -> String {
    format!(
        "{}={}",
        String::from_utf8_lossy(key),
        String::from_utf8_lossy(value)
    )
}

fn at(text: &str, revision: Revision) -> String {
    format!("{text} (revision {revision})")
}

fn change(event: &Event) -> String {
    let text = match event {
        Event::Put { kv, .. } => format!("PUT {}", pair(&kv.key, &kv.value)),
        Event::Delete { key, .. } => format!("DELETE {}", String::from_utf8_lossy(key)),
    };
    at(&text, event.revision())
}

fn transaction(txn: &TxnResponse) -> String {
    let mut parts = vec![if txn.succeeded { "SUCCESS" } else { "FAILURE" }.to_owned()];
    parts.extend(txn.responses.iter().map(|response| match response {
        OpResponse::Range(found) => pairs(found),
        OpResponse::Put(_) => "OK".to_owned(),
        OpResponse::DeleteRange(delete) => format!("{} deleted", delete.deleted),
        OpResponse::Txn(inner) => transaction(inner),
    }));
    parts.join(", ")
}
