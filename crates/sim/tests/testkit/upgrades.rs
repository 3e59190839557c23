//! The second version of a seat service, with and without a raised `VERSION`.

use std::collections::BTreeMap;

use quorate_node::application::supervisor::{Context, Publishes};
use quorate_sim::{Counterexample, Random, Simulation, Summary};
use serde::{Deserialize, Serialize};

use super::{check_found, machine, seeds};

#[derive(Default, Serialize, Deserialize)]
struct First {
    sold: Sold,
}

type Sold = BTreeMap<u8, String>;

#[derive(Serialize, Deserialize)]
enum Command {
    Sell { seat: u8, who: String },
    Refund { seat: u8 },
}

machine! { for First: Command => bool;
    fn apply(&mut self, command: Command) -> bool {
        apply(&mut self.sold, command)
    }
}

fn apply(sold: &mut Sold, command: Command) -> bool {
    match command {
        Command::Sell { seat, who } => !sold.contains_key(&seat) && sold.insert(seat, who).is_none(),
        Command::Refund { seat } => sold.remove(&seat).is_some(),
    }
}

fn commands<S>(random: &mut Random, _: &S) -> Command {
    let (seat, who) = (random.range(0..6), random.pick(&["ann", "bob"]).to_owned());
    match random.chance(70) {
        true => Command::Sell { seat, who },
        false => Command::Refund { seat },
    }
}

fn upgrade<S: quorate_node::application::StateMachine<Response = bool>>(
    commands: fn(&mut Random, &S) -> S::Command,
) -> Simulation<S, First> {
    Simulation::new(commands).upgrade_from::<First>(self::commands)
}

fn check_refused_until_all_know_it(summary: Summary) {
    assert!(
        summary.refused_as_too_new > 0 && summary.rollbacks > 0,
        "{summary:?}"
    );
}

#[derive(Default, Serialize, Deserialize)]
struct NewField<const VERSION: u32> {
    sold: Sold,
}

#[derive(Serialize, Deserialize)]
enum WithField {
    Sell {
        seat: u8,
        who: String,
        #[serde(default)]
        second_seat: Option<u8>,
    },
    Refund {
        seat: u8,
    },
}

machine! { <const VERSION> for NewField<VERSION>: WithField => bool;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: WithField) -> bool {
        match command {
            WithField::Sell { seat, who, second_seat } => {
                let sell = |seat| apply(&mut self.sold, Command::Sell { seat, who: who.clone() });
                [seat].into_iter().chain(second_seat).all(sell)
            }
            WithField::Refund { seat } => apply(&mut self.sold, Command::Refund { seat }),
        }
    }
}

#[test]
fn a_new_field_of_a_command_is_refused_until_all_members_know_it() {
    fn with_field<S>(random: &mut Random, state: &S) -> WithField {
        let second_seat = random.chance(60).then(|| random.range(0..6));
        match commands(random, state) {
            Command::Sell { seat, who } => WithField::Sell {
                seat,
                who,
                second_seat,
            },
            Command::Refund { seat } => WithField::Refund { seat },
        }
    }
    check_refused_until_all_know_it(upgrade::<NewField<1>>(with_field).seeds(seeds()).run());
    check_refused_until_all_know_it(
        upgrade::<NewField<2>>(with_field)
            .seeds(seeds())
            .run_with_sessions(),
    );
}

#[test]
fn a_new_field_that_is_some_zero_is_not_taken_for_empty() {
    let simulation = upgrade::<NewField<1>>(|random, _| match random.chance(50) {
        true => WithField::Sell {
            seat: random.range(6..=255),
            who: "ann".to_owned(),
            second_seat: Some(0),
        },
        false => WithField::Refund { seat: 0 },
    });
    assert!(simulation.seeds(0..1).run().refused_as_too_new > 0);
}

/// The previous release takes a field that is `false` for one that is left at its default.
#[derive(Default, Serialize, Deserialize)]
struct OddDefault {
    sold: Sold,
}

#[derive(Serialize, Deserialize)]
enum WithOddDefault {
    Sell {
        seat: u8,
        who: String,
        #[serde(default = "yes")]
        is_binding: bool,
    },
    Refund {
        seat: u8,
    },
}

fn yes() -> bool {
    true
}

machine! { for OddDefault: WithOddDefault => bool;
    fn apply(&mut self, command: WithOddDefault) -> bool {
        match command {
            WithOddDefault::Sell { seat, who, is_binding } => is_binding && apply(&mut self.sold, Command::Sell { seat, who }),
            WithOddDefault::Refund { seat } => apply(&mut self.sold, Command::Refund { seat }),
        }
    }
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn a_new_field_whose_default_is_not_empty_is_found() {
    let simulation = upgrade::<OddDefault>(|random, _| WithOddDefault::Sell {
        seat: random.range(0..200),
        who: "ann".to_owned(),
        is_binding: false,
    });
    check_found(simulation.try_run(), 5, &["is_binding", "`introduced_in`"]);
}

#[derive(Default, Serialize, Deserialize)]
struct NewVariant<const VERSION: u32> {
    sold: Sold,
}

#[derive(Serialize, Deserialize)]
enum WithVariant {
    Sell { seat: u8, who: String },
    Refund { seat: u8 },
    RefundAll,
}

machine! { <const VERSION> for NewVariant<VERSION>: WithVariant => bool;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: WithVariant) -> bool {
        match command {
            WithVariant::Sell { seat, who } => apply(&mut self.sold, Command::Sell { seat, who }),
            WithVariant::Refund { seat } => apply(&mut self.sold, Command::Refund { seat }),
            WithVariant::RefundAll => !std::mem::take(&mut self.sold).is_empty(),
        }
    }
}

