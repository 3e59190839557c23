//! Three members in this process, which receive requests directly at the leader.

use std::sync::atomic::Ordering;

use anyhow::{Context, Error, Result, bail, ensure};
use quorate::{ReadError, ReplicaOf};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::machines::{Answer, Command, ENDLESS_QUERIES, Query, Texts};
use crate::shared::MEMBERS;
use crate::shared::load::Load;
use crate::shared::workloads::{self, Database};

pub struct Cluster<S: Texts> {
    leader: ReplicaOf<S>,
    _followers: Vec<ReplicaOf<S>>,
}

impl<S: Texts> Cluster<S> {
    pub async fn start() -> Result<Self> {
        let mut members = Vec::new();
        for member in MEMBERS {
            members.push(crate::config(member).start::<S>()?);
        }
        // A read completes only after the election and the first migration.
        for member in &members {
            member.read(Query::RowCount).await?.map_err(Error::msg)?;
        }
        let leader_id = members[0].overview().leader.context("no leader was elected")?;
        let leader = members.remove(usize::try_from(leader_id)? - 1);
        Ok(Self {
            leader,
            _followers: members,
        })
    }

    /// Measures inserts twice: first alone, and then while the leader executes a query for the whole duration.
    pub async fn slow_query(&self, load: Load) -> Result<Value> {
        workloads::preload(self).await?;
        let without = workloads::inserts(self, load).await?;

        let deadline = Instant::now() + load.duration;
        let query = async {
            let result = self.leader.read_until(Query::Endless, deadline).await;
            let ran_until_deadline = matches!(result, Err(ReadError::TimedOut)) && Instant::now() >= deadline;
            ensure!(
                ran_until_deadline,
                "the query did not time out at its deadline: {result:?}"
            );
            Ok(())
        };
        let (during, ()) = tokio::try_join!(workloads::inserts(self, load), query)?;

        let executions = ENDLESS_QUERIES.load(Ordering::Relaxed);
        ensure!(executions == 1, "the query was executed {executions} times");
        let overview = self.leader.overview();
        ensure!(
            overview.leader == Some(overview.node),
            "the leader changed during the run"
        );
        Ok(json!({ "without": without, "during": during }))
    }

    async fn propose(&self, command: Command) -> Result<()> {
        self.leader.propose(command).await?.map_err(Error::msg)
    }
}

impl<S: Texts> Database for Cluster<S> {
    async fn execute(&self, sql: String) -> Result<()> {
        self.propose(Command::Execute { sql }).await
    }

    async fn insert(&self, text: String) -> Result<()> {
        self.propose(Command::Insert { text, rows: 1 }).await
    }

    async fn text(&self, id: i64) -> Result<String> {
        let answer = self.leader.read(Query::Text { id }).await?;
        let Ok(Answer::Text(text)) = answer else {
            bail!("cannot read row {id}: {answer:?}");
        };
        Ok(text)
    }

    async fn row_count(&self) -> Result<i64> {
        crate::row_count_in(self.leader.read(Query::RowCount).await?)
    }
}
