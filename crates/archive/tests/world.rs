//! The clusters that share one bucket, and the events that happen to them.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate_archive::{Goal, Keys, Moment, Policy, Shipper};
use quorate_node::codec::frame::ClusterId;
use quorate_raft::{EntryId, Index, Payload, Term};

use crate::bucket::{Store, WORLD};
use crate::judge::Ledger;
use crate::member::{Member, Node};
use crate::model::{Cluster, Kind, State, members};

pub(crate) struct World {
    pub(crate) profile: Profile,
    pub(crate) rng: Rng,
    pub(crate) store: Store,
    pub(crate) now: Cell<Duration>,
    pub(crate) clusters: RefCell<Vec<Cluster>>,
    members: RefCell<Vec<Rc<Member>>>,
    pub(crate) ledger: RefCell<Ledger>,
    /// False while nothing may happen between two calls to the bucket.
    pub(crate) may_interleave: Cell<bool>,
    elections: Cell<u64>,
    pub(crate) trace: RefCell<Vec<String>>,
    pub(crate) marks: RefCell<BTreeMap<&'static str, u64>>,
}

/// The kinds of trouble that a run has.
#[derive(Debug)]
pub(crate) struct Profile {
    pub(crate) kind: Kind,
    pub(crate) policy: Policy,
    is_encrypted: bool,
    /// The percentage of calls before which other events happen.
    pub(crate) interleaving: u64,
    /// True if members delete entries that the backup needs.
    pub(crate) has_gaps: bool,
    pub(crate) trouble: Trouble,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    None,
    /// Clusters begin again without data, have another key, or are restored.
    Strangers,
    /// A copy of the cluster runs beside it, with the same numbers of entries and terms.
    Copies,
    /// Clocks are wrong by seconds or by years.
    Clocks,
    /// Objects are damaged or deleted.
    Harm,
    /// The bucket replaces objects.
    Overwrites,
}

/// SplitMix64.
#[derive(Clone, Default)]
pub(crate) struct Rng(Cell<u64>);

impl Rng {
    pub(crate) fn below(&self, end: u64) -> u64 {
        self.0.set(self.0.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        let mix = |number: u64, shift: u32, factor: u64| (number ^ number >> shift).wrapping_mul(factor);
        let mixed = mix(self.0.get(), 30, 0xbf58_476d_1ce4_e5b9);
        mix(mix(mixed, 27, 0x94d0_49bb_1331_11eb), 31, 1) % end
    }

    pub(crate) fn between(&self, first: u64, last: u64) -> u64 {
        first + self.below(last - first + 1)
    }

    pub(crate) fn percent(&self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub(crate) fn place(&self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap()
    }

    pub(crate) fn pick<'a, T>(&self, items: &'a [T]) -> &'a T {
        &items[self.place(items.len())]
    }
}

impl World {
    pub(crate) fn new(seed: u64) -> Rc<Self> {
        use Trouble::{Clocks, Copies, Harm, Strangers};
        let rng = Rng(Cell::new(seed));
        let profile = Profile {
            kind: *rng.pick(&[Kind::Plain, Kind::Listed]),
            policy: Policy {
                object_bytes: *rng.pick(&[60, 300, 4000]),
                base_after_bytes: *rng.pick(&[1, 3000, 1 << 20]),
                check_every: RETENTION / 10,
                ..Policy::keeping(RETENTION)
            },
            is_encrypted: rng.percent(25),
            interleaving: *rng.pick(&[0, 5, 20]),
            has_gaps: rng.percent(50),
            trouble: match seed % 20 {
                19 => Trouble::Overwrites,
                _ => *rng.pick(&[
                    Trouble::None,
                    Strangers,
                    Strangers,
                    Copies,
                    Copies,
                    Clocks,
                    Harm,
                    Harm,
                ]),
            },
        };
        let store = Store::default();
        let mut contents = store.lock();
        (contents.failures, contents.rng) = (*rng.pick(&[0, 3, 12]), Rng(Cell::new(!seed)));
        contents.overwrites = profile.trouble == Trouble::Overwrites;
        drop(contents);
        let world = Rc::new(Self {
            profile,
            rng,
            store,
            now: Cell::new(Duration::from_secs(1_800_000_000)),
            clusters: RefCell::default(),
            members: RefCell::default(),
            ledger: RefCell::default(),
            may_interleave: Cell::new(true),
            elections: Cell::new(0),
            trace: RefCell::default(),
            marks: RefCell::default(),
        });
        WORLD.set(Rc::downgrade(&world));
        world
    }

