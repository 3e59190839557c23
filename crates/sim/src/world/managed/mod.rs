//! The scenario [`Healing`](crate::Scenario::Healing): processes that manage their members from a list.
//!
//! Each machine of the world is a host with production's `Lifecycle` on its disk, which starts and stops the world's
//! ordinary nodes under the ids that it draws.
//!
//! ```text
//! process    carries the lifecycle's rounds of questions, and what its decisions lead to
//! links      carries the handshakes
//! volume     what the judge knows of each disk
//! backup     the continuous backup
//! restoring  the joiners' looks at it, and the making of new clusters
//! faults     what goes wrong, and the person who edits the lists
//! mistakes   that person's mistakes
//! records    the runs with the keyspace
//! replacement  leader changes during a replacement, and its rules
//! manual     manual membership changes, and renamed members
//! judge      what must be true at each decision and commit
//! ending     what must be true once the faults have ended
//! ```
//!
//! The ordinary checks of safety know one history. They end when a second cluster begins, or an old copy is put back.
//!
//! Left out: leases, and members that move to another address.

pub(super) mod admin;
mod backup;
pub(super) mod checker;
mod convergence;
mod hosts;
mod mark;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_node::managed::{Assignment, Lifecycle, Next, Wanted};
use quorate_raft::{Configuration, NodeId};
use quorate_wal::MemDisk;

use self::admin::Person;
use self::backup::{Bucket, Part};
use self::checker::Ledger;
use self::convergence::Ending;
use self::hosts::Round;
use self::hosts::connections::Peers;
use self::hosts::recovery::Look;
use self::hosts::volume::{Data, Volume};
pub(crate) use self::mark::HealingMark;
use super::World;
use super::convergence::Phase;
use super::events::ScheduledEvent;
use crate::clock::Direction;
use crate::digest::Digest;
use crate::invariant::Violation;
use crate::liveness::ServiceRule;
use crate::rng::{Rng, Stream};
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::server::Process;

type Checked<T = ()> = Result<T, Violation>;

/// The part of the world that only managed members have.
pub(super) struct Managed {
    /// First one for each name, in their order, and then twins and copies.
    hosts: Vec<Host>,
    person: Person,
    bucket: Bucket,
    ledger: Ledger,
    ending: Ending,
    rng: Rng,
}

/// A machine, as far as it is more than a server.
struct Host {
    /// The position of its name in the alphabet. A twin or a copy has that of another host.
    name: usize,
    /// True if it runs on a copy of another host's directory, at an address that nobody dials.
    is_copy: bool,
    list: Arc<Wanted>,
    /// The number of the edit that has made its list, and the time since which it has it.
    edition: (u64, Time),
    volume: Volume,
    /// A backup of its disk, which a person may put back.
    backup: Option<(MemDisk, Volume)>,
    /// Its real disk, while that is not mounted.
    unmounted: Option<(MemDisk, Volume)>,
    /// Its mount point, while the real disk hides that.
    beneath: (MemDisk, Volume),
    /// The time at which the real disk was last mounted.
    mounted: Time,
    /// `None` while no process runs.
    lifecycle: Option<Lifecycle>,
    /// The step that the process has decided on. Its port is closed meanwhile.
    next: Option<Next>,
    /// `None` while no node runs.
    peers: Option<Peers>,
    /// It grows with each step of the process, and ends the rounds and connections of the one before.
    turn: u64,
    turned: Time,
    round: Round,
    /// The id under which it has last applied.
    candidate: Option<NodeId>,
    /// The time at which a member has last dialed it under that id.
    called: Option<Time>,
    /// The place in which it has joined, until the first round of that node has been checked.
    joined: Option<Assignment>,
    look: Look,
    part: Part,
}

#[derive(Debug)]
pub(super) enum Event {
    /// It is dropped unless the host is still in this turn.
    At(usize, u64, Local),
    /// A list with this number reaches a host.
    List(usize, u64, Arc<Wanted>),
    /// A strike aims at a host that has just taken a step.
    Ambush(usize),
    /// A host is switched off for this time.
    Silence(usize, Duration),
    /// The real disk of a host is mounted, or its copy is stopped.
    Undo(usize),
    /// The URL of the backup leads to the right place again.
    SwapBack,
    /// The clock of a host is set right.
    SetClock(usize, Duration, Direction),
    /// The state after the faults is examined.
    Review,
}

#[derive(Debug)]
pub(super) enum Local {
    /// The process takes the step that it has decided on.
    Step,
    /// A round of questions begins.
    Ask,
    /// This host's question reaches the address.
    Question(String),
    /// The round ends.
    Decide,
    /// The node makes a verdict of health, and the steps of its backup.
    Archive,
}

impl Managed {
    pub(super) fn new(seed: u64, scenario: Scenario) -> Self {
        Self {
            hosts: Vec::new(),
            person: Person::default(),
            bucket: Bucket::of(seed, scenario),
            ledger: Ledger::default(),
            ending: Ending::default(),
            rng: Rng::new(seed, Stream::Process(0)),
        }
    }
}

