//! The Quorate members and clients that `measure.py` starts. Data is stored in the working directory.

mod content;
mod in_process;
mod machines;
#[rustfmt::skip]
#[allow(clippy::all, reason = "the released file must not change")]
#[path = "../../../tests/released/sqlite_adapter.rs"]
mod old_adapter;
mod shared;

use std::time::Duration;

use anyhow::{Error, Result, bail};
use quorate::{ClientConfig, ClientOf, ClientPort, Config, SessionLimits};
use serde_json::json;

use content::Content;
use in_process::Cluster;
use machines::{Answer, Command, InMemory, InSqlite, Outcome, Query, Texts};
use shared::load::Load;
use shared::{MEMBERS, client_address, finish, peer_address, workloads};

#[tokio::main]
async fn main() -> Result<()> {
    shared::start_logging();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match &arguments[..] {
        ["quorate-sqlite", rest @ ..] => run::<InSqlite<quorate_sqlite::Sqlite>>(rest).await,
        ["old-adapter", rest @ ..] => run::<InSqlite<old_adapter::Sqlite>>(rest).await,
        ["memory", rest @ ..] => run::<InMemory>(rest).await,
        _ => bail!(USAGE),
    }
}

async fn run<S: Texts>(arguments: &[&str]) -> Result<()> {
    match *arguments {
        ["member", member] => serve::<S>(member.parse()?).await,
        ["count", member] => {
            let client = connect::<S>(&[member.parse()?]).await?;
            finish(&json!(row_count_in(client.read(Query::RowCount).await?)?))
        }
        ["execute", sql] => {
            let mut config = ClientConfig::new(MEMBERS.map(client_address));
            config.request_timeout = STATEMENT_TIMEOUT;
            let client = config.connect::<S>().await?;
            let outcome = client.propose(Command::Execute { sql: sql.to_owned() }).await?;
            finish(&json!(outcome.map_err(Error::msg)?))
        }
        ["send", clients, seconds, row_bytes, rows, content] => {
            let command = insert_command(content, row_bytes.parse()?, rows.parse()?)?;
            let client = connect::<S>(&MEMBERS).await?;
            let send = async || client.propose(command.clone()).await?.map_err(Error::msg);
            let writes = Load::parse(clients, seconds)?.run(send).await?;
            finish(&json!({ "writes": writes }))
        }
        [workload, clients, seconds] => {
            let load = Load::parse(clients, seconds)?;
            let cluster = Cluster::<S>::start().await?;
            let result = match workload {
                "slow-query" => cluster.slow_query(load).await?,
                _ => workloads::run(workload, &cluster, load).await?,
            };
            finish(&result)
        }
        _ => bail!(USAGE),
    }
}

fn insert_command(content: &str, row_bytes: usize, rows: usize) -> Result<Command> {
    let text = "x".repeat(row_bytes);
    let content = match content {
        "repeated" => return Ok(Command::Insert { text, rows }),
        "text" => Content::Text,
        "random" => Content::Random,
        _ => bail!("unknown content {content:?}; use repeated, text or random"),
    };
    Ok(Command::Generate {
        content,
        padding: text,
        rows,
    })
}

async fn serve<S: Texts>(member: u64) -> Result<()> {
    // The recovery workload bootstraps the cluster while its third member is still down.
    let setup = config(member).assume_no_import().machine(S::default());
    let node = setup.with_sessions(SessionLimits::default()).start()?;
    node.serve_clients(ClientPort::new(client_address(member)))
        .await?;
    Ok(node.run_until_signal().await?)
}

async fn connect<S: Texts>(members: &[u64]) -> Result<ClientOf<S>> {
    let addresses = members.iter().copied().map(client_address);
    Ok(ClientConfig::new(addresses).connect::<S>().await?)
}

fn config(member: u64) -> Config {
    let peers = MEMBERS.map(|peer| (peer, peer_address(peer)));
    Config::new(member).peers(peers).data_dir(member.to_string())
}

fn row_count_in(answer: Outcome<Answer>) -> Result<i64> {
    let Ok(Answer::Count(count)) = answer else {
        bail!("cannot count the rows: {answer:?}");
    };
    Ok(count)
}

const STATEMENT_TIMEOUT: Duration = Duration::from_secs(600);
const USAGE: &str = "usage: quorate-bench-stores quorate-sqlite|old-adapter|memory COMMAND
  member ID                                    run one member
  count ID                                     count the rows on a running member
  execute SQL                                  execute a statement, which may take minutes
  send CLIENTS SECONDS ROW_BYTES ROWS CONTENT  send commands that each insert ROWS rows
  WORKLOAD CLIENTS SECONDS                     run a workload on three members in this process";
