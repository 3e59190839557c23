//! The clients that misbehave. Each does the same again and again, whatever the member answers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use quorate_etcd_api::etcdserverpb::watch_client::WatchClient;
use quorate_etcd_api::etcdserverpb::*;
use quorate_etcd_api::v3lockpb::LockRequest;
use quorate_etcd_api::v3lockpb::lock_client::LockClient;
use quorate_harness::client::{put_request, watch_request};
use tokio::io::AsyncReadExt;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tonic::codec::CompressionEncoding;

use super::target::{Target, first_keys, log_in, next_piece};

/// The running clients.
pub(crate) struct Crowd {
    runtime: Runtime,
    counts: Vec<(&'static str, usize, Arc<[AtomicUsize; 2]>)>,
}

/// One round of the client with this number.
type Round = fn(Target, usize) -> BoxFuture<'static, anyhow::Result<()>>;

/// The name, the number of clients and the round of each kind.
const KINDS: [(&str, usize, Round); 11] = [
    ("slow readers", 10, |target, _| read_slowly(target).boxed()),
    ("stalled readers", 20, |target, _| stall_list(target).boxed()),
    ("readers of whole lists", 1, |target, _| {
        async move { target.list_whole(HOST).await.map(drop) }.boxed()
    }),
    ("stalled watchers of history", 20, |target, number| {
        stall_watch(target, number).boxed()
    }),
    ("clients with 100 watchers", 5, |target, _| {
        watch_many(target).boxed()
    }),
    ("clients with 50 lock waiters", 4, |target, _| {
        wait_for_locks(target).boxed()
    }),
    ("leakers of 400 connections", 3, |target, number| {
        leak(target, number).boxed()
    }),
    ("clients with 20 logins at once", 1, |target, _| {
        log_in_often(target).boxed()
    }),
    ("gateway readers that stall", 5, |target, _| {
        stall_gateway(target).boxed()
    }),
    ("readers of 40 MB with gzip", 1, |target, _| {
        read_compressed(target).boxed()
    }),
    ("clients with 10 puts of 1 MB at once", 1, |target, _| {
        put_large(target).boxed()
    }),
];

impl Crowd {
    /// Starts the clients on a thread with the lowest priority, as if they ran on other machines.
    pub(crate) fn start(target: &Target, times: usize, only: &str) -> anyhow::Result<Crowd> {
        let lower = || {
            // Without it the figures are only worse.
            let _ = rustix::process::nice(19);
        };
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder
            .worker_threads(1)
            .on_thread_start(lower)
            .enable_all()
            .build()?;
        let mut counts = Vec::new();
        for (name, clients, round) in KINDS.into_iter().filter(|(name, ..)| name.contains(only)) {
            let rounds = Arc::new([0, 0].map(AtomicUsize::new));
            for number in 0..clients * times {
                let (target, rounds) = (target.clone(), Arc::clone(&rounds));
                runtime.spawn(async move {
                    loop {
                        let has_failed = round(target.clone(), number).await.is_err();
                        rounds[usize::from(has_failed)].fetch_add(1, Ordering::Relaxed);
                        sleep(PAUSE).await;
                    }
                });
            }
            counts.push((name, clients * times, rounds));
        }
        Ok(Crowd { runtime, counts })
    }

    /// Ends the clients. Returns each kind with a description of its rounds.
    pub(crate) fn stop(self) -> Vec<(&'static str, String)> {
        self.runtime.shutdown_background();
        let describe = |(name, clients, rounds): (_, usize, Arc<[AtomicUsize; 2]>)| {
            let [ended, failed] = [0, 1].map(|index| rounds[index].load(Ordering::Relaxed));
            (
                name,
                format!("{clients}: {ended} rounds ended, {failed} were refused or cut"),
            )
        };
        self.counts.into_iter().map(describe).collect()
    }
}

/// Reads a list at 300 KB a second for a while.
async fn read_slowly(target: Target) -> anyhow::Result<()> {
    let (mut body, _channel) = target.list(HOST).await?;
    let read = async {
        while let Some(piece) = next_piece(&mut body).await? {
            sleep(Duration::from_micros(piece.len() as u64 * 10 / 3)).await;
        }
        Ok(())
    };
    timeout(STAY, read).await.unwrap_or(Ok(()))
}

async fn stall_list(target: Target) -> anyhow::Result<()> {
    let _unread = target.list(HOST).await?;
    sleep(STAY).await;
    Ok(())
}

async fn stall_watch(target: Target, number: usize) -> anyhow::Result<()> {
    let RangeRequest { key, range_end, .. } = first_keys(target.keys);
    let start_revision = i64::try_from(2 + number * 17 % target.keys)?;
    let _unread = watch(
        &target,
        vec![WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..Default::default()
        }],
    )
    .await?;
    sleep(STAY).await;
    Ok(())
}

