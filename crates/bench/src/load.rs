//! The load loop: threads, their sessions, and the clients that share each session.
//!
//! - A session and its clients stay on one thread, whose tasks run in the order in which they were woken. So all
//!   clients that one read has answered send their next requests before the connection writes again.
//! - The clock starts when all sessions are open. They stay open until the workload's final check is done.

use crate::options::Load;
use crate::outcome::{Answer, Outcome, micros};
use crate::progress::Progress;
use anyhow::{Context, ensure};
use futures::future::{LocalBoxFuture, try_join_all};
use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, sleep_until};

/// A kind of load, shared by all threads.
pub trait Workload: Send + Sync {
    /// The name in the report.
    fn describe(&self) -> String;

    /// Opens connection `number`, counted from 0, on the thread that uses it. It may call `spawn_local`.
    fn open(self: Arc<Self>, number: u64) -> LocalBoxFuture<'static, anyhow::Result<Rc<dyn Session>>>;

    /// Waits until all watchers have all events. Returns the number of these, or the reason why they are wrong.
    fn finish(&self) -> LocalBoxFuture<'_, Result<u64, String>> {
        Box::pin(async { Ok(0) })
    }

    /// The latencies of the small reads that were sent beside the requests.
    fn small_reads(&self) -> Vec<Duration> {
        Vec::new()
    }
}

/// One connection of a workload, shared by some clients.
pub trait Session {
    /// Sends one request and checks its answer. Errors are counted by their text.
    fn request(&self, turn: Turn) -> LocalBoxFuture<'_, Result<Answer, String>>;

    /// Reports that a request that was sent at this instant has timed out.
    fn timed_out(&self, _sent: Instant) {}
}

/// The position of a request in its run. All numbers count from 0.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    /// Its number among all requests.
    pub index: u64,
    /// The client that sends it.
    pub client: u64,
    /// Its number among the requests of that client.
    pub sequence: u64,
}

/// The state that all threads share.
struct Run {
    load: Load,
    workload: Arc<dyn Workload>,
    threads: usize,
    counters: Counters,
}

#[derive(Default)]
pub(crate) struct Counters {
    next: AtomicU64,
    pub(crate) answered: AtomicU64,
    pub(crate) failed: AtomicU64,
    /// Microseconds from the start to the latest answer.
    last_answer: AtomicU64,
    pub(crate) longest_gap: AtomicU64,
    is_interrupted: AtomicBool,
}

impl Counters {
    fn end_gap(&self, elapsed: Duration) {
        let now = micros(elapsed);
        let before = self.last_answer.fetch_max(now, Relaxed);
        self.longest_gap.fetch_max(now.saturating_sub(before), Relaxed);
    }
}

/// A thread's side of the channels to the caller of [`run`].
struct Worker {
    number: usize,
    opened: oneshot::Sender<anyhow::Result<()>>,
    /// Gets the instant of the start, and is closed when the thread may end.
    start: watch::Receiver<Instant>,
    done: oneshot::Sender<Outcome>,
}

/// Sends all requests and waits for their answers. `phase` names the run in the progress.
pub(crate) async fn run(
    load: &Load,
    workload: Arc<dyn Workload>,
    phase: &'static str,
) -> anyhow::Result<Outcome> {
    let run = Arc::new(Run {
        load: load.clone(),
        workload,
        threads: threads(load),
        counters: Counters::default(),
    });
    let mut interrupts = signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?;
    let start = watch::Sender::new(Instant::now());
    let parts = tokio::select! {
        parts = spawn_threads(&run, &start) => parts?,
        _ = interrupts.recv() => anyhow::bail!(INTERRUPTED),
    };
    let (progress, counters) = (Progress::new(load, phase), &run.counters);
    let show = |elapsed| progress.show(elapsed, counters);
    show(Duration::ZERO);
    let started = Instant::now();
    start.send_replace(started);
    let mut collected = pin!(run.collect(parts, started));
    loop {
        tokio::select! {
            outcome = &mut collected => {
                show(started.elapsed());
                return outcome;
            }
            () = sleep(TICK) => show(started.elapsed()),
            _ = interrupts.recv() => ensure!(!counters.is_interrupted.swap(true, Relaxed), INTERRUPTED),
        }
    }
}

