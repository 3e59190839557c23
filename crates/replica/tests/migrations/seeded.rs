//! Supervisors that share one log, without Raft. Proposals are delayed and reordered, members lag, and a restarted
//! member replays the whole log with its new build.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::raft::{EntryId, Index, Term};
use quorate::{Machine, NodeId, StateMachine, Typed};
use quorate_node::application::describe;
use quorate_node::application::supervisor::Notices;
use quorate_node::contract::{Supervise, Tick, pinned_index};

use super::app::{App, CORRECTED, Command, GAMBLES, STRICT, TYPO};
use crate::common::assert_says;

#[test]
fn every_build_replays_failed_and_successful_attempts_identically() {
    let builds = [
        member::<2, STRICT>,
        member::<2, STRICT>,
        member::<2, GAMBLES>,
        member::<2, CORRECTED>,
    ];
    let mut failures = 0;
    for seed in 0..60 {
        let mut cluster = Cluster::new(seed);
        let chosen = [(); 3].map(|()| builds[cluster.below(builds.len())]);
        cluster.members = chosen.map(|build| build()).into();
        for _ in 0..4 {
            let ticks = cluster.below(60);
            cluster.run(ticks);
            failures += usize::from(cluster.members[0].notices.migration_trouble().is_some());
            let crashed = cluster.below(3);
            cluster.members[crashed] = chosen[crashed]();
            cluster.leader = cluster.below(3);
        }
        cluster.assert_replay_agrees(member::<2, CORRECTED>());
        if cluster.version() == Some(1) {
            cluster.assert_replay_agrees(member::<1, STRICT>());
        }
        for position in 0..3 {
            cluster.members[position] = member::<2, CORRECTED>();
            let ticks = cluster.below(30);
            cluster.run(ticks);
        }
        cluster.run(100);
        assert_eq!(cluster.version(), Some(2), "seed {seed}");
        cluster.assert_replay_agrees(member::<2, CORRECTED>());
        assert_eq!(cluster.members[0].notices.last_change(), 1);
        assert_eq!(cluster.members[0].notices.migration_trouble(), None);
    }
    assert!(failures > 20, "{failures}");
}

#[test]
fn one_broken_member_prevents_the_upgrade_without_a_retry_loop() {
    let mut cluster = Cluster::new(0);
    cluster.members = vec![
        member::<2, CORRECTED>(),
        member::<2, CORRECTED>(),
        member::<2, TYPO>(),
    ];
    cluster.run(100);
    let trials = cluster.count("start a trial");
    assert_eq!(cluster.run(400), 400);
    assert_eq!(cluster.count("start a trial"), trials);
    for member in &cluster.members {
        assert_says(
            member.notices.migration_failure().unwrap(),
            &["on n3: syntax error"],
        );
    }
    cluster.assert_replay_agrees(member::<1, STRICT>());
}

#[test]
fn a_member_that_dies_or_never_reports_does_not_block_commands() {
    let mut cluster = Cluster::new(0);
    cluster.members = [(); 3].map(|()| member::<2, CORRECTED>()).into();
    cluster.members[2].is_stuck = true;
    assert!(cluster.run(230) > 150);
    assert_says(
        cluster.members[0].notices.slow_trial().unwrap(),
        &["finished: n1, n2"],
    );

    cluster.run(50);
    assert_eq!(cluster.run(5), 0, "the second trial holds commands back");
    cluster.members.pop();
    assert!(cluster.run(20) >= 19);
    assert_eq!(cluster.version(), Some(1));

    cluster.members.push(member::<2, CORRECTED>());
    cluster.run(60);
    assert_eq!(cluster.version(), Some(2));

    let kinds = [
        "start a trial",
        "passed",
        "timed out",
        "run state machine version 2",
    ];
    let first = |kind| cluster.log.iter().find(|it| describe(it).contains(kind)).unwrap();
    let text = kinds.map(|kind| format!("{:x}\n", first(kind))).concat();
    let golden = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../node/tests/golden/supervisor-trials-v1.txt"
    );
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(golden, &text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(golden).unwrap(), text);
}

#[test]
fn repeated_timeouts_do_not_hold_commands_back_for_longer() {
    let mut cluster = Cluster::new(0);
    cluster.members = [(); 3].map(|()| member::<2, CORRECTED>()).into();
    cluster.members[2].is_stuck = true;
    for period in 0..40 {
        assert!(cluster.run(100) > 0, "no command was accepted in period {period}");
    }
    assert!(cluster.count("timed out") > 4);
}

#[test]
fn late_reports_extend_the_timeout_until_a_slow_member_passes() {
    let mut cluster = Cluster::new(0);
    cluster.members = [(); 3].map(|()| member::<2, CORRECTED>()).into();
    let is_slow = |entry: &mut Bytes| describe(entry).contains("on n3: passed");
    let mut delayed = BTreeMap::new();
    for tick in 0..4000 {
        cluster.run(1);
        let reports = Vec::from_iter(cluster.in_flight.extract_if(.., is_slow));
        delayed.insert(tick + 160, reports);
        cluster.log.extend(delayed.remove(&tick).unwrap_or_default());
    }
    assert!(cluster.count("timed out") > 0);
    assert_eq!(cluster.version(), Some(2));
}

