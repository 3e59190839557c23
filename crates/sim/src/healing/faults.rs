//! The faults of managed members, and the person who edits their lists.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Duration;

use quorate_node::managed::{Recovery, Wanted};

use super::bucket::Bucket;
use super::process::Process;
use super::volume::{Condition, Data, Volume};
use super::world::{Event, Host, LETTERS, Local, World, letter, name_in};
use crate::fault::{Fault, Manner};
use crate::incident::{Incident, Incidents};
use crate::profile::{Losses, Options, Profile, Size};
use crate::rng::{Chance, Rng, Stream};
use crate::schedule::Time;

pub(super) struct Faults {
    pub(super) counts: BTreeMap<Fault, u64>,
    pub(super) incidents: Incidents,
    pub(super) have_ended: bool,
    /// The number of names that a list can have.
    pub(super) names: usize,
    /// The names in the newest list.
    pub(super) listed: BTreeSet<usize>,
    /// The names that some correct list has lacked.
    pub(super) ever_unlisted: BTreeSet<usize>,
    /// The survivor that the person has named last.
    pub(super) recovery: Option<Recovery>,
    /// True if the address of a process that is down times out, and does not refuse.
    pub(super) dead_hosts_are_silent: bool,
    /// The twin of each name that has one, and the hosts at which the name leads to it.
    pub(super) twins: BTreeMap<usize, (usize, Askers)>,
    /// True if processes are told that there has been a cluster, once one has acknowledged a write.
    has_existing: bool,
    has_witness: bool,
    /// The directions that each partition cuts, as the bits of the senders and those of the receivers.
    cuts: Vec<(u64, u64, u64)>,
    ambushes: Chance,
    rng: Rng,
    strikes: u64,
    pub(super) edition: u64,
    end: Time,
}

/// The hosts at which a name leads to its twin.
#[derive(Clone, Copy, Debug)]
pub(super) enum Askers {
    /// Those with these bits.
    These(u64),
    /// Each of them, in half of its attempts.
    AnySometimes,
}

/// The parameters of a run. Of those of an ordinary run it keeps the delays and the losses.
pub(super) fn draw_profile(seed: u64, options: &Options) -> Profile {
    let (mut profile, rng) = (
        Profile::draw(seed, options),
        &mut Rng::new(seed, Stream::Workload),
    );
    let drawn = *rng.pick(&[1, 3, 3, 3, 3, 3, 4, 5, 5]);
    profile.nodes = match options.size {
        Size::Drawn => drawn,
        // No list has two members.
        Size::Exactly(2) => 3,
        Size::Exactly(nodes) => nodes.clamp(1, LETTERS.len() as u64),
    };
    profile.faults = FAULTS
        .into_iter()
        .filter(|fault| rng.coin() || *fault == Fault::LostDirectory)
        .collect();
    let strikes = |fault: &Fault| {
        *fault == Fault::Duplicate || *fault != Fault::DiskStall && fault.manner() == Manner::Strikes
    };
    profile.strikes = profile.faults.iter().copied().filter(strikes).collect();
    profile
        .faults
        .retain(|fault| !options.edits.without.contains(fault));
    let mut chance = |fault, most| {
        let drawn = Chance(u32::try_from(rng.log_between(2_000, most)).expect("below a million"));
        if profile.faults.contains(&fault) {
            drawn
        } else {
            Chance::NEVER
        }
    };
    (profile.network.drop, profile.network.slow) =
        (chance(Fault::Drop, 100_000), chance(Fault::SlowTail, 300_000));
    profile.strike_every = Duration::from_millis(rng.between(1_000, 6_000));
    profile.strike_lasts = Duration::from_millis(*rng.pick(&[500, 3_000, 12_000, 20_000]));
    profile.losses = *rng.pick(&[Losses::Tolerable, Losses::Tolerable, Losses::Any]);
    if Bucket::of(seed).exists() {
        profile.losses = Losses::Any;
    }
    profile.witnesses = *rng.pick(&[Chance::NEVER, Chance::NEVER, Chance::percent(100)]);
    profile.node.limits.max_message_bytes = *rng.pick(&[200, 1 << 20]);
    (profile.wanted, profile.node.leases) = (Chance::NEVER, None);
    let client = &mut profile.client;
    (client.clients, client.readers, client.sessions) = (1, 0, None);
    client.think = Duration::from_secs(*rng.pick(&[1, 3, 10]));
    profile
}