    pub(crate) fn run(&self) {
        self.begin_empty(self.keys());
        for _ in 0..EVENTS {
            match self.rng.below(100) {
                0..2 => self.pass_time(),
                2..4 => self.make_trouble(),
                4 => self.calmly(|| self.judge_bucket()),
                5 => self.judge_disturbed_restore(),
                _ => self.event(),
            }
        }
        self.calmly(|| self.end());
    }

    /// Sometimes lets events happen while a call to the bucket is on its way.
    pub(crate) fn meanwhile(&self) {
        if self.may_interleave.get() && self.rng.percent(self.profile.interleaving) {
            self.may_interleave.set(false);
            self.mark("a step between two calls");
            self.say("meanwhile {".to_owned());
            (0..self.rng.between(1, 8)).for_each(|_| self.event());
            self.say("}".to_owned());
            self.may_interleave.set(true);
        }
    }

    /// Does work during which no call fails and nothing else happens.
    pub(crate) fn calmly<T>(&self, work: impl FnOnce() -> T) -> T {
        let failures = std::mem::take(&mut self.store.lock().failures);
        let (may_interleave, outcome) = (self.may_interleave.replace(false), work());
        self.may_interleave.set(may_interleave);
        self.store.lock().failures = failures;
        outcome
    }

    fn event(&self) {
        self.now
            .set(self.now.get() + Duration::from_secs(self.rng.below(2)));
        let (members, leaders) = (self.members(), self.leaders());
        let member = self.rng.pick(&members);
        let leader = leaders
            .get(self.rng.place(leaders.len().max(1)))
            .unwrap_or(member);
        match self.rng.below(100) {
            0..14 => self.in_step(member.cluster, |cluster, count| self.write(cluster, count)),
            14..18 => self.in_step(member.cluster, |cluster, _| self.elect(cluster)),
            18..24 => self.follow(member, self.rng.below(4)),
            24..54 => self.ship(leader),
            54..86 => self.keep_up(leader),
            86..91 => self.compact(member),
            91..93 if !member.is_busy() => self.restart(member),
            93..96 if leader.leading.get().is_some_and(|it| it.is_stale) => leader.leading.set(None),
            _ => self.land(),
        }
    }

    /// Makes a change to a cluster, and often one of the same size to its copies.
    fn in_step(&self, cluster: usize, change: impl Fn(usize, u64)) {
        let (family, count) = (self.cluster(cluster).family, self.rng.between(1, 6));
        for other in self.living() {
            if other == cluster || self.cluster(other).family == family && self.rng.percent(95) {
                change(other, count);
            }
        }
    }

    pub(crate) fn write(&self, cluster: usize, count: u64) {
        for _ in 0..count {
            let byte = |_| self.rng.below(256).to_le_bytes()[0];
            self.commit(
                cluster,
                match self.rng.below(20) {
                    0 => Payload::Configuration(members(self.rng.between(3, 5))),
                    _ => Payload::Command((0..self.rng.between(4, 30)).map(byte).collect()),
                },
            );
        }
    }

    fn commit(&self, cluster: usize, payload: Payload) {
        self.clusters.borrow_mut()[cluster].commit(payload, self.now.get());
        self.say(format!(
            "c{cluster} commits {}",
            self.cluster(cluster).last().entry.id
        ));
        for leader in self.leaders().iter().filter(|it| it.cluster == cluster) {
            self.follow(leader, self.rng.below(5) / 4);
        }
    }

    pub(crate) fn elect(&self, cluster: usize) {
        let mut members = self.members();
        members.retain(|member| member.cluster == cluster);
        for member in &members {
            let mut stale = member.leading.get().filter(|_| self.rng.percent(70));
            stale.iter_mut().for_each(|leading| leading.is_stale = true);
            member.leading.set(stale);
        }
        let leader = self.rng.pick(&members);
        self.elections.set(self.elections.get() + 1);
        leader.lead(self.elections.get());
        self.tell(leader, "leads");
        self.commit(cluster, Payload::Noop);
    }

