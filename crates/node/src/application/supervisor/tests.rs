//! Supervisors that share one log, without Raft: the first member that runs leads, and every entry is committed at once.

mod guards;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_raft::{EntryId, Index, Term};
use serde::{Deserialize, Serialize};

use super::*;
use crate::application::{StateMachine, Typed};
use crate::apply::{Outcome, dispatch};
use crate::clock::micros;
use crate::contract::{ApplyError, Effect, Machine, RestoreError, Supervise, Tick, TooNew, is_own};
use crate::golden::check_golden;

/// Version 1 has the first four commands. Version 2 knows `Double`, and adds one more with each `Add`.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Sum<const VERSION: u32> {
    total: u64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add(u64),
    AddIn { seconds: u64, amount: u64 },
    Cancel,
    AddSeed,
    Double,
}

impl<const VERSION: u32> StateMachine for Sum<VERSION> {
    type Command = Command;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    const VERSION: u32 = VERSION;
    const OLDEST_VERSION: u32 = if VERSION > 3 { 3 } else { 1 };

    fn apply_with(&mut self, command: Command, context: &mut Context<'_, Self>) -> u64 {
        match command {
            Command::Add(amount) => self.total += amount + u64::from(context.version() >= 2),
            Command::AddIn { seconds, amount } => {
                context.set_timer("later", Duration::from_secs(seconds), Command::Add(amount));
            }
            Command::Cancel => drop(context.cancel_timer("later")),
            Command::AddSeed => self.total += context.seed() >> 8,
            Command::Double => self.total *= 2,
        }
        context.publish(self.total);
        self.total
    }

    fn query(&self, (): ()) -> u64 {
        self.total
    }

    fn migrate(&mut self, context: &mut Context<'_, Self>) {
        assert!(context.now() > std::time::UNIX_EPOCH, "a migration has a time");
        self.total += 1000 * u64::from(context.version());
    }

    fn introduced_in(command: &Command) -> u32 {
        1 + u32::from(matches!(command, Command::Double))
    }
}

impl<const VERSION: u32> Publishes for Sum<VERSION> {
    type Change = u64;

    const KEPT_BYTES: usize = 3 * 65;
}

/// What the tests need of a machine of any version.
trait Member {
    fn own(&mut self) -> &mut dyn Supervise;
    fn take(&mut self, id: EntryId, entry: Bytes) -> Result<Outcome<u64>, ApplyError>;
    fn total(&mut self) -> u64;
    fn snapshot(&mut self) -> Bytes;

    fn notices(&mut self) -> Arc<Notices> {
        Notices::of(self.own()).unwrap()
    }
}

impl<S: StateMachine<Response = u64, Query = (), Answer = u64>> Member for Typed<S> {
    fn own(&mut self) -> &mut dyn Supervise {
        self.supervisor().unwrap()
    }

    fn take(&mut self, id: EntryId, entry: Bytes) -> Result<Outcome<u64>, ApplyError> {
        let outcome = dispatch(self, id, entry)?;
        if let Outcome::Own(Effect::Differs(difference)) = outcome {
            return Err(ApplyError(difference.text));
        }
        Ok(outcome)
    }

    fn total(&mut self) -> u64 {
        self.query(())
    }

    fn snapshot(&mut self) -> Bytes {
        let mut view = self.begin_snapshot();
        assert!(self.own().take_read_back().unwrap().passes());
        self.snapshot_chunk(&mut view, usize::MAX).unwrap().unwrap()
    }
}

fn new<const VERSION: u32>(total: u64) -> Box<dyn Member> {
    Box::new(Typed::from(Sum::<VERSION> { total }))
}

fn restored<const VERSION: u32>(snapshot: Bytes) -> Result<Box<dyn Member>, RestoreError> {
    restored_as::<Sum<VERSION>>(snapshot)
}

fn restored_as<S: StateMachine<Response = u64, Query = (), Answer = u64>>(
    snapshot: Bytes,
) -> Result<Box<dyn Member>, RestoreError> {
    let mut machine = Typed::<S>::default();
    machine.restore(&mut [Ok(snapshot)].into_iter())?;
    Ok(Box::new(machine))
}

struct Cluster {
    /// The entries that each member is told it has not applied yet.
    backlog: Index,
    members: Vec<NodeId>,
    running: BTreeMap<NodeId, Box<dyn Member>>,
    stopped: BTreeMap<u64, String>,
    log: Vec<Bytes>,
    now: Duration,
}

