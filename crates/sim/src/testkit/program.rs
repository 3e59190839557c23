//! One release of the user's program, behind traits that hide its types.
//!
//! So members of two releases fit into one cluster, and the simulator is compiled once, not for each machine.

use std::any::Any;
use std::cell::RefCell;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::panic::Location;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::application::encoding::{self, Digest};
use quorate_node::application::sessions::{self, Refusal, SessionId, SessionLimits, Sessions};
use quorate_node::application::supervisor::Notices;
use quorate_node::application::{Repeatable, StateMachine, Typed};
use quorate_node::apply::{Applier, ApplyFailure, ApplyTask, Progress, Reading, Respond, SnapshotPolicy};
use quorate_node::contract::{Machine, Tick, TooNew};
use quorate_node::driver::Failure;
use quorate_node::member::{Member, Settings, StartFailure};
use quorate_node::saver::{SaveReply, SaveStep, Saver};
use quorate_node::storage::{Opened, Snapshots, Storage, StorageError};
use quorate_raft::{EntryId, SnapshotMeta};
use quorate_wal::Disk;

use super::member::Running;
use super::store::StoreFolder;
use super::{Random, panics};
use crate::rng::Rng;

/// One of the two releases of an upgrade. Without an upgrade there is only the new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Release {
    Old,
    New,
}

/// The number of a client's call. `None` where nobody waits for the answer.
pub(super) type Caller = Option<usize>;
/// A query: its call, and the random numbers from which it is made. A query need not be `Clone`.
pub(super) type Reader = (Caller, Rng);
pub(super) type Task = ApplyTask<Caller, Reader>;

/// The end of a request.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// A response or an answer, as `Debug` prints it.
    Text(String),
    TooNew(TooNew),
    SessionOpened(SessionId),
    SessionRefused(Refusal),
    /// A command about sessions was carried out.
    Done,
    Failed(Failure),
}

/// An encoded state, and its digest.
#[derive(Clone)]
pub(super) struct State {
    pub(super) bytes: Bytes,
    pub(super) digest: Digest,
}

/// A release of the program, with the user's generators and invariants.
pub(super) trait Program {
    fn version(&self) -> u32;
    fn has_queries(&self) -> bool;
    /// Generates a command for this state. Returns its text, and its bytes or the reason why `propose` refuses it.
    fn command(&self, rng: Rng, state: &dyn Process) -> (String, Result<Bytes, String>);
    /// The text of the query that these numbers make.
    fn query(&self, rng: Rng) -> String;

    /// Reads an encoded state as one of this release.
    fn read(&self, state: &[u8]) -> Result<State, String>;
    /// Starts a member of this release.
    fn start(
        &self,
        disk: &Arc<dyn Disk>,
        opened: (Storage, Opened),
        settings: Settings,
        store: &mut StoreFolder,
    ) -> Result<Running, StartFailure>;
    /// Restores the machine alone, for the reference.
    fn restore(
        &self,
        snapshots: Snapshots,
        from: &SnapshotMeta,
        store: &mut StoreFolder,
    ) -> Result<Box<dyn Process>, ApplyFailure>;
}

/// The apply side of a running release. Most methods are those of [`Applier`].
pub(super) trait Process {
    fn process(&mut self, task: Task) -> Result<Progress, ApplyFailure>;
    fn read_local(&mut self, reader: Reader) -> Result<(), ApplyFailure>;
    /// The outcomes of requests since the last call.
    fn take_outcomes(&mut self) -> Vec<(Caller, Outcome)>;
    fn applied(&self) -> EntryId;
    fn store_synced(&self) -> Option<EntryId>;
    fn tick(&mut self, tick: &Tick<'_>) -> Vec<Bytes>;
    /// The commands of the machine's upkeep, if that is due after `passed`.
    fn upkeep(&mut self, passed: Duration) -> Option<Vec<Bytes>>;
    fn poll_snapshot(&mut self, now: Duration) -> Option<SaveStep>;
    fn trigger_snapshot(&mut self) -> Option<SaveStep>;
    fn on_saver(&mut self, reply: SaveReply, chunk_bytes: usize) -> Option<SaveStep>;
    fn save_now(&mut self, saver: &mut Saver) -> Result<(), StorageError>;
    fn notices(&self) -> &Notices;
    fn stamp(&self, command: Bytes, time_of_day: Duration) -> Result<Bytes, TooNew>;
    fn user_state(&self) -> &dyn Any;
    fn encode_state(&self) -> Result<Bytes, String>;
    fn digest(&self) -> Digest;
    /// Checks that the state is read back as it was written.
    fn read_back(&self) -> Result<(), String>;
    /// Checks the user's invariants. Returns the location of the first that does not hold, and its message.
    fn check_invariants(&self) -> Result<(), (&'static Location<'static>, String)>;
}

/// The closures that the user has given for one release.
pub(super) struct Closures<S: StateMachine> {
    pub(super) commands: Box<CommandGenerator<S>>,
    pub(super) queries: Option<Queries<S>>,
    pub(super) invariants: Vec<(&'static Location<'static>, Box<Invariant<S>>)>,
}

type CommandGenerator<S> = dyn Fn(&mut Random, &S) -> <S as StateMachine>::Command;
type QueryGenerator<S> = dyn Fn(&mut Random) -> <S as StateMachine>::Query;
type Invariant<S> = dyn Fn(&S) -> Result<(), String>;

pub(super) struct Queries<S: StateMachine> {
    pub(super) generate: Box<QueryGenerator<S>>,
    pub(super) show_query: fn(&S::Query) -> String,
    pub(super) show_answer: fn(S::Answer) -> Outcome,
}

/// A machine around the user's state, as their program passes it to `Replica::start`.
pub(super) trait Around<S: StateMachine>: Machine<Query = S::Query, Answer = S::Answer> {
    fn first() -> Self;
    fn typed(&self) -> &Typed<S>;
    fn outcome(response: Self::Response) -> Outcome;
}

impl<S: StateMachine<Response: Debug>> Around<S> for Typed<S> {
    fn first() -> Self {
        Self::default()
    }