    /// Lets a member store and apply the committed entries, one of the two without the last `behind`.
    pub(crate) fn follow(&self, member: &Member, behind: u64) {
        if member.leading.get().is_some_and(|leading| leading.is_stale) {
            return;
        }
        let (mut node, cluster) = (member.node.borrow_mut(), self.cluster(member.cluster));
        let last = cluster.last().entry.id.index;
        let mut ends = [last, Index(last.0.saturating_sub(behind))];
        ends.rotate_left(self.rng.place(2));
        node.store(&cluster, ends[0]);
        node.apply(&cluster, ends[1]);
        if behind == 0 || self.rng.percent(50) {
            let point = node.present(member.clock(self));
            node.tracker.timeline.note(point, Some(last));
        }
    }

    fn compact(&self, member: &Member) {
        self.follow(member, 0);
        let (mut node, cluster) = (member.node.borrow_mut(), self.cluster(member.cluster));
        node.save(&cluster, member.clock(self));
        let index = match self.profile.has_gaps {
            // Only entries tell copies apart, so a member must have some.
            true if self.profile.trouble == Trouble::Copies => Shipper::needs_after(node.applied()),
            true => node.applied(),
            false => Shipper::needs_after(node.tracker.timeline.safe()),
        };
        node.compact(&cluster, index);
        self.tell(member, &format!("compacts up to {index}"));
    }

    fn restart(&self, member: &Rc<Member>) {
        let restarted = self.restarted(member, member.cluster);
        restarted.skew.set(member.skew.get());
        let mut members = self.members.borrow_mut();
        let place = members.iter_mut().find(|other| Rc::ptr_eq(other, member));
        *place.unwrap() = restarted;
        self.tell(member, "restarts");
    }

    fn restarted(&self, member: &Member, cluster: usize) -> Rc<Member> {
        let (old, number) = (member.node.borrow(), member.number);
        let node = old.restarted(&self.cluster(cluster), number, self.profile.kind);
        Rc::new(Member::new(self, cluster, number, node))
    }

    /// Lets a creation that has timed out take effect.
    fn land(&self) {
        let mut contents = self.store.lock();
        if let Some((name, bytes, cluster)) = contents.late.pop() {
            self.mark("a late object");
            self.say(format!(
                "{name} arrives: {:?}",
                contents.create(name.clone(), bytes, cluster)
            ));
        }
    }

    /// Ends what lasts only for moments: stale leaders, and calls that have timed out.
    pub(crate) fn settle(&self) {
        self.store.lock().late.clear();
        for leader in self.leaders() {
            leader.leading.set(leader.leading.get().filter(|it| !it.is_stale));
        }
    }

    /// Lets a part of the retention pass. Each leader checks the bucket, and usually reaches it with its heartbeats.
    pub(crate) fn pass_time(&self) {
        self.settle();
        self.say("time passes".to_owned());
        let beating = Vec::from_iter(self.leaders().into_iter().filter(|_| self.rng.percent(70)));
        for _ in 0..6 {
            self.now.set(self.now.get() + Duration::from_secs(42));
            self.calmly(|| beating.iter().for_each(|leader| self.ship(leader)));
        }
        self.calmly(|| self.leaders().iter().for_each(|leader| self.keep_up(leader)));
    }

    fn make_trouble(&self) {
        let (member, count) = (
            Rc::clone(self.rng.pick(&self.members())),
            self.clusters.borrow().len(),
        );
        match self.profile.trouble {
            Trouble::Strangers if count < 4 => match self.rng.below(8) {
                // Most wait until there is a backup that can be restored.
                _ if self.store.lock().finished.is_empty() && self.rng.percent(80) => {}
                0 => self.begin_empty(self.keys()),
                1 if self.store.lock().tip().is_some() => self.begin_empty(key("another")),
                _ => self.begin_successor(),
            },
            Trouble::Copies if count < 2 => self.begin_copy(),
            Trouble::Clocks => {
                self.settle();
                member
                    .skew
                    .set(*self.rng.pick(&[0, 9, -9, 100_000_000, 100_000_000, -100_000_000]));
                self.tell(&member, &format!("is ahead by {} s", member.skew.get()));
            }
            Trouble::Harm => {
                self.settle();
                let mut contents = self.store.lock();
                let back = self
                    .rng
                    .place(self.rng.pick(&[2, contents.objects.len()]).to_owned().max(1));
                if let Some(name) = contents.objects.keys().nth_back(back).cloned() {
                    contents.harm(&name);
                    self.ledger.borrow_mut().harmed_at = self.now.get();
                    self.say(format!(
                        "{name} is harmed, and exists: {}",
                        contents.objects.contains_key(&name)
                    ));
                }
            }
            Trouble::None | Trouble::Strangers | Trouble::Copies | Trouble::Overwrites => {}
        }
    }

