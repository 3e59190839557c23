//! Members agree on which long writes to cancel, whatever their limits, engines and schedules are.

mod member;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate::Typed;
use quorate::machine::Machine;
use quorate_node::contract::{Program, pinned_index};
use quorate_node::replay::Replay;
use quorate_raft::{Configuration, Entry, EntryId, Index, NodeId, Payload, SnapshotMeta, Term};
use tempfile::TempDir;

use self::member::{Build, Command, Counter, Member, Work, open_machine, state_of};

/// Set `QUORATE_SEEDS` to run more seeds.
#[test]
fn members_with_different_limits_reach_the_same_outcomes() {
    let seeds = std::env::var("QUORATE_SEEDS").map_or(6, |seeds| seeds.parse().unwrap());
    let mut outcomes = BTreeSet::new();
    for seed in 0..seeds {
        let mut random = fastrand::Rng::with_seed(seed);
        let size = random.usize(1..=3);
        let mut cluster = Cluster::new(&Vec::from_iter((0..size).map(|_| random_build(&mut random))));
        for _ in 0..200 {
            let id = NodeId(random.u64(1..=size as u64));
            match random.u32(0..100) {
                0..8 => drop(cluster.propose(random_command(&mut random))),
                8..11 => cluster.restart(id, random_build(&mut random)),
                11..14 => drop(cluster.down.insert(id)),
                14..20 => drop(cluster.down.remove(&id)),
                20..30 => drop(cluster.tick(id)),
                30..60 => cluster.tick_and_append(id),
                _ => cluster.receive(id, random.usize(1..10)),
            }
        }
        cluster.down.clear();
        cluster.settle();
        cluster.assert_agreement(&format!("seed {seed}"), random_build(&mut random));
        outcomes.extend(cluster.member(1).responses.take().into_values().flatten());
    }
    assert_eq!(
        outcomes.len(),
        2,
        "writes both succeed and are canceled: {outcomes:?}"
    );
}

#[test]
fn canceled_write_keeps_the_earlier_writes_of_its_command() {
    let mut cluster = Cluster::new(&[USUAL; 3]);
    let writes = vec![Work::Count(LONG), Work::EndlessLoop, Work::Count(1)];
    let responses = cluster.run(Command::Writes(writes));
    assert_eq!(responses[0], "ok");
    assert!(responses[1].contains("max_write_steps"), "{responses:?}");
    assert_eq!(responses[1], responses[2]);
    cluster.assert_agreement("after the write", USUAL);
}

#[test]
fn endless_timer_does_not_fail_the_command_at_which_it_fires() {
    let mut cluster = Cluster::new(&[USUAL; 3]);
    cluster.propose(Command::Later(vec![Work::EndlessStatement]));
    assert_eq!(cluster.run(Command::Writes(vec![Work::Count(1)])), ["ok"]);
    cluster.assert_agreement("after the timer", USUAL);
}

#[test]
fn write_is_completed_if_any_member_can_finish_it() {
    for (build, work) in [(RAISED, Work::Count(TOO_LONG)), (FAST, Work::EngineDependent)] {
        let mut cluster = Cluster::new(&[USUAL, USUAL, build]);
        assert_eq!(cluster.run(Command::Writes(vec![work])), ["ok"]);
        cluster.assert_agreement("after the write", USUAL);
    }
}

#[test]
fn returning_member_follows_the_decision_despite_a_raised_limit() {
    let mut cluster = Cluster::new(&[USUAL; 3]);
    cluster.down.insert(NodeId(3));
    assert_ne!(cluster.run(Command::Writes(vec![Work::Count(TOO_LONG)])), ["ok"]);
    cluster.restart(NodeId(3), RAISED);
    cluster.down.clear();
    cluster.settle();
    cluster.assert_agreement("after the return", RAISED);
}

#[test]
fn unreachable_member_that_has_completed_a_canceled_write_stops() {
    let mut cluster = Cluster::new(&[USUAL, USUAL, FAST]);
    cluster.down.insert(NodeId(3));
    cluster.propose(Command::Writes(vec![Work::EngineDependent]));
    // The member follows the decision about this entry before it applies the one that contradicts its state.
    cluster.run(Command::Writes(vec![Work::Count(LONG)]));
    let log = cluster.log.clone();
    let error = cluster.member(3).receive(&log, usize::MAX).unwrap_err();
    assert!(
        error.to_string().contains("the other members have canceled"),
        "{error}"
    );
}