impl Cluster {
    fn of(machines: impl IntoIterator<Item = Box<dyn Member>>) -> Self {
        let running: BTreeMap<_, _> = (1..).map(NodeId).zip(machines).collect();
        Self {
            members: running.keys().copied().collect(),
            running,
            stopped: BTreeMap::new(),
            log: Vec::new(),
            backlog: Index::ZERO,
            now: Duration::from_secs(1_800_000_000),
        }
    }

    /// Three members of version 1, which the log has recorded.
    fn settled() -> Self {
        let mut cluster = Self::of([0; 3].map(new::<1>));
        cluster.pass(2);
        cluster
    }

    fn member(&mut self, node: u64) -> &mut Box<dyn Member> {
        self.running.get_mut(&NodeId(node)).unwrap()
    }

    fn commit(&mut self, entry: Bytes) -> Option<Outcome<u64>> {
        self.log.push(entry.clone());
        let id = id_at(self.log.len());
        let mut last = None;
        self.running
            .retain(|node, member| match member.take(id, entry.clone()) {
                Ok(outcome) => {
                    last = Some(outcome);
                    true
                }
                Err(error) => {
                    self.stopped.insert(node.0, error.to_string());
                    false
                }
            });
        last
    }

    fn propose(&mut self, node: u64, command: Command) -> Result<u64, TooNew> {
        let now = self.now;
        let bytes = Typed::<Sum<2>>::encode(command).unwrap();
        let stamped = self.member(node).notices().stamp::<Typed<Sum<2>>>(bytes, now)?;
        match self.commit(stamped).unwrap() {
            Outcome::Response(total) => Ok(total),
            Outcome::Refused(reason) => Err(reason),
            Outcome::Own { .. } => unreachable!(),
        }
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 20 {
            self.tick();
        }
    }

    fn tick(&mut self) {
        let passed = Duration::from_millis(50);
        self.now += passed;
        let programs = self.running.iter_mut();
        let programs = programs
            .map(|(node, member)| (*node, member.notices().program()))
            .collect();
        let mut entries = Vec::new();
        for (position, (node, member)) in self.running.iter_mut().enumerate() {
            let tick = Tick {
                node: *node,
                is_leader: position == 0,
                time_of_day: self.now,
                passed,
                programs: &programs,
                applied: Index::ZERO,
                committed: self.backlog,
            };
            entries.extend(member.own().tick(&tick, &self.members));
        }
        entries.into_iter().for_each(|entry| drop(self.commit(entry)));
    }

    fn restart<const VERSION: u32>(&mut self, node: u64) {
        self.restart_as::<Sum<VERSION>>(node);
    }

    fn restart_as<S: StateMachine<Response = u64, Query = (), Answer = u64>>(&mut self, node: u64) {
        let snapshot = self.member(node).snapshot();
        *self.member(node) = restored_as::<S>(snapshot).unwrap();
    }

    fn totals(&mut self) -> Vec<u64> {
        self.running.values_mut().map(|member| member.total()).collect()
    }

    /// Applies the whole log to another machine.
    fn replay(&self, mut member: Box<dyn Member>) -> Result<u64, ApplyError> {
        for (entry, index) in self.log.iter().zip(1..) {
            member.take(id_at(index), entry.clone())?;
        }
        Ok(member.total())
    }
}

fn id_at(index: usize) -> EntryId {
    EntryId::new(Index(index as u64), Term(1))
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>, part: &str) {
    let refusal = result.err().expect("it is refused").to_string();
    assert!(refusal.contains(part), "{refusal}");
}

#[test]
fn a_version_counts_from_the_entry_at_which_all_run_it() {
    let mut cluster = Cluster::settled();
    cluster.restart::<2>(1);
    cluster.restart::<2>(2);
    cluster.pass(2);
    assert_eq!(cluster.propose(1, Command::Add(5)), Ok(5));
    let too_new = cluster.propose(1, Command::Double);
    assert_refused(
        too_new,
        "it requires state machine version 2, but version 1 is in effect",
    );
    cluster.restart::<1>(2);
    cluster.pass(2);
    for node in 2..=3 {
        cluster.restart::<2>(node);
    }
    cluster.pass(2);
    assert_eq!(cluster.totals(), [2005; 3]);
    assert_eq!(cluster.propose(3, Command::Add(5)), Ok(2011));
    assert_eq!(cluster.propose(3, Command::Double), Ok(4022));
    cluster.pass(2);
    assert_eq!(cluster.stopped, BTreeMap::new());

    assert_eq!(cluster.replay(new::<3>(0)), Ok(4022));
    assert_refused(cluster.replay(new::<1>(0)), "cannot be rolled back");
    assert_refused(cluster.replay(new::<4>(0)), "OLDEST_VERSION");
    let snapshot = cluster.member(1).snapshot();
    assert_refused(restored::<1>(snapshot), "cannot be rolled back");
}

