//! The verdict of running nodes, while disks and state machines hang.

use std::path::Path;
use std::sync::Arc;

use quorate::health::{Cause, Effect, Finding, State, Verdict};
use quorate::{Config, LocalNetwork, Machine, NodeId, Replica, Typed};
use quorate_wal::{DiskOp, OsDisk};
use tokio::sync::Semaphore;

use crate::common::{Cluster, eventually, until};
use crate::hooked_disk::Hooked;

/// Makes its callers wait while a test holds it.
#[derive(Clone)]
struct Gate(Arc<Semaphore>);

impl Gate {
    fn new() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }

    fn pass(&self) {
        while self.0.available_permits() == 0 {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }

    /// The gate opens when the result is dropped, also by a test that fails.
    fn close(&self) -> impl Sized + use<> {
        Arc::clone(&self.0).try_acquire_owned().unwrap()
    }
}

/// A disk whose writes wait at a gate, as on a frozen file system.
fn gated(directory: &Path, gate: Gate) -> Hooked {
    Hooked::new(OsDisk::open(directory).unwrap(), move |operation, _, _| {
        if operation == DiskOp::Write {
            gate.pass();
        }
        Ok(())
    })
}

async fn verdict<M: Machine>(node: &Replica<M>, state: State, named: &[(u64, Cause)]) -> Arc<Verdict> {
    eventually(&format!("{node:?} is {state:?} with {named:?}"), || async {
        let verdict = node.health();
        let is_named = |(member, cause): &(u64, Cause)| {
            let mut findings = verdict.findings.iter();
            findings.any(|finding| finding.member == Some(NodeId(*member)) && finding.cause == *cause)
        };
        (verdict.state == state && named.iter().all(is_named)).then(|| Arc::clone(&verdict))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_that_hang_in_an_idle_cluster_are_named_everywhere() {
    let mut cluster = Cluster::start(3);
    let gates = [Gate::new(), Gate::new()];
    for (node, gate) in (2..).zip(&gates) {
        let disk = gated(&cluster.data_dir(node), gate.clone());
        cluster.move_to_disk(node, disk).await;
    }
    cluster.write(1, 1).await;
    verdict(cluster.node(1), State::Well, &[]).await;

    let second = gates[0].close();
    verdict(cluster.node(1), State::Degraded, &[(2, Cause::DiskHung)]).await;
    verdict(cluster.node(2), State::Failing, &[(2, Cause::DiskHung)]).await;
    let third = gates[1].close();
    let both = [(2, Cause::DiskHung), (3, Cause::DiskHung)];
    let failing = verdict(cluster.node(1), State::Failing, &both).await;
    assert_eq!(failing.obstacles().next().unwrap().cause, Cause::NoMajority);

    drop((second, third));
    verdict(cluster.node(1), State::Well, &[]).await;
    let files = std::fs::read_dir(cluster.data_dir(2).join("wal")).unwrap();
    assert!(files.flatten().all(|file| file.file_name() != "probe"));
}

// A state machine whose queries wait at a gate.
crate::common::machine!(Waiting {}, (), |_state, ()| true, |gate: Gate| -> () {
    gate.pass()
});

#[tokio::test(flavor = "multi_thread")]
async fn a_local_cluster_names_a_stuck_machine_a_stopped_node_and_what_the_application_finds() {
    let network = LocalNetwork::new();
    let nodes = [1, 2, 3].map(|node| {
        let config = Config::new(node).peers([1, 2, 3].map(|node| (node, "nowhere")));
        Replica::start_local(config, Typed::<Waiting>::default(), &network).unwrap()
    });
    verdict(&nodes[0], State::Well, &[]).await;

    let (gate, stuck) = (Gate::new(), nodes[1].clone());
    let closed = gate.close();
    tokio::spawn(async move { stuck.read_local(gate).await });
    nodes[2].shutdown().await;
    let own = Finding::new(NodeId(1), Cause::Other, Effect::Warning, "has no coffee");
    nodes[0].set_findings("kitchen", vec![own]);
    let all = [(1, Cause::Other), (2, Cause::ApplyStuck), (3, Cause::Down)];
    verdict(&nodes[0], State::Degraded, &all).await;
    verdict(&nodes[1], State::Failing, &all).await;
    assert!(!nodes[2].health().serves());

    drop(closed);
    nodes[0].set_findings("kitchen", Vec::new());
    until("it serves, and only the stopped node is named", async || {
        let verdict = nodes[1].health();
        verdict.serves() && verdict.findings.len() == 1
    })
    .await;
}
