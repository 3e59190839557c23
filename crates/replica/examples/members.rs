//! Replaces a failed node in a three-node cluster, then stops a second node to show that the replacement
//! counts toward the quorum.
//!
//! Usage: `cargo run --release -p quorate --example members`
#![allow(clippy::print_stdout)]
use quorate::{Config, MemberContext, NodeId, ReconfigureError, StateMachine, Target};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Response = u64;
    type Query = ();
    type Answer = u64;
    fn apply(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = std::env::temp_dir().join(format!("quorate-members-{}", std::process::id()));
    let address = |id| format!("127.0.0.1:720{id}");
    let config = |id: u64| Config::new(id).data_dir(dir.join(id.to_string()));
    let founders = [1, 2, 3].map(|id| (id, address(id)));
    let mut nodes = Vec::new();
    for id in [1, 2, 3] {
        nodes.push(config(id).peers(founders.clone()).start::<Counter>()?);
    }
    println!("n1 incremented the counter to {}", nodes[0].propose(1).await?);
    println!("stopping {}", nodes.remove(2).node()); // Dropping the last handle stops the node.

    // This returns once the change is committed. It then continues by itself, whichever node leads.
    let info = MemberContext::at("the new one", address(4)).into_info();
    let change = nodes[0].change_members::<ReconfigureError>(|members| {
        Ok(Target::of(members)
            .with_voter(NodeId(4), info.clone())?
            .without(NodeId(3))?)
    });
    let change = change.await?;
    nodes.push(
        config(4)
            .peers([1, 2, 4].map(|id| (id, address(id))))
            .join()
            .start::<Counter>()?,
    );
    change.done().await?; // The new node has caught up, and votes.
    println!(
        "replaced n3 with n4; new membership: {}",
        nodes[0].status().await?.configuration
    );

    println!("stopping {}", nodes.remove(0).node());
    println!("n4 read counter value {}", nodes[1].read(()).await?);
    for node in nodes {
        node.shutdown().await;
    }
    Ok(std::fs::remove_dir_all(dir)?)
}
