//! The workloads for etcd's API, and their preparation.

mod lists;
mod requests;
mod tally;
mod watchers;

use crate::connection::{Cluster, Connection};
use crate::data::{Keys, node_lease, object, random_value};
use crate::load::{self, INTERRUPTED, Session, Workload};
use crate::options::{Command, Common, Lists, Load};
use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use quorate_etcd_api::etcdserverpb::WatchCreateRequest;
use requests::EtcdSession;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use watchers::Watchers;

#[derive(Clone, Copy)]
enum Operation {
    Put,
    Range { serializable: bool },
    Mixed { reads: u8 },
    Txn,
    Lease,
    Watch { watchers: NonZeroU64 },
    NodeLeases { watchers: NonZeroU64 },
    Fill,
    List(Lists),
}

#[derive(Clone)]
struct EtcdWorkload {
    operation: Operation,
    cluster: Cluster,
    keys: Keys,
    /// True if the keys are not taken in turn. A fill still writes each of them once.
    is_random: bool,
    value_size: usize,
    /// Makes a value, given the index of its key and its size.
    value: fn(u64, usize) -> Bytes,
    /// The latest known revision of each key. It is empty if the workload needs none.
    revisions: Arc<[AtomicI64]>,
    watchers: Option<Arc<Watchers>>,
    small_reads: Arc<Mutex<Vec<Duration>>>,
}

/// A workload that is ready to be measured.
pub(crate) struct Prepared {
    pub(crate) load: Load,
    pub(crate) workload: Arc<dyn Workload>,
    /// A note for the user if the workload leaves keys in the cluster.
    pub(crate) note: Option<String>,
}

/// Connects to the cluster, and writes the keys that the workload expects.
pub(crate) async fn prepare(command: Command) -> anyhow::Result<Prepared> {
    let is_random = matches!(
        command,
        Command::Put { random: true, .. }
            | Command::Range { random: true, .. }
            | Command::Mixed { .. }
            | Command::Fill { objects: true, .. }
    );
    let (operation, folder, Common { mut load, cluster }, value_size) = parts(command);
    let mut workload = EtcdWorkload {
        operation,
        cluster: Cluster::reach(&cluster).await?,
        keys: Keys::new(&load, folder),
        is_random,
        value_size,
        value: |_, size| random_value(size),
        revisions: Arc::default(),
        watchers: None,
        small_reads: Arc::default(),
    };
    match operation {
        Operation::Put | Operation::Range { .. } => {}
        Operation::Fill => {
            load.total = load.total.or(NonZeroU64::new(workload.batches()));
            if is_random {
                workload.value = object;
            }
        }
        Operation::List(_) => load.total = load.total.or(load.duration.is_none().then_some(NonZeroU64::MIN)),
        Operation::Lease => workload.keys.check_shares(1)?,
        Operation::Mixed { .. } => workload.fill(&load).await?,
        Operation::Txn => {
            workload.keys.check_shares(TXN_KEYS)?;
            workload.fill(&load).await?;
        }
        Operation::Watch { watchers } => {
            workload.fill(&load).await?;
            workload.watch(&load, watchers);
        }
        Operation::NodeLeases { watchers } => {
            workload.keys.check_shares(1)?;
            workload.value = node_lease;
            workload.fill(&load).await?;
            workload.cluster.add_kubernetes_metadata();
            workload.watch(&load, watchers);
        }
    }
    let leaves_keys = !matches!(
        operation,
        Operation::Range { .. } | Operation::List(_) | Operation::Lease
    );
    let note = leaves_keys.then(|| workload.keys.cleanup_note());
    Ok(Prepared {
        load,
        workload: Arc::new(workload),
        note,
    })
}

/// The operation of a command, the folder of its keys, its flags, and the size of its values.
fn parts(command: Command) -> (Operation, &'static str, Common, usize) {
    let (operation, folder, writes) = match command {
        Command::Range {
            common, serializable, ..
        } => return (Operation::Range { serializable }, "", common, 0),
        Command::List { common, lists } => return (Operation::List(lists), "", common, 0),
        Command::Put { writes, .. } => (Operation::Put, "", writes),
        Command::Fill { writes, .. } => (Operation::Fill, "", writes),
        Command::Mixed { writes, reads } => (Operation::Mixed { reads }, "", writes),
        Command::Txn(writes) => (Operation::Txn, "txn/", writes),
        Command::Lease(writes) => (Operation::Lease, "lease/", writes),
        Command::Watch { writes, watchers } => (Operation::Watch { watchers }, "watch/", writes),
        Command::NodeLeases { writes, watchers } => (
            Operation::NodeLeases { watchers },
            "leases/kube-node-lease/node-",
            writes,
        ),
    };
    (operation, folder, writes.common, writes.val_size)
}