#[test]
fn a_new_cluster_migrates_nothing_and_an_old_one_every_version() {
    let mut new_one = Cluster::of([new::<3>(0)]);
    assert_eq!(new_one.propose(1, Command::Add(5)), Ok(6));
    new_one.pass(1);
    assert_eq!(new_one.totals(), [6]);

    let mut old_one = Cluster::of([new::<3>(0)]);
    old_one.commit(rmp_serde::to_vec_named(&Command::Add(5)).unwrap().into());
    old_one.pass(1);
    assert_eq!(old_one.totals(), [5005]);
}

#[test]
fn nothing_new_reaches_a_member_of_a_release_without_a_supervisor() {
    let state = Bytes::from(rmp_serde::to_vec_named(&Sum::<1> { total: 7 }).unwrap());
    let mut cluster = Cluster::of([restored::<2>(state).unwrap()]);
    cluster.members.push(NodeId(2));
    assert_eq!(cluster.propose(1, Command::Add(1)), Ok(8));
    cluster.pass(10);
    assert_refused(cluster.propose(1, Command::Double), "n2");
    let [entry] = &cluster.log[..] else { panic!() };
    assert!(matches!(rmp_serde::from_slice(entry), Ok(Command::Add(1))));
    let state: Sum<1> = rmp_serde::from_slice(&cluster.member(1).snapshot()).unwrap();
    assert_eq!(state.total, 8);
}

#[test]
fn the_member_that_differs_stops_even_if_it_leads_and_again_after_a_restart() {
    let mut cluster = Cluster::of([1, 0, 0].map(new::<1>));
    cluster.pass(1);
    assert_eq!(cluster.totals(), [0, 0]);
    let expected = "entry 2 differs in `total` from the state of n2, n3; no earlier comparison matched";
    assert!(cluster.stopped[&1].contains(expected), "{:?}", cluster.stopped);

    // Its snapshot is from between the check and the verdict.
    let mut member = new::<1>(1);
    for index in 1..=2 {
        member.take(id_at(index), cluster.log[index - 1].clone()).unwrap();
    }
    let mut member = restored::<1>(member.snapshot()).unwrap();
    assert!(
        (3..=cluster.log.len())
            .any(|index| member.take(id_at(index), cluster.log[index - 1].clone()).is_err())
    );
}

#[test]
fn of_members_that_all_differ_one_is_left() {
    let mut cluster = Cluster::of([1, 2, 3].map(new::<1>));
    cluster.pass(1);
    assert_eq!(cluster.totals(), [1]);
}

#[test]
fn two_that_differ_wait_for_the_third_and_say_so() {
    let mut cluster = Cluster::settled();
    let third = cluster.running.remove(&NodeId(3)).unwrap();
    let missed = cluster.log.len();
    let own = Typed::<Sum<1>>::encode(Command::Add(1)).unwrap();
    cluster.member(1).take(id_at(missed), own).unwrap();
    cluster.pass(7);
    assert_eq!(cluster.totals(), [1, 0]);
    let troubles = cluster.member(2).notices().troubles();
    assert!(troubles[0].contains("states of n1 and n2 differ"), "{troubles:?}");

    cluster.running.insert(NodeId(3), third);
    cluster.pass(7);
    assert!(
        cluster.stopped[&1].contains("last matched at entry 2"),
        "{:?}",
        cluster.stopped
    );
    assert_eq!(cluster.member(2).notices().troubles(), [""; 0]);
}

#[test]
fn an_idle_cluster_writes_nothing() {
    let mut cluster = Cluster::settled();
    let before = cluster.log.len();
    cluster.pass(20);
    cluster.running.remove(&NodeId(3));
    cluster.pass(20);
    assert_eq!(cluster.log.len(), before);
}

#[test]
fn a_timer_fires_once_at_its_time_across_restarts_and_leaders() {
    let mut cluster = Cluster::settled();
    let later = |amount| Command::AddIn { seconds: 5, amount };
    cluster.propose(1, later(1)).unwrap();
    cluster.propose(2, later(10)).unwrap();
    cluster.restart::<1>(2);
    cluster.running.remove(&NodeId(1));
    cluster.pass(4);
    assert_eq!(cluster.totals(), [0, 0]);
    cluster.pass(20);
    assert_eq!(cluster.totals(), [10, 10]);

    cluster.propose(2, later(100)).unwrap();
    cluster.propose(2, Command::Cancel).unwrap();
    cluster.pass(6);
    cluster.propose(2, later(1000)).unwrap();
    cluster.now += Duration::from_secs(5);
    assert_eq!(
        cluster.propose(2, Command::Add(0)),
        Ok(1010),
        "it fires before a later command"
    );
}