#[test]
fn nothing_is_canceled_until_all_members_run_a_release_that_can() {
    let mut cluster = Cluster::unstarted(&[USUAL; 3]);
    cluster.has_older_release = true;
    cluster.settle();
    let too_long = Command::Writes(vec![Work::Count(TOO_LONG)]);
    assert_eq!(cluster.run(too_long.clone()), ["ok"]);

    cluster.has_older_release = false;
    cluster.settle();
    assert_ne!(cluster.run(too_long), ["ok"]);
    // This replays the first write too, which no entry decides.
    cluster.assert_agreement("after the upgrade", USUAL);
}

#[test]
fn member_that_was_rolled_back_to_an_older_release_is_waited_for() {
    let mut cluster = Cluster::new(&[USUAL; 2]);
    cluster.has_older_release = true;
    let index = cluster.propose(Command::Writes(vec![Work::EndlessStatement]));
    // Member 2 never reports, like a member of the older release.
    for _ in 0..500 {
        cluster.receive(NodeId(1), usize::MAX);
        cluster.tick_and_append(NodeId(1));
    }
    // It is unreachable during its upgrade.
    cluster.down.insert(NodeId(2));
    for _ in 0..50 {
        cluster.receive(NodeId(1), usize::MAX);
        cluster.tick_and_append(NodeId(1));
    }
    cluster.down.clear();
    assert!(cluster.member(1).applied() < index);
    assert!(cluster.member(1).notices().troubles()[0].contains("Upgrade n2"));

    cluster.has_older_release = false;
    cluster.settle();
    assert!(cluster.member(1).notices().troubles().is_empty());
}

#[test]
fn member_that_has_forgotten_the_limit_follows_the_decision() {
    let mut cluster = Cluster::new(&[USUAL]);
    let write = cluster.propose(Command::Writes(vec![Work::Count(TOO_LONG)]));
    cluster.receive(NodeId(1), usize::MAX);
    // The log ends with the decision.
    cluster.tick_and_append(NodeId(1));
    cluster.tick_and_append(NodeId(1));

    // Like release 0.2.2, this member takes no notice of the entry that enables the limit.
    let mut log = cluster.log.clone();
    for entry in log.iter_mut().filter(|entry| entry.id.index < write) {
        entry.payload = Payload::Command(Typed::<Counter>::encode(Command::Writes(Vec::new())).unwrap());
    }
    let members = Arc::new(Configuration::new([NodeId(1), NodeId(2)], []).unwrap());
    let mut member = Member::new(NodeId(2), USUAL, members);
    member.receive(&log, usize::MAX).unwrap();
    assert!(member.responses.borrow()[&write][0].contains("max_write_steps"));
}

#[test]
fn command_that_panics_at_its_canceled_write_can_be_skipped() {
    let mut cluster = Cluster::new(&[USUAL]);
    cluster.propose(Command::Expect(Work::EndlessStatement));
    let mut member = cluster.members.remove(&NodeId(1)).unwrap();
    let has_failed = (0..20).any(|_| {
        for payload in member.tick(&cluster.log, &BTreeMap::new()) {
            cluster.append(payload);
        }
        member.receive(&cluster.log, usize::MAX).is_err()
    });
    assert!(has_failed);

    cluster.members.insert(NodeId(1), member.restart_and_skip(USUAL));
    assert_eq!(cluster.run(Command::Writes(vec![Work::Count(1)])), ["ok"]);
}

#[test]
fn joining_member_gets_a_decision_about_an_entry_that_the_others_needed_none_for() {
    let mut cluster = Cluster::new(&[FAST]);
    cluster.run(Command::Writes(vec![Work::EngineDependent]));
    let before_the_join = Arc::new(Configuration::new([NodeId(1)], []).unwrap());
    cluster
        .members
        .insert(NodeId(2), Member::new(NodeId(2), USUAL, before_the_join));
    cluster.settle();
    cluster.assert_agreement("after the join", USUAL);
}

/// Members that share a log, in which every entry is committed at once.
struct Cluster {
    log: Vec<Entry>,
    members: BTreeMap<NodeId, Member>,
    down: BTreeSet<NodeId>,
    /// Makes all members appear to run release 0.2.2.
    has_older_release: bool,
}

impl Cluster {
    fn new(builds: &[Build]) -> Self {
        let mut cluster = Self::unstarted(builds);
        cluster.settle();
        cluster
    }

