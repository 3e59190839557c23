//! `check datascale`: measures the memory that an endpoint uses for many keys.
//!
//! The result is the growth of the process's resident memory, which the endpoint's own metrics report.

use super::check::{Cleanup, by_size, private_prefix};
use crate::connection::{Client, Idempotency};
use crate::endpoint;
use crate::failure::{Failure, code};
use crate::flags::Global;
use bytes::Bytes;
use clap::Args;
use futures::{StreamExt, stream};
use indicatif::ProgressBar;
use quorate_operations::terminal::output;
use quorate_replicator::metric;
use std::collections::BTreeMap;
use std::ffi::OsString;
use tokio::time::timeout;

/// The arguments of `check datascale`.
#[derive(Args)]
pub(crate) struct Datascale {
    /// Ignored
    #[arg(hide = true)]
    words: Vec<OsString>,
    /// Workload size: s (10,000 keys), m (100,000 keys), l (1,000,000 keys) or xl (3,000,000 keys)
    #[arg(long, value_name = "LOAD", default_value = "s")]
    load: String,
    /// Key prefix for the test data; it must contain no keys, and the test data is deleted afterward
    #[arg(long, value_name = "PREFIX", default_value = "/etcdctl-check-datascale/")]
    prefix: String,
    #[command(flatten)]
    cleanup: Cleanup,
}

impl Datascale {
    pub(super) async fn run(&self, flags: &Global, client: &Client) -> Result<(), Failure> {
        let loads = [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)];
        let (keys, clients) = by_size(&self.load, loads)?;
        let prefix = private_prefix(client, &self.prefix).await?;
        let before = self.memory(flags, "before").await?;
        output::print(&format!(
            "Start data scale check for work load [{keys} key-value pairs, {PAIR_BYTES} bytes per key-value, {clients} concurrent clients].\n"
        ))?;
        let failures = Self::write(client, &prefix, keys, clients).await;
        let after = self.memory(flags, "after").await?;
        self.cleanup.run(client, &prefix).await?;
        if failures.is_empty() {
            let used = (after - before) / f64::from(1 << 20);
            let verdict = format!("PASS: Approximate system memory used : {used:.2} MB.\n");
            return Ok(output::print(&verdict)?);
        }
        output::print("FAIL: too many errors\n")?;
        for (error, times) in failures {
            output::print(&format!("FAIL: ERROR({error}) -> {times}\n"))?;
        }
        Err(Failure::Silent(code::ERROR))
    }

    /// Writes the keys, and returns the number of failures by their text.
    async fn write(client: &Client, prefix: &str, keys: u64, clients: usize) -> BTreeMap<String, u64> {
        let bar = ProgressBar::new(keys);
        let filler = Bytes::from_static(&[b'x'; PAIR_BYTES / 2]);
        let writes = stream::iter(0..keys).map(|number| {
            let (filler, bar) = (filler.clone(), &bar);
            async move {
                // The key is as long as the value.
                let mut key = format!("{prefix}{number:016x}").into_bytes();
                key.resize(prefix.len() + PAIR_BYTES / 2, b'x');
                let answer = client.put(Idempotency::NotIdempotent, key.into(), filler).await;
                bar.inc(1);
                answer.err()
            }
        });
        let mut failures = BTreeMap::new();
        let mut answers = writes.buffer_unordered(clients);
        while let Some(answer) = answers.next().await {
            if let Some(failure) = answer {
                *failures.entry(failure.to_string()).or_default() += 1;
            }
        }
        failures
    }

    /// The resident memory of the first endpoint's process, in bytes.
    async fn memory(&self, flags: &Global, when: &str) -> Result<f64, Failure> {
        let unknown = || {
            let message = format!("FAIL: Could not read {METRIC} {when} the put operations.\n");
            output::print(&message).map_or_else(Failure::from, |()| Failure::Silent(code::ERROR))
        };
        let endpoint = flags.endpoints.first().ok_or_else(unknown)?;
        read_metric(flags, endpoint, METRIC).await.ok_or_else(unknown)
    }
}

/// Reads a metric of an endpoint, if it has one above 0.
async fn read_metric(flags: &Global, endpoint: &str, name: &str) -> Option<f64> {
    let page = endpoint::page(endpoint, flags.web_connector(endpoint).ok()?, "/metrics");
    let page = timeout(flags.command_timeout, page).await.ok()?.ok()?;
    metric(&page, name).filter(|value| *value > 0.0)
}

const METRIC: &str = "process_resident_memory_bytes";
/// The size of a key with its value. Each is half of it.
const PAIR_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_as_servers_write_it() {
        let page = "HTTP/1.0 200 OK\r\n\r\n# HELP process_resident_memory_bytes Resident memory\n\
                    process_resident_memory_bytes 2.1e+07\nprocess_resident_memory_bytes_max 5\n";
        let resident = |page| metric(page, METRIC);
        assert_eq!(resident(page), Some(2.1e7));
        assert_eq!(resident("process_resident_memory_bytes 1024\n"), Some(1024.0));
        assert_eq!(resident("# none"), None);
    }
}
