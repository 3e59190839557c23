//! A closed-loop load generator: each client sends its next request when the previous one has completed.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures_util::future::try_join_all;

/// The number of concurrent clients, and how long they keep sending requests.
#[derive(Clone, Copy)]
pub struct Load {
    pub clients: u32,
    pub duration: Duration,
}

/// The throughput and latency of one load.
#[derive(serde::Serialize)]
pub struct Measurement {
    pub requests: i64,
    per_second: f64,
    p99_ms: f64,
    max_ms: f64,
}

impl Load {
    pub fn parse(clients: &str, seconds: &str) -> Result<Self> {
        let clients = clients.parse().context("invalid number of clients")?;
        let seconds = seconds.parse().context("invalid number of seconds")?;
        let duration = Duration::try_from_secs_f64(seconds)?;
        Ok(Self { clients, duration })
    }

    /// Runs all clients on the calling task. The first failed request ends the run.
    pub async fn run(self, request: impl AsyncFn() -> Result<()>) -> Result<Measurement> {
        let start = Instant::now();
        let clients = (0..self.clients).map(|_| run_client(&request, start + self.duration));
        let latencies = try_join_all(clients).await?;
        let elapsed = start.elapsed();

        let mut latencies = latencies.concat();
        latencies.sort_unstable();
        let max = latencies.last().context("no request was sent")?;
        let p99 = latencies[(latencies.len() * 99).div_ceil(100) - 1];
        Ok(Measurement {
            requests: latencies.len().try_into()?,
            per_second: latencies.len() as f64 / elapsed.as_secs_f64(),
            p99_ms: p99.as_secs_f64() * 1000.0,
            max_ms: max.as_secs_f64() * 1000.0,
        })
    }
}

/// Returns the latency of each request.
async fn run_client(request: &impl AsyncFn() -> Result<()>, end: Instant) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let sent = Instant::now();
        request().await?;
        latencies.push(sent.elapsed());
    }
    Ok(latencies)
}