    fn unstarted(builds: &[Build]) -> Self {
        let ids = (1..=builds.len() as u64).map(NodeId);
        let configuration = Arc::new(Configuration::new(ids.clone(), []).unwrap());
        let member =
            |(id, build): (NodeId, &Build)| (id, Member::new(id, *build, Arc::clone(&configuration)));
        Self {
            log: Vec::new(),
            members: ids.zip(builds).map(member).collect(),
            down: BTreeSet::new(),
            has_older_release: false,
        }
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&NodeId(id)).unwrap()
    }

    fn append(&mut self, payload: Payload) -> Index {
        let id = EntryId::new(Index(self.log.len() as u64 + 1), Term(1));
        let Payload::Command(command) = &payload else {
            unreachable!("the members never change");
        };
        if pinned_index(command).is_none_or(|index| index == id.index) {
            self.log.push(Entry { id, payload });
        }
        id.index
    }

    fn propose(&mut self, command: Command) -> Index {
        self.append(Payload::Command(Typed::<Counter>::encode(command).unwrap()))
    }

    /// Proposes a command, and returns member 1's response.
    fn run(&mut self, command: Command) -> Vec<String> {
        let index = self.propose(command);
        self.settle();
        self.member(1).responses.borrow()[&index].clone()
    }

    fn receive(&mut self, id: NodeId, count: usize) {
        if !self.down.contains(&id) {
            self.members
                .get_mut(&id)
                .unwrap()
                .receive(&self.log, count)
                .unwrap();
        }
    }

    fn tick(&mut self, id: NodeId) -> Vec<Payload> {
        if self.down.contains(&id) {
            return Vec::new();
        }
        let program = Program {
            can_cancel: !self.has_older_release,
            ..self.member(id.0).notices().program()
        };
        let peers = self
            .members
            .keys()
            .filter(|peer| **peer != id && !self.down.contains(peer));
        let programs = peers.map(|peer| (*peer, program)).collect();
        self.members.get_mut(&id).unwrap().tick(&self.log, &programs)
    }

    fn tick_and_append(&mut self, id: NodeId) {
        for payload in self.tick(id) {
            self.append(payload);
        }
    }

    fn restart(&mut self, id: NodeId, build: Build) {
        let member = self.members.remove(&id).unwrap();
        self.members.insert(id, member.restart(build));
    }

    /// Runs the members that are up until they have applied the log, and have had the time for an upgrade.
    fn settle(&mut self) {
        let running = Vec::from_iter(self.members.keys().copied().filter(|id| !self.down.contains(id)));
        for round in 0..2000 {
            for id in &running {
                self.receive(*id, usize::MAX);
                self.tick_and_append(*id);
            }
            running.iter().for_each(|id| self.receive(*id, usize::MAX));
            let end = Index(self.log.len() as u64);
            if round >= 10 && running.iter().all(|id| self.members[id].applied() == end) {
                return;
            }
        }
        panic!("the members do not finish the log");
    }

    /// Checks all members against each other, and against a replay of the log as in a restore.
    fn assert_agreement(&mut self, case: &str, restoring_build: Build) {
        let directory = TempDir::new().unwrap();
        let start = SnapshotMeta {
            id: EntryId::ZERO,
            configuration: Arc::new(Configuration::unknown()),
        };
        let mut replay = Replay::detached(open_machine(restoring_build, &directory), start, None);
        for entry in &self.log {
            replay.apply(entry.clone()).unwrap();
        }
        replay.finish().unwrap();
        let expected = state_of(replay.machine_mut());

        let responses = self.member(1).responses.borrow().clone();
        for (id, member) in &mut self.members {
            assert_eq!(member.state(), expected, "{case}, {id}");
            assert_eq!(*member.responses.borrow(), responses, "{case}, {id}");
        }
    }
}

fn random_build(random: &mut fastrand::Rng) -> Build {
    Build {
        max_steps: random.u64(0..400_000),
        ..USUAL
    }
}

fn random_command(random: &mut fastrand::Rng) -> Command {
    let count = random.usize(1..4);
    let work = |_| match random.u32(0..10) {
        0 => Work::EndlessStatement,
        1 => Work::EndlessLoop,
        // These lie around the preliminary and the full limits.
        2..5 => Work::Count(random.u32(100..1500)),
        5..7 => Work::Count(random.u32(2000..20_000)),
        _ => Work::Count(1),
    };
    let writes = (0..count).map(work).collect();
    if random.u32(0..4) == 0 {
        Command::Later(writes)
    } else {
        Command::Writes(writes)
    }
}

const USUAL: Build = Build {
    max_steps: 100_000,
    is_fast_engine: false,
};
const RAISED: Build = Build {
    max_steps: u64::MAX,
    ..USUAL
};
const FAST: Build = Build {
    is_fast_engine: true,
    ..USUAL
};
/// Exceeds the usual preliminary limit, but not the full one.
const LONG: u32 = 1000;
/// Exceeds the usual full limit, but not the raised one.
const TOO_LONG: u32 = 20_000;