    fn begin_empty(&self, keys: Keys) {
        let family = self.rng.below(u64::MAX);
        self.begin(Cluster::new(1, family, keys, EntryId::ZERO, State::default()));
    }

    /// Restores a cluster. The others may be lost, or may go on.
    fn begin_successor(&self) {
        let mut goal = Goal::from(*self.rng.pick(&[
            Moment::Latest,
            Moment::Latest,
            Moment::Revision(self.rng.below(40)),
        ]));
        goal.lineage = Some(self.rng.between(1, 3)).filter(|_| self.rng.percent(15));
        let Ok(restored) = self.calmly(|| self.restore(&self.store, goal)) else {
            return;
        };
        (0..self.rng.below(3) / 2 * 20).for_each(|_| self.event());
        if self.rng.percent(60) {
            self.living().into_iter().for_each(|cluster| self.lose(cluster));
        }
        let (family, last, mut state) = (self.rng.below(u64::MAX), restored.last, restored.state);
        state.raised += self.rng.pick(&[0, 1000]);
        let first = EntryId::new(Index(last.index.0 + 1000), Term(last.term.0 + 100));
        let mut cluster = Cluster::new(family, family, self.keys(), first, state);
        cluster.predecessor = restored.predecessor;
        self.begin(cluster);
        // It waits for a sign of its predecessor.
        (0..self.rng.below(3)).for_each(|_| self.pass_time());
    }

    fn begin(&self, cluster: Cluster) {
        let (number, ClusterId(id)) = (self.clusters.borrow().len(), cluster.id);
        self.say(format!(
            "c{number} begins as {id}, after {:?}",
            cluster.predecessor
        ));
        self.clusters.borrow_mut().push(cluster);
        for own in 1..=self.rng.between(2, 3) {
            let node = Node::begin(&self.cluster(number), own, self.profile.kind);
            self.members
                .borrow_mut()
                .push(Rc::new(Member::new(self, number, own, node)));
        }
        self.elect(number);
    }

    fn begin_copy(&self) {
        self.say("c1 begins as a copy".to_owned());
        let copy = self.cluster(0).clone();
        self.clusters.borrow_mut().push(copy);
        for member in self.members() {
            let copy = self.restarted(&member, 1);
            self.members.borrow_mut().push(copy);
        }
        self.elect(0);
        self.elect(1);
    }

    pub(crate) fn lose(&self, cluster: usize) {
        self.clusters.borrow_mut()[cluster].is_alive = false;
        self.members
            .borrow_mut()
            .retain(|member| member.cluster != cluster);
        self.say(format!("c{cluster} is lost"));
    }

    pub(crate) fn keys(&self) -> Keys {
        match self.profile.is_encrypted {
            true => key("the right"),
            false => Keys::default(),
        }
    }

    pub(crate) fn cluster(&self, number: usize) -> Ref<'_, Cluster> {
        Ref::map(self.clusters.borrow(), |clusters| &clusters[number])
    }

    pub(crate) fn living(&self) -> Vec<usize> {
        let numbers = 0..self.clusters.borrow().len();
        numbers.filter(|number| self.cluster(*number).is_alive).collect()
    }

    pub(crate) fn members(&self) -> Vec<Rc<Member>> {
        self.members.borrow().clone()
    }

    pub(crate) fn leaders(&self) -> Vec<Rc<Member>> {
        let members = self.members().into_iter();
        members.filter(|it| it.leading.get().is_some()).collect()
    }

    pub(crate) fn mark(&self, mark: &'static str) {
        *self.marks.borrow_mut().entry(mark).or_default() += 1;
    }

    pub(crate) fn say(&self, line: String) {
        self.trace
            .borrow_mut()
            .push(format!("{} {line}", self.now.get().as_secs()));
    }

    pub(crate) fn tell(&self, member: &Member, line: &str) {
        self.say(format!("c{}m{} {line}", member.cluster, member.number));
    }
}

pub(crate) fn key(name: &str) -> Keys {
    Keys::parse(format!("{name} key, which has enough characters").as_bytes()).unwrap()
}

pub(crate) const RETENTION: Duration = Duration::from_secs(1000);
const EVENTS: u64 = 300;
