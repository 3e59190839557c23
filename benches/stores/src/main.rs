//! The members and clients that `measure.py` starts.

#[path = "../../../crates/replica/examples/notes/sqlite.rs"]
mod sqlite;

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail, ensure};
use futures_util::future::try_join_all;
use quorate::{ClientConfig, ClientPort, Config, Context, SessionLimits, StateMachine, store::Store};

/// Texts in SQLite, or else in memory.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Texts<const IN_STORE: bool>(Vec<String>, #[serde(skip)] sqlite::Sqlite);

impl<const IN_STORE: bool> StateMachine for Texts<IN_STORE> {
    /// A text, and the number of its rows.
    type Command = (String, usize);
    type Response = ();
    type Query = ();
    type Answer = u32;

    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        IN_STORE.then_some(&mut self.1)
    }

    fn migrate(&mut self, _: &mut Context<'_, Self>) {
        self.1.write(|db| db.execute(CREATE, [])).expect(CREATE);
    }

    fn apply(&mut self, (text, rows): Self::Command) {
        for text in std::iter::repeat_n(text, rows) {
            match IN_STORE {
                true => drop(self.1.write(|db| db.prepare_cached(INSERT)?.execute([text]))),
                false => self.0.push(text),
            }
        }
    }

    fn query(&self, (): ()) -> u32 {
        self.1.read().query_row(LAST, [], |row| row.get(0)).unwrap_or(0)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let words = Vec::from_iter(std::env::args().skip(1));
    let connect =
        |ids: &[u64]| ClientConfig::new(ids.iter().map(|id| address(2, *id))).connect::<Texts<true>>();
    match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["sqlite", id] => member::<true>(id.parse()?).await?,
        ["memory", id] => member::<false>(id.parse()?).await?,
        ["count", id] => println!("{}", connect(&[id.parse()?]).await?.read(()).await?),
        ["insert", clients, seconds, bytes, rows] => {
            let (client, command) = (connect(&IDS).await?, ("x".repeat(bytes.parse()?), rows.parse()?));
            load(clients, seconds, async || {
                Ok(client.propose(command.clone()).await?)
            })
            .await?;
        }
        ["quorate", clients, seconds] => {
            let nodes = try_join_all(IDS.map(async |id| config(id).start::<Texts<true>>())).await?;
            nodes[0].read(()).await?;
            let leader = &nodes[nodes[0].overview().leader.unwrap_or(1) as usize - 1];
            let insert = async || Ok(leader.propose(("x".repeat(100), 1)).await?);
            ensure!(load(clients, seconds, insert).await? == leader.read(()).await?);
        }
        ["hiqlite", clients, seconds] => {
            let nodes = try_join_all(IDS.map(start_hiqlite)).await?;
            let leader = &nodes[nodes[0].metrics_db().await?.current_leader.unwrap_or(1) as usize - 1];
            leader.execute(CREATE, Vec::new()).await?;
            let insert = async || Ok(leader.execute(INSERT, vec!["x".repeat(100).into()]).await?);
            let count = load(clients, seconds, insert).await?;
            ensure!(i64::from(count) == leader.query_raw_one(LAST, Vec::new()).await?.get::<i64>("id"));
        }
        _ => bail!("run measure.py"),
    }
    std::process::exit(0)
}

async fn member<const IN_STORE: bool>(id: u64) -> Result<()> {
    let setup = config(id).machine(Texts::<IN_STORE>::default());
    let node = setup.with_sessions(SessionLimits::default()).start()?;
    node.serve_clients(ClientPort::new(address(2, id))).await?;
    Ok(node.run_until_signal().await?)
}

async fn start_hiqlite(node_id: u64) -> Result<hiqlite::Client> {
    let node = |id| hiqlite::Node {
        id,
        addr_raft: address(1, id),
        addr_api: address(2, id),
    };
    let mut config = hiqlite::NodeConfig::default();
    (config.node_id, config.nodes, config.data_dir) =
        (node_id, IDS.map(node).into(), node_id.to_string().into());
    (config.listen_addr_api, config.listen_addr_raft) = ("127.0.0.1".into(), "127.0.0.1".into());
    (config.secret_api, config.secret_raft) = ("a".repeat(32), "r".repeat(32));
    let client = tokio::spawn(hiqlite::start_node(config)).await??;
    while client.metrics_db().await?.membership_config.voter_ids().count() < IDS.len() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(client)
}

/// Prints the number of calls, and the seconds that the slowest has taken.
async fn load<T>(clients: &str, seconds: &str, call: impl AsyncFn() -> Result<T>) -> Result<u32> {
    let end = Instant::now() + Duration::from_secs_f64(seconds.parse()?);
    let (count, slowest) = (Cell::new(0), Cell::new(Duration::ZERO));
    let client = async |_| {
        while let Some(begun) = Some(Instant::now()).filter(|now| *now < end) {
            call().await?;
            count.update(|count| count + 1);
            slowest.update(|slowest| slowest.max(begun.elapsed()));
        }
        Ok::<_, Error>(())
    };
    try_join_all((0..clients.parse::<u32>()?).map(client)).await?;
    println!("{} {}", count.get(), slowest.get().as_secs_f64());
    Ok(count.get())
}

fn config(id: u64) -> Config {
    (Config::new(id).peers(IDS.map(|id| (id, address(1, id))))).data_dir(id.to_string())
}

fn address(kind: u8, id: u64) -> String {
    format!("127.0.0.1:274{kind}{id}")
}

const IDS: [u64; 3] = [1, 2, 3];
const CREATE: &str = "CREATE TABLE texts (id INTEGER PRIMARY KEY, text TEXT NOT NULL)";
const INSERT: &str = "INSERT INTO texts (text) VALUES ($1)";
const LAST: &str = "SELECT max(id) AS id FROM texts";