impl Faults {
    pub(super) fn new(seed: u64, options: &Options, profile: &Profile) -> Self {
        let mut rng = Rng::new(seed, Stream::Faults);
        let nodes = usize::try_from(profile.nodes).expect("at most as many as there are letters");
        Self {
            counts: BTreeMap::new(),
            incidents: Incidents::new(options.edits.kept.clone()),
            have_ended: false,
            names: nodes.max(5),
            listed: (0..nodes).collect(),
            ever_unlisted: (nodes..nodes.max(5)).collect(),
            recovery: None,
            dead_hosts_are_silent: rng.coin(),
            twins: BTreeMap::new(),
            has_existing: rng.chance(Chance::percent(25)),
            has_witness: profile.witnesses != Chance::NEVER,
            cuts: Vec::new(),
            ambushes: Chance::percent(*rng.pick(&[0, 5, 25])),
            rng,
            strikes: 0,
            edition: 0,
            end: Time::START + 4 * options.duration,
        }
    }

    /// The newest list, read from its text.
    pub(super) fn list(&self) -> Rc<Wanted> {
        Rc::new(self.text().parse().expect("the person writes correct lists"))
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        for name in &self.listed {
            let kind = if self.has_witness && *name == WITNESS {
                " witness"
            } else {
                ""
            };
            let _ = write!(text, "{0}={0}:2380{kind}, ", letter(*name));
        }
        let is_listed = |recovery: &&Recovery| self.listed.contains(&name_in(&recovery.survivor));
        text.extend(self.recovery.iter().filter(is_listed).map(Recovery::to_string));
        text
    }

    /// True if packets get from one host to the other.
    pub(super) fn carries(&self, from: usize, to: usize) -> bool {
        let is_cut = |(_, senders, receivers): &(u64, u64, u64)| senders >> from & receivers >> to & 1 == 1;
        !self.cuts.iter().any(is_cut)
    }

    /// True if a new connection can be made.
    pub(super) fn connects(&self, from: usize, to: usize) -> bool {
        self.carries(from, to) && self.carries(to, from)
    }
}

impl World {
    /// Starts the listed processes in a random order, and schedules the faults.
    pub(super) fn begin_faults(&mut self) {
        let spread = Duration::from_millis(*self.faults.rng.pick(&[100, 1_000, 6_000]));
        for host in self.faults.listed.clone() {
            let delay = self.faults.rng.span(Duration::ZERO, spread);
            self.after(delay, host, Local::Start);
        }
        let first = self.faults.rng.span(Duration::ZERO, self.profile.strike_every);
        self.schedule.after(first, Event::Strike);
        self.schedule
            .after(self.faults.end.since(Time::START), Event::Review);
        // A second process or another list may be there before any cluster is.
        if self.faults.rng.coin() {
            self.strike(None);
        }
    }

    /// Ends all faults but the twins, which go on running.
    pub(super) fn end_faults(&mut self) {
        self.say(|| "the faults end");
        self.faults.have_ended = true;
        self.faults.cuts.clear();
        self.publish(Duration::ZERO);
    }

    /// The host to which an address leads when `asker` looks it up. None listens at a wrong port.
    pub(super) fn resolve(&mut self, asker: usize, address: &str) -> Option<usize> {
        let name = name_in(address);
        address
            .ends_with(":2380")
            .then(|| match self.faults.twins.get(&name) {
                Some((twin, Askers::These(bits))) if bits >> asker & 1 == 1 => *twin,
                Some((twin, Askers::AnySometimes)) if self.rng.coin() => *twin,
                Some(_) | None => name,
            })
    }

    /// True if a process that starts now is told that there has been a cluster.
    pub(super) fn says_existing(&self) -> bool {
        self.faults.has_existing && self.operations.answered > 0
    }

    /// Sometimes aims a strike at the moments after a step of this host.
    pub(super) fn lie_in_wait(&mut self, host: usize) {
        if self.rng.chance(self.faults.ambushes) {
            let delay = self.rng.tail(Duration::ZERO, Duration::from_millis(60));
            self.schedule.after(delay, Event::Ambush(host));
        }
    }

