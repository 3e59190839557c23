//! The apply side, which owns the state machine.
//!
//! - Entries are applied in the order of the log, each once, without a gap. Only a snapshot can replace them.
//! - The caller that proposed a command is answered here, with the machine's response.
//! - A query is answered once its index is applied (thesis §6.4), and never before.
//! - A panic in a query fails that query, and nothing else.
//!
//! Left out: threads, and the writing of snapshots, which a [`Saver`](crate::saver::Saver) does.

mod commit_budget;
mod deciding;
mod detached;
mod differing;
mod failure;
mod layered;
mod proposers;
mod queries;
mod rescue;
mod restoring;
mod saving;
mod scrubbing;
mod skipping;
mod storing;
mod supervision;
mod task;
mod view;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{Configuration, Entry, EntryId, Index, MemberKind, Payload, SnapshotMeta};

use crate::contract::{ApplyError, CommandId, Culprit, Effect, Machine, Pause, is_own};
use crate::saver::Retry;
use crate::storage::{RecordStore, Snapshots};
use deciding::Backlog;
pub use differing::{Reconciliation, Remedies};
pub use failure::ApplyFailure;
pub use proposers::Proposers;
use queries::HeldQueries;
pub use queries::{BackgroundWork, QueryFailure, ReleasedQueries};
pub use skipping::CurrentCommand;
use storing::Storing;
pub(crate) use supervision::{Outcome, dispatch};
pub use task::{ApplyTask, Progress, Reading, Respond};
pub use view::SnapshotPolicy;
use view::{Before, Since, View};

