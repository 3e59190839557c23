//! One run: its whole state, and the loop over its events.
//!
//! An event of a process carries the process's [`Life`], and is dropped if that has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_node::application::sessions::SessionLimits;
use quorate_node::saver::SaveStep;
use quorate_raft::{Configuration, Limits, NodeId, SendSnapshot};

use super::clients::Clients;
use super::member::Member;
use super::operator::Ending;
use super::problem::{Kind, Problem};
use super::program::Release;
use super::reference::Reference;
use super::script::{self, Action, ScriptStep, Shape};
use super::search::Run;
use super::{Setup, Summary, panics};
use crate::incident::{Incidents, Kept};
use crate::network::{Network, NetworkFaultId, Packet};
use crate::profile::{NetworkProfile, NodeProfile, Ordering};
use crate::rng::{Chance, Rng, Stream};
use crate::schedule::{Schedule, Time};
use crate::server::Life;

pub(super) struct Cluster<'a> {
    pub(super) seed: u64,
    pub(super) setup: &'a Setup,
    pub(super) profile: NodeProfile,
    pub(super) schedule: Schedule<Event>,
    pub(super) network: Network,
    pub(super) members: BTreeMap<NodeId, Member>,
    pub(super) reference: Reference<'a>,
    pub(super) clients: Clients,
    /// The time by which the time of day has jumped ahead.
    pub(super) skipped: Duration,
    pub(super) ending: Ending,
    pub(super) record: &'a mut Record,
    pub(super) summary: &'a mut Summary,
}

/// What has happened so far. It outlives a panic of the run.
#[derive(Clone, Default)]
pub(super) struct Record {
    /// The numbers of the steps that were taken.
    pub(super) taken: Vec<u64>,
    /// A sentence for each thing that a user would have seen.
    pub(super) story: Vec<String>,
    /// True once the steps are over.
    pub(super) has_reached_end: bool,
}

/// A run that has found a problem.
#[derive(Clone)]
pub(super) struct Failed {
    pub(super) problem: Problem,
    pub(super) record: Record,
}

pub(super) enum Event {
    Step(ScriptStep),
    /// A member that is down starts.
    Start(NodeId),
    Process(NodeId, Life, Work),
    Arrive(Packet),
    /// A partition ends, unless another has replaced it.
    Mend(NetworkFaultId),
    /// A client makes another attempt at this call.
    Attempt(usize),
    /// The steps are over: the operator brings the run nearer to its end.
    Finish,
}

/// The work of a process that takes time.
pub(super) enum Work {
    Tick,
    Synced,
    Apply,
    Save(SaveStep),
    SendSnapshot(SendSnapshot),
}

/// Makes a run, and adds its counts to `summary`.
pub(super) fn run(setup: &Setup, run: &Run, summary: &mut Summary) -> Result<(), Failed> {
    let shape = Shape {
        members: setup.settings.members,
        steps: setup.settings.steps,
        has_queries: setup.new.has_queries(),
        has_upgrade: setup.old.is_some(),
    };
    let mut steps = script::draw(run.seed, shape);
    steps.retain(|step| run.steps.as_ref().is_none_or(|kept| kept.contains(&step.number)));
    let mut record = Record::default();
    summary.runs += 1;
    let ran = panics::catch(|| Cluster::new(setup, run.seed, &steps, &mut record, summary)?.run(steps));
    let ran = ran
        .unwrap_or_else(|panic| Kind::Panic.found(format!("The simulation was aborted by a panic: {panic}")));
    ran.map_err(|problem| Failed { problem, record })
}

impl<'a> Cluster<'a> {
    fn new(
        setup: &'a Setup,
        seed: u64,
        steps: &[ScriptStep],
        record: &'a mut Record,
        summary: &'a mut Summary,
    ) -> Result<Self, Problem> {
        let profile = node_profile(&mut Rng::new(seed, Stream::Config));
        let nodes = || (1..=setup.settings.members).map(NodeId);
        let first = Configuration::new(nodes(), []).expect("there is a member");
        let release = setup.old.as_ref().map_or(Release::New, |_| Release::Old);
        let member = |node| (node, Member::new(seed, node, &profile, first.clone(), release));
        let options = member(NodeId(1)).1.host.storage_options(&profile);
        let is_lossy = steps
            .iter()
            .any(|step| matches!(step.action, Action::LossyNetwork));
        Ok(Self {
            seed,
            setup,
            schedule: Schedule::new(),
            network: Network::new(seed, network_profile(is_lossy), Incidents::new(Kept::All)),
            members: nodes().map(member).collect(),
            reference: Reference::new(setup, &options)?,
            clients: Clients::default(),
            skipped: Duration::ZERO,
            ending: Ending::default(),
            profile,
            record,
            summary,
        })
    }

