//! Runs the replicator of a live migration while the member is chosen to, which is normally while it is the leader.
//!
//! The replicator has its own thread and runtime, and reaches the member only as a gRPC client. The member never waits
//! for it, so neither a panic nor a hang affects clients or delays a shutdown.

use super::replication::OldCluster;
use anyhow::Context;
use quorate_ctl::connector;
use quorate_replicator::Pair;
use quorate_server::{ReplicatorHost, Server};
use std::future::{pending, ready};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// Starts and stops the replicator as the member requests. Dropping the future stops it too.
pub(super) async fn supervise(server: &Server, old: Option<&OldCluster>) -> ! {
    let Some((host, old)) = server.replicator_host().zip(old) else {
        pending::<!>().await;
    };
    loop {
        host.until_chosen().await;
        tracing::info!("starting the replicator on this member");
        tokio::select! {
            never = keep_running(host, old) => never,
            () = host.until_dismissed() => tracing::info!("stopping the replicator on this member"),
        }
        until_files_are_usable(host, old).await;
    }
}

/// A member that was dismissed because of its files is not chosen again until it has read them.
async fn until_files_are_usable(host: &ReplicatorHost, old: &OldCluster) {
    loop {
        let old = old.clone();
        let outcome = on_own_thread(move || ready(old.client().map(drop))).await;
        host.report_files(&outcome);
        if outcome.is_ok() {
            return;
        }
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

async fn keep_running(host: &ReplicatorHost, old: &OldCluster) -> ! {
    loop {
        let host = host.clone();
        let old = old.clone();
        if let Err(error) = on_own_thread(move || replicate(host, old)).await {
            tracing::warn!("the replicator failed, and restarts in {RESTART_DELAY:?}: {error:#}");
        }
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

async fn replicate(host: ReplicatorHost, old: OldCluster) -> anyhow::Result<()> {
    let client = old.client();
    host.report_files(&client);
    let new = connector::in_process(move || ready(host.connect()));
    let pair = Pair::new(client?, new).with_snapshots(Rc::new(old.downloads));
    quorate_replicator::host(&pair).await;
    Ok(())
}

/// Runs a future on a new thread, and cancels it if the returned future is dropped.
async fn on_own_thread<F>(start: impl FnOnce() -> F + Send + 'static) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<()>>,
{
    // A blocked thread cannot be canceled. Waiting for it keeps such threads from piling up or sharing files.
    static THREADS: Semaphore = Semaphore::const_new(1);
    let permit = THREADS.acquire().await?;

    let (mut sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new()
        .name("replicator".to_owned())
        .stack_size(STACK_BYTES);
    let run = move || {
        let _permit = permit;
        let outcome = block_on(async {
            tokio::select! {
                outcome = start() => outcome,
                () = sender.closed() => Ok(()),
            }
        });
        let _ = sender.send(outcome);
    };
    thread.spawn(run).context("cannot start a thread")?;
    receiver.await.ok().context("it panicked")?
}

fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(work);
    // Dropping the runtime would wait for any name lookup that is stuck.
    runtime.shutdown_background();
    outcome
}

const RESTART_DELAY: Duration = Duration::from_secs(5);
/// As large as a main thread's stack, because an overflow would abort the whole process.
const STACK_BYTES: usize = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn thread_can_be_restarted_after_a_panic_and_after_a_hang() {
        let panicked = on_own_thread(|| async { panic!("on purpose") }).await;
        assert_eq!(panicked.unwrap_err().to_string(), "it panicked");

        let (started, has_started) = oneshot::channel();
        let hanging = on_own_thread(move || {
            started.send(()).unwrap();
            pending()
        });
        tokio::select! {
            _ = hanging => panic!("it cannot finish"),
            _ = has_started => {}
        }
        on_own_thread(|| ready(Ok(()))).await.unwrap();
    }
}