#[test]
fn timers_keep_their_duration_while_the_time_is_ahead_and_when_it_goes_back() {
    let mut cluster = Cluster::settled();
    let year = Duration::from_secs(365 * 86_400);
    cluster.now += year;
    cluster.propose(1, Command::Add(0)).unwrap();
    cluster.now -= year;
    cluster.pass(10);
    let seconds = 5;
    let amount = 1;
    cluster.propose(1, Command::AddIn { seconds, amount }).unwrap();
    cluster.pass(2);
    let notices = cluster.member(2).notices();
    let third = cluster.running.remove(&NodeId(3)).unwrap();
    cluster.tick();
    assert!(notices.rewind(cluster.now).unwrap_err().reason.contains("n3"));
    cluster.running.insert(NodeId(3), third);
    cluster.tick();
    // Two members call at once. The leader's next entry and a command that is stamped ahead are under way.
    let ahead = notices.log_time();
    let back = notices.rewind(cluster.now).unwrap();
    let command = Typed::<Sum<1>>::encode(Command::Add(0)).unwrap();
    let late = notices.stamp::<Typed<Sum<1>>>(command, ahead).unwrap();
    let on = entries::Own::Time(micros(ahead) + 1);
    let first = cluster.log.len();
    for entry in [back.clone(), on.into_entry(), late, back] {
        cluster.commit(entry);
        cluster.restart::<1>(3);
        for _ in 0..10 {
            cluster.tick();
        }
    }
    check_golden("supervisor-shifts-v1.txt", &cluster.log[first..][..2]);
    assert!(notices.log_time() < cluster.now);
    assert_eq!(cluster.totals(), [0; 3]);
    cluster.pass(2);
    assert_eq!(cluster.totals(), [1; 3]);
    cluster.pass(100);
    assert!(
        notices.log_time() < cluster.now - Duration::from_secs(30),
        "the leader rests"
    );
}

#[test]
fn seeds_are_alike_on_all_members_and_differ_between_commands() {
    let mut cluster = Cluster::settled();
    let first = cluster.propose(1, Command::AddSeed).unwrap();
    let both = cluster.propose(1, Command::AddSeed).unwrap();
    assert_ne!(both - first, first);
    assert_eq!(cluster.totals(), [both; 3]);
}

#[test]
fn the_latest_changes_survive_a_restart() {
    let mut cluster = Cluster::settled();
    for _ in 0..5 {
        drop(cluster.propose(1, Command::Add(10)));
    }
    cluster.restart::<1>(1);
    let notices = cluster.member(1).notices();
    assert_eq!(notices.change_after(1), Err(Forgotten));
    assert_eq!(notices.change_after(2), Ok(Some((3, Bytes::from_static(&[30])))));
    assert_eq!((notices.last_change(), notices.change_after(5)), (5, Ok(None)));
}

#[test]
fn after_a_restore_no_number_of_a_lost_change_comes_again() {
    let mut member = new::<1>(0);
    let gap = crate::tuning::RESTORE_GAP;
    for index in [1, gap + 2] {
        let command = Typed::<Sum<1>>::encode(Command::Add(1)).unwrap();
        member.take(EntryId::new(Index(index), Term(1)), command).unwrap();
    }
    let next = |number| member.notices().change_after(number).map(|next| next.unwrap().0);
    assert_eq!([0, 1, 2].map(next), [Ok(1), Ok(gap + 1), Err(Forgotten)]);
}

#[test]
fn a_check_that_too_few_have_answered_is_repeated() {
    let mut cluster = Cluster::of([0, 0, 1].map(new::<1>));
    while cluster.log.len() < 2 {
        cluster.tick();
    }
    // Both followers stall just after the check, until the leader has given it up.
    let stalled = cluster.running.split_off(&NodeId(2));
    cluster.pass(6);
    let is_check =
        |entry: &&Bytes| describe(entry).is_some_and(|text| text.contains("start a state comparison"));
    assert_eq!(cluster.log.iter().filter(is_check).count(), 2);
    cluster.running.extend(stalled);
    cluster.pass(6);
    assert_eq!(cluster.totals(), [0, 0]);
}

#[test]
fn new_fields_may_differ_only_while_both_members_await_the_migration() {
    let stops = |own_awaits, other_awaits| {
        let of = |total: u64, awaits_migration| state_digest::StateDigest {
            digest: crate::application::encoding::digest(&total),
            awaits_migration,
            ..Default::default()
        };
        of(1, own_awaits).difference(&of(2, other_awaits)).is_some()
    };
    assert!(!stops(true, true));
    assert!(stops(true, false) && stops(false, true) && stops(false, false));
}