/// Owns a machine, and knows the last entry applied to it.
#[derive(Debug)]
pub struct Applier<M: Machine, A> {
    machine: M,
    kind: MemberKind,
    snapshots: Snapshots,
    /// The segments, if the machine has any.
    records: Option<Arc<RecordStore>>,
    policy: SnapshotPolicy,
    applied: EntryId,
    /// The last index that the core has handed over, as an entry or in a snapshot. It is behind `applied` only if the
    /// machine has skipped ahead: to a peer's snapshot (see `rescue`), or to its embedded store's state at startup.
    given: Index,
    backlog: Backlog,
    configuration: Arc<Configuration>,
    /// The index that must be applied before a local query is answered, so that a restart shows no older state.
    least_read: Index,
    /// Queries whose index is not applied yet.
    waiting: BTreeMap<Index, Vec<Reading<M::Query, A>>>,
    held: HeldQueries<M::Answer, A>,
    view: View<M>,
    /// Entries applied since the last snapshot was begun.
    since: Since,
    /// The size of the last snapshot in bytes, as far as it was read.
    snapshot_bytes: u64,
    /// The counters before the present snapshot was begun, in case it is put off.
    before: Option<Before>,
    /// True if a snapshot is due regardless of the policy, because one was requested or postponed.
    is_owed: bool,
    /// Set while the snapshot that is owed waits for disk space.
    retry: Option<Retry>,
    remedies: Remedies,
    current: CurrentCommand,
    /// The commands that an operator has given up.
    skipped: Vec<CommandId>,
    /// Set if the machine has a store.
    storing: Option<Storing>,
}

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// Restores `machine` from the snapshot that the node starts from.
    ///
    /// # Errors
    /// If the snapshot cannot be read, or is no state of this machine.
    pub fn new(
        machine: M,
        snapshots: Snapshots,
        start: &SnapshotMeta,
        policy: SnapshotPolicy,
    ) -> Result<Self, ApplyFailure> {
        Self::of_kind(MemberKind::Full, machine, snapshots, start, policy)
    }

    /// As [`Self::new`], for a witness: `machine` never changes, and snapshots carry no state.
    ///
    /// # Errors
    /// Never: there is nothing to read.
    pub fn new_witness(
        machine: M,
        snapshots: Snapshots,
        start: &SnapshotMeta,
        policy: SnapshotPolicy,
    ) -> Result<Self, ApplyFailure> {
        Self::of_kind(MemberKind::Witness, machine, snapshots, start, policy)
    }

    fn of_kind(
        kind: MemberKind,
        mut machine: M,
        snapshots: Snapshots,
        start: &SnapshotMeta,
        policy: SnapshotPolicy,
    ) -> Result<Self, ApplyFailure> {
        let options = machine.segment_options().filter(|_| kind == MemberKind::Full);
        let records = options
            .map(|options| snapshots.open_records(options))
            .transpose()?;
        let has_store = kind == MemberKind::Full && machine.embedded_store().is_some();
        if has_store {
            snapshots.note_store();
        }
        let mut applier = Self {
            storing: has_store.then(Storing::default),
            records,
            machine,
            kind,
            snapshots,
            policy,
            applied: EntryId::ZERO,
            given: start.id.index,
            backlog: Backlog::default(),
            configuration: Arc::clone(&start.configuration),
            least_read: Index::ZERO,
            waiting: BTreeMap::new(),
            held: HeldQueries::new(),
            view: View::None,
            since: Since::default(),
            snapshot_bytes: 0,
            before: None,
            is_owed: false,
            retry: None,
            remedies: Remedies::default(),
            current: CurrentCommand::new::<M>(),
            skipped: Vec::new(),
        };
        // The snapshot at index 0 only names the first members. It has no state to restore.
        if start.id.index > Index::ZERO || has_store {
            applier.restore(start)?;
        } else if let Some(records) = &applier.records {
            applier.machine.attach(records.segments());
        }
        Ok(applier)
    }

    /// Like [`Self::process_in_cluster`], but decides alone about a long write if the entries given so far contain no
    /// decision. Members may use it only if they all have the same embedded store and settings, as in a simulation.
    ///
    /// # Errors
    /// See [`Self::process_in_cluster`].
    pub fn process<P: Respond<M::Response>>(
        &mut self,
        task: ApplyTask<P, Reading<M::Query, A>>,
    ) -> Result<Progress, ApplyFailure> {
        let mut proposers = Proposers::default();
        let mut progress = self.process_in_cluster(task, &mut proposers)?;
        while self.backlog.is_undecided() {
            self.decide_alone()?;
            progress.applied = self
                .process_in_cluster(ApplyTask::default(), &mut proposers)?
                .applied;
        }
        Ok(progress)
    }

    /// Carries out a task: answers the callers that proposed its entries, and starts every query whose index is
    /// applied. Background work waits for [`Self::release_queries`] or [`Self::run_queries_inline`].
    ///
    /// If entries [wait for a decision](Self::last_waiting), their callers stay in `proposers` for the next task.
    ///
    /// # Errors
    /// If the machine cannot go on. The owner must tell all callers without an answer that the node stopped.
    pub fn process_in_cluster<P: Respond<M::Response>>(
        &mut self,
        task: ApplyTask<P, Reading<M::Query, A>>,
        proposers: &mut Proposers<P>,
    ) -> Result<Progress, ApplyFailure> {
        if let Some(storing) = &mut self.storing {
            storing.logged = task.durable;
            self.check_store()?;
        }
        for event in &task.events {
            self.machine.observe(event);
        }
        proposers.extend(task.proposers);
        if let Some(supervisor) = self.machine.supervisor() {
            supervisor.preview(&task.entries);
        }
        self.backlog.extend(task.entries);
        let mut answers = Vec::new();
        let restored = task.restore.as_ref().map(|meta| meta.id);
        if let Some(meta) = &task.restore {
            // The machine is about to be replaced, but the callers that proposed these entries wait for their
            // responses.
            while let Some(entry) = self.next_entry(meta.id.index) {
                answers.extend(self.apply(entry, proposers)?);
            }
            if self.backlog.is_undecided() {
                self.backlog.discard_through(meta.id.index);
                proposers.take_through(meta.id.index).for_each(P::lose);
            }
            if self.given >= self.applied.index || meta.id.index > self.applied.index {
                if let Some(supervisor) = self.supervisor() {
                    supervisor.begin_pause(Pause::Healing);
                }
                self.restore(meta)?;
            }
            self.given = meta.id.index;
            self.configuration = Arc::clone(&meta.configuration);
        }
        while let Some(entry) = self.next_entry(Index(u64::MAX)) {
            answers.extend(self.apply(entry, proposers)?);
        }
        if !self.backlog.is_undecided() {
            proposers.assert_all_answered();
        }
        self.machine.batch_applied();
        // A caller that has its response must also find everything that the command published.
        for (proposer, response) in answers {
            proposer.respond(response);
        }
        for (index, reading) in task.reads {
            self.waiting.entry(index).or_default().push(reading);
        }
        self.answer_queries();
        Ok(Progress {
            restored,
            applied: self.given,
        })
    }

    /// The id of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.applied
    }

    /// The machine, for inspection.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The machine, for changes of what is not replicated.
    pub fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    /// Applies an entry. Returns the caller that waits for its response, and the response.
    fn apply<P: Respond<M::Response>>(
        &mut self,
        entry: Entry,
        proposers: &mut Proposers<P>,
    ) -> Result<Option<(P, M::Response)>, ApplyFailure> {
        let id = entry.id;
        let is_covered = id.index == self.given.next() && id.index <= self.applied.index;
        self.given = id.index;
        // A store may be ahead of the newest snapshot.
        if !is_covered || self.storing.is_some() {
            self.since.entries += 1;
            self.since.bytes += entry.weight();
        }
        if is_covered {
            storing::check_covered(id, self.applied)?;
            if let Payload::Configuration(configuration) = entry.payload {
                self.configuration = configuration;
            }
            proposers.next_for(id).into_iter().for_each(P::lose);
            return Ok(None);
        }
        assert!(
            id.index == self.applied.index.next() && id.term >= self.applied.term,
            "entry {id} came to be applied after {}: the core must hand over each entry once and in order",
            self.applied
        );
        let mut answer = None;
        match entry.payload {
            // A witness keeps no state: it only notes that there was a command.
            Payload::Command(_) if self.kind == MemberKind::Witness => {}
            Payload::Command(command) if self.reason_to_skip(id, &command).is_some() => {
                proposers.next_for(id).into_iter().for_each(P::lose);
                self.skip(id, &command);
            }
            Payload::Command(command) => {
                let misses = self.misses();
                let applied = self.execute(id, command)?;
                if applied.is_err() && self.was_undone() {
                    return self.put_back().map(|()| None);
                }
                if applied.is_err() && self.misses() > misses && self.rescue(id)? {
                    self.current.end();
                    proposers.next_for(id).into_iter().for_each(P::lose);
                    return Ok(None);
                }
                match (applied?, proposers.next_for(id)) {
                    (Outcome::Response(response), proposer) => answer = proposer.map(|to| (to, response)),
                    (Outcome::Refused(reason), Some(proposer)) => proposer.refuse(reason),
                    (Outcome::Refused(_), None) => {}
                    (Outcome::Own(effect), proposer) => {
                        proposer.into_iter().for_each(P::lose);
                        if self.on_effect(id, effect)? {
                            return Ok(None);
                        }
                    }
                }
            }
            // The next snapshot names the members.
            Payload::Configuration(configuration) => self.configuration = configuration,
            Payload::Noop | Payload::Stripped => {}
        }
        self.applied = id;
        if self.storing.is_some() {
            self.finish_entry()?;
        }
        Ok(answer)
    }

    /// Acts on the supervisor's own entry `id`. Returns true if a snapshot has replaced the state.
    fn on_effect(&mut self, id: EntryId, effect: Effect) -> Result<bool, ApplyFailure> {
        match effect {
            // After this snapshot no restart replays the entries that another program would apply differently.
            Effect::Upgraded | Effect::WriteCanceled => self.is_owed = true,
            Effect::HashRows => self.begin_hashing(id),
            Effect::Agrees(check) => self.on_agreement(check),
            Effect::Differs(difference) => return self.on_difference(id, &difference),
            Effect::None => {}
        }
        Ok(false)
    }

    /// Reverses the bookkeeping of [`Self::apply`] for a command that was undone.
    fn put_back(&mut self) -> Result<(), ApplyFailure> {
        let (id, command) = self.current.get().expect("a failed command stays current");
        let payload = Payload::Command(command);
        let entry = Entry { id, payload };
        self.given = self.applied.index;
        self.since.entries -= 1;
        self.since.bytes -= entry.weight();
        self.backlog.put_back(entry);
        self.current.note_long_write(id);
        self.finish_undo()
    }

    /// Gives a command to the machine. The inner result is the machine's own.
    fn execute(
        &mut self,
        id: EntryId,
        command: Bytes,
    ) -> Result<Result<Outcome<M::Response>, ApplyError>, ApplyFailure> {
        if let Some(storing) = &mut self.storing
            && (is_own(&command) || M::inner_command(&command).is_some())
        {
            storing.uncommitted += command.len() as u64;
        }
        self.current.begin(id, command.clone());
        let machine = &mut self.machine;
        // Unwind safe: the node stops after a panic, so nobody sees a half-changed state.
        let applied = catch_unwind(AssertUnwindSafe(|| dispatch(machine, id, command)));
        if matches!(applied, Ok(Ok(_))) {
            self.current.end();
        } else {
            // The application may have panicked or failed only because its store did. The command is not at fault then.
            self.probe_store().inspect_err(|_| self.current.end())?;
        }
        applied.map_err(|told| match told.downcast::<Culprit>() {
            Ok(named) => {
                // A timer or a migration would also run at the next entry, so skipping this one would not help.
                self.current.end();
                ApplyFailure::PanickedIn { id, culprit: named.0 }
            }
            Err(_) => ApplyFailure::Panicked(id),
        })
    }
}