    fn typed(&self) -> &Typed<S> {
        self
    }

    fn outcome(response: S::Response) -> Outcome {
        Outcome::Text(format!("{response:?}"))
    }
}

impl<S: StateMachine<Response: Debug>> Around<S> for Sessions<Typed<S>>
where
    Typed<S>: Repeatable<Query = S::Query, Answer = S::Answer, Response = S::Response>,
{
    fn first() -> Self {
        Self::new(Typed::default(), SessionLimits::default())
    }

    fn typed(&self) -> &Typed<S> {
        self.machine()
    }

    fn outcome(reply: Self::Response) -> Outcome {
        match reply {
            sessions::Reply::Applied(response) => Outcome::Text(format!("{response:?}")),
            sessions::Reply::Opened(session) => Outcome::SessionOpened(session),
            sessions::Reply::Refused(refusal) => Outcome::SessionRefused(refusal),
            sessions::Reply::Done => Outcome::Done,
        }
    }
}

/// The release that runs the state `S` inside the machine `M`.
pub(super) fn program<S: StateMachine, M: Around<S>>(closures: Closures<S>) -> Box<dyn Program> {
    Box::new(TypedProgram::<S, M>(Rc::new(closures), PhantomData))
}

struct TypedProgram<S: StateMachine, M>(Rc<Closures<S>>, PhantomData<M>);

impl<S: StateMachine, M: Around<S>> Program for TypedProgram<S, M> {
    fn version(&self) -> u32 {
        S::VERSION
    }

    fn has_queries(&self) -> bool {
        self.0.queries.is_some()
    }

    fn command(&self, rng: Rng, state: &dyn Process) -> (String, Result<Bytes, String>) {
        let state = state
            .user_state()
            .downcast_ref()
            .expect("the process is of this release");
        let command = (self.0.commands)(&mut Random(rng), state);
        let needs = S::introduced_in(&command);
        let text = encode(&command).map_or_else(
            |_| "a command".to_owned(),
            |bytes| quorate_node::application::describe(&bytes),
        );
        let bytes = match needs > S::VERSION {
            true => Err(format!(
                "`introduced_in` returned version {needs} for this command, but `VERSION` is only {}. \
                 Increase `VERSION`",
                S::VERSION
            )),
            false => Typed::<S>::encode(command).map_err(|error| error.0),
        };
        (text, bytes)
    }

    fn query(&self, rng: Rng) -> String {
        let queries = self.0.queries();
        (queries.show_query)(&(queries.generate)(&mut Random(rng)))
    }

    fn read(&self, state: &[u8]) -> Result<State, String> {
        let state: S = rmp_serde::from_slice(state).map_err(|error| error.to_string())?;
        Ok(State {
            bytes: encode(&state)?,
            digest: encoding::digest(&state),
        })
    }

    fn start(
        &self,
        disk: &Arc<dyn Disk>,
        opened: (Storage, Opened),
        settings: Settings,
        store: &mut StoreFolder,
    ) -> Result<Running, StartFailure> {
        let member = Member::start(disk, opened, store.open(M::first())?, settings)?;
        Ok(Running::new(member, |applier| self.process(applier)))
    }

    fn restore(
        &self,
        snapshots: Snapshots,
        from: &SnapshotMeta,
        store: &mut StoreFolder,
    ) -> Result<Box<dyn Process>, ApplyFailure> {
        Ok(self.process(Applier::new(
            store.open(M::first())?,
            snapshots,
            from,
            SnapshotPolicy::default(),
        )?))
    }
}

impl<S: StateMachine, M: Around<S>> TypedProgram<S, M> {
    fn process(&self, mut applier: Applier<M, Responder<S::Answer>>) -> Box<dyn Process> {
        Box::new(TypedProcess {
            notices: applier
                .supervisor()
                .and_then(Notices::of)
                .expect("a typed machine has a supervisor"),
            applier,
            closures: Rc::clone(&self.0),
            outbox: Outbox::default(),
        })
    }
}

impl<S: StateMachine> Closures<S> {
    fn queries(&self) -> &Queries<S> {
        self.queries
            .as_ref()
            .expect("only a release with a generator gets queries")
    }
}

struct TypedProcess<S: StateMachine, M: Machine> {
    applier: Applier<M, Responder<S::Answer>>,
    notices: Arc<Notices>,
    closures: Rc<Closures<S>>,
    outbox: Outbox,
}

impl<S: StateMachine, M: Around<S>> TypedProcess<S, M> {
    fn state(&self) -> &S {
        self.applier.machine().typed().state()
    }

