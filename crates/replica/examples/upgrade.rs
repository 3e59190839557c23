//! Performs a rolling upgrade of a three-node cluster from state machine version 1 to 2 under load.
//!
//! Usage: `cargo run --release -p quorate --example upgrade`
//!
//! This file contains both versions so that the example can run in one process. In a real deployment, each
//! version is a separate build of your application.
#![allow(clippy::print_stdout)]
use std::time::Duration;

use quorate::{Config, Context, ReplicaWithSessions, SessionLimits, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

type Failure = Box<dyn std::error::Error + Send + Sync>;

mod v1 {
    use super::{Deserialize, Serialize, StateMachine};

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Shop {
        sales: u64,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum Command {
        Sell,
    }

    impl StateMachine for Shop {
        type Command = Command;
        type Response = u64;
        type Query = ();
        type Answer = u64;

        /// Returns the price.
        fn apply(&mut self, Command::Sell: Command) -> u64 {
            self.sales += 1;
            10
        }

        fn query(&self, (): ()) -> u64 {
            self.sales * 10
        }
    }
}

mod v2 {
    use super::{Context, Deserialize, Serialize, StateMachine};

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Shop {
        sales: u64,
        /// A new field. It stays at its default until `migrate` fills it.
        #[serde(default)]
        revenue: u64,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) enum Command {
        Sell,
        /// A new command. It is refused until all members know it.
        Donate(u64),
    }

    impl StateMachine for Shop {
        type Command = Command;
        type Response = u64;
        type Query = ();
        type Answer = u64;

        const VERSION: u32 = 2;

        fn apply_with(&mut self, command: Command, context: &mut Context<'_, Self>) -> u64 {
            self.sales += u64::from(matches!(command, Command::Sell));
            let amount = match command {
                // Keep the old price for entries that precede the upgrade.
                Command::Sell if context.version() < 2 => return 10,
                Command::Sell => 12,
                Command::Donate(amount) => amount,
            };
            self.revenue += amount;
            amount
        }

        fn migrate(&mut self, _context: &mut Context<'_, Self>) {
            self.revenue = self.sales * 10;
        }

        fn query(&self, (): ()) -> u64 {
            self.revenue
        }
    }
}

/// A node, and a customer who buys through it without a pause.
struct Process<S: StateMachine<Response = u64>> {
    node: ReplicaWithSessions<S>,
    leave: oneshot::Sender<()>,
    customer: JoinHandle<Result<u64, Failure>>,
}

impl<S: StateMachine<Response = u64>> Process<S> {
    fn start(config: Config, buy: fn() -> S::Command) -> Result<Self, Failure> {
        let node = config
            .machine(S::default())
            .with_sessions(SessionLimits::default())
            .start()?;
        let (through, (leave, mut left)) = (node.clone(), oneshot::channel());
        let customer = tokio::spawn(async move {
            let (session, mut paid) = (through.open_session().await?, 0);
            while left.try_recv().is_err() {
                paid += session.propose(buy()).await?;
            }
            Ok(paid)
        });
        Ok(Self {
            node,
            leave,
            customer,
        })
    }

    /// Sends the customer away. Returns the node, and what the customer has paid.
    async fn close(self) -> Result<(ReplicaWithSessions<S>, u64), Failure> {
        let _ = self.leave.send(());
        Ok((self.node, self.customer.await??))
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let dir = std::env::temp_dir().join(format!("quorate-upgrade-{}", std::process::id()));
    let peers = [1, 2, 3].map(|id| (id, format!("127.0.0.1:740{id}")));
    let config = |id: u64| {
        let mut config = Config::new(id).peers(peers.clone());
        config.request_timeout = Duration::from_secs(60); // Three nodes share one disk.
        config.data_dir(dir.join(id.to_string()))
    };
    let (mut old, mut new, mut paid) = (Vec::new(), Vec::new(), 0);
    for id in [1, 2, 3] {
        old.push(Process::<v1::Shop>::start(config(id), || v1::Command::Sell)?);
    }
    old[0].node.wait_for_version(1).await?;

    for (id, process) in (1..).zip(old) {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let (node, amount) = process.close().await?;
        node.shutdown().await;
        paid += amount;
        new.push(Process::<v2::Shop>::start(config(id), || v2::Command::Sell)?);
        println!("restarted n{id} with state machine version 2");
        if id == 1 {
            let session = new[0].node.open_session().await?;
            let refusal = session.propose(v2::Command::Donate(5)).await.err();
            let refusal = refusal.ok_or("`Donate` was accepted before all nodes were upgraded")?;
            println!("the new command `Donate` was rejected as expected:\n{refusal}");
        }
    }

    new[0].node.wait_for_version(2).await?;
    println!("state machine version 2 is active");
    paid += new[0]
        .node
        .open_session()
        .await?
        .propose(v2::Command::Donate(5))
        .await?;
    let mut nodes = Vec::new();
    for process in new {
        let (node, amount) = process.close().await?;
        nodes.push(node);
        paid += amount;
    }
    for node in &nodes {
        assert_eq!(node.read(()).await?, paid);
        println!("revenue on {} matches the total paid by clients", node.node());
    }
    println!("{}", nodes[0].overview());
    for node in nodes {
        node.shutdown().await;
    }
    Ok(std::fs::remove_dir_all(dir)?)
}