/// A version 2 with a new field, which has forgotten to keep the old rule if `CARELESS`.
#[derive(Default, Serialize, Deserialize)]
struct Counted<const CARELESS: bool> {
    total: u64,
    #[serde(default)]
    count: u64,
}

impl<const CARELESS: bool> StateMachine for Counted<CARELESS> {
    type Command = Command;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    const VERSION: u32 = 2;

    fn apply_with(&mut self, command: Command, context: &mut Context<'_, Self>) -> u64 {
        if let Command::Add(amount) = command {
            self.total += amount + u64::from(CARELESS || context.version() >= 2);
        }
        self.count += 1;
        context.publish(self.total);
        self.total
    }

    fn query(&self, (): ()) -> u64 {
        self.total
    }
}

impl<const CARELESS: bool> Publishes for Counted<CARELESS> {
    type Change = u64;
}

#[test]
fn a_new_field_hides_no_changed_rule_from_a_replay() {
    let mut cluster = Cluster::settled();
    cluster.propose(1, Command::Add(10)).unwrap();
    cluster.pass(2);
    assert_eq!(
        cluster.replay(Box::new(Typed::<Counted<false>>::default())),
        Ok(10)
    );
    let stop = cluster.replay(Box::new(Typed::<Counted<true>>::default()));
    assert_refused(stop, "differs in `total`");
}

#[test]
fn an_old_command_that_ends_like_a_stamp_is_applied_as_it_is() {
    #[derive(Default, Serialize, Deserialize)]
    struct Length;
    impl StateMachine for Length {
        type Command = Vec<u8>;
        type Response = usize;
        type Query = ();
        type Answer = ();

        fn apply(&mut self, bytes: Vec<u8>) -> usize {
            bytes.len()
        }

        fn query(&self, (): ()) {}
    }
    let mut machine = Typed::<Length>::default();
    let forged = Bytes::from([&[0xc4, 24][..], &[0xff; 21], b"\xc1S\x01"].concat());
    for index in 1..=2 {
        let outcome = dispatch(&mut machine, id_at(index), forged.clone());
        assert!(matches!(outcome, Ok(Outcome::Response(24))));
    }
}

/// A cluster that has written every kind of entry, and has a timer that waits.
fn eventful() -> Cluster {
    let mut cluster = Cluster::settled();
    for seconds in [1, 100] {
        cluster.propose(1, Command::AddIn { seconds, amount: 7 }).unwrap();
        cluster.pass(2);
    }
    cluster.propose(1, Command::AddSeed).unwrap();
    cluster
}

#[test]
fn entries_and_snapshots_are_as_in_the_golden_file() {
    let mut cluster = eventful();
    let snapshot = cluster.member(1).snapshot();
    let turn = entries::Own::Turn(entries::Turn {
        member: 2,
        begins: true,
    })
    .into_entry();
    check_golden(
        "supervisor-fields-v1.txt",
        cluster.log.iter().chain([&turn, &snapshot]),
    );
    let total = cluster.member(1).total();
    assert_eq!(cluster.replay(new::<2>(0)), Ok(total));
    assert_eq!(restored::<1>(snapshot.clone()).unwrap().snapshot(), snapshot);

    // The same events, as release 0.2.0 has written them.
    let byte = |hex| u8::from_str_radix(str::from_utf8(hex).unwrap(), 16).unwrap();
    let lines = include_str!("../../../tests/golden/supervisor-v1.txt").lines();
    cluster.log = Vec::from_iter(lines.map(|line| line.as_bytes().chunks(2).map(byte).collect()));
    assert_eq!(restored::<1>(cluster.log.pop().unwrap()).unwrap().total(), total);
    assert_eq!(cluster.replay(new::<2>(0)), Ok(total));
    assert_refused(cluster.replay(new::<2>(1)), "differs");
}

proptest! {
    #[test]
    fn no_changed_byte_of_an_own_entry_or_a_record_makes_a_panic(at: usize, byte: u8) {
        let changed = |bytes: &Bytes| {
            let mut bytes = bytes.to_vec();
            let at = at % bytes.len();
            bytes[at] = byte;
            Bytes::from(bytes)
        };
        let mut cluster = eventful();
        if let Ok(member) = restored::<1>(changed(&cluster.member(1).snapshot())) {
            *cluster.member(1) = member;
        }
        for entry in cluster.log.clone().iter().filter(|entry| is_own(entry)) {
            cluster.commit(changed(entry));
        }
        cluster.pass(1);
    }
}