pub(crate) fn threads(load: &Load) -> usize {
    let default = || thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(4));
    let connections = usize::try_from(load.conns.get()).unwrap_or(usize::MAX);
    load.threads.map_or_else(default, usize::from).min(connections)
}

/// Starts the threads, and waits until their sessions are open.
async fn spawn_threads(
    run: &Arc<Run>,
    start: &watch::Sender<Instant>,
) -> anyhow::Result<Vec<oneshot::Receiver<Outcome>>> {
    let mut parts = Vec::new();
    for number in 0..run.threads {
        let ((opened, is_open), (done, part)) = (oneshot::channel(), oneshot::channel());
        let worker = Worker {
            number,
            opened,
            start: start.subscribe(),
            done,
        };
        let run = run.clone();
        let work = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => LocalSet::new().block_on(&runtime, run.work(worker)),
            Err(error) => drop(worker.opened.send(Err(error).context(NO_THREAD))),
        };
        thread::Builder::new()
            .name("bench".to_owned())
            .spawn(work)
            .context(NO_THREAD)?;
        is_open.await.context(DIED)??;
        parts.push(part);
    }
    Ok(parts)
}

impl Run {
    async fn collect(
        &self,
        parts: Vec<oneshot::Receiver<Outcome>>,
        started: Instant,
    ) -> anyhow::Result<Outcome> {
        let mut outcome = Outcome::new();
        for part in parts {
            outcome.add(part.await.context(DIED)?);
        }
        self.counters.end_gap(outcome.elapsed);
        outcome.longest_gap = self.counters.longest_gap.load(Relaxed);
        outcome.events = self.workload.finish().await;
        outcome.watch_lag = started.elapsed().saturating_sub(outcome.elapsed);
        outcome.small_reads = self.workload.small_reads();
        outcome.small_reads.sort_unstable();
        Ok(outcome)
    }

    /// The life of a thread. A send fails only if the caller has given up, which closes `start` too.
    async fn work(self: Arc<Self>, mut worker: Worker) {
        let (connections, clients) = (self.load.conns.get(), self.load.clients.get());
        let numbers = (0..connections).skip(worker.number).step_by(self.threads);
        let opening = numbers.clone().map(|number| self.workload.clone().open(number));
        let sessions = match try_join_all(opening).await {
            Ok(sessions) => sessions,
            Err(error) => return drop(worker.opened.send(Err(error))),
        };
        let _ = worker.opened.send(Ok(()));
        if worker.start.changed().await.is_err() {
            return;
        }
        let started = *worker.start.borrow();
        let outcome = Rc::new(RefCell::new(Outcome::new()));
        let mut tasks = Vec::new();
        for (mut client, session) in numbers.zip(&sessions) {
            while client < clients {
                tasks.push(spawn_local(self.clone().client(
                    client,
                    session.clone(),
                    started,
                    outcome.clone(),
                )));
                client += connections;
            }
        }
        for task in tasks {
            if task.await.is_err() {
                return;
            }
        }
        let _ = worker.done.send(outcome.replace(Outcome::new()));
        let _ = worker.start.changed().await;
    }

