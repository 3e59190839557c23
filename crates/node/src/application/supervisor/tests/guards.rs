//! Mistakes in a state whose type hides its structure, and the pauses of a large state.

use super::*;
use crate::contract::Pause;

#[derive(Default, Serialize, Deserialize)]
struct Books<Extra, const VERSION: u32, const FEE: u64> {
    accounts: BTreeMap<u64, Amount>,
    #[serde(flatten)]
    extra: Extra,
    /// It is only published.
    #[serde(skip)]
    noise: u64,
}

/// Like a decimal type, it is read with `deserialize_any`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Amount {
    Cents(u64),
}

#[derive(Default, Serialize, Deserialize)]
struct Plain {}

#[derive(Serialize, Deserialize)]
#[serde(default)]
struct Frozen {
    frozen: bool,
}

impl Default for Frozen {
    fn default() -> Self {
        Self { frozen: true }
    }
}

impl<Extra, const VERSION: u32, const FEE: u64> StateMachine for Books<Extra, VERSION, FEE>
where
    Extra: Default + Serialize + serde::de::DeserializeOwned + Send + 'static,
{
    type Command = Command;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    const VERSION: u32 = VERSION;

    fn apply_with(&mut self, command: Command, context: &mut Context<'_, Self>) -> u64 {
        let Command::Add(count) = command else { return 0 };
        (self.accounts).extend((0..count).map(|it| (it, Amount::Cents(count + FEE))));
        context.publish(self.noise);
        count
    }

    fn query(&self, (): ()) -> u64 {
        0
    }
}

impl<Extra, const VERSION: u32, const FEE: u64> Publishes for Books<Extra, VERSION, FEE> {
    type Change = u64;
}

type First = Books<Plain, 1, 0>;

fn books(noise: [u64; 3]) -> Cluster {
    let member = |noise| {
        Box::new(Typed::from(First {
            noise,
            ..First::default()
        })) as _
    };
    let mut cluster = Cluster::of(noise.map(member));
    cluster.pass(2);
    cluster.book(1);
    cluster
}

impl Cluster {
    fn book(&mut self, accounts: u64) {
        self.propose(1, Command::Add(accounts)).unwrap();
        self.pass(2);
    }
}

#[test]
fn a_changed_rule_stops_the_first_upgraded_member_and_a_new_field_is_reported() {
    let mut cluster = books([0; 3]);
    cluster.restart_as::<Books<Frozen, 2, 0>>(2);
    cluster.book(2);
    let gap = cluster.member(2).notices().not_compared().unwrap();
    assert!(gap.contains("for the field `frozen`"), "{gap}");
    cluster.restart_as::<Books<Frozen, 2, 1>>(3);
    cluster.book(3);
    assert_eq!(Vec::from_iter(cluster.stopped.keys()), [&3]);
    assert!(cluster.stopped[&3].contains("differs in `accounts`"));
}

#[test]
fn a_snapshot_loses_a_field_only_to_a_later_version() {
    let mut cluster = Cluster::of([Box::new(Typed::<Books<Frozen, 1, 0>>::default()) as _]);
    cluster.book(1);
    let snapshot = cluster.member(1).snapshot();
    assert_refused(restored_as::<First>(snapshot.clone()), "the field `frozen`");
    restored_as::<Books<Plain, 2, 0>>(snapshot).unwrap();
}

#[test]
fn changes_that_differ_are_reported() {
    let troubles = |noise| books(noise).member(1).notices().troubles().concat();
    assert_eq!(troubles([7, 7, 7]), "");
    assert!(troubles([7, 7, 8]).contains("a different `change` than n3"));
}

#[test]
fn members_with_a_large_state_never_all_pause_and_each_is_compared() {
    let mut cluster = books([0; 3]);
    let mut seen = std::collections::BTreeSet::new();
    let mut owed = Vec::new();
    for round in 0..400 {
        cluster.propose(1, Command::Add(QUICK_WORK)).unwrap();
        cluster.tick();
        if round % 47 == 0 {
            owed = vec![1, 2, 3];
        }
        owed.retain(|node| !cluster.member(*node).own().may_snapshot());
        let pauses = [1, 2, 3].map(|node| Some((node, cluster.member(node).notices().pause()?.describe())));
        assert!(pauses.contains(&None), "{pauses:?} in round {round}");
        seen.extend(pauses.into_iter().flatten());
    }
    assert_eq!(seen.len(), 6, "{seen:?}");
    cluster.restart_as::<Books<Plain, 1, 1>>(3);
    for _ in 0..8 {
        cluster.book(QUICK_WORK);
    }
    assert_eq!(Vec::from_iter(cluster.stopped.keys()), [&3]);
    // The last two would have to pause together.
    for _ in 0..20 {
        cluster.book(QUICK_WORK);
    }
    let overdue = cluster.member(1).notices().not_compared().unwrap();
    assert!(overdue.contains("start any members that are down"), "{overdue}");
}

#[test]
fn the_lowest_version_that_all_have_reached_takes_effect() {
    let mut cluster = Cluster::settled();
    cluster.restart::<3>(1);
    for node in 2..=3 {
        cluster.restart::<2>(node);
    }
    cluster.pass(3);
    assert_eq!(cluster.totals(), [2000; 3]);
}

#[test]
fn all_changes_of_one_command_reach_a_subscriber_that_is_up_to_date() {
    let mut log = changes::ChangeLog::default();
    for index in [1, 1, 1, 1, 2] {
        log.push(Bytes::new(), Index(index), 100);
    }
    assert_eq!(log.after(0), Ok(Some((1, Bytes::new()))));
    log.push(Bytes::new(), Index(3), 100);
    assert_eq!(log.after(0), Err(Forgotten));
}

#[test]
fn a_pause_lasts_until_the_member_has_caught_up() {
    for (backlog, left) in [(0, None), (1, Some(Pause::Snapshot))] {
        let mut cluster = Cluster::settled();
        cluster.backlog = Index(backlog);
        cluster.member(1).notices().begin_pause(Pause::Snapshot);
        cluster.pass(1);
        assert_eq!(cluster.member(1).notices().pause(), left);
    }
}
