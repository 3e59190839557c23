//! The record of the answers of a run.

use anyhow::bail;
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::time::Duration;

/// The result of a request that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The answer is the expected one.
    Done,
    /// A read found no such key.
    Missing,
}

/// The outcomes of all requests.
pub(crate) struct Outcome {
    /// The latency of every answered request, in microseconds.
    pub(crate) latencies: Histogram<u64>,
    /// The time from the start to the end of the last request.
    pub(crate) elapsed: Duration,
    /// The longest time in which no client got an answer, in microseconds. Errors are not answers.
    pub(crate) longest_gap: u64,
    /// The number of reads that found no key.
    pub(crate) missing: u64,
    /// The number of requests that each error was the answer to.
    pub(crate) errors: BTreeMap<String, u64>,
    /// The number of events that watchers got, or the reason why these are wrong.
    pub(crate) events: Result<u64, String>,
    /// The time from the end of the last request until all watchers had all events.
    pub(crate) watch_lag: Duration,
    /// The latencies of the small reads beside the requests, ascending.
    pub(crate) small_reads: Vec<Duration>,
}

impl Outcome {
    pub(crate) fn new() -> Self {
        Self {
            latencies: Histogram::new(3).expect("3 significant digits are within the allowed 0 to 5"),
            elapsed: Duration::ZERO,
            longest_gap: 0,
            missing: 0,
            errors: BTreeMap::new(),
            events: Ok(0),
            watch_lag: Duration::ZERO,
            small_reads: Vec::new(),
        }
    }

    pub(crate) fn answered(&self) -> u64 {
        self.latencies.len()
    }

    pub(crate) fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    pub(crate) fn requests(&self) -> u64 {
        self.answered() + self.failed()
    }

    pub(crate) fn throughput(&self) -> f64 {
        per_second(self.answered(), self.elapsed)
    }

    pub(crate) fn record(&mut self, latency: Duration, answer: Result<Answer, String>) {
        match answer {
            Ok(answer) => {
                self.latencies
                    .record(micros(latency))
                    .expect("the histogram grows as needed");
                self.missing += u64::from(answer == Answer::Missing);
            }
            Err(error) => *self.errors.entry(error).or_default() += 1,
        }
    }

    /// Adds the requests of another thread.
    pub(crate) fn add(&mut self, other: Self) {
        self.latencies
            .add(&other.latencies)
            .expect("the histogram grows as needed");
        self.elapsed = self.elapsed.max(other.elapsed);
        self.missing += other.missing;
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }

    /// Fails if a watcher or any request failed. The error names the most frequent reason.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        if let Err(error) = &self.events {
            bail!("watch verification failed: {error}");
        }
        let Some((error, count)) = self.errors.iter().max_by_key(|(_, count)| **count) else {
            return Ok(());
        };
        let (failed, all) = (self.failed(), self.requests());
        bail!("{failed} of {all} requests failed; most frequent error ({count} times): {error}")
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

pub(crate) fn per_second(count: u64, time: Duration) -> f64 {
    count as f64 / time.as_secs_f64().max(f64::EPSILON)
}
