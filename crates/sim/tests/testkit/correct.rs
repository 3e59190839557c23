//! A correct service in two versions, with hash maps, timers, times and random numbers.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, SystemTime};

use quorate_node::application::StateMachine;
use quorate_node::application::supervisor::Context;
use quorate_sim::{Random, Simulation};
use serde::{Deserialize, Serialize};

use super::{machine, seeds};

mod first {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    pub(super) struct Seats {
        holds: HashMap<u8, Hold>,
        sold: HashSet<u8>,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) enum Command {
        Hold { seat: u8, millis: u64 },
        Confirm { seat: u8, code: u64 },
        Expire { seat: u8 },
    }

    machine! { for Seats: Command => Option<u64>;
        fn apply_with(&mut self, command: Command, context: &mut Context<'_, Self>) -> Option<u64> {
            match command {
                Command::Hold { seat, .. } if self.holds.contains_key(&seat) || self.sold.contains(&seat) => None,
                Command::Hold { seat, millis } => {
                    context.set_timer(seat.to_string(), Duration::from_millis(millis), Command::Expire { seat });
                    self.holds.insert(seat, Hold { code: context.seed(), since: context.now() });
                    Some(self.holds[&seat].code)
                }
                Command::Confirm { seat, code } => {
                    self.holds.get(&seat).filter(|hold| hold.code == code)?;
                    context.cancel_timer(&seat.to_string());
                    self.sold.insert(seat);
                    self.holds.remove(&seat).map(|hold| hold.code)
                }
                Command::Expire { seat } => self.holds.remove(&seat).map(|hold| hold.code),
            }
        }
    }

    pub(super) fn commands(random: &mut Random, seats: &Seats) -> Command {
        let seat = random.range(0..24);
        match seats.holds.get(&seat) {
            Some(hold) if random.chance(70) => Command::Confirm {
                seat,
                code: hold.code,
            },
            _ => Command::Hold {
                seat,
                millis: random.pick(&[50, 400, 900_000]),
            },
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Hold {
    code: u64,
    since: SystemTime,
}

/// It has a new command, a new field and a new rule: no more than [`MOST_HOLDS`] seats are held.
#[derive(Default, Serialize, Deserialize)]
struct Seats {
    holds: HashMap<u8, Hold>,
    sold: HashSet<u8>,
    #[serde(default)]
    ever_sold: HashSet<u8>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Hold { seat: u8, millis: u64 },
    Confirm { seat: u8, code: u64 },
    Expire { seat: u8 },
    Refund { seat: u8 },
}

const MOST_HOLDS: usize = 8;

impl StateMachine for Seats {
    const VERSION: u32 = 2;

    type Command = Command;
    type Response = Option<u64>;
    type Query = ();
    type Answer = Vec<u8>;

    fn apply_with(&mut self, command: Command, context: &mut Context<'_, Self>) -> Option<u64> {
        match command {
            Command::Hold { .. } if context.version() >= 2 && self.holds.len() >= MOST_HOLDS => None,
            Command::Hold { seat, .. } if self.holds.contains_key(&seat) || self.sold.contains(&seat) => None,
            Command::Hold { seat, millis } => {
                context.set_timer(
                    seat.to_string(),
                    Duration::from_millis(millis),
                    Command::Expire { seat },
                );
                self.holds.insert(
                    seat,
                    Hold {
                        code: context.seed(),
                        since: context.now(),
                    },
                );
                Some(self.holds[&seat].code)
            }
            Command::Confirm { seat, code } => {
                self.holds.get(&seat).filter(|hold| hold.code == code)?;
                context.cancel_timer(&seat.to_string());
                self.sold.insert(seat);
                self.ever_sold.extend((context.version() >= 2).then_some(seat));
                self.holds.remove(&seat).map(|hold| hold.code)
            }
            Command::Expire { seat } => self.holds.remove(&seat).map(|hold| hold.code),
            Command::Refund { seat } => self.sold.remove(&seat).then(|| context.index().0),
        }
    }

    fn migrate(&mut self, _: &mut Context<'_, Self>) {
        self.ever_sold.clone_from(&self.sold);
    }

    fn introduced_in(command: &Command) -> u32 {
        if matches!(command, Command::Refund { .. }) {
            2
        } else {
            1
        }
    }

    /// In the order of the hash map.
    fn query(&self, (): ()) -> Vec<u8> {
        self.holds.keys().copied().collect()
    }
}

fn simulation() -> Simulation<Seats> {
    let commands = |random: &mut Random, seats: &Seats| {
        let seat = random.range(0..24);
        match seats.holds.get(&seat) {
            Some(hold) if random.chance(70) => Command::Confirm {
                seat,
                code: hold.code,
            },
            _ if seats.sold.contains(&seat) => Command::Refund { seat },
            _ => Command::Hold {
                seat,
                millis: random.pick(&[50, 400, 900_000]),
            },
        }
    };
    Simulation::new(commands)
        .queries(|_| ())
        .invariant(|seats| seats.sold.iter().all(|seat| !seats.holds.contains_key(seat)))
        .invariant(|seats| seats.sold.is_subset(&seats.ever_sold))
        .seeds(seeds())
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_machine_with_hash_maps_and_timers_passes() {
    let summary = simulation().run();
    assert!(
        summary.commands > 0 && summary.queries > 0 && summary.restarts > 0,
        "{summary:?}"
    );
    simulation().members(1).run_with_sessions();
}

#[test]
fn a_correct_upgrade_passes() {
    let summary = simulation().upgrade_from(first::commands).run_with_sessions();
    assert!(summary.rollbacks > 0, "{summary:?}");
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_correct_upgrade_passes_in_clusters_of_any_size() {
    for members in [1, 2, 5] {
        simulation().members(members).upgrade_from(first::commands).run();
    }
    assert!(
        simulation()
            .steps(600)
            .seeds(0..30)
            .upgrade_from(first::commands)
            .run()
            .snapshots_sent
            > 0
    );
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_timer_of_a_quarter_of_an_hour_fires() {
    #[derive(Default, Serialize, Deserialize)]
    struct Alarm {
        has_rung: bool,
    }

    machine! { for Alarm: bool => ();
        fn apply_with(&mut self, rings: bool, context: &mut Context<'_, Self>) {
            self.has_rung |= rings;
            context.set_timer("alarm".to_owned(), Duration::from_secs(900), true);
        }
    }

    let result = Simulation::<Alarm>::new(|_, _| false)
        .invariant(|alarm| !alarm.has_rung)
        .try_run();
    super::check_found(result, 4, &["after a timer", "clocks jump forward by"]);
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_seed_is_one_run() {
    let run = || simulation().steps(40).seeds(4..5).run();
    assert_eq!(run(), run());
}
