//! Writing objects, and checking what was stored.

use super::objects::Objects;
use anyhow::{Context, ensure};
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use quorate_etcd_api::etcdserverpb::kv_client::KvClient;
use quorate_etcd_api::etcdserverpb::request_op::Request;
use quorate_etcd_api::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use quorate_harness::client::{Client, put_request};
use quorate_harness::eventually;
use quorate_harness::noise::Noise;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// The objects of a run.
pub(crate) struct Data {
    pub(crate) objects: Objects,
    pub(crate) count: u64,
}

/// The rate and the latencies of requests.
pub(crate) struct Timing {
    length: Duration,
    micros: Histogram<u64>,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            length: Duration::ZERO,
            micros: Histogram::new_with_max(LONGEST_MICROS, 3).expect("the bounds are valid constants"),
        }
    }
}

impl Timing {
    pub(crate) fn count(&self) -> u64 {
        self.micros.len()
    }

    /// The requests a second.
    pub(crate) fn rate(&self) -> f64 {
        self.micros.len() as f64 / self.length.as_secs_f64()
    }

    /// Adds a request beside which no other ran.
    pub(crate) fn record(&mut self, took: Duration) -> anyhow::Result<()> {
        self.length += took;
        Ok(self.micros.record(took.as_micros() as u64)?)
    }

    pub(crate) fn add(&mut self, later: &Timing) -> anyhow::Result<()> {
        self.length += later.length;
        Ok(self.micros.add(&later.micros)?)
    }
}

impl Data {
    /// Writes one version of every object, `batch` of them in each request. Returns the objects a second.
    pub(crate) async fn fill(
        &self,
        client: &Client,
        version: u64,
        (clients, batch): (usize, u64),
    ) -> anyhow::Result<f64> {
        let (next, begun) = (Cell::new(0), Instant::now());
        let write = async || {
            while next.get() < self.count {
                let first = next.replace(next.get() + batch);
                let numbers = first..next.get().min(self.count);
                eventually("a write", || self.put(client, numbers.clone(), version)).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..clients).map(|_| write())).await?;
        Ok(self.count as f64 / begun.elapsed().as_secs_f64())
    }

    /// Has four clients write random objects again, as fast as they can, until `work` is done.
    pub(crate) async fn under_load(
        &self,
        client: &Client,
        version: u64,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Timing> {
        let micros = RefCell::new(Timing::default().micros);
        let begun = Instant::now();
        let is_done = Cell::new(false);
        let write = async |mut noise: Noise| -> anyhow::Result<()> {
            while !is_done.get() {
                let (number, sent) = (noise.number() % self.count, Instant::now());
                eventually("a write", || self.put(client, number..number + 1, version)).await?;
                micros.borrow_mut().record(sent.elapsed().as_micros() as u64)?;
            }
            Ok(())
        };
        // Each call writes other objects. The last puts are waited for, because they may be the slowest.
        let clients = (0..4).map(|client| write(Noise(RandomState::new().hash_one(client))));
        tokio::try_join!(try_join_all(clients), async {
            work.await.map(|()| is_done.set(true))
        })?;
        Ok(Timing {
            length: begun.elapsed(),
            micros: micros.into_inner(),
        })
    }

    /// Counts all objects at a revision (0: the newest), and compares a sample of them with what was written.
    pub(crate) async fn check(&self, client: &Client, revision: i64, version: u64) -> anyhow::Result<Timing> {
        let read = async |request: RangeRequest| {
            let request = RangeRequest { revision, ..request };
            anyhow::Ok(KvClient::new(client.channel()).range(request).await?.into_inner())
        };
        let all = RangeRequest {
            key: "/".into(),
            range_end: "0".into(),
            count_only: true,
            ..RangeRequest::default()
        };
        let count = eventually("a count", || read(all.clone())).await?.count;
        ensure!(
            u64::try_from(count)? == self.count,
            "{count} of {} objects are there",
            self.count
        );
        let mut timing = Timing::default();
        let mut noise = Noise(!version);
        for _ in 0..SAMPLE {
            let (number, sent) = (noise.number() % self.count, Instant::now());
            let one = RangeRequest {
                key: self.objects.key(number).into(),
                ..RangeRequest::default()
            };
            let found = eventually("a read", || read(one.clone())).await?.kvs.pop();
            timing.record(sent.elapsed())?;
            let found = found.with_context(|| format!("object {number} is missing"))?;
            ensure!(
                found.value == self.objects.value(number, version),
                "object {number} is wrong"
            );
        }
        Ok(timing)
    }

    async fn put(&self, client: &Client, numbers: std::ops::Range<u64>, version: u64) -> anyhow::Result<()> {
        let put = |number| put_request(&self.objects.key(number), self.objects.value(number, version));
        let mut kv = KvClient::new(client.channel());
        if numbers.end == numbers.start + 1 {
            kv.put(put(numbers.start)).await?;
        } else {
            let success = numbers
                .map(|number| RequestOp {
                    request: Some(Request::RequestPut(put(number))),
                })
                .collect();
            kv.txn(TxnRequest {
                success,
                ..TxnRequest::default()
            })
            .await?;
        }
        Ok(())
    }
}

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p99, most] =
            [0.5, 0.99, 1.0].map(|part| self.micros.value_at_quantile(part) as f64 / 1000.0);
        write!(
            f,
            "{:.0}/s, p50 {p50:.1} ms, p99 {p99:.1} ms, slowest {most:.0} ms, {} of {} over 20 ms",
            self.rate(),
            self.micros.count_between(20_000, u64::MAX),
            self.count()
        )
    }
}

const SAMPLE: u32 = 1000;
const LONGEST_MICROS: u64 = 3_600_000_000;
