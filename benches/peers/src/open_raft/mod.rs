//! openraft, with all tasks of all three members on one thread.

mod network;
mod storage;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use openraft::impls::EmptyNode;
use openraft::{Config, SnapshotPolicy};
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

use crate::cluster::{COMMAND, COMPACT_EVERY, Cluster, RETAINED};
use network::Network;
use storage::{Log, Machine};

openraft::declare_raft_types!(Types: D = Command, R = (), Node = EmptyNode);

type Raft = openraft::Raft<Types, Machine>;

#[derive(Clone, Debug)]
struct Command(Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

pub struct OpenRaft {
    leader: Raft,
    machines: [Machine; 3],
    /// Commands for the next `settle`: the runtime is entered once for each batch.
    proposed: u64,
    tasks: LocalSet,
    runtime: Runtime,
}

impl OpenRaft {
    pub fn new() -> Self {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime");
        let (tasks, machines) = (LocalSet::new(), Default::default());
        let leader = tasks.block_on(&runtime, elect(&machines));
        Self {
            leader,
            machines,
            proposed: 0,
            tasks,
            runtime,
        }
    }

    async fn commit(&self, count: u64) {
        let commands = (0..count).map(|_| Command(Bytes::from_static(COMMAND)));
        let answers = self.leader.client_write_many(commands).await;
        let mut answers = answers.expect("the leader runs");
        while let Some(answer) = answers.next().await {
            answer
                .expect("the leader runs")
                .expect("the leader takes commands");
        }
        for follower in &self.machines[1..] {
            follower.reach(self.machines[0].count()).await;
        }
    }
}

impl Cluster for OpenRaft {
    fn propose(&mut self, count: u64) {
        self.proposed += count;
    }

    fn settle(&mut self) -> u64 {
        let count = std::mem::take(&mut self.proposed);
        if count > 0 {
            self.tasks.block_on(&self.runtime, self.commit(count));
        }
        self.machines[0].count()
    }
}

/// Starts three members. Returns the first, once it leads.
async fn elect(machines: &[Machine; 3]) -> Raft {
    let config = Arc::new(Config {
        // The other libraries get no ticks during a round, so no timeout may end in one here.
        enable_tick: false,
        heartbeat_interval: 600_000,
        election_timeout_min: 6_000_000,
        election_timeout_max: 9_000_000,
        enable_pre_vote: Some(true),
        max_payload_entries: 1 << 16,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(COMPACT_EVERY),
        max_in_snapshot_log_to_keep: RETAINED,
        ..Config::default()
    });
    let members = Rc::new(RefCell::new(BTreeMap::new()));
    for (id, machine) in (1..).zip(machines) {
        let network = Network(Rc::clone(&members));
        let member = Raft::new(id, Arc::clone(&config), network, Log::default(), machine.clone()).await;
        members.borrow_mut().insert(id, member.expect("the settings fit"));
    }
    let leader = members.borrow()[&1].clone();
    let voters = BTreeMap::from([1, 2, 3].map(|id| (id, EmptyNode {})));
    leader.initialize(voters).await.expect("new members");
    let elected = leader
        .wait(None)
        .applied_index_at_least(Some(1), "election")
        .await;
    elected.expect("nobody else campaigns");
    leader
}