    fn responder<T>(&self, caller: Caller, show: fn(T) -> Outcome) -> Responder<T> {
        let outbox = Rc::clone(&self.outbox);
        Responder { caller, show, outbox }
    }

    fn reading(&self, (caller, rng): Reader) -> Reading<S::Query, Responder<S::Answer>> {
        let queries = self.closures.queries();
        Reading {
            query: (queries.generate)(&mut Random(rng)),
            responder: self.responder(caller, queries.show_answer),
        }
    }
}

impl<S: StateMachine, M: Around<S>> Process for TypedProcess<S, M> {
    fn process(&mut self, task: Task) -> Result<Progress, ApplyFailure> {
        let proposer = |(id, caller)| (id, self.responder(caller, M::outcome));
        let reading = |(index, reader)| (index, self.reading(reader));
        let task = ApplyTask {
            events: task.events,
            restore: task.restore,
            entries: task.entries,
            proposers: task.proposers.into_iter().map(proposer).collect(),
            reads: task.reads.into_iter().map(reading).collect(),
            durable: task.durable,
        };
        let progress = self.applier.process(task)?;
        self.applier.run_queries_inline()?;
        Ok(progress)
    }

    fn read_local(&mut self, reader: Reader) -> Result<(), ApplyFailure> {
        let reading = self.reading(reader);
        self.applier.read_local(reading);
        self.applier.run_queries_inline()
    }

    fn take_outcomes(&mut self) -> Vec<(Caller, Outcome)> {
        self.outbox.take()
    }

    fn store_synced(&self) -> Option<EntryId> {
        self.applier.store_synced()
    }

    fn applied(&self) -> EntryId {
        self.applier.applied()
    }

    fn tick(&mut self, tick: &Tick<'_>) -> Vec<Bytes> {
        self.applier.tick(tick)
    }

    fn upkeep(&mut self, passed: Duration) -> Option<Vec<Bytes>> {
        M::UPKEEP_EVERY.filter(|every| passed >= *every)?;
        let commands = self.applier.machine_mut().upkeep(passed);
        Some(commands.into_iter().flat_map(M::encode).collect())
    }

    fn poll_snapshot(&mut self, now: Duration) -> Option<SaveStep> {
        self.applier.poll_snapshot(now)
    }

    fn trigger_snapshot(&mut self) -> Option<SaveStep> {
        self.applier.trigger_snapshot()
    }

    fn on_saver(&mut self, reply: SaveReply, chunk_bytes: usize) -> Option<SaveStep> {
        self.applier.on_saver(reply, chunk_bytes)
    }

    fn save_now(&mut self, saver: &mut Saver) -> Result<(), StorageError> {
        self.applier.save_now(saver)
    }

    fn notices(&self) -> &Notices {
        &self.notices
    }

    fn stamp(&self, command: Bytes, time_of_day: Duration) -> Result<Bytes, TooNew> {
        self.notices.stamp::<M>(command, time_of_day)
    }

    fn user_state(&self) -> &dyn Any {
        self.state()
    }

    fn encode_state(&self) -> Result<Bytes, String> {
        encode(self.state())
    }

    fn digest(&self) -> Digest {
        encoding::digest(self.state())
    }

    fn read_back(&self) -> Result<(), String> {
        encoding::encode(self.state()).map(drop).map_err(|error| error.0)
    }

    fn check_invariants(&self) -> Result<(), (&'static Location<'static>, String)> {
        self.closures
            .invariants
            .iter()
            .try_for_each(|(location, invariant)| {
                let holds = panics::catch(|| invariant(self.state())).flatten();
                holds.map_err(|message| (*location, message))
            })
    }
}

/// Encodes a value as production does, but without reading it back.
fn encode(value: &impl serde::Serialize) -> Result<Bytes, String> {
    rmp_serde::to_vec_named(value)
        .map(Bytes::from)
        .map_err(|error| error.to_string())
}

type Outbox = Rc<RefCell<Vec<(Caller, Outcome)>>>;

struct Responder<T> {
    caller: Caller,
    show: fn(T) -> Outcome,
    outbox: Outbox,
}

impl<T> Responder<T> {
    fn end(&self, outcome: Outcome) {
        self.outbox.borrow_mut().push((self.caller, outcome));
    }
}

impl<T> Respond<T> for Responder<T> {
    fn respond(self, value: T) {
        self.end((self.show)(value));
    }

    fn lose(self) {
        self.end(Outcome::Failed(Failure::Unknown));
    }

    fn refuse(self, reason: TooNew) {
        self.end(Outcome::TooNew(reason));
    }
}