/// Watches the key that the large puts write, and many that nobody does.
async fn watch_many(target: Target) -> anyhow::Result<()> {
    let create = |number| WatchCreateRequest {
        key: format!("large/{number}").into(),
        ..Default::default()
    };
    let mut responses = watch(&target, (0..100).map(create).collect()).await?;
    let read = async {
        while responses.message().await?.is_some() {}
        Ok(())
    };
    timeout(STAY, read).await.unwrap_or(Ok(()))
}

async fn watch(
    target: &Target,
    creates: Vec<WatchCreateRequest>,
) -> anyhow::Result<tonic::Streaming<WatchResponse>> {
    let client = WatchClient::with_interceptor(target.connect(HOST).await?, target.clone());
    let requests = futures::stream::iter(creates).map(watch_request);
    Ok(client
        .max_decoding_message_size(usize::MAX)
        .watch(requests)
        .await?
        .into_inner())
}

/// The first waiter gets the lock and never releases it.
async fn wait_for_locks(target: Target) -> anyhow::Result<()> {
    let client = LockClient::with_interceptor(target.connect(HOST).await?, target);
    let lock = |_| async {
        client
            .clone()
            .lock(LockRequest {
                name: "lock".into(),
                lease: 0,
            })
            .await
    };
    let all = futures::future::try_join_all((0..50).map(lock));
    timeout(STAY, all)
        .await
        .map_or(Ok(()), |locked| Ok(locked.map(drop)?))
}

/// Opens connections from one of three addresses, uses each once, and keeps the last 400.
async fn leak(target: Target, number: usize) -> anyhow::Result<()> {
    let (host, mut leaked) = (HOST + 1 + u8::try_from(number % 3)?, VecDeque::new());
    for _ in 0..800 {
        leaked.push_front(target.post(host, "/v3/maintenance/status", "{}").await?);
        leaked.truncate(400);
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn log_in_often(target: Target) -> anyhow::Result<()> {
    let channel = target.connect(HOST).await?;
    futures::future::try_join_all((0..20).map(|_| log_in(channel.clone())))
        .await
        .map(drop)
}

/// Reads the first megabytes of all keys as JSON, and stops.
async fn stall_gateway(target: Target) -> anyhow::Result<()> {
    let mut stream = target
        .post(HOST, "/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#)
        .await?;
    timeout(STAY, stream.read_exact(&mut vec![0; 4 << 20])).await??;
    sleep(STAY).await;
    Ok(())
}

async fn read_compressed(target: Target) -> anyhow::Result<()> {
    let kv = target.kv(target.connect(HOST).await?);
    let mut kv = kv
        .send_compressed(CompressionEncoding::Gzip)
        .accept_compressed(CompressionEncoding::Gzip);
    Ok(kv.range(first_keys(170)).await.map(drop)?)
}

async fn put_large(target: Target) -> anyhow::Result<()> {
    let (kv, request) = (
        target.kv(target.connect(HOST).await?),
        put_request("large/0", vec![7; 1_000_000]),
    );
    futures::future::try_join_all((0..10).map(|_| async { kv.clone().put(request.clone()).await })).await?;
    sleep(STAY / 3).await;
    Ok(())
}

/// The last byte of the crowd's address. The well-behaved client has another.
const HOST: u8 = 2;
const STAY: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(1);
