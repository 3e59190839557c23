//! Client sessions (thesis §6.3): a command that is repeated is applied once.
//!
//! [`Sessions`] is a [`Machine`] around another machine. It remembers which requests of each client were applied,
//! and their responses. So a client can simply repeat a request of unknown outcome, on any node, across changes of
//! the leader, restarts and snapshots.
//!
//! - Everything is decided when entries are applied, from the log alone: replicas agree on every session.
//! - A session ends when it is closed, or when its client made no contact for its time to live. That time passes
//!   through the log: the leader measures it and proposes [`Command::Advance`], and applying that ends expired
//!   sessions. Without a leader no time passes.
//! - A request of a session that has ended is refused, never applied.
//! - The table of sessions is part of each snapshot, before the machine's own chunks.
//!
//! Reading order: [`command`] (the entries in the log), [`table`] (their effect), `stored` (snapshots),
//! [`outstanding`] (the client's part).
//!
//! Left out: a client's handle, which waits for answers and repeats requests.

pub mod command;
pub mod outstanding;
pub mod table;

mod stored;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{EntryId, Event};
use quorate_segments::Segments;

pub use command::{Command, Reply, Seq, SessionId};
pub use outstanding::Outstanding;
pub use table::{Refusal, SessionLimits, Table, TimeToLive, Usage};

use crate::application::Repeatable;
use crate::application::supervisor::Publishes;
use crate::contract::{
    ApplyError, EncodeError, Machine, QueryTask, RestoreError, SnapshotError, Store, Supervise,
};
use stored::{Chunks, TableView};
use table::{Admission, Kept};

/// A state machine wrapper that adds client sessions, so that a retried command is applied only once.
#[derive(Debug)]
pub struct Sessions<M: Repeatable> {
    machine: M,
    table: Table,
    /// The limits that apply while this node leads.
    limits: SessionLimits,
}

impl<M: Repeatable> Sessions<M> {
    /// Wraps `machine` with session support.
    ///
    /// The `limits` configured on the current leader apply to all nodes.
    #[must_use]
    pub fn new(machine: M, limits: SessionLimits) -> Self {
        Self {
            machine,
            table: Table::new(),
            limits,
        }
    }

    /// Returns the session table.
    #[must_use]
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Returns the wrapped state machine.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the wrapped state machine mutably. Use this only to modify state that is not replicated.
    pub fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    fn own_upkeep(&self, passed: Duration) -> Option<Command<M::Command>> {
        if self.table.limits() != self.limits {
            return Some(Command::Configure(self.limits));
        }
        // Without sessions time need not pass, and the log of an idle group does not grow.
        let from = self.table.now();
        (!self.table.is_empty()).then_some(Command::Advance { from, by: passed })
    }

    fn apply_once(
        &mut self,
        id: EntryId,
        (session, seq): (SessionId, Seq),
        acknowledged_below: Seq,
        command: Bytes,
    ) -> Result<Reply<M::Response>, ApplyError> {
        match self.table.admit(session, seq, acknowledged_below) {
            Admission::New => {
                let response = self.machine.apply(id, command)?;
                // A response that cannot be encoded is not kept; the request still counts as applied.
                let encoded = M::encode_response(&response).ok();
                if let Some(supervisor) = self.machine.supervisor()
                    && let Some(encoded) = &encoded
                {
                    supervisor.note_response(encoded);
                }
                self.table.keep(session, seq, encoded);
                Ok(Reply::Applied(response))
            }
            Admission::Repeated(kept) => Ok(repeated::<M>(kept)),
            Admission::Refused(refusal) => Ok(Reply::Refused(refusal)),
        }
    }
}

fn repeated<M: Repeatable>(kept: Kept) -> Reply<M::Response> {
    let response = match kept {
        // No reason to stop the node: the command was applied, and only this caller misses the response.
        Kept::Response(bytes) => M::decode_response(bytes).ok(),
        Kept::Applied => None,
    };
    response.map_or(Reply::Refused(Refusal::ResponseNotKept), Reply::Applied)
}

fn done<R>(result: Result<(), Refusal>) -> Reply<R> {
    match result {
        Ok(()) => Reply::Done,
        Err(refusal) => Reply::Refused(refusal),
    }
}

impl<M: Repeatable> Machine for Sessions<M> {
    type Command = Command<M::Command>;
    type Response = Reply<M::Response>;
    type Query = M::Query;
    type Answer = M::Answer;
    type Snapshot = View<M>;

