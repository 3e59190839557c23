//! What becomes of a user's mistakes, on real nodes: a change without a version, a type that serde cannot read back, an
//! `apply` that is not deterministic, a `query` that panics.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::task;

use quorate::backup::Entries;
use quorate::health::Cause;
use quorate::managed::Managed;
use quorate::sessions::Sessions;
use quorate::{
    ChangesError, ClientConfig, ClientPort, Config, Context, LocalNetwork, ProposeError, Publishes,
    ReadError, ReplicaOf, SessionLimits, StateMachine, Stopped, Typed,
};
use serde::{Deserialize, Serialize};

use crate::common::{
    Cluster, Journal, Scratch, assert_says, eventually, local_config, machine, until, until_status,
};

#[derive(Serialize, Deserialize)]
enum Sell {
    Seat { seat: u8 },
}

#[derive(Serialize, Deserialize)]
enum SellMore {
    Seat {
        seat: u8,
        #[serde(default)]
        and_next: bool,
    },
    Refund,
}

machine!(Seats { sold: HashSet<u8> }, Sell, |seats, Sell::Seat { seat }| seats.sold.insert(seat), seats.sold.len());

machine!(
    MoreSeats { sold: HashSet<u8>, #[serde(default)] sales: u64 },
    SellMore,
    |seats, command| match command {
        SellMore::Seat { seat, and_next } => seats.sold.insert(seat) && (!and_next || seats.sold.insert(seat + 1)),
        SellMore::Refund => seats.sold.drain().count() > 0,
    },
    seats.sold.len()
);

machine!(
    CountedSeats { sold: HashSet<u8>, #[serde(default)] sales: u64 },
    Sell,
    |seats, Sell::Seat { seat }| {
        seats.sales += 1;
        seat < 100 && seats.sold.insert(seat)
    },
    (seats.sold.len(), seats.sales)
);

/// Addresses and directories for `size` nodes, none of which runs.
fn prepare_cluster(size: u64) -> Cluster {
    Cluster::prepare(size, size, |config| config)
}

fn start<S: StateMachine>(cluster: &Cluster, node: u64) -> ReplicaOf<S> {
    cluster.config(node).start().unwrap()
}

/// Proposes a command that may be applied twice, until its outcome is known.
async fn propose<S: StateMachine>(
    node: &ReplicaOf<S>,
    command: impl Fn() -> S::Command,
) -> Result<S::Response, ProposeError> {
    eventually("the outcome is known", || async {
        Some(node.propose(command()).await).filter(|outcome| !matches!(outcome, Err(ProposeError::Unknown)))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_field_or_variant_waits_for_all_members_even_without_a_version() {
    let cluster = prepare_cluster(3);
    let old = [1, 2, 3].map(|node| start::<Seats>(&cluster, node));
    old[0].wait_for_version(1).await.unwrap();
    old[0].shutdown().await;
    let first = start::<MoreSeats>(&cluster, 1);
    let seat = |seat, and_next| move || SellMore::Seat { seat, and_next };
    propose(&first, seat(1, false)).await.unwrap();
    let refusal = propose(&first, seat(2, true)).await.unwrap_err();
    assert_says(refusal, &["the field `and_next`"]);
    let refusal = propose(&first, || SellMore::Refund).await.unwrap_err();
    assert_says(refusal, &["the variant `Refund`"]);
    assert_eq!(old[1].read(()).await.unwrap(), "1");

    let mut new = vec![first];
    for node in [2, 3] {
        old[node - 1].shutdown().await;
        new.push(start(&cluster, node as u64));
    }
    eventually("the new field is accepted", || async {
        propose(&new[0], seat(2, true)).await.ok()
    })
    .await;
    for node in &new {
        assert_eq!(node.read(()).await.unwrap(), "3");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_in_good_order_leaves_nothing_to_replay() {
    let cluster = prepare_cluster(1);
    let old = start::<Seats>(&cluster, 1);
    for seat in [1, 200] {
        old.propose(Sell::Seat { seat }).await.unwrap();
    }
    old.shutdown().await;
    assert_eq!(
        start::<CountedSeats>(&cluster, 1).read(()).await.unwrap(),
        "(2, 0)"
    );
}

machine!(Lottery { drawn: Vec<u32> }, (), |lottery, ()| {
    lottery.drawn.extend((0..100).collect::<HashSet<u32>>());
    true
}, lottery.drawn.len());

machine!(FairLottery { drawn: Vec<u32> }, (), |lottery, ()| {
    lottery.drawn.extend(0..100);
    true
}, lottery.drawn);

#[tokio::test(flavor = "multi_thread")]
async fn members_whose_apply_takes_from_a_hash_set_stop_and_one_call_gets_them_back() {
    for is_killed in [true, false] {
        let mut cluster =
            Cluster::prepare_for(3, 3, |config| config, |config| config.start::<Lottery>().unwrap());
        for node in 1..=3 {
            cluster.start_node(node);
        }
        cluster.node(1).wait_for_version(1).await.unwrap();
        // They may stop before it is answered.
        let _ = propose(cluster.node(1), || ()).await;
        let stopped = eventually("a member stops", || async {
            cluster.nodes.values().find(|node| node.failure().is_some())
        });
        let stopped = stopped.await;
        assert_says(
            stopped.closed().await,
            &["in `drawn`", "hash map iteration order", "`Config::reconcile`"],
        );
        for node in 1..=3 {
            if !is_killed {
                cluster.node(node).shutdown().await;
            }
            cluster.nodes.remove(&node);
            until("it has ended", async || {
                quorate::storage::inspect(&cluster.data_dir(node)).is_ok()
            })
            .await;
        }
        let config = |node| cluster.config(node).reconcile();
        let save = |config: Config| {
            let files = Scratch::new();
            config
                .machine(FairLottery::default())
                .backup_with(Entries::All, files.path().join("backup"))
        };
        assert!((1..=3).any(|node| save(cluster.config(node)).is_err()));
        assert!((1..=3).all(|node| save(config(node)).is_ok()));

        let nodes = [1, 2, 3].map(|node| config(node).start::<FairLottery>().unwrap());
        let drawn = async |node: usize| nodes[node].read(()).await.unwrap();
        until("all are equal", async || {
            drawn(0).await == drawn(1).await && drawn(1).await == drawn(2).await
        })
        .await;
        assert!(drawn(0).await.contains("99"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_managed_member_that_alone_differs_heals_and_a_wrong_program_keeps_its_data() {
    let network = LocalNetwork::new();
    let config = local_config(0, []);
    let limits = SessionLimits::default();
    let process = |name: &str| Managed::new(name, "a=a:1,b=b:1,c=c:1".parse().unwrap()).on(&network);
    let start = async |name, first| {
        let machine = move || Sessions::new(Typed::from(Journal::of([first])), limits);
        process(name).start(&config, machine).await.unwrap()
    };
    let (a, _b, c) = tokio::join!(start("a", 1), start("b", 1), start("c", 2));
    until("it has healed", async || c.read(()).await.unwrap() == [1]).await;
    let port = a.serve_clients(ClientPort::new("127.0.0.1:0")).await.unwrap();
    let client = ClientConfig::new([port.to_string()]);
    client.connect::<Journal>().await.unwrap();
    c.shutdown().await;
    let other = move || Sessions::new(Typed::<Seats>::default(), limits);
    let refusal = process("c").start(&config, other).await;
    assert_says(refusal.unwrap_err(), &["`values`"]);

    network.wipe("c:1");
    let new = start("c", 1).await;
    until_status(&a, "the lost member is replaced", |it| {
        it.configuration.is_voter(new.node())
    })
    .await;
    assert_ne!(new.node(), c.node());
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Rule {
    Ban { address: IpAddr },
    Open,
}

machine!(Rules { rules: Vec<Rule> }, Rule, |rules, rule| {
    let address = IpAddr::from([10, 0, 0, 1]);
    rules.rules.extend([rule, Rule::Ban { address }]);
    true
}, rules.rules.len());

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_read_back_enters_neither_the_log_nor_a_snapshot() {
    let cluster = prepare_cluster(1);
    let node = start::<Rules>(&cluster, 1);
    let address = IpAddr::from([10, 0, 0, 2]);
    assert!(matches!(
        node.propose(Rule::Ban { address }).await,
        Err(ProposeError::Encode(_))
    ));
    node.propose(Rule::Open).await.unwrap();
    node.trigger_snapshot().await.unwrap().unwrap();
    let finding = eventually("health says so", || async {
        let findings = &node.health().findings;
        findings
            .iter()
            .find(|finding| finding.cause == Cause::StateMachine)
            .cloned()
    })
    .await;
    assert!(
        finding.detail.contains("Rules` cannot be deserialized"),
        "{finding}"
    );
    let backup = node.backup(cluster.data_dir(1).with_extension("backup")).await;
    assert!(backup.unwrap_err().to_string().contains("attempts were aborted"));
    node.shutdown().await;
    // The whole log is replayed, and a local read waits for that.
    assert_eq!(start::<Rules>(&cluster, 1).read_local(()).await.unwrap(), "2");
}

machine!(Fragile { values: BTreeMap<u8, u8> }, (), |fragile, ()| fragile.values.insert(0, 7).is_none(), fragile.values[&0]);

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_a_query_fails_only_that_query() {
    let cluster = prepare_cluster(1);
    let node = start::<Fragile>(&cluster, 1);
    assert_eq!(node.read(()).await, Err(ReadError::Panicked));
    assert_eq!(node.read_local(()).await, Err(Stopped::QueryPanicked));
    node.propose(()).await.unwrap();
    assert_eq!(node.read(()).await.unwrap(), "7");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_of_another_machine_is_refused() {
    let cluster = prepare_cluster(1);
    let node = start::<Fragile>(&cluster, 1);
    node.propose(()).await.unwrap();
    node.shutdown().await;
    let refusal = cluster.config(1).start::<Seats>().unwrap_err();
    assert_says(refusal, &["`values`"]);
}

/// Counts down by timers, and publishes each number.
#[derive(Default, Serialize, Deserialize)]
struct Countdown;

impl StateMachine for Countdown {
    type Command = u8;
    type Response = ();
    type Query = ();
    type Answer = ();

    fn apply_with(&mut self, number: u8, context: &mut Context<'_, Self>) {
        assert_ne!(number, 13, "it fails on purpose");
        context.publish(number);
        if number > 0 {
            context.set_timer("next", std::time::Duration::from_millis(20), number - 1);
        }
    }

    fn query(&self, (): ()) {}
}

impl Publishes for Countdown {
    type Change = u8;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_resumes_on_another_member_while_timers_go_on() {
    let cluster = prepare_cluster(3);
    let start = |node| {
        cluster
            .config(node)
            .machine(Countdown)
            .with_sessions(SessionLimits::default())
            .start()
    };
    let nodes = [1, 2, 3].map(|node| start(node).unwrap());
    let mut changes = nodes[0].changes(0);
    nodes[0].open_session().await.unwrap().propose(9).await.unwrap();
    assert_eq!(changes.next().await, Ok((1, 9)));
    nodes[0].shutdown().await;
    let mut seen = vec![9];
    while seen.len() < 10 {
        match changes.next().await {
            Ok((_, number)) => seen.push(number),
            Err(ChangesError::Stopped(_)) => changes = nodes[1].changes(changes.position()),
            Err(other) => panic!("{other}"),
        }
    }
    assert_eq!(seen, [9, 8, 7, 6, 5, 4, 3, 2, 1, 0]);
}

#[test]
fn a_program_without_tokio_is_told_which_timer_has_panicked() {
    let setup = local_config(1, [1]).machine(Countdown);
    let node = setup.start_local(&LocalNetwork::new()).unwrap();
    // As any other executor would.
    let mut read = Box::pin(node.read(()));
    while read
        .as_mut()
        .poll(&mut task::Context::from_waker(task::Waker::noop()))
        .is_pending()
    {
        std::thread::yield_now();
    }
    let node = node.clone().blocking();
    node.read(()).unwrap();
    node.propose(14).unwrap();
    assert_says(
        quorate::blocking::wait(node.closed()),
        &["the command for timer \"next\" panicked"],
    );
}