    pub(super) fn on_strike(&mut self) {
        if !self.faults.have_ended {
            let pause = self
                .faults
                .rng
                .span(Duration::ZERO, 2 * self.profile.strike_every);
            self.schedule.after(pause, Event::Strike);
            self.strike(None);
            self.consider_recovery();
        }
    }

    pub(super) fn strike(&mut self, near: Option<usize>) {
        if self.faults.have_ended {
            return;
        }
        self.faults.strikes += 1;
        let nth = self.faults.strikes;
        let rng = &mut Rng::new(self.seed, Stream::Strike(nth));
        let fault = *rng.pick(&self.profile.strikes);
        if !self.profile.faults.contains(&fault) || !self.faults.incidents.happens(Incident::Strike(nth)) {
            return;
        }
        let is_in_use = |host: &usize| self.hosts[*host].life > 0 || self.hosts[*host].is_listed();
        let mut hosts: Vec<usize> = (0..self.hosts.len()).filter(is_in_use).collect();
        if hosts.is_empty() {
            // Nothing has started yet, and wrong lists name nobody.
            return;
        }
        rng.shuffle(&mut hosts);
        let host = near.filter(|_| rng.coin()).unwrap_or(hosts[0]);
        let lasts = rng.span(Duration::ZERO, self.profile.strike_lasts);
        *self.faults.counts.entry(fault).or_default() += 1;
        self.note(host, || format!("is struck: s{nth} {fault}, for {lasts:?}"));
        self.make_mistake(nth, host, lasts);
        let (alone, half) = (1 << host, rng.number());
        if fault == Fault::Crash {
            self.crash(host, lasts);
        } else if fault == Fault::PowerLoss {
            hosts
                .into_iter()
                .for_each(|host| self.crash(host, rng.span(Duration::ZERO, lasts)));
        } else if fault == Fault::LostDirectory {
            hosts.retain(|other| *other != host);
            let more = match self.bucket.exists() {
                true => *rng.pick(&[0, 1, hosts.len(), hosts.len()]),
                false => *rng.pick(&[0, 0, 0, 0, 1, 1, hosts.len()]),
            };
            for host in [host].into_iter().chain(hosts.into_iter().take(more)) {
                self.destroy(host, rng.span(Duration::ZERO, lasts), |own| {
                    own.volume = Volume::default()
                });
            }
        } else if fault == Fault::Rot {
            let condition = *rng.pick(&[Condition::Refused, Condition::Refused, Condition::Unreadable]);
            self.destroy(host, lasts, |own| {
                own.volume
                    .data
                    .iter_mut()
                    .for_each(|data| data.condition = condition)
            });
        } else if fault == Fault::OldCopy {
            self.copy_or_put_back(lasts, host);
        } else if fault == Fault::Duplicate {
            let askers = [
                Askers::These(0),
                Askers::These(half),
                Askers::These(u64::MAX),
                Askers::AnySometimes,
            ];
            self.duplicate(host, *rng.pick(&askers));
        } else if fault == Fault::Reconfigure {
            self.resize(rng, lasts);
        } else if fault == Fault::Halves {
            self.cut(nth, &[(half, !half), (!half, half)], lasts);
        } else if fault == Fault::Isolate {
            self.cut(nth, &[(alone, !alone), (!alone, alone)], lasts);
        } else {
            self.cut(
                nth,
                &[*rng.pick(&[(alone, !alone), (!alone, alone), (alone, half & !alone)])],
                lasts,
            );
        }
    }

    pub(super) fn crash(&mut self, host: usize, lasts: Duration) {
        self.stop(host);
        self.after(lasts, host, Local::Start);
    }

    /// Stops a host and makes its directory useless, unless the run must keep a majority and needs that one.
    fn destroy(&mut self, host: usize, lasts: Duration, harm: impl FnOnce(&mut Host)) {
        let cluster = self.hosts[host].volume.data.as_ref().map(|data| data.cluster);
        let is_needed = cluster.is_some_and(|cluster| !self.can_go_on(cluster, |other| other != host));
        if self.profile.losses == Losses::Any || !is_needed {
            self.note(host, || "loses its directory");
            self.crash(host, lasts);
            harm(&mut self.hosts[host]);
        }
    }