    async fn client(
        self: Arc<Self>,
        client: u64,
        session: Rc<dyn Session>,
        started: Instant,
        outcome: Rc<RefCell<Outcome>>,
    ) {
        // Postponing one timer costs much less than a new timer for each request.
        let mut deadline = pin!(sleep(self.load.timeout));
        for sequence in 0.. {
            let index = self.counters.next.fetch_add(1, Relaxed);
            let Some((due, sent)) = self.wait_until_due(index, started).await else {
                return;
            };
            deadline.as_mut().reset(sent + self.load.timeout);
            let answer = tokio::select! {
                biased;
                answer = session.request(Turn { index, client, sequence }) => answer,
                () = &mut deadline => {
                    session.timed_out(sent);
                    Err("DeadlineExceeded: no response within --timeout".to_owned())
                }
            };
            let (now, is_answered) = (Instant::now(), answer.is_ok());
            outcome.borrow_mut().record(now - due, answer);
            outcome.borrow_mut().elapsed = now - started;
            if is_answered {
                self.counters.answered.fetch_add(1, Relaxed);
                self.counters.end_gap(now - started);
            } else {
                self.counters.failed.fetch_add(1, Relaxed);
                if self.load.limit().is_none() && self.load.rate.is_none() {
                    sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        }
    }

    /// The instant from which the latency of request `index` counts, and the present one. `None` ends the client.
    async fn wait_until_due(&self, index: u64, started: Instant) -> Option<(Instant, Instant)> {
        let mut now = Instant::now();
        let due = self.load.rate.map_or(now, |rate| {
            started + Duration::from_secs_f64(index as f64 / rate.get() as f64)
        });
        let is_over = self.load.limit().is_some_and(|total| index >= total)
            || self
                .load
                .duration
                .is_some_and(|time| due.max(now) - started >= time);
        while !is_over && !self.counters.is_interrupted.load(Relaxed) {
            if due <= now {
                return Some((due, now));
            }
            sleep_until(due.min(now + Duration::from_secs(1))).await;
            now = Instant::now();
        }
        None
    }
}

const TICK: Duration = Duration::from_millis(100);
/// Keeps clients that nothing else limits from taking the CPU of a cluster that is electing a leader.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(2);
const DIED: &str = "a benchmark client terminated unexpectedly";
const NO_THREAD: &str = "cannot start a thread; reduce --threads";
pub(crate) const INTERRUPTED: &str = "interrupted by SIGINT";

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    /// Of five requests, one finds no key, one fails, and one is never answered.
    struct Script;

    impl Workload for Script {
        fn describe(&self) -> String {
            String::new()
        }

        fn open(self: Arc<Self>, number: u64) -> LocalBoxFuture<'static, anyhow::Result<Rc<dyn Session>>> {
            Box::pin(async move {
                ensure!(number < 3, "refused");
                Ok(Rc::new(Self) as Rc<dyn Session>)
            })
        }
    }

    impl Session for Script {
        fn request(&self, turn: Turn) -> LocalBoxFuture<'_, Result<Answer, String>> {
            Box::pin(async move {
                match turn.index % 5 {
                    2 => Ok(Answer::Missing),
                    3 => Err("gone".to_owned()),
                    4 => std::future::pending().await,
                    _ => Ok(Answer::Done),
                }
            })
        }
    }

    async fn outcome_of(flags: &str) -> anyhow::Result<Outcome> {
        let command = Load::augment_args(clap::Command::new("bench").no_binary_name(true));
        let load = Load::from_arg_matches(&command.try_get_matches_from(flags.split(' '))?)?;
        run(&load, Arc::new(Script), "load").await
    }

    #[tokio::test]
    async fn each_request_of_each_thread_is_counted_once() {
        let outcome = outcome_of("--total 100 --clients 7 --conns 3 --threads 2 --timeout 1ms")
            .await
            .unwrap();
        assert_eq!(
            (outcome.answered(), outcome.missing, outcome.errors["gone"]),
            (60, 20, 20)
        );
        assert!(
            outcome
                .check()
                .unwrap_err()
                .to_string()
                .starts_with("40 of 100 requests failed")
        );
    }

    #[tokio::test]
    async fn silence_is_a_gap_in_the_middle_and_at_the_end() {
        for flags in ["--total 5 --timeout 20ms", "--total 6 --timeout 20ms"] {
            assert!(outcome_of(flags).await.unwrap().longest_gap >= 20_000, "{flags}");
        }
    }

    #[tokio::test]
    async fn no_request_is_sent_after_the_duration() {
        assert!(outcome_of("--duration 30ms --rate 100").await.unwrap().requests() <= 3);
    }

    #[tokio::test]
    async fn a_session_that_does_not_open_ends_the_run() {
        assert_eq!(
            outcome_of("--conns 4 --threads 2")
                .await
                .err()
                .unwrap()
                .to_string(),
            "refused"
        );
    }
}
