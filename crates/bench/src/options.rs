//! The command line.

use clap::{Args, Subcommand, ValueEnum};
use quorate_ctl::ClusterFlags;
use quorate_operations::terminal::duration;
use std::num::NonZeroU64;
use std::time::Duration;

/// The arguments of `quorate bench`.
#[derive(Args)]
#[command(after_help = "Example:\n  quorate bench put --clients 100 --total 100000")]
pub struct Options {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Benchmark put requests
    #[command(after_help = "Example:\n  quorate bench put --clients 100 --conns 10 --total 100000")]
    Put {
        #[command(flatten)]
        writes: Writes,
        /// Select keys randomly instead of sequentially
        #[arg(long)]
        random: bool,
    },
    /// Benchmark single-key reads. First write the keys with `quorate bench put`, using the same --key-size and
    /// --key-space
    #[command(after_help = "Example:\n  quorate bench range --clients 100 --total 100000 --serializable")]
    Range {
        #[command(flatten)]
        common: Common,
        /// Use serializable instead of linearizable reads. Each member responds from its local data, which may be
        /// stale
        #[arg(long)]
        serializable: bool,
        /// Select keys randomly instead of sequentially
        #[arg(long)]
        random: bool,
    },
    /// Benchmark a mix of reads and writes on random keys, and verify that no read returns stale data
    #[command(after_help = "Example:\n  quorate bench mixed --clients 1000 --conns 30 --duration 10s")]
    Mixed {
        #[command(flatten)]
        writes: Writes,
        /// Percentage of requests that are linearizable reads. The remaining requests are puts
        #[arg(long, value_name = "PERCENT", default_value_t = 90, value_parser = clap::value_parser!(u8).range(..=100))]
        reads: u8,
    },
    /// Benchmark compare-and-swap transactions that each update two keys
    #[command(after_help = "Example:\n  quorate bench txn --clients 100 --duration 10s")]
    Txn(Writes),
    /// Benchmark leases. Each measured request consists of four RPCs: grant a lease, attach a key, renew the lease
    /// and revoke it
    #[command(after_help = "Example:\n  quorate bench lease --clients 100 --duration 10s")]
    Lease(Writes),
    /// Benchmark watch fan-out. Latency is measured from sending a put until every watcher has received the event
    #[command(after_help = "Example:\n  quorate bench watch --watchers 10000 --conns 10 --duration 10s")]
    #[command(mut_arg("key_space", |arg| arg.default_value("1")))]
    Watch {
        #[command(flatten)]
        writes: Writes,
        /// Number of watchers, distributed over one watch stream per connection. Each watcher watches all benchmark
        /// keys
        #[arg(long, value_name = "N", default_value = "1000", value_parser = parse_count)]
        watchers: NonZeroU64,
    },
    /// Benchmark Kubernetes node heartbeats by updating one Lease object per node, as kube-apiserver does
    #[command(after_help = "Example:\n  quorate bench node-leases --duration 30s")]
    #[command(mut_args(with_kubernetes_default))]
    NodeLeases {
        #[command(flatten)]
        writes: Writes,
        /// Number of watchers. Each watcher watches all benchmark keys and also requests their previous values
        #[arg(long, value_name = "N", default_value = "5", value_parser = parse_count)]
        watchers: NonZeroU64,
    },
    /// Populate the benchmark key space, writing up to 100 keys per transaction
    #[command(after_help = "Example:\n  quorate bench fill --key-space 1000000 --clients 16")]
    #[command(mut_arg("total", |arg| arg.help("Total number of transactions [default: enough for all keys]")))]
    Fill {
        #[command(flatten)]
        writes: Writes,
        /// Simulate Kubernetes objects by writing keys in non-sequential order, with compressible values that are
        /// 20% random data
        #[arg(long)]
        objects: bool,
    },
    /// Benchmark listing all keys. A paginated list counts as one request. First write the keys with
    /// `quorate bench fill`, using the same --key-size and --key-space
    #[command(after_help = "Example:\n  quorate bench list --key-space 1000000 --page 500 --total 3")]
    #[command(mut_arg("total", |arg| arg.help("Total number of list requests [default: 1, or no limit with --duration]")))]
    List {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        lists: Lists,
    },
}

#[derive(Args, Clone, Copy)]
pub(crate) struct Lists {
    /// Maximum number of keys per page [default: no pagination]
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub(crate) page: Option<NonZeroU64>,
    /// Request only the key count instead of the keys and values
    #[arg(long, conflicts_with = "page")]
    pub(crate) count_only: bool,
    /// While each list request runs, send single-key reads on the same connection and report their latency
    /// separately
    #[arg(long)]
    pub(crate) small_reads: bool,
}

#[derive(Args)]
pub(crate) struct Writes {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Value size in bytes
    #[arg(long, value_name = "BYTES", default_value = "256", value_parser = parse_value_size)]
    pub(crate) val_size: usize,
}

