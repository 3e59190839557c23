//! The workloads that compare libraries. Each one fails if the database returns a wrong result.

use std::cell::Cell;

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};

use super::load::{Load, Measurement};

/// The leader of a cluster that has the table `texts`. All reads are linearizable.
pub trait Database {
    async fn execute(&self, sql: String) -> Result<()>;
    async fn insert(&self, text: String) -> Result<()>;
    async fn text(&self, id: i64) -> Result<String>;
    async fn row_count(&self) -> Result<i64>;
}

/// Runs the named workload on an empty table, and returns its measurements by name.
pub async fn run(workload: &str, database: &impl Database, load: Load) -> Result<Value> {
    match workload {
        "inserts" => Ok(json!({ "writes": inserts(database, load).await? })),
        "reads" => {
            preload(database).await?;
            Ok(json!({ "reads": reads(database, load, &Cell::new(PRELOADED_ROWS)).await? }))
        }
        "reads-with-writes" => reads_with_writes(database, load).await,
        _ => bail!("unknown workload {workload:?}"),
    }
}

/// Inserts one row per request.
pub async fn inserts(database: &impl Database, load: Load) -> Result<Measurement> {
    let rows_before = database.row_count().await?;
    let writes = load.run(async || database.insert(inserted_text()).await).await?;
    check_row_count(database, rows_before + writes.requests).await?;
    Ok(writes)
}

/// Fills an empty table with rows whose texts are all different.
pub async fn preload(database: &impl Database) -> Result<()> {
    let sql = format!(
        "WITH RECURSIVE ids (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < {PRELOADED_ROWS})
         INSERT INTO texts SELECT id, printf('%0{TEXT_BYTES}d', id) FROM ids"
    );
    database.execute(sql).await?;
    check_row_count(database, PRELOADED_ROWS).await
}

async fn reads_with_writes(database: &impl Database, load: Load) -> Result<Value> {
    preload(database).await?;
    let acknowledged_rows = Cell::new(PRELOADED_ROWS);
    let write_load = Load {
        clients: CONCURRENT_WRITERS,
        ..load
    };
    let writing = write_load.run(async || {
        database.insert(inserted_text()).await?;
        acknowledged_rows.update(|rows| rows + 1);
        Ok(())
    });
    let (reads, writes) = tokio::try_join!(reads(database, load, &acknowledged_rows), writing)?;
    check_row_count(database, acknowledged_rows.get()).await?;
    Ok(json!({ "reads": reads, "writes": writes }))
}

async fn reads(database: &impl Database, load: Load, acknowledged_rows: &Cell<i64>) -> Result<Measurement> {
    let sent = Cell::new(0_i64);
    load.run(async || {
        sent.update(|sent| sent + 1);
        // IDs are consecutive, so once N rows are acknowledged, a read that misses row N is stale.
        let checks_freshness = sent.get() % FRESHNESS_CHECK_INTERVAL == 0;
        let id = if checks_freshness {
            acknowledged_rows.get()
        } else {
            sent.get() * READ_STRIDE % PRELOADED_ROWS + 1
        };
        let text = database.text(id).await?;
        ensure!(text == expected_text(id), "row {id} has the wrong text {text:?}");
        Ok(())
    })
    .await
}

async fn check_row_count(database: &impl Database, expected: i64) -> Result<()> {
    let found = database.row_count().await?;
    ensure!(
        found == expected,
        "the table has {found} rows instead of {expected}"
    );
    Ok(())
}

fn expected_text(id: i64) -> String {
    if id <= PRELOADED_ROWS {
        format!("{id:0TEXT_BYTES$}")
    } else {
        inserted_text()
    }
}

fn inserted_text() -> String {
    "x".repeat(TEXT_BYTES)
}

const TEXT_BYTES: usize = 100;
const PRELOADED_ROWS: i64 = 10_000;
const CONCURRENT_WRITERS: u32 = 4;
const FRESHNESS_CHECK_INTERVAL: i64 = 10;
/// A prime, which spreads consecutive reads across the table.
const READ_STRIDE: i64 = 7919;
