//! The machines, the network between them, and the loop over all events.

use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_node::managed::Wanted;
use quorate_raft::{Configuration, Envelope, NodeId, ReadLog};

use super::HealingMark;
use super::bucket::{Bucket, Look};
use super::ending::Ending;
use super::faults::{self, Faults};
use super::judge::Ledger;
use super::member::Member;
use super::process::{Process, Round};
use super::volume::{Data, Volume};
use crate::clients::Counts;
use crate::digest::Digest;
use crate::invariant::Violation;
use crate::marks::Marks;
use crate::profile::{Options, Profile};
use crate::rng::{Rng, Stream};
use crate::schedule::{Schedule, Time};
use crate::trace::Trace;

pub(super) type Checked<T = ()> = Result<T, Violation>;

pub(super) struct World {
    pub(super) seed: u64,
    pub(super) profile: Profile,
    pub(super) schedule: Schedule<Event>,
    pub(super) rng: Rng,
    /// First one for each name, in their order, and then the twins.
    pub(super) hosts: Vec<Host>,
    pub(super) faults: Faults,
    pub(super) bucket: Bucket,
    pub(super) ledger: Ledger,
    pub(super) ending: Ending,
    pub(super) marks: Marks,
    pub(super) operations: Counts,
    pub(super) trace: Trace,
    pub(super) hash: Digest,
    pub(super) events: u64,
    pub(super) is_over: bool,
}

/// A machine with one volume and one process.
pub(super) struct Host {
    /// The position of its name in the alphabet. A twin has that of another host.
    pub(super) name: usize,
    pub(super) list: Rc<Wanted>,
    /// The number of the edit that has made its list.
    pub(super) edition: u64,
    pub(super) volume: Volume,
    /// A backup of its directory, which a person may put back.
    pub(super) copy: Option<Data>,
    pub(super) process: Process,
    /// It grows with each change of `process`, and ends the timers and connections of the one before.
    pub(super) life: u64,
    /// The time at which its present life began.
    pub(super) turned: Time,
    pub(super) round: Round,
    /// The id under which it has last applied.
    pub(super) candidate: Option<NodeId>,
    pub(super) look: Look,
}

/// A host in one of its lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Life {
    pub(super) host: usize,
    pub(super) number: u64,
}

pub(super) enum Event {
    /// It is dropped if that life has ended.
    At(Life, Local),
    /// A list with this number reaches a host.
    List(usize, u64, Rc<Wanted>),
    /// The time for the next strike has come.
    Strike,
    /// A strike aims at a host that has just taken a step.
    Ambush(usize),
    /// The partition with this number ends.
    Mend(u64),
    /// A client asks each leader for a write.
    Write,
    /// The state after the faults is examined.
    Review,
}

pub(super) enum Local {
    Start,
    Tick,
    Synced,
    Read(ReadLog),
    Receive(usize, Box<Envelope>),
    /// A round of questions begins.
    Ask,
    /// This host's question reaches the address.
    Question(String),
    /// The round ends.
    Decide,
}

impl World {
    pub(super) fn new(seed: u64, options: &Options) -> Self {
        let profile = faults::draw_profile(seed, options);
        let faults = Faults::new(seed, options, &profile);
        let list = faults.list();
        Self {
            seed,
            schedule: Schedule::new(),
            rng: Rng::new(seed, Stream::Process(0)),
            hosts: (0..faults.names).map(|name| Host::new(name, &list, 0)).collect(),
            profile,
            faults,
            bucket: Bucket::of(seed),
            ledger: Ledger::default(),
            ending: Ending::default(),
            marks: Marks::new(),
            operations: Counts::default(),
            trace: Trace::new(options.trace_lines),
            hash: Digest::EMPTY,
            events: 0,
            is_over: false,
        }
    }

    pub(super) fn run(&mut self) -> Checked {
        self.begin_faults();
        self.schedule.after(Duration::ZERO, Event::Write);
        while !self.is_over
            && let Some(event) = self.schedule.next()
        {
            self.events += 1;
            self.hash = self.hash.number(self.now().0);
            match event {
                Event::At(life, local) if self.is_alive(life) => self.on_local(life.host, local)?,
                Event::At(..) => {}
                Event::List(host, edition, list) => self.on_list(host, edition, list),
                Event::Strike => self.on_strike(),
                Event::Ambush(host) => self.strike(Some(host)),
                Event::Mend(partition) => self.mend(partition),
                Event::Write => self.on_write()?,
                Event::Review => self.review()?,
            }
        }
        Ok(())
    }

