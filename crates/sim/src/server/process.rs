//! The running process of a simulated node, and the checks that follow each turn of its loop.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::admission::Admission;
use quorate_node::apply::Applier;
use quorate_node::clock::ClockReading;
use quorate_node::contract::Machine;
use quorate_node::maintenance::{Maintenance, RecordRepair};
use quorate_node::member::Member;
use quorate_node::saver::Saver;
use quorate_node::storage::{Backlog, LogReader, ProgressFile, Snapshots, Storage};
use quorate_node::transfer::Receiver;
use quorate_node::tuning::PACE;
use quorate_raft::invariants::{self, View};
use quorate_raft::{Configuration, Index, NodeId, RoleKind, Status, WriteSeq};
use quorate_wal::locks::Mutex;

use crate::campaign_deadline::CampaignDeadline;
use crate::clients::outcomes::Outcomes;
use crate::disruption::DisruptionCheck;
use crate::invariant::Violation;
use crate::keyspace::Rescue;
use crate::ports::{Caller, DriverOutputs, Input, LogJob, Outbox, SimDriver, Task};
use crate::read_quorum::ReadQuorumCheck;
use crate::replicated::Replicated;
use crate::schedule::Time;
use crate::stall_handover::StallHandoverCheck;
use crate::witness_copies::WitnessCopiesCheck;
use crate::world::Health;

/// A running process.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) driver: SimDriver,
    pub(crate) log: LogSide,
    pub(crate) reader: LogReader,
    pub(crate) snapshots: Snapshots,
    pub(crate) saver: Saver,
    /// None unless the machine has segments.
    pub(crate) maintenance: Option<Maintenance>,
    /// The repair of damaged records, and the time of its next step.
    pub(crate) repair: (RecordRepair, Time),
    pub(crate) apply: ApplySide,
    /// Shared with the apply side, which may have to ask for a snapshot.
    pub(crate) receiver: Arc<Mutex<Receiver>>,
    pub(crate) rescue: Arc<Mutex<Rescue>>,
    pub(crate) outbox: Outbox,
    /// None unless the run checks verdicts of health.
    pub(crate) health: Option<Health>,
    /// The inputs that wait for the loop's next turn.
    pub(crate) inbox: Vec<Input>,
    view: View,
    /// The configuration that the core announced last.
    members: Option<Arc<Configuration>>,
    disruption: DisruptionCheck,
    campaign_deadline: CampaignDeadline,
    read_quorum: ReadQuorumCheck,
    stall_handover: StallHandoverCheck,
    witness_copies: WitnessCopiesCheck,
    pub(crate) admission: Admission,
    /// The record of its start, and of a leader that it has refused.
    pub(crate) progress: ProgressFile,
    /// The index up to which its disk knew entries to be committed. It serves nothing before they are applied.
    serves_from: Index,
    outcomes: Outcomes,
    steps: u64,
    /// The time since the last upkeep of this leader's state machine, by its own clock; none if it does not lead.
    since_upkeep: Option<Duration>,
}

/// The log of a process, which has a thread of its own in production.
#[derive(Debug)]
pub(crate) struct LogSide {
    pub(crate) storage: Storage,
    pub(crate) jobs: VecDeque<LogJob>,
    /// Writes that were taken from the jobs but not appended, because they wait for room.
    pub(crate) backlog: Backlog,
    /// The part of the log that the sync under way covers.
    pub(crate) syncing: Option<Covered>,
    /// The number of syncs that have ended.
    pub(crate) syncs: u64,
}

/// The part of the log that a sync covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Covered {
    /// The number of changes to the log.
    pub(crate) changes: usize,
    /// The number of the last write.
    pub(crate) seq: WriteSeq,
}

/// The state machine of a process. In production an apply thread does this work.
#[derive(Debug)]
pub(crate) struct ApplySide {
    pub(crate) applier: Applier<Replicated, Caller>,
    pub(crate) tasks: VecDeque<Task>,
    /// True while a task is being carried out.
    pub(crate) busy: bool,
    /// True while the saver waits for the next chunk of a snapshot.
    pub(crate) is_saving: bool,
}

impl LogSide {
    pub(crate) fn new(storage: Storage) -> Self {
        Self {
            storage,
            jobs: VecDeque::new(),
            backlog: Backlog::default(),
            syncing: None,
            syncs: 0,
        }
    }
}

impl ApplySide {
    /// Begins the next task. Returns false if there is none, or if one is being carried out.
    pub(crate) fn begin(&mut self) -> bool {
        let begins = !self.busy && !self.tasks.is_empty();
        self.busy |= begins;
        begins
    }

    /// Ends the task being carried out, and returns it.
    pub(crate) fn take(&mut self) -> Option<Task> {
        self.busy = false;
        self.tasks.pop_front()
    }
}

