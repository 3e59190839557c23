//! What all components share: the settings of the run, virtual time, the event queue, the trace and coverage marks.

use std::fmt::Display;
use std::time::Duration;

use super::Wiring;
use super::events::ScheduledEvent;
use super::managed::profile::has_records;
use super::managed::{Event, HealingMark};
use crate::digest::Digest;
use crate::exemption::Exemption;
use crate::marks::{Mark, Marks};
use crate::profile::{Kind, Options, Profile};
use crate::rng::{Rng, Stream};
use crate::scenario::Scenario;
use crate::schedule::{Schedule, Time};
use crate::spec_trace::SpecTrace;
use crate::trace::Trace;

/// The settings, the clock and the records of one run.
pub(crate) struct Environment {
    seed: u64,
    scenario: Scenario,
    profile: Profile,
    wiring: Wiring,
    has_keyspace: bool,
    schedule: Schedule<ScheduledEvent>,
    /// The time at which fault injection is scheduled to end.
    faults_end: Time,
    are_faults_over: bool,
    managed_rng: Rng,
    marks: Marks,
    trace: Trace,
    spec_trace: Option<SpecTrace>,
}

impl Environment {
    pub(super) fn new(seed: u64, options: &Options, scenario: Scenario, wiring: Wiring) -> Self {
        let has_keyspace = match scenario {
            Scenario::Ordinary => options.kind == Kind::Keyspace,
            Scenario::Limping | Scenario::Recovery | Scenario::Startup => false,
            Scenario::Healing | Scenario::Backup => has_records(seed),
            Scenario::Filling => true,
        };
        Self {
            seed,
            scenario,
            profile: Profile::draw_in(scenario, seed, options),
            wiring,
            has_keyspace,
            schedule: Schedule::new(),
            faults_end: Time::START,
            are_faults_over: false,
            managed_rng: Rng::new(seed, Stream::Process(0)),
            marks: Marks::new(),
            trace: Trace::new(options.trace_lines),
            spec_trace: None,
        }
    }

    pub(super) fn is_managed(&self) -> bool {
        matches!(
            self.scenario,
            Scenario::Healing | Scenario::Backup | Scenario::Recovery
        )
    }

    pub(super) fn later(&mut self, delay: Duration, event: Event) {
        self.schedule(delay, ScheduledEvent::Managed(event));
    }

    /// Records up to `most_lines` lines for the specification: one input a step, and no snapshots.
    pub(crate) fn record_for_spec(&mut self, most_lines: usize) {
        self.profile.node.turn = Duration::ZERO;
        self.profile.node.snapshot_every = u64::MAX;
        self.spec_trace = Some(SpecTrace::new(most_lines));
    }

    pub(crate) fn now(&self) -> Time {
        self.schedule.now()
    }

    /// The time since the start of the run.
    pub(super) fn elapsed(&self) -> Duration {
        self.now().since(Time::START)
    }

    /// Adds a line for people to the trace.
    pub(super) fn note(&mut self, line: String) {
        let digest = Digest::EMPTY.bytes(line.as_bytes());
        self.record(digest, || line);
    }

    pub(super) fn for_spec(&mut self, record: impl FnOnce(&mut SpecTrace)) {
        if let Some(spec_trace) = &mut self.spec_trace {
            record(spec_trace);
        }
    }

    pub(super) fn are_faults_over(&self) -> bool {
        self.are_faults_over
    }

    /// Schedules `event` to happen after `delay`.
    pub(super) fn schedule(&mut self, delay: Duration, event: ScheduledEvent) {
        self.schedule.after(delay, event);
    }

    /// Advances the clock to the next event, and returns that event.
    pub(super) fn next_event(&mut self) -> ScheduledEvent {
        self.schedule.next().expect("clocks tick as long as nodes run")
    }

    /// Adds `digest` to the trace hash. `line` is called only if the trace keeps its lines.
    pub(super) fn record<D: Display>(&mut self, digest: Digest, line: impl FnOnce() -> D) {
        self.trace.add(self.schedule.now(), digest, line);
    }

    /// Counts a coverage mark.
    pub(super) fn reach(&mut self, mark: Mark) {
        self.marks.reach(mark);
    }

    /// Counts a coverage mark of managed members, or of the scenario `startup`.
    pub(super) fn reach_healing(&mut self, mark: HealingMark) {
        self.marks.reach_healing(mark);
    }

    /// Counts one use of an exemption from a check.
    pub(super) fn exempt(&mut self, exemption: Exemption) {
        self.marks.exempt(exemption);
    }

    pub(super) fn set_faults_end(&mut self, end: Time) {
        self.faults_end = end;
    }

    pub(super) fn end_faults(&mut self) {
        self.note("fault injection ended".to_owned());
        self.are_faults_over = true;
    }

    pub(super) fn has_small_disks(&self) -> bool {
        self.scenario == Scenario::Filling
    }

    pub(super) fn marks_mut(&mut self) -> &mut Marks {
        &mut self.marks
    }

    #[cfg(test)]
    pub(super) fn profile_mut(&mut self) -> &mut Profile {
        &mut self.profile
    }

    /// True if the state machines include the real keyspace.
    pub(super) fn has_keyspace(&self) -> bool {
        self.has_keyspace
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    pub(crate) fn scenario(&self) -> Scenario {
        self.scenario
    }

    pub(crate) fn profile(&self) -> &Profile {
        &self.profile
    }

    pub(super) fn wiring(&self) -> Wiring {
        self.wiring
    }

    pub(super) fn faults_end(&self) -> Time {
        self.faults_end
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }

    /// The random stream that all components of managed members share.
    pub(super) fn managed_rng(&mut self) -> &mut Rng {
        &mut self.managed_rng
    }

    pub(crate) fn spec_trace(&self) -> Option<&SpecTrace> {
        self.spec_trace.as_ref()
    }
}
