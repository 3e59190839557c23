//! Renewals of leases: [in memory](super::memory_renewals) if possible, and otherwise as commands in the log.
//!
//! - Renewals that wait at the same time share one command.
//! - A command that is slow or lost holds up no other: the next follows after a moment, and it is itself proposed a
//!   second time. A renewal that is applied twice does no harm.
//! - The renewals of all streams are bounded in number. A client that has stopped reading takes no room here.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::select;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, Stream, StreamExt};
use parking_lot::Mutex;
use quorate::timeouts::LOG_PERIOD;
use quorate_connections::LogThrottle;
use quorate_etcd_api::EtcdError;
use quorate_kv::{Caller, Command, LeaseId, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time;
use tonic::{Code, Status};

use super::memory_renewals;
use super::renewal_budget::RenewalBudget;
use crate::node::Node;
use crate::translate;

/// Renews leases.
#[derive(Clone)]
pub(crate) struct Renewals {
    /// Bounded by `room`.
    queue: mpsc::UnboundedSender<Asked>,
    /// One permit for each renewal that is queued or proposed.
    room: Arc<Semaphore>,
    /// One permit for each request that a stream has read beyond its own share.
    read_ahead: Arc<Semaphore>,
    told: Arc<LogThrottle>,
}

struct Asked {
    caller: Caller,
    id: LeaseId,
    answer: oneshot::Sender<Renewed>,
    _room: OwnedSemaphorePermit,
}

/// The lease's time to live in seconds; `None` if the lease does not exist.
pub(crate) type Renewed = Result<Option<i64>, Status>;

impl Renewals {
    /// Starts the task that renews leases. It ends when the last clone of the returned handle is dropped.
    pub(crate) fn start(node: &Arc<Node>) -> Renewals {
        let node = Arc::clone(node);
        let budget = Arc::new(Mutex::new(RenewalBudget::default()));
        Renewals::over(move |caller, ids| {
            let node = Arc::clone(&node);
            let budget = Arc::clone(&budget);
            async move { renew_batch(&node, &budget, &caller, &ids).await }
        })
    }

    /// Starts the task over a function that renews leases for a caller, and returns the living ones.
    fn over<R>(renew: impl Fn(Caller, Vec<LeaseId>) -> R + Send + Sync + 'static) -> Renewals
    where
        R: Future<Output = Result<BTreeMap<LeaseId, i64>, Status>> + Send + 'static,
    {
        let (queue, receiver) = mpsc::unbounded_channel();
        tokio::spawn(renew_batches(Arc::new(renew), receiver));
        Renewals {
            queue,
            room: Arc::new(Semaphore::new(MAX_WAITING)),
            read_ahead: Arc::new(Semaphore::new(MAX_READ_AHEAD)),
            told: Arc::new(LogThrottle::once_in(LOG_PERIOD)),
        }
    }

    /// Renews one lease.
    pub(crate) async fn renew(&self, caller: Caller, id: LeaseId) -> Renewed {
        // Not awaited: a stream whose client does not read would be given a permit, and keep it.
        let Ok(_room) = Arc::clone(&self.room).try_acquire_owned() else {
            if self.told.is_due((), Instant::now()) {
                tracing::warn!(
                    "rejecting lease keep-alive requests because {MAX_WAITING} are already queued; check \
                     cluster health"
                );
            }
            return Err(EtcdError::RequestTooManyRequests.into());
        };
        let (answer, renewed) = oneshot::channel();
        let asked = self.queue.send(Asked {
            caller,
            id,
            answer,
            _room,
        });
        asked.map_err(|_| Status::from(EtcdError::Stopped))?;
        renewed.await.unwrap_or_else(|_| Err(EtcdError::Stopped.into()))
    }

    /// Runs the requests of one stream side by side, and gives their answers in order. Beyond its own share, a
    /// stream reads further requests only while all streams together have room.
    pub(crate) fn pipeline<S>(&self, requests: S) -> impl Stream<Item = <S::Item as Future>::Output> + use<S>
    where
        S: Stream<Item: Future> + Unpin,
    {
        let read_ahead = Arc::clone(&self.read_ahead);
        let (mut requests, mut running, mut permits) = (requests.fuse(), FuturesOrdered::new(), Vec::new());
        futures::stream::poll_fn(move |context| {
            while running.len() < MAX_PIPELINED {
                if running.len() >= OWN_SHARE + permits.len() {
                    let Ok(permit) = Arc::clone(&read_ahead).try_acquire_owned() else {
                        break;
                    };
                    permits.push(permit);
                }
                match requests.poll_next_unpin(context) {
                    Poll::Ready(Some(request)) => running.push_back(request),
                    Poll::Ready(None) | Poll::Pending => break,
                }
            }
            let answer = running.poll_next_unpin(context);
            permits.truncate(running.len().saturating_sub(OWN_SHARE));
            match answer {
                Poll::Ready(None) if !requests.is_done() => Poll::Pending,
                answer @ (Poll::Ready(_) | Poll::Pending) => answer,
            }
        })
    }
}

async fn renew_batches<R>(
    renew: Arc<impl Fn(Caller, Vec<LeaseId>) -> R + Send + Sync + 'static>,
    mut receiver: mpsc::UnboundedReceiver<Asked>,
) where
    R: Future<Output = Result<BTreeMap<LeaseId, i64>, Status>> + Send + 'static,
{
    let mut batch = Vec::new();
    while receiver.recv_many(&mut batch, MAX_BATCH).await > 0 {
        // A command has one caller, because the keyspace checks the rights of that caller.
        let mut by_caller: BTreeMap<Caller, Vec<Asked>> = BTreeMap::new();
        for asked in batch.drain(..) {
            by_caller.entry(asked.caller.clone()).or_default().push(asked);
        }
        let commands = by_caller.into_iter().map(|(caller, asked)| {
            let renew = Arc::clone(&renew);
            tokio::spawn(renew_for(move |ids| renew(caller.clone(), ids), asked))
        });
        // Further renewals gather meanwhile, so commands become larger and not more frequent under load.
        let _ = time::timeout(MAX_GATHERING, futures::future::join_all(commands)).await;
    }
}

/// Renews the leases requested by one caller.
async fn renew_for<R>(renew: impl Fn(Vec<LeaseId>) -> R, asked: Vec<Asked>)
where
    R: Future<Output = Result<BTreeMap<LeaseId, i64>, Status>>,
{
    let mut ids: Vec<LeaseId> = asked.iter().map(|asked| asked.id).collect();
    // Several clients may keep the same lease alive.
    ids.sort_unstable();
    ids.dedup();
    let is_shared = ids.len() > 1;
    let renewed = renew(ids).await;
    let is_denied = |status: &Status| translate::is_etcd_error(status, EtcdError::PermissionDenied);
    if is_shared && renewed.as_ref().is_err_and(is_denied) {
        // One forbidden lease makes the whole command fail, so each lease is renewed separately to spare the others.
        let separately = |asked: Asked| renew(vec![asked.id]).map(|renewed| asked.tell(&renewed));
        futures::stream::iter(asked)
            .for_each_concurrent(MAX_SEPARATE, separately)
            .await;
    } else {
        asked.into_iter().for_each(|asked| asked.tell(&renewed));
    }
}

impl Asked {
    fn tell(self, renewed: &Result<BTreeMap<LeaseId, i64>, Status>) {
        let renewed = renewed.as_ref().map(|ttls| ttls.get(&self.id).copied());
        // Fails only if the client has gone away, and then nobody needs the answer.
        let _ = self.answer.send(renewed.map_err(Status::clone));
    }
}

/// Makes an attempt, and a second one beside it if the first has not ended after `timeout`. Returns the outcome of
/// the one that ends first, unless that one was lost while the other was under way.
async fn twice_if_slow<T, A>(timeout: Duration, attempt: impl Fn() -> A) -> Result<T, Status>
where
    A: Future<Output = Result<T, Status>>,
{
    let mut first = pin!(attempt());
    if let Ok(outcome) = time::timeout(timeout, &mut first).await {
        return outcome;
    }
    let second = pin!(attempt());
    match select(first, second).await.factor_first() {
        (Err(status), other) if status.code() == Code::Unavailable => other.await,
        (outcome, _) => outcome,
    }
}

async fn renew_batch(
    node: &Arc<Node>,
    budget: &Mutex<RenewalBudget>,
    caller: &Caller,
    ids: &[LeaseId],
) -> Result<BTreeMap<LeaseId, i64>, Status> {
    if let Some(ttls) = memory_renewals::try_renew(node, budget, caller, ids).await {
        return Ok(ids.iter().copied().zip(ttls).collect());
    }
    let begun = Instant::now();
    let renewed = twice_if_slow(node.config().election_timeout, || propose(node, caller, ids)).await?;
    budget.lock().record_commit(begun.elapsed());
    Ok(renewed)
}

async fn propose(node: &Node, caller: &Caller, ids: &[LeaseId]) -> Result<BTreeMap<LeaseId, i64>, Status> {
    let ids = ids.to_vec();
    let (_, response) = node.propose(caller.clone(), Command::LeaseRenew { ids }).await?;
    let Response::LeaseRenew(renewals) = response else {
        return Err(crate::services::unexpected());
    };
    let living = renewals.into_iter();
    Ok(living
        .filter_map(|renewal| Some((renewal.id, renewal.ttl_secs?)))
        .collect())
}

/// The renewals in one command.
const MAX_BATCH: usize = 4096;
/// The longest time for which renewals wait for the command before theirs.
const MAX_GATHERING: Duration = Duration::from_millis(50);
/// The renewals that are queued or proposed.
const MAX_WAITING: usize = 65_536;
/// The leases of a refused command that are renewed at once.
const MAX_SEPARATE: usize = 128;
/// The requests that one stream may always have under way, and at most.
const OWN_SHARE: usize = 16;
const MAX_PIPELINED: usize = 1024;
/// The requests that all streams together may have under way beyond their own shares.
const MAX_READ_AHEAD: usize = 16_384;

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::sleep;

    use super::*;

    const LOST: LeaseId = LeaseId(1);

    /// Renewals over a log that never answers a command with the lease [`LOST`].
    fn renewals() -> Renewals {
        Renewals::over(|_, ids: Vec<LeaseId>| async move {
            if ids.contains(&LOST) {
                std::future::pending::<()>().await;
            }
            Ok(ids.into_iter().map(|id| (id, 60)).collect())
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_does_not_wait_for_a_lost_one() {
        let renewals = renewals();
        let lost = time::timeout(Duration::from_millis(1), renewals.renew(Caller::Anonymous, LOST));
        assert!(lost.await.is_err());
        let next = time::timeout(2 * MAX_GATHERING, renewals.renew(Caller::Anonymous, LeaseId(2)));
        assert_eq!(next.await.unwrap().unwrap(), Some(60));
    }

    #[tokio::test(start_paused = true)]
    async fn renewals_whose_clients_have_gone_count_until_they_end() {
        let renewals = renewals();
        for _ in 0..MAX_WAITING {
            assert!(renewals.renew(Caller::Anonymous, LOST).now_or_never().is_none());
        }
        let refused = renewals.renew(Caller::Anonymous, LeaseId(2)).await.unwrap_err();
        assert_eq!(refused.message(), EtcdError::RequestTooManyRequests.message());
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_command_is_proposed_again() {
        let attempts = AtomicUsize::new(0);
        let attempt = || async {
            if attempts.fetch_add(1, Ordering::Relaxed) == 0 {
                std::future::pending::<()>().await;
            }
            Ok(())
        };
        let timeout = Duration::from_secs(1);
        let outcome = time::timeout(2 * timeout, twice_if_slow(timeout, attempt)).await;
        outcome.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn the_second_attempt_outlives_the_loss_of_the_first() {
        let attempts = AtomicUsize::new(0);
        let timeout = Duration::from_secs(1);
        let attempt = || async {
            let is_first = attempts.fetch_add(1, Ordering::Relaxed) == 0;
            sleep(timeout * 11 / 10).await;
            match is_first {
                true => Err(EtcdError::Timeout.into()),
                false => Ok(()),
            }
        };
        twice_if_slow(timeout, attempt).await.unwrap();
    }

    #[tokio::test]
    async fn stalled_streams_hold_a_bounded_number_of_requests_and_stop_no_other() {
        let (renewals, read) = (renewals(), AtomicUsize::new(0));
        let endless = || {
            futures::stream::repeat_with(|| {
                read.fetch_add(1, Ordering::Relaxed);
                std::future::pending::<()>()
            })
        };
        let mut stalled: Vec<_> = (0..100).map(|_| Box::pin(renewals.pipeline(endless()))).collect();
        for stream in &mut stalled {
            assert!(stream.next().now_or_never().is_none());
        }
        assert_eq!(read.load(Ordering::Relaxed), 100 * OWN_SHARE + MAX_READ_AHEAD);
        let other = renewals.pipeline(futures::stream::iter((0..100).map(std::future::ready)));
        assert_eq!(other.collect::<Vec<_>>().await, (0..100).collect::<Vec<_>>());
        drop(stalled);
        assert_eq!(renewals.read_ahead.available_permits(), MAX_READ_AHEAD);
    }
}
