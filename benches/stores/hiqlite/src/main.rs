//! Runs one workload on three hiqlite members in this process. `measure.py` starts this binary.

#[path = "../../src/shared/mod.rs"]
mod shared;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures_util::future::try_join_all;
use hiqlite::{Client, Node, NodeConfig};

use shared::load::Load;
use shared::workloads::{self, Database};
use shared::{COUNT_ROWS, CREATE_TABLE, INSERT_TEXT, MEMBERS, SELECT_TEXT};

#[tokio::main]
async fn main() -> Result<()> {
    shared::start_logging();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [workload, clients, seconds] = &arguments[..] else {
        bail!("usage: quorate-bench-hiqlite WORKLOAD CLIENTS SECONDS");
    };
    let load = Load::parse(clients, seconds)?;

    let members = try_join_all(MEMBERS.map(start_member)).await?;
    let metrics = members[0].metrics_db().await?;
    let leader_id = metrics.current_leader.context("no leader was elected")?;
    let leader = Leader(members[usize::try_from(leader_id)? - 1].clone());
    leader.execute(CREATE_TABLE.to_owned()).await?;
    shared::finish(&workloads::run(workload, &leader, load).await?)
}

/// Starts a member, and waits until all members are voters.
async fn start_member(node_id: u64) -> Result<Client> {
    let nodes = MEMBERS.map(|id| Node {
        id,
        addr_raft: shared::peer_address(id),
        addr_api: shared::client_address(id),
    });
    let config = NodeConfig {
        node_id,
        nodes: nodes.into(),
        data_dir: node_id.to_string().into(),
        listen_addr_api: "127.0.0.1".into(),
        listen_addr_raft: "127.0.0.1".into(),
        secret_api: "a".repeat(32),
        secret_raft: "r".repeat(32),
        ..NodeConfig::default()
    };
    let client = tokio::spawn(hiqlite::start_node(config)).await??;
    while client.metrics_db().await?.membership_config.voter_ids().count() < MEMBERS.len() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(client)
}

struct Leader(Client);

impl Database for Leader {
    async fn execute(&self, sql: String) -> Result<()> {
        self.0.execute(sql, Vec::new()).await?;
        Ok(())
    }

    async fn insert(&self, text: String) -> Result<()> {
        self.0.execute(INSERT_TEXT, vec![text.into()]).await?;
        Ok(())
    }

    async fn text(&self, id: i64) -> Result<String> {
        let mut rows = self.0.query_consistent(SELECT_TEXT, vec![id.into()]).await?;
        let row = rows.first_mut().with_context(|| format!("row {id} is missing"))?;
        Ok(row.try_get("text")?)
    }

    async fn row_count(&self) -> Result<i64> {
        let mut rows = self.0.query_consistent(COUNT_ROWS, Vec::new()).await?;
        let row = rows.first_mut().context("the count returned no row")?;
        Ok(row.try_get("count")?)
    }
}