    fn on_local(&mut self, host: usize, local: Local) -> Checked {
        self.hash = self.hash.number(host as u64);
        match local {
            Local::Start => self.start(host),
            Local::Tick => self.on_tick(host),
            Local::Synced => self.on_synced(host),
            Local::Read(request) => self.on_read(host, request),
            Local::Receive(from, envelope) => self.on_receive(host, from, *envelope),
            Local::Ask => {
                self.ask(host);
                Ok(())
            }
            Local::Question(address) => {
                self.on_question(host, address);
                Ok(())
            }
            Local::Decide => self.decide(host),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.schedule.now()
    }

    pub(super) fn life(&self, host: usize) -> Life {
        let number = self.hosts[host].life;
        Life { host, number }
    }

    pub(super) fn is_alive(&self, life: Life) -> bool {
        self.hosts[life.host].life == life.number
    }

    /// Schedules an event for the present life of a host.
    pub(super) fn after(&mut self, delay: Duration, host: usize, local: Local) {
        self.schedule.after(delay, Event::At(self.life(host), local));
    }

    pub(super) fn member(&self, host: usize) -> Option<&Member> {
        match &self.hosts[host].process {
            Process::Member(member) => Some(member),
            Process::Down | Process::Starting(_) | Process::Applying(_) => None,
        }
    }

    /// The running node of a host, and its directory.
    pub(super) fn running(&mut self, host: usize) -> Option<(&mut Member, &mut Data)> {
        let Host { process, volume, .. } = &mut self.hosts[host];
        match process {
            Process::Member(member) => Some((member, volume.data.as_mut()?)),
            Process::Down | Process::Starting(_) | Process::Applying(_) => None,
        }
    }

    /// The time that a packet takes, unless it is lost.
    pub(super) fn latency(&mut self) -> Option<Duration> {
        let (network, rng) = (&self.profile.network, &mut self.rng);
        let usual = rng.tail(network.latency, network.jitter);
        match self.faults.have_ended {
            false if rng.chance(network.drop) => None,
            false if rng.chance(network.slow) => Some(rng.span(usual, usual + LATEST)),
            false | true => Some(usual),
        }
    }

    /// Adds a line about a host to the trace.
    pub(super) fn note<D: Display>(&mut self, host: usize, line: impl FnOnce() -> D) {
        let (letter, twin) = (letter(self.hosts[host].name), host >= self.faults.names);
        let line = || format!("{letter}{} {}", if twin { "'" } else { "" }, line());
        self.trace.add(self.schedule.now(), self.hash, line);
    }

    /// Adds a line about no single host to the trace.
    pub(super) fn say<D: Display>(&mut self, line: impl FnOnce() -> D) {
        self.trace.add(self.schedule.now(), self.hash, line);
    }

    pub(super) fn reach(&mut self, mark: HealingMark) {
        self.hash = self.hash.number(mark as u64);
        self.marks.reach_healing(mark);
    }

    /// Ends the run without a failure.
    pub(super) fn end(&mut self, mark: HealingMark) {
        self.reach(mark);
        self.say(|| format!("the run ends: {}", HealingMark::NAMES[mark as usize]));
        self.is_over = true;
    }
}

impl Host {
    pub(super) fn new(name: usize, list: &Rc<Wanted>, edition: u64) -> Self {
        Self {
            name,
            list: Rc::clone(list),
            edition,
            volume: Volume::default(),
            copy: None,
            process: Process::Down,
            life: 0,
            turned: Time::START,
            round: Round::default(),
            candidate: None,
            look: Look::default(),
        }
    }

    /// True if its own list has its name.
    pub(super) fn is_listed(&self) -> bool {
        self.list.named(letter(self.name)).is_some()
    }
}

pub(super) fn letter(name: usize) -> &'static str {
    &LETTERS[name..=name]
}

/// The name that a text begins with. An address begins with the name of its member.
pub(super) fn name_in(text: &str) -> usize {
    usize::from(text.as_bytes()[0] - b'a')
}

/// The name of a member.
pub(super) fn name_of(members: &Configuration, node: NodeId) -> usize {
    name_in(&MemberContext::of(&members.info(node)).name)
}

pub(super) const LETTERS: &str = "abcdefghijklmnopqrstuvwxyz";
/// The longest time by which a packet is late. A question and its answer together can exceed the asker's patience.
const LATEST: Duration = Duration::from_secs(2);
