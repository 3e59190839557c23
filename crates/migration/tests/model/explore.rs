//! Exhaustive search, seeded random walks, and the trace that is printed for a violation.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;

use fastrand::Rng;

use crate::clusters::ClusterAction;
use crate::operators::{Command, OperatorAction};
use crate::properties::{Milestone, Recovery, Violation};
use crate::proxies::ProxyAction;
use crate::shared::fingerprint;
use crate::world::{Action, Scenario, World};

#[derive(Default)]
pub(crate) struct Explorer {
    pub(crate) skips_recovery: bool,
    reached: BTreeSet<Milestone>,
    /// The fingerprints of the quiesced states that are known to recover.
    recovered: BTreeSet<u64>,
}

pub(crate) struct Counterexample {
    pub(crate) violation: Violation,
    scenario: Scenario,
    actions: Vec<Action>,
}

impl Explorer {
    /// Checks every reachable state and the recovery from it, in breadth-first order. Returns the number of states.
    pub(crate) fn exhaust(&mut self, scenario: &Scenario) -> Result<usize, Counterexample> {
        let first = World::new(scenario);
        let mut visited = BTreeSet::from([fingerprint(&first)]);
        let mut queue = VecDeque::from([(first, None)]);
        let mut edges = Vec::new();
        while let Some((world, edge)) = queue.pop_front() {
            if let Err(violation) = world.check().and_then(|()| self.check_recovery(&world)) {
                return Err(Counterexample::new(violation, scenario, path(&edges, edge)));
            }
            for action in world.actions() {
                let mut next = world.clone();
                self.step(&mut next, &action);
                if visited.insert(fingerprint(&next)) {
                    queue.push_back((next, Some(edges.len())));
                    edges.push((edge, action));
                }
            }
            assert!(visited.len() < MAX_STATES, "lower the bounds of {scenario:?}");
        }
        Ok(visited.len())
    }

    /// Checks every state of one random run, and the recovery from some of them.
    pub(crate) fn walk(&mut self, scenario: &Scenario, seed: u64) -> Result<(), Counterexample> {
        let mut scheduler = Scheduler::new(seed);
        let mut world = World::new(scenario);
        let mut actions = Vec::new();
        let mut run = || {
            while actions.len() < MAX_STEPS
                && let Some(action) = scheduler.choose(world.actions())
            {
                self.step(&mut world, &action);
                actions.push(action);
                world.check()?;
                if scheduler.rng.u8(..RECOVERY_INTERVAL) == 0 {
                    self.check_recovery(&world)?;
                }
            }
            self.check_recovery(&world)
        };
        run().map_err(|violation| Counterexample::new(violation, scenario, actions))
    }

    #[track_caller]
    pub(crate) fn assert_reached(&self, milestones: &[Milestone]) {
        let missing: Vec<_> = milestones
            .iter()
            .filter(|it| !self.reached.contains(it))
            .collect();
        assert!(missing.is_empty(), "the exploration never reached {missing:?}");
    }

    fn step(&mut self, world: &mut World, action: &Action) {
        world.apply(action);
        while let Some(milestone) = world.milestones.pop() {
            self.reached.insert(milestone);
        }
    }

    fn check_recovery(&mut self, world: &World) -> Result<(), Violation> {
        if self.skips_recovery {
            return Ok(());
        }
        let quiesced = world.quiesced();
        let key = fingerprint(&quiesced);
        if !self.recovered.contains(&key) {
            for recovery in RECOVERIES {
                quiesced.clone().recover(recovery, &mut |_, _| {})?;
            }
            self.recovered.insert(key);
        }
        Ok(())
    }
}

/// Follows the links from an edge to its predecessors, and returns their actions in the order of execution.
fn path(edges: &[(Option<usize>, Action)], last: Option<usize>) -> Vec<Action> {
    let indexes = std::iter::successors(last, |index| edges[*index].0);
    let mut actions: Vec<_> = indexes.map(|index| edges[index].1.clone()).collect();
    actions.reverse();
    actions
}

/// Gives each actor a speed that changes occasionally. A uniform choice would almost never produce a long delay.
struct Scheduler {
    rng: Rng,
    /// Determines all current speeds.
    salt: u64,
}

impl Scheduler {
    fn new(seed: u64) -> Scheduler {
        Scheduler {
            rng: Rng::with_seed(seed),
            salt: seed,
        }
    }

    fn choose(&mut self, actions: Vec<Action>) -> Option<Action> {
        if self.rng.u8(..SPEED_INTERVAL) == 0 {
            self.salt = self.rng.u64(..);
        }
        let mut chosen = None;
        let mut total = 0;
        for action in actions {
            let weight = self.weight(&action);
            total += weight;
            if self.rng.u64(..total) < weight {
                chosen = Some(action);
            }
        }
        chosen
    }

    fn weight(&self, action: &Action) -> u64 {
        let speed = |kind: u8, index: usize| match fingerprint(&(self.salt, kind, index)) % 4 {
            0 => 1,
            1 => 16,
            _ => 64,
        };
        if let Some(fault) = action.fault() {
            return speed(0, fault as usize);
        }
        match action {
            Action::Proxy(index, ProxyAction::Start { .. }) => 2 * speed(1, *index),
            Action::Proxy(index, _) => 8 * speed(2, *index),
            Action::Replicator(id, _) => 32 * speed(3, *id),
            Action::Cluster(ClusterAction::Write(_)) => 4 * speed(4, 0),
            Action::Cluster(_) => 4 * speed(5, 0),
            Action::Operator(
                OperatorAction::Fence { .. }
                | OperatorAction::Recover
                | OperatorAction::Request(Command::Finish, _),
            ) => speed(6, 0),
            Action::Operator(_) => 16 * speed(7, 0),
        }
    }
}

impl Counterexample {
    fn new(violation: Violation, scenario: &Scenario, actions: Vec<Action>) -> Counterexample {
        Counterexample {
            violation,
            scenario: scenario.clone(),
            actions,
        }
    }
}

/// Prints one action on each line, followed by the clusters and the routes whenever they change.
impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut world = World::new(&self.scenario);
        let mut shown = world.to_string();
        writeln!(f, "{:?} in {:?}\n      => {shown}", self.violation, self.scenario)?;
        let mut describe = |action: &Action, world: &World| {
            let previous = std::mem::replace(&mut shown, world.to_string());
            if previous == shown {
                format!("  {action:?}")
            } else {
                format!("  {action:?}\n      => {shown}")
            }
        };
        for action in &self.actions {
            world.apply(action);
            writeln!(f, "{}", describe(action, &world))?;
        }
        if world.check().is_err() {
            return Ok(());
        }
        for recovery in RECOVERIES {
            let mut lines = Vec::new();
            let mut observe = |action: &Action, world: &World| lines.push(describe(action, world));
            if world.quiesced().recover(recovery, &mut observe).is_err() {
                return writeln!(
                    f,
                    "The faults stop (recovery: {recovery:?}).\n{}",
                    lines.join("\n")
                );
            }
        }
        Ok(())
    }
}

const RECOVERIES: [Recovery; 2] = [Recovery::Complete, Recovery::WithoutNewCluster];
const MAX_STATES: usize = 2_000_000;
const MAX_STEPS: usize = 300;
/// The average number of steps between two checks of recovery in a random walk.
const RECOVERY_INTERVAL: u8 = 32;
/// The average number of steps between two changes of the actors' speeds.
const SPEED_INTERVAL: u8 = 16;