impl Process {
    pub(super) fn new(
        member: Member<Replicated, Caller>,
        disruption: DisruptionCheck,
        campaign_deadline: CampaignDeadline,
        election_ticks: u32,
    ) -> Self {
        let Member { node, storage, .. } = member;
        let outbox = Outbox::default();
        let view = node.view();
        let receiver = Arc::new(Mutex::new(member.receiver));
        Self {
            driver: SimDriver::new(node, DriverOutputs::new(Rc::clone(&outbox))),
            reader: storage.reader(),
            snapshots: storage.snapshots(),
            saver: member.saver,
            maintenance: Maintenance::new(&storage.snapshots(), Duration::ZERO, &PACE),
            repair: Default::default(),
            rescue: Rescue::attach(view.id, &storage.snapshots(), Arc::downgrade(&receiver)),
            receiver,
            admission: member.admission,
            progress: storage.progress_file(),
            serves_from: view.commit_index,
            log: LogSide::new(storage),
            apply: ApplySide {
                applier: member.applier,
                tasks: VecDeque::new(),
                busy: false,
                is_saving: false,
            },
            outbox,
            health: None,
            inbox: Vec::new(),
            view,
            members: None,
            disruption,
            campaign_deadline,
            read_quorum: ReadQuorumCheck::default(),
            stall_handover: StallHandoverCheck::new(election_ticks),
            witness_copies: WitnessCopiesCheck::new(election_ticks),
            outcomes: Outcomes::default(),
            steps: 0,
            since_upkeep: None,
        }
    }

    /// One turn of the loop: takes in all waiting inputs, and returns the outputs that follow from them. `reading`
    /// is what the clocks show, if leaders hold leases.
    pub(crate) fn turn(&mut self, reading: Option<ClockReading>) -> (DriverOutputs, Result<(), Violation>) {
        if let Some(reading) = reading {
            self.driver.tell_time(reading);
        }
        for input in self.inbox.drain(..) {
            self.disruption.given(&self.view, &input);
            self.outcomes.given(&input);
            self.campaign_deadline.given(&input);
            self.read_quorum.given(&input);
            self.stall_handover.given(&self.view, &input);
            self.witness_copies.given(&self.view, &input);
            self.driver.handle(input);
        }
        self.driver.flush();
        self.check();
        let collected = self.driver.ports_mut().take();
        let kept = self.check_outputs(&collected);
        (collected, kept)
    }

    /// Runs the checks that compare the outputs of a turn with the inputs of this process.
    fn check_outputs(&mut self, outputs: &DriverOutputs) -> Result<(), Violation> {
        let stable_members = if outputs.members.is_some() {
            self.members.clone_from(&outputs.members);
            None
        } else {
            self.members.as_deref()
        };
        let step = &outputs.step;
        self.disruption.turned(&self.view, step)?;
        self.outcomes.turned(&self.view, outputs)?;
        self.read_quorum.turned(&self.view, stable_members, &step.sends)?;
        self.stall_handover
            .turned(self.view.id, stable_members, &step.events)?;
        self.witness_copies
            .turned(self.driver.node(), stable_members, &step.sends)?;
        self.campaign_deadline
            .turned(self.driver.node(), stable_members, step)
    }

    /// True if clients may read its state as it is.
    pub(crate) fn serves(&self) -> bool {
        self.apply.applier.applied().index >= self.serves_from && !self.is_held()
    }

    /// True while it waits for a leader, because the backup contradicts its data.
    pub(crate) fn is_held(&self) -> bool {
        self.driver.node().election_hold().is_some()
    }

    /// Stops in good order: writes the waiting jobs of the log, and marks the log as stopped.
    pub(super) fn end(mut self) {
        self.driver.stop();
        self.log.jobs.extend(self.driver.ports_mut().take().jobs);
        // A disk that refuses this leaves what a kill leaves.
        let _ = self.log.end();
        self.log.storage.guard().close();
    }

    /// Counts a tick. Returns the time since the last upkeep if another one is due.
    pub(crate) fn upkeep_due(&mut self, tick: Duration) -> Option<Duration> {
        if self.role() != RoleKind::Leader {
            self.since_upkeep = None;
            return None;
        }
        let passed = self.since_upkeep.map_or(Duration::ZERO, |passed| passed + tick);
        let is_due = Replicated::UPKEEP_EVERY.is_some_and(|every| passed >= every);
        self.since_upkeep = Some(if is_due { Duration::ZERO } else { passed });
        is_due.then_some(passed)
    }

    /// The time until which the core serves reads by its lease, by the clock for leases.
    pub(crate) fn lease_until(&self) -> Option<Duration> {
        let until = self.driver.node().lease_until()?;
        Some(Duration::from_micros(until.0))
    }

    /// The core's promise: the leader it was made to, and its end by the clock for leases; none if the end is not
    /// known yet.
    pub(crate) fn promised(&self) -> Option<(Option<NodeId>, Duration)> {
        let promised = self.driver.node().promised()?;
        Some((promised.to, Duration::from_micros(promised.until?.0)))
    }

    /// The state of the core after the last turn.
    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    /// The core's own status, once every few steps.
    pub(crate) fn look(&self) -> Option<Status> {
        self.steps
            .is_multiple_of(STEPS_PER_CHECK)
            .then(|| self.driver.status())
    }

    /// The role of the core after the last turn.
    pub(crate) fn role(&self) -> RoleKind {
        self.view.role
    }

    /// The entry before the first of the core's log.
    pub(crate) fn base_index(&self) -> Index {
        self.driver.status().base.index
    }

    /// Checks the core's own invariants. Those that need a pass over its entries are checked less often.
    fn check(&mut self) {
        let view = self.driver.node().view();
        invariants::check_step(&self.view, &view);
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_PER_CHECK) {
            invariants::check_state(self.driver.node());
        }
        self.view = view;
    }
}

const STEPS_PER_CHECK: u64 = 8;