    /// The shorter of the session clock interval and the wrapped state machine's upkeep interval.
    const UPKEEP_EVERY: Option<Duration> = match M::UPKEEP_EVERY {
        Some(every) if every.as_nanos() < ADVANCE_EVERY.as_nanos() => Some(every),
        Some(_) | None => Some(ADVANCE_EVERY),
    };

    fn encode(command: Self::Command) -> Result<Bytes, EncodeError> {
        Ok(command.try_map(M::encode)?.encode())
    }

    fn is_unique(command: &[u8]) -> bool {
        command::is_unique(command, M::is_unique)
    }

    fn apply(&mut self, id: EntryId, command: Bytes) -> Result<Self::Response, ApplyError> {
        let command = Command::decode(command).map_err(|error| ApplyError(format!("entry {id}: {error}")))?;
        Ok(match command {
            Command::Plain(command) => Reply::Applied(self.machine.apply(id, command)?),
            Command::Open { ttl } => {
                // Thesis §6.3: the index of the entry is the session's id.
                let session = SessionId(id.index.0);
                match self.table.open(session, ttl) {
                    Ok(()) => Reply::Opened(session),
                    Err(refusal) => Reply::Refused(refusal),
                }
            }
            Command::Apply {
                session,
                seq,
                acknowledged_below,
                command,
            } => self.apply_once(id, (session, seq), acknowledged_below, command)?,
            Command::KeepAlive {
                session,
                acknowledged_below,
            } => done(self.table.keep_alive(session, acknowledged_below)),
            Command::Close { session } => done(self.table.close(session)),
            Command::Advance { from, by } => {
                self.table.advance(from, by);
                Reply::Done
            }
            Command::Configure(limits) => {
                self.table.configure(limits);
                Reply::Done
            }
        })
    }

    fn segment_options(&self) -> Option<quorate_segments::Options> {
        self.machine.segment_options()
    }

    fn attach(&mut self, segments: Segments) {
        self.machine.attach(segments);
    }

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        self.machine.embedded_store()
    }

    fn kind(&self) -> Option<String> {
        Some(format!("{} with sessions", self.machine.kind()?))
    }

    fn supervisor(&mut self) -> Option<&mut dyn Supervise> {
        self.machine.supervisor()
    }

    fn inner_command(command: &[u8]) -> Option<&[u8]> {
        M::inner_command(command::inner(command)?)
    }

    fn batch_applied(&mut self) {
        self.machine.batch_applied();
    }

    fn query(&mut self, query: M::Query) -> M::Answer {
        self.machine.query(query)
    }

    fn start_query(&mut self, query: M::Query) -> QueryTask<M::Answer> {
        self.machine.start_query(query)
    }

    fn observe(&mut self, event: &Event) {
        self.machine.observe(event);
    }

    fn upkeep(&mut self, passed: Duration) -> Vec<Self::Command> {
        let within = self.machine.upkeep(passed).into_iter().map(Command::Plain);
        within.chain(self.own_upkeep(passed)).collect()
    }

    fn begin_snapshot(&mut self) -> View<M> {
        View {
            table: Some(TableView::new(&self.table)),
            machine: self.machine.begin_snapshot(),
        }
    }

    fn snapshot_chunk(
        &mut self,
        view: &mut View<M>,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, SnapshotError> {
        if let Some(chunk) = view.table.as_mut().and_then(|table| table.chunk(max_bytes)) {
            return Ok(Some(chunk));
        }
        view.table = None;
        self.machine.snapshot_chunk(&mut view.machine, max_bytes)
    }

    fn end_snapshot(&mut self, view: View<M>) {
        self.machine.end_snapshot(view.machine);
    }

    fn restore(&mut self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
        let mut chunks = Chunks::new(chunks);
        let table = stored::decode(&mut chunks)?;
        self.machine.restore(&mut chunks)?;
        self.table = table;
        Ok(())
    }
}

impl<M: Repeatable + Publishes> Publishes for Sessions<M> {
    type Change = M::Change;
}

/// A snapshot view of the session table and the wrapped state machine at one log index.
#[derive(derive_more::Debug)]
#[debug("View {{ table: {table:?}, .. }}")]
pub struct View<M: Machine> {
    /// `None` once it was read to its end.
    table: Option<TableView>,
    machine: M::Snapshot,
}

/// The interval at which the leader advances the sessions' time. Less than [`table::MAX_STEP`], so that no time is
/// lost.
const ADVANCE_EVERY: Duration = Duration::from_millis(500);