    /// Puts back the copy of some host. If none has one, it stops this host for a moment and copies its directory.
    fn copy_or_put_back(&mut self, lasts: Duration, host: usize) {
        if let Some(host) = self.hosts.iter().position(|host| host.copy.is_some()) {
            return self.destroy(host, lasts, |own| own.volume.data = own.copy.take());
        }
        self.crash(host, Duration::ZERO);
        let own = &mut self.hosts[host];
        let sound = own
            .volume
            .data
            .as_ref()
            .filter(|data| data.condition == Condition::Sound);
        own.copy = sound.map(Data::copy);
        own.copy
            .iter_mut()
            .for_each(|copy| copy.condition = Condition::Stale);
    }

    /// Starts a second process with the name of a host, or changes where a name leads that has one.
    fn duplicate(&mut self, host: usize, askers: Askers) {
        let mut name = self.hosts[host].name;
        if !self.faults.twins.contains_key(&name) && self.faults.twins.len() == MOST_TWINS {
            name = *self.faults.twins.keys().next().expect("there are twins");
        }
        let next = self.hosts.len();
        let twin = self.faults.twins.get(&name).map_or(next, |(twin, _)| *twin);
        self.faults.twins.insert(name, (twin, askers));
        if twin == next {
            self.hosts
                .push(Host::new(name, &self.faults.list(), self.faults.edition));
            self.after(Duration::ZERO, twin, Local::Start);
        }
        self.note(twin, || format!("is found by {askers:x?}"));
    }

    fn resize(&mut self, rng: &mut Rng, spread: Duration) {
        let mut names: Vec<usize> = (0..self.faults.names).collect();
        let size = *rng.pick(&[1, 3, 3, 3, 4, 5, 5]);
        if size > 1 && rng.chance(Chance::percent(25)) {
            rng.shuffle(&mut names);
        }
        self.faults.listed = names.into_iter().take(size).collect();
        let unlisted = (0..self.faults.names).filter(|name| !self.faults.listed.contains(name));
        self.faults.ever_unlisted.extend(unlisted);
        self.publish(spread);
    }

    /// Sends the newest list to all hosts. Each gets it within `spread`.
    pub(super) fn publish(&mut self, spread: Duration) {
        self.faults.edition += 1;
        let (list, text) = (self.faults.list(), self.faults.text());
        self.say(|| format!("the list is now: {text}"));
        for host in 0..self.hosts.len() {
            let delay = self.rng.span(Duration::ZERO, spread);
            self.schedule
                .after(delay, Event::List(host, self.faults.edition, Rc::clone(&list)));
        }
    }

    pub(super) fn on_list(&mut self, host: usize, edition: u64, list: Rc<Wanted>) {
        let own = &mut self.hosts[host];
        if edition < own.edition {
            return;
        }
        let is_new = own.list != list;
        (own.list, own.edition) = (list, edition);
        if matches!(own.process, Process::Down) && (own.is_listed() || self.faults.have_ended && own.life > 0)
        {
            self.after(Duration::ZERO, host, Local::Start);
        }
        if is_new {
            self.note(host, || "has the new list");
        }
    }

    fn cut(&mut self, partition: u64, directions: &[(u64, u64)], lasts: Duration) {
        let cuts = directions
            .iter()
            .map(|(senders, receivers)| (partition, *senders, *receivers));
        self.faults.cuts.extend(cuts);
        self.schedule.after(lasts, Event::Mend(partition));
    }

    pub(super) fn mend(&mut self, partition: u64) {
        self.say(|| format!("the partition s{partition} ends"));
        self.faults.cuts.retain(|(number, ..)| *number != partition);
    }
}

/// Each run has about half of them, and always lost directories.
const FAULTS: [Fault; 13] = [
    Fault::Drop,
    Fault::SlowTail,
    Fault::DiskStall,
    Fault::Crash,
    Fault::PowerLoss,
    Fault::LostDirectory,
    Fault::Rot,
    Fault::OldCopy,
    Fault::Duplicate,
    Fault::Reconfigure,
    Fault::Halves,
    Fault::Isolate,
    Fault::OneWay,
];
/// The name of the witness, in the runs that have one.
const WITNESS: usize = 2;
const MOST_TWINS: usize = 2;