#[test]
fn migrate_can_repair_a_state_that_cannot_be_deserialized() {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Unreadable {
        /// Deserialization fails while the list is empty, because the field is then missing.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        numbers: Vec<u8>,
    }

    impl StateMachine for Unreadable {
        type Command = Command;
        type Response = ();
        type Query = ();
        type Answer = Vec<u8>;

        const VERSION: u32 = 2;

        fn apply(&mut self, _: Command) {}

        fn query(&self, (): ()) -> Vec<u8> {
            self.numbers.clone()
        }

        fn migrate(&mut self, _: &mut quorate::Context<'_, Self>) {
            self.numbers.push(1);
        }
    }

    let mut cluster = Cluster::new(0);
    cluster.members = [(); 3].map(|()| member_of::<Unreadable>()).into();
    cluster.run(100);
    assert_eq!(cluster.version(), Some(2));
    assert_eq!(cluster.members[0].build.numbers(), [1]);
}

/// What the tests need of any build.
trait Build {
    fn supervise(&mut self) -> &mut dyn Supervise;
    fn apply_command(&mut self, id: EntryId, command: Bytes);
    fn numbers(&mut self) -> Vec<u8>;
}

impl<S: StateMachine<Query = (), Answer = Vec<u8>>> Build for Typed<S> {
    fn supervise(&mut self) -> &mut dyn Supervise {
        self.supervisor().unwrap()
    }

    fn apply_command(&mut self, id: EntryId, command: Bytes) {
        self.apply(id, command).unwrap();
    }

    fn numbers(&mut self) -> Vec<u8> {
        self.query(())
    }
}

struct Member {
    build: Box<dyn Build>,
    notices: Arc<Notices>,
    applied: usize,
    /// True if the other members hear it, but it does nothing.
    is_stuck: bool,
}

fn member<const VERSION: u32, const BUILD: u8>() -> Member {
    member_of::<App<VERSION, BUILD>>()
}

fn member_of<S: StateMachine<Query = (), Answer = Vec<u8>>>() -> Member {
    let mut build = Box::new(Typed::<S>::default());
    // Comparing stores takes an applier.
    build.supervise().ignore_verdicts();
    Member {
        notices: Notices::of(build.supervise()).unwrap(),
        build,
        applied: 0,
        is_stuck: false,
    }
}

impl Member {
    fn catch_up(&mut self, log: &[Bytes]) {
        for entry in &log[self.applied..] {
            self.applied += 1;
            let id = EntryId::new(Index(self.applied as u64), Term(1));
            if entry[0] == 0xc1 {
                self.build.supervise().apply_own(id, entry).unwrap();
            } else {
                self.build.apply_command(id, entry.clone());
            }
        }
    }
}

struct Cluster {
    members: Vec<Member>,
    leader: usize,
    log: Vec<Bytes>,
    in_flight: Vec<Bytes>,
    now: Duration,
    random: u64,
}

impl Cluster {
    /// Three members that have run version 1 for a while.
    fn new(seed: u64) -> Self {
        let mut cluster = Self {
            members: [(); 3].map(|()| member::<1, STRICT>()).into(),
            leader: 0,
            log: Vec::new(),
            in_flight: Vec::new(),
            now: Duration::from_secs(1_800_000_000),
            random: seed,
        };
        cluster.run(30);
        cluster
    }

    /// A linear congruential generator, so that the golden file depends on no other crate.
    fn below(&mut self, bound: usize) -> usize {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        usize::try_from(self.random >> 33).unwrap() % bound
    }

    /// Proposes a command at each tick. Returns the number of commands that were not held back.
    fn run(&mut self, ticks: usize) -> usize {
        let mut accepted = 0;
        for _ in 0..ticks {
            self.now += TICK;
            accepted += usize::from(self.propose());
            self.deliver();
            for position in 0..self.members.len() {
                self.tick(position);
            }
        }
        accepted
    }

    fn propose(&mut self) -> bool {
        type Old = Typed<App<1, STRICT>>;
        let commands = [
            Command::Add(1),
            Command::Add(1),
            Command::AddSoon(1),
            Command::Clear,
        ];
        let command = Old::encode(commands[self.below(commands.len())]).unwrap();
        let position = self.below(2);
        let stamped = self.members[position].notices.stamp::<Old>(command, self.now);
        stamped.map(|it| self.in_flight.push(it)).is_ok()
    }

    fn deliver(&mut self) {
        for entry in std::mem::take(&mut self.in_flight) {
            let next = Index(self.log.len() as u64 + 1);
            if self.below(3) > 0 {
                self.in_flight.push(entry);
            } else if pinned_index(&entry).is_none_or(|index| index == next) {
                self.log.push(entry);
            }
        }
    }

    fn tick(&mut self, position: usize) {
        let nodes = [1, 2, 3].map(NodeId);
        let programs = self.members.iter().map(|member| member.notices.program());
        let programs = BTreeMap::from_iter(nodes.into_iter().zip(programs));
        let lags = self.below(4) == 0;
        let member = &mut self.members[position];
        if member.is_stuck {
            return;
        }
        if !lags {
            member.catch_up(&self.log);
        }
        let tick = Tick {
            node: nodes[position],
            is_leader: position == self.leader,
            time_of_day: self.now,
            passed: TICK,
            applied: Index(member.applied as u64),
            // A lagging member does not know that it lags.
            committed: Index(member.applied as u64),
            programs: &programs,
        };
        self.in_flight
            .extend(member.build.supervise().tick(&tick, &nodes));
    }

    fn version(&self) -> Option<u32> {
        self.members[0].notices.version()
    }

    fn count(&self, text: &str) -> usize {
        self.log.iter().filter(|it| describe(it).contains(text)).count()
    }

    fn assert_replay_agrees(&mut self, mut replay: Member) {
        replay.catch_up(&self.log);
        for member in &mut self.members {
            member.catch_up(&self.log);
            assert_eq!(member.build.numbers(), replay.build.numbers());
            assert_eq!(member.notices.version(), replay.notices.version());
            assert_eq!(member.notices.last_change(), replay.notices.last_change());
        }
    }
}

const TICK: Duration = Duration::from_millis(50);
