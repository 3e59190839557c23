//! The leader's task, the metrics, and the log of a node with an observer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use quorate::{Config, FencingToken, LocalNetwork, NodeId, Observer, Replica, Typed};

use crate::common::{Journal, LOG, Node, TIMEOUT, eventually, local_config, log_contains, until};

fn start(ids: &[u64], change: impl Fn(&mut Config)) -> Vec<Node> {
    let network = LocalNetwork::new();
    let start = |id: &u64| {
        let mut config = local_config(*id, ids.to_vec());
        change(&mut config);
        Replica::start_local(config, Typed::<Journal>::default(), &network).unwrap()
    };
    ids.iter().map(start).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leaders_task_moves_with_the_leadership_and_its_token_grows() {
    type Running = Arc<Mutex<BTreeMap<FencingToken, NodeId>>>;
    struct Instance(Running, FencingToken);
    impl Drop for Instance {
        fn drop(&mut self) {
            self.0.lock().unwrap().remove(&self.1);
        }
    }
    let (nodes, running) = (start(&[1, 2, 3], |_| {}), Running::default());
    let spawn = |node: &Node| {
        let (running, id) = (Arc::clone(&running), node.node());
        node.spawn_while_leading(move |token| {
            assert_eq!(
                running.lock().unwrap().insert(token, id),
                None,
                "a token was given twice"
            );
            let instance = Instance(Arc::clone(&running), token);
            async move {
                let _instance = instance;
                std::future::pending().await
            }
        })
    };
    let tasks = Vec::from_iter(nodes.iter().map(spawn));
    let only_one_above = |least: u64| {
        let running = &running;
        eventually("one task runs, with a higher token", move || async move {
            match Vec::from_iter(running.lock().unwrap().clone())[..] {
                [(token, node)] if token.0 > least => Some((token.0, usize::try_from(node.0).unwrap() - 1)),
                _ => None,
            }
        })
    };
    let (first, leader) = only_one_above(0).await;
    // On a busy machine a transfer can fail.
    while nodes[leader].status().await.unwrap().term.0 == first {
        nodes[leader].step_down().await;
    }
    let (second, leader) = only_one_above(first).await;
    nodes[leader].shutdown().await;
    only_one_above(second).await;
    drop(nodes);
    for task in tasks {
        tokio::time::timeout(TIMEOUT, task).await.unwrap().unwrap();
    }
    assert!(running.lock().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leaders_task_that_panics_is_begun_again() {
    let (nodes, calls) = (start(&[1], |_| {}), Arc::new(AtomicU64::new(0)));
    let counted = Arc::clone(&calls);
    nodes[0].spawn_while_leading(move |_| {
        let call = counted.fetch_add(1, Ordering::Relaxed);
        async move { assert!(call > 0, "the first one fails on purpose") }
    });
    until("it runs again", async || calls.load(Ordering::Relaxed) == 2).await;
}

/// Keeps counters and gauges, and the number of values of each histogram.
#[derive(Clone, Default)]
struct Numbers(Arc<Mutex<BTreeMap<String, Arc<AtomicU64>>>>);

struct Count(Arc<AtomicU64>);

impl metrics::HistogramFn for Count {
    fn record(&self, _: f64) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Numbers {
    fn cell(&self, name: String) -> Arc<AtomicU64> {
        Arc::clone(self.0.lock().unwrap().entry(name).or_default())
    }

    fn of(&self, key: &Key) -> Arc<AtomicU64> {
        let labels = key
            .labels()
            .map(|label| format!(" {}={}", label.key(), label.value()));
        self.cell(key.name().to_owned() + &labels.collect::<String>())
    }

    async fn becomes(&self, name: &str, bits: u64) {
        let cell = self.cell(name.to_owned());
        until(name, async || cell.load(Ordering::Relaxed) == bits).await;
    }
}

impl Recorder for Numbers {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.of(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.of(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Arc::new(Count(self.of(key))))
    }
}

/// No other test has a node with this id.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_observer_has_metrics_and_a_log() {
    struct Events(AtomicU64);
    impl Observer for Events {
        fn event(&self, _: &quorate::raft::Event) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let (_, numbers, events) = (&*LOG, Numbers::default(), Arc::new(Events(AtomicU64::new(0))));
    metrics::set_global_recorder(numbers.clone()).unwrap();
    let nodes = start(&[4711, 4712], |config| config.observer = Some(events.clone()));
    // Each of the two needs the other's vote. All tests share the log, and a prefix could match their random IDs.
    let has_vote_for = |node: &str| log_contains(&["INFO", &format!("voted for candidate {node} at term")]);
    until("a vote is logged", async || {
        has_vote_for("n4711") || has_vote_for("n4712")
    })
    .await;
    assert!(events.0.load(Ordering::Relaxed) > 0);

    let node = start(&[4713], |_| {}).remove(0);
    node.propose(1).await.unwrap();
    numbers.becomes("quorate_proposal_seconds node=4713", 1).await;
    numbers.becomes("quorate_elections_won_total node=4713", 1).await;
    numbers
        .becomes("quorate_is_leader node=4713", 1_f64.to_bits())
        .await;
    node.shutdown().await;
    node.propose(1).await.unwrap_err();
    numbers
        .becomes("quorate_proposals_failed_total node=4713", 1)
        .await;
    numbers.becomes("quorate_is_leader node=4713", 0).await;
    drop(nodes);
}