impl World {
    pub(super) fn is_managed(&self) -> bool {
        matches!(self.scenario, Scenario::Healing | Scenario::Backup)
    }

    pub(super) fn is_copy(&self, machine: NodeId) -> bool {
        self.is_managed() && self.host(host_of(machine)).is_copy
    }

    pub(super) fn on_managed(&mut self, event: Event) -> Checked {
        self.managed.ledger.found.take().map_or(Ok(()), Err)?;
        match event {
            Event::At(host, turn, _) if self.host(host).turn != turn => {}
            Event::At(host, ..) if !self.pause_of(machine(host)).is_zero() => {
                self.later(self.pause_of(machine(host)), event)
            }
            Event::At(host, _, Local::Step) => return self.step(host),
            Event::At(host, _, Local::Ask) => self.ask(host),
            Event::At(host, _, Local::Question(address)) => self.on_question(host, address),
            Event::At(host, _, Local::Decide) => return self.decide(host),
            Event::At(host, _, Local::Archive) => return self.archive(host),
            Event::SwapBack => self.swap_back(),
            Event::SetClock(host, by, direction) => self.server(machine(host)).clock.set(by, direction),
            Event::List(host, edition, list) => self.on_list(host, edition, list),
            Event::Ambush(_) | Event::Silence(..) if self.are_faults_over() => {}
            Event::Silence(host, lasts) => self.crash(host, lasts),
            Event::Ambush(host) => return self.strike_near(Some(machine(host))),
            Event::Undo(host) => return self.undo(host),
            Event::Review => return self.review(),
        }
        Ok(())
    }

    fn host(&self, host: usize) -> &Host {
        &self.managed.hosts[host]
    }

    fn host_mut(&mut self, host: usize) -> &mut Host {
        &mut self.managed.hosts[host]
    }

    /// The data in a host's directory itself.
    fn data(&self, host: usize) -> Option<&Data> {
        self.host(host).volume.data()
    }

    fn data_mut(&mut self, host: usize) -> Option<&mut Data> {
        self.host_mut(host).volume.data_mut()
    }

    fn peers(&self, host: usize) -> Option<&Peers> {
        self.host(host).peers.as_ref()
    }

    /// All hosts but the copies.
    fn hosts(&self) -> impl Iterator<Item = usize> + Clone + '_ {
        (0..self.managed.hosts.len()).filter(|host| !self.host(*host).is_copy)
    }

    /// The node that a host runs.
    fn node(&self, host: usize) -> Option<&Process> {
        self.servers[&machine(host)].process.as_ref()
    }

    fn later(&mut self, delay: Duration, event: Event) {
        self.schedule.after(delay, ScheduledEvent::Managed(event));
    }

    /// Schedules an event for the present turn of a host.
    fn after(&mut self, delay: Duration, host: usize, local: Local) {
        self.later(delay, Event::At(host, self.host(host).turn, local));
    }

    /// Adds a line about a host to the trace.
    fn tell<D: Display>(&mut self, host: usize, line: impl FnOnce() -> D) {
        let name = letter(self.host(host).name);
        let line = || format!("{} ({name}) {}", machine(host), line());
        self.trace
            .add(self.schedule.now(), Digest::EMPTY.number(host as u64), line);
    }

    fn reach(&mut self, mark: HealingMark) {
        self.marks.reach_healing(mark);
    }

    /// Ends the run without a failure.
    fn end(&mut self, mark: HealingMark) {
        self.reach(mark);
        self.note(format!(
            "simulation finished with outcome \"{}\"",
            HealingMark::NAMES[mark as usize]
        ));
        self.phase = Phase::Settled;
    }
}

impl ServiceRule {
    /// As [`Self::require`], for what a host does.
    fn require_of<D: Display>(self, host: usize, holds: bool, deed: impl FnOnce() -> D) -> Checked {
        self.require(holds, || format!("{} {}", machine(host), deed()))
    }
}

impl Host {
    /// True if its own list has its name.
    fn is_listed(&self) -> bool {
        self.list.named(letter(self.name)).is_some()
    }
}

fn machine(host: usize) -> NodeId {
    NodeId(host as u64 + 1)
}

fn host_of(machine: NodeId) -> usize {
    usize::try_from(machine.0 - 1).expect("there are few machines")
}

fn letter(name: usize) -> &'static str {
    &LETTERS[name..=name]
}

/// The name that a text begins with. An address begins with the name of its member.
fn name_in(text: &str) -> usize {
    usize::from(text.as_bytes()[0] - b'a')
}

/// The name of a member.
fn name_of(members: &Configuration, node: NodeId) -> usize {
    name_in(&MemberContext::of(&members.info(node)).name)
}

const LETTERS: &str = "abcdefghijklmnopqrstuvwxyz";