impl EtcdWorkload {
    /// Writes each key, and remembers its revision.
    async fn fill(&mut self, load: &Load) -> anyhow::Result<()> {
        ensure!(
            self.keys.count() <= MAX_REVISIONS,
            "this workload tracks every key in memory; set --key-space to at most {MAX_REVISIONS}"
        );
        self.revisions = (0..self.keys.count()).map(|_| AtomicI64::new(0)).collect();
        let load = Load {
            clients: FILL_CLIENTS,
            conns: load.conns.min(FILL_CLIENTS),
            total: NonZeroU64::new(self.batches()),
            duration: None,
            rate: None,
            ..load.clone()
        };
        let fill = Self {
            operation: Operation::Fill,
            is_random: false,
            ..self.clone()
        };
        let outcome = load::run(&load, Arc::new(fill), "fill").await?;
        outcome
            .check()
            .context("failed to write the initial benchmark keys")?;
        ensure!(outcome.answered() == self.batches(), INTERRUPTED);
        Ok(())
    }

    /// Adds watchers of all changes after the fill.
    fn watch(&mut self, load: &Load, count: NonZeroU64) {
        let (key, range_end) = self.keys.range();
        let filled = self.revisions.iter().map(|revision| revision.load(Relaxed)).max();
        let is_kubernetes = matches!(self.operation, Operation::NodeLeases { .. });
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision: filled.unwrap_or(0).saturating_add(1),
            prev_kv: is_kubernetes,
            progress_notify: is_kubernetes,
            ..WatchCreateRequest::default()
        };
        self.watchers = Some(Arc::new(Watchers::new(
            load,
            count.get(),
            request,
            self.value_size,
        )));
    }

    /// The number of keys in a transaction of a fill, within etcd's default limits.
    fn batch_size(&self) -> u64 {
        (BATCH_BYTES / (self.keys.at(0).len() + self.value_size)).clamp(1, 100) as u64
    }

    fn batches(&self) -> u64 {
        self.keys.count().div_ceil(self.batch_size())
    }

    fn revision(&self, index: u64) -> i64 {
        self.slot(index).map_or(0, |known| known.load(Relaxed))
    }

    fn remember(&self, index: u64, revision: i64) {
        if let Some(known) = self.slot(index) {
            known.fetch_max(revision, Relaxed);
        }
    }

    fn slot(&self, index: u64) -> Option<&AtomicI64> {
        self.revisions.get(usize::try_from(index).ok()?)
    }
}

impl Workload for EtcdWorkload {
    fn describe(&self) -> String {
        let name = match self.operation {
            Operation::Range { serializable: true } => return "range, serializable".to_owned(),
            Operation::Range { serializable: false } => return "range, linearizable".to_owned(),
            Operation::List(lists) => return lists.describe(),
            Operation::Put => "put",
            Operation::Mixed { reads } => &format!("mixed, {reads}% reads"),
            Operation::Txn => "txn",
            Operation::Lease => "lease",
            Operation::Watch { watchers } => &format!("watch, {watchers} watchers"),
            Operation::NodeLeases { watchers } => &format!("node-leases, {watchers} watchers"),
            Operation::Fill => &format!("fill, up to {} keys in a request", self.batch_size()),
        };
        format!("{name}, {} byte values", self.value_size)
    }

    fn open(self: Arc<Self>, number: u64) -> LocalBoxFuture<'static, anyhow::Result<Rc<dyn Session>>> {
        Box::pin(async move {
            let connection = Rc::new(Connection::open(self.cluster.clone(), number).await?);
            if let Some(watchers) = self.watchers.clone() {
                watchers
                    .start(usize::try_from(number)?, connection.clone())
                    .await?;
            }
            let session = EtcdSession {
                workload: self,
                connection,
            };
            session.wait_for_fill().await;
            Ok(Rc::new(session) as Rc<dyn Session>)
        })
    }

    fn finish(&self) -> LocalBoxFuture<'_, Result<u64, String>> {
        Box::pin(async {
            match &self.watchers {
                Some(watchers) => watchers.finish().await,
                None => Ok(0),
            }
        })
    }

    fn small_reads(&self) -> Vec<Duration> {
        self.small_reads.lock().expect("no holder panics").clone()
    }
}

const TXN_KEYS: u64 = 2;
const BATCH_BYTES: usize = 256 << 10;
const FILL_CLIENTS: NonZeroU64 = NonZeroU64::new(16).expect("it is not 0");
const MAX_REVISIONS: u64 = 100_000_000;