#[test]
fn a_new_variant_is_refused_until_all_members_know_it_and_a_rollback_is_safe() {
    fn with_variant<S>(random: &mut Random, state: &S) -> WithVariant {
        match commands(random, state) {
            Command::Sell { seat, who } => WithVariant::Sell { seat, who },
            Command::Refund { .. } => WithVariant::RefundAll,
        }
    }
    check_refused_until_all_know_it(
        upgrade::<NewVariant<1>>(with_variant)
            .seeds(seeds())
            .run_with_sessions(),
    );
    check_refused_until_all_know_it(upgrade::<NewVariant<2>>(with_variant).seeds(seeds()).run());
}

/// It counts its sales under every version, and has no migration.
#[derive(Default, Serialize, Deserialize)]
struct NewCounter<const VERSION: u32> {
    sold: Sold,
    #[serde(default)]
    sales: u64,
}

machine! { <const VERSION> for NewCounter<VERSION>: Command => bool;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: Command) -> bool {
        self.sales += u64::from(matches!(command, Command::Sell { .. }));
        apply(&mut self.sold, command)
    }
}

#[test]
fn a_new_counter_that_counts_old_commands_is_found() {
    let parts = [
        "`state.sales` is 0 in the previous release",
        "Set `VERSION` to 2",
        "Sell",
    ];
    check_found(upgrade::<NewCounter<1>>(commands).steps(12).try_run(), 5, &parts);
    let parts = [
        "`state.sales` is 0 if the previous release",
        "set it in `migrate`",
        "Sell",
    ];
    check_found(upgrade::<NewCounter<2>>(commands).steps(12).try_run(), 6, &parts);
}

/// It counts under every version too, but its migration sets the count.
#[derive(Default, Serialize, Deserialize)]
struct MigratedCounter {
    sold: Sold,
    #[serde(default)]
    count: usize,
}

machine! { for MigratedCounter: Command => bool;
    const VERSION: u32 = 2;

    fn apply(&mut self, command: Command) -> bool {
        let is_sale = matches!(command, Command::Sell { .. });
        let is_done = apply(&mut self.sold, command);
        self.count = match (is_done, is_sale) {
            (true, true) => self.count + 1,
            (true, false) => self.count.saturating_sub(1),
            (false, _) => self.count,
        };
        is_done
    }

    fn migrate(&mut self, _: &mut Context<'_, Self>) {
        self.count = self.sold.len();
    }
}

#[test]
fn a_new_counter_that_the_migration_sets_is_harmless() {
    let simulation = upgrade::<MigratedCounter>(commands).seeds(seeds());
    simulation
        .invariant(|seats| seats.count == seats.sold.len())
        .run();
}

/// Nobody gets a second seat, whatever `context.version()` is.
#[derive(Default, Serialize, Deserialize)]
struct NewRule<const VERSION: u32> {
    sold: Sold,
}

machine! { <const VERSION> for NewRule<VERSION>: Command => bool;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: Command) -> bool {
        let has_one = matches!(&command, Command::Sell { who, .. } if self.sold.values().any(|other| other == who));
        !has_one && apply(&mut self.sold, command)
    }
}

#[test]
fn a_new_rule_that_would_undo_an_old_sale_is_found() {
    let found = |result: Result<Summary, Counterexample>, advice| {
        check_found(
            result,
            3,
            &[
                "in the previous release, but missing in the new release",
                "Sell",
                advice,
            ],
        );
    };
    found(upgrade::<NewRule<1>>(commands).try_run(), "Set `VERSION` to 2");
    found(
        upgrade::<NewRule<2>>(commands).try_run(),
        "Enable the new behavior only if `context.version() >= 2`",
    );
}

#[derive(Default, Serialize, Deserialize)]
struct WithoutDefault {
    sold: Sold,
    price: u64,
}

machine! { for WithoutDefault: Command => bool;
    const VERSION: u32 = 2;

    fn apply(&mut self, command: Command) -> bool {
        apply(&mut self.sold, command)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Renamed {
    #[serde(alias = "sold")]
    seats: Sold,
}

machine! { for Renamed: Command => bool;
    const VERSION: u32 = 2;

    fn apply(&mut self, command: Command) -> bool {
        apply(&mut self.seats, command)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct NewChanges {
    sold: Sold,
}

impl Publishes for NewChanges {
    type Change = ();
}

machine! { for NewChanges: Command => bool;
    const VERSION: u32 = 2;

    fn apply_with(&mut self, command: Command, context: &mut Context<'_, Self>) -> bool {
        context.publish(());
        apply(&mut self.sold, command)
    }
}

#[test]
fn changes_that_only_the_new_release_publishes_are_found() {
    let parts = [
        "published 0 changes, but the new release published 1",
        "context.version() >= 2",
    ];
    check_found(upgrade::<NewChanges>(commands).try_run(), 1, &parts);
}

#[derive(Default, Serialize, Deserialize)]
struct VersionForgotten;

machine! { for VersionForgotten: u8 => ();
    fn apply(&mut self, _: u8) {}

    fn introduced_in(_: &u8) -> u32 {
        2
    }
}

#[test]
fn a_command_of_a_version_that_never_comes_is_found() {
    check_found(
        Simulation::<VersionForgotten>::new(|_, _| 0).try_run(),
        1,
        &["Increase `VERSION`"],
    );
}

#[test]
fn a_state_that_the_other_release_cannot_read_is_found() {
    check_found(
        upgrade::<WithoutDefault>(commands).try_run(),
        0,
        &["missing field `price`", "#[serde(default)]"],
    );
    check_found(
        upgrade::<Renamed>(commands).try_run(),
        0,
        &["missing field `sold`", "rolled back"],
    );
}
