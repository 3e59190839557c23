//! The load loop and the report of `quorate bench`, for ZooKeeper. `benches/compare` uses it.
//!
//! - A key is a child of the root. `fill` must create the nodes first.
//! - A read is a `sync` and a `getData`, sent together: ZooKeeper's nearest match to a linearizable read.

mod connection;
mod wire;

use anyhow::{anyhow, ensure};
use clap::ValueEnum;
use connection::Connection;
use futures::future::LocalBoxFuture;
use quorate_bench::{Answer, Keys, Load, Session, Turn, Workload, random_value};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use wire::{ANY_VERSION, Request};

#[derive(clap::Args)]
#[command(mut_arg("prefix", |arg| arg.default_value("/_qb")))]
pub(crate) struct Options {
    operation: Operation,
    #[command(flatten)]
    load: Load,
    /// Servers as host:port, separated by commas
    #[arg(long, value_name = "LIST", value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
    /// Bytes in each value
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    val_size: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Operation {
    /// Create 100 nodes in each request, unless one of them exists
    Fill,
    /// Write values
    Put,
    /// Read values
    Range,
    /// Read 90 of 100 random nodes, and write the others
    Mixed,
    /// Compare and write two nodes in each transaction; the nodes must be new
    Txn,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let args = Arc::new(options);
    let keys = Keys::new(&args.load, "");
    ensure!(keys.at(0).starts_with(b"/"), "--prefix must begin with a slash");
    if args.operation == Operation::Txn {
        keys.check_shares(2)?;
    }
    quorate_bench::measure(&args.load, args.clone()).await
}

impl Workload for Options {
    fn describe(&self) -> String {
        format!("{:?}, {} byte values", self.operation, self.val_size).to_lowercase()
    }

    fn open(self: Arc<Self>, number: u64) -> LocalBoxFuture<'static, anyhow::Result<Rc<dyn Session>>> {
        Box::pin(async move {
            let connection = Connection::new(self.endpoints.clone(), usize::try_from(number)?);
            let opened = connection.send(Request::sync(b"/")).await;
            opened.map_err(|reason| anyhow!("cannot open a session: {reason}"))?;
            let keys = Keys::new(&self.load, "");
            Ok(Rc::new(ZooKeeperSession {
                args: self,
                keys,
                connection,
                versions: RefCell::default(),
            }) as Rc<dyn Session>)
        })
    }
}

struct ZooKeeperSession {
    args: Arc<Options>,
    keys: Keys,
    connection: Connection,
    /// The version of each pair of nodes that a transaction has written, by the index of its first key.
    versions: RefCell<HashMap<u64, i32>>,
}

impl Session for ZooKeeperSession {
    fn request(&self, turn: Turn) -> LocalBoxFuture<'_, Result<Answer, String>> {
        Box::pin(async move {
            match self.args.operation {
                Operation::Fill => self.fill(turn.index).await,
                Operation::Put => self.put(turn.index).await,
                Operation::Range => self.get(turn.index).await,
                Operation::Mixed if fastrand::u8(..100) < 90 => self.get(fastrand::u64(..)).await,
                Operation::Mixed => self.put(fastrand::u64(..)).await,
                Operation::Txn => self.txn(turn).await,
            }
            .map(|()| Answer::Done)
        })
    }
}

impl ZooKeeperSession {
    async fn put(&self, key_index: u64) -> Result<(), String> {
        self.connection
            .send(self.set_data(key_index, ANY_VERSION))
            .await
            .map(drop)
    }

    async fn get(&self, key_index: u64) -> Result<(), String> {
        let path = self.keys.at(key_index);
        let synced = self.connection.send(Request::sync(&path));
        let data = self.connection.send(Request::get_data(&path)).await?;
        synced.await?;
        match data.starts_with(&i32::from(self.args.val_size).to_be_bytes()) {
            true => Ok(()),
            false => Err("a value does not have --val-size bytes".to_owned()),
        }
    }

    async fn txn(&self, turn: Turn) -> Result<(), String> {
        let key_indexes = self.keys.own_indexes(turn, 2);
        let version = self
            .versions
            .borrow()
            .get(&key_indexes.start)
            .copied()
            .unwrap_or(0);
        let request = Request::multi(
            key_indexes
                .clone()
                .map(|key_index| self.set_data(key_index, version)),
        );
        wire::check(wire::multi_error(self.connection.send(request).await?)?)?;
        self.versions.borrow_mut().insert(key_indexes.start, version + 1);
        Ok(())
    }

    async fn fill(&self, index: u64) -> Result<(), String> {
        let first = index % self.keys.count().div_ceil(100) * 100;
        let key_indexes = first..(first + 100).min(self.keys.count());
        let create =
            |key_index| Request::create(&self.keys.at(key_index), &random_value(self.args.val_size.into()));
        match wire::multi_error(
            self.connection
                .send(Request::multi(key_indexes.map(create)))
                .await?,
        )? {
            wire::NODE_EXISTS => Ok(()),
            code => wire::check(code),
        }
    }

    fn set_data(&self, key_index: u64, version: i32) -> Request {
        Request::set_data(
            &self.keys.at(key_index),
            &random_value(self.args.val_size.into()),
            version,
        )
    }
}