    fn run(mut self, steps: Vec<ScriptStep>) -> Result<(), Problem> {
        self.nodes().into_iter().try_for_each(|node| self.start(node))?;
        let end = steps.iter().map(|step| step.at + step.lasts).max();
        for step in steps {
            self.schedule.after(step.at, Event::Step(step));
        }
        self.schedule.after(end.unwrap_or_default(), Event::Finish);
        while !self.ending.is_over() {
            match self.schedule.next().expect("the operator goes on until the end") {
                Event::Step(step) => self.take_step(step)?,
                Event::Start(node) => self.start(node)?,
                Event::Process(node, life, work) => self.work(node, life, work)?,
                Event::Arrive(packet) => self.arrive(&packet)?,
                Event::Mend(cut) => self.network.mend(cut),
                Event::Attempt(call) => self.attempt(call)?,
                Event::Finish => self.finish()?,
            }
        }
        Ok(())
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    pub(super) fn member(&mut self, node: NodeId) -> &mut Member {
        self.members.get_mut(&node).expect("the members never change")
    }

    /// The virtual time since the start of the run.
    pub(super) fn now(&self) -> Duration {
        self.schedule.now().since(Time::START)
    }

    /// The time since 1970 by a member's clock.
    pub(super) fn time_of_day(&self, node: NodeId) -> Duration {
        match self.members[&node].wrong_clock {
            Some((time, until)) if self.now() < until => time,
            _ => FIRST_DAY + self.now() + self.skipped + self.members[&node].clock_ahead,
        }
    }

    /// The name of a member in a report, with its release if there are two.
    pub(super) fn name(&self, node: NodeId) -> String {
        match self.setup.old.as_ref().map(|_| self.members[&node].release) {
            None => format!("member {}", node.0),
            Some(Release::Old) => format!("member {} (previous release)", node.0),
            Some(Release::New) => format!("member {} (new release)", node.0),
        }
    }

    /// Adds a sentence to the story, and returns its position there.
    pub(super) fn tell(&mut self, sentence: &str) -> usize {
        let line = format!("{:>6.3} s  {sentence}", self.now().as_secs_f64());
        self.record.story.push(line);
        self.record.story.len() - 1
    }
}

/// Short logs and small chunks, so that a run of a hundred steps needs snapshots.
fn node_profile(rng: &mut Rng) -> NodeProfile {
    NodeProfile {
        tick: Duration::from_millis(50),
        drift: 0,
        election_ticks: 6,
        heartbeat_ticks: 2,
        leases: None,
        limits: Limits {
            retained_entries: *rng.pick(&[0, 0, 5, 5_000]),
            window_bytes: 0,
            ..Limits::default()
        },
        snapshot_every: *rng.pick(&[8, 25, 10_000]),
        segment_bytes: 16 << 10,
        is_space_scarce: false,
        chunk_bytes: *rng.pick(&[200, 64 << 10]),
        sessions: SessionLimits::default(),
        apply: Duration::from_millis(*rng.pick(&[1, 20])),
        turn: Duration::ZERO,
    }
}

fn network_profile(is_lossy: bool) -> NetworkProfile {
    let chance = if is_lossy {
        Chance::percent(3)
    } else {
        Chance::NEVER
    };
    NetworkProfile {
        drop: chance,
        duplicate: chance,
        slow: chance,
        corrupt: Chance::NEVER,
        replay: Chance::NEVER,
        break_transfer: Chance::NEVER,
        latency: Duration::from_micros(500),
        jitter: Duration::from_micros(500),
        ordering: if is_lossy { Ordering::Free } else { Ordering::Kept },
    }
}

/// The time since 1970 at which each run begins: 1 January 2030.
pub(super) const FIRST_DAY: Duration = Duration::from_secs(1_893_456_000);