#[derive(Args)]
pub(crate) struct Common {
    #[command(flatten)]
    pub(crate) load: Load,
    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,
}

/// The settings of a run that all workloads have.
#[derive(Args, Clone)]
pub struct Load {
    /// Number of concurrent clients
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_count)]
    pub(crate) clients: NonZeroU64,
    /// Total number of requests [default: 10000, or no limit with --duration]
    #[arg(long, value_name = "N", value_parser = positive)]
    pub(crate) total: Option<NonZeroU64>,
    /// How long to send requests, such as 10s
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) duration: Option<Duration>,
    /// Number of TCP connections shared by the clients. Connections are distributed across the reachable endpoints
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_count)]
    pub(crate) conns: NonZeroU64,
    /// Number of load generator threads [default: one per four CPU cores]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
    /// Prefix for the benchmark keys, each of which ends in a number. Write workloads overwrite existing keys with
    /// the same names. The keys are not deleted after the run
    #[arg(long, value_name = "TEXT", default_value = "_qb/")]
    pub(crate) prefix: String,
    /// Key size in bytes, at least 8. Keys are longer if the prefix and key number do not fit
    #[arg(long, value_name = "BYTES", default_value = "16", value_parser = parse_key_size)]
    pub(crate) key_size: usize,
    /// Number of distinct keys that the benchmark uses
    #[arg(long, value_name = "N", default_value = "10000", value_parser = positive)]
    pub(crate) key_space: NonZeroU64,
    /// Target request rate across all clients, in requests per second [default: unlimited]
    #[arg(long, value_name = "N", value_parser = positive)]
    pub(crate) rate: Option<NonZeroU64>,
    /// Timeout for each request. A request that times out counts as failed
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_time)]
    pub(crate) timeout: Duration,
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    pub(crate) output: Format,
    /// Format of the progress updates on standard error. Text progress is displayed only on a terminal
    #[arg(long, value_enum, default_value = "text")]
    pub(crate) progress: Format,
}

impl Load {
    /// The number of requests that ends the run, or `None` if only the time ends it.
    pub(crate) fn limit(&self) -> Option<u64> {
        let default = self.duration.is_none().then_some(10_000);
        self.total.map(NonZeroU64::get).or(default)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Sets the defaults for 130,000 nodes behind five API servers.
fn with_kubernetes_default(arg: clap::Arg) -> clap::Arg {
    let value = match arg.get_id().as_str() {
        "clients" => "400",
        "conns" => "5",
        "key_size" => "48",
        "key_space" => "130000",
        "val_size" => "600",
        _ => return arg,
    };
    arg.default_value(value)
}

fn positive(text: &str) -> Result<NonZeroU64, String> {
    text.parse()
        .map_err(|_| format!("must be an integer between 1 and {}", u64::MAX))
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let time = duration::parse(text).ok().filter(|time| !time.is_zero());
    time.ok_or_else(|| "must be a positive duration such as 10s or 500ms".to_owned())
}

/// Parses the size of a key. It needs 8 bytes at least for its index in the key space.
fn parse_key_size(text: &str) -> Result<usize, String> {
    size_from(8, text)
}

fn parse_value_size(text: &str) -> Result<usize, String> {
    size_from(0, text)
}

fn size_from(least: usize, text: &str) -> Result<usize, String> {
    let size = text
        .parse()
        .ok()
        .filter(|size| (least..=MAX_BYTES).contains(size));
    size.ok_or_else(|| format!("must be between {least} and {MAX_BYTES} bytes"))
}

/// Parses a number of clients or connections. It is limited, since each takes memory before the first request
/// is sent.
fn parse_count(text: &str) -> Result<NonZeroU64, String> {
    let count = text.parse().ok().filter(|count| *count <= MAX_COUNT);
    count.ok_or_else(|| format!("must be an integer between 1 and {MAX_COUNT}"))
}

/// More than any server takes in one request.
const MAX_BYTES: usize = 64 << 20;
const MAX_COUNT: NonZeroU64 = NonZeroU64::new(1_000_000).expect("it is not 0");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_take_all_memory_is_refused() {
        assert_eq!(parse_key_size("70000"), Ok(70_000));
        assert_eq!(parse_value_size("0"), Ok(0));
        assert_eq!(parse_count("1000000").map(NonZeroU64::get), Ok(1_000_000));
        for text in ["7", "67108865", "18446744073709551615", "-1", "x", ""] {
            let error = parse_key_size(text).unwrap_err();
            assert_eq!(error, "must be between 8 and 67108864 bytes", "{text}");
        }
        assert!(parse_value_size("67108865").is_err());
        for text in ["0", "1000001", "18446744073709551615"] {
            let error = parse_count(text).unwrap_err();
            assert_eq!(error, "must be an integer between 1 and 1000000", "{text}");
        }
    }
}
