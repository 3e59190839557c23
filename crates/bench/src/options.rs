//! The command line.

use clap::{Args, Subcommand, ValueEnum};
use quorate_ctl::{ClusterFlags, duration};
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
    /// Write values
    #[command(after_help = "Example:\n  quorate bench put --clients 100 --conns 10 --total 100000")]
    #[command(mut_arg("prefix", |arg| arg.default_value("")))]
    Put {
        #[command(flatten)]
        writes: Writes,
        /// Choose the keys at random instead of in turn
        #[arg(long)]
        random: bool,
    },
    /// Read single keys, as `bench put` with the same --key-size and --key-space wrote them
    #[command(after_help = "Example:\n  quorate bench range --clients 100 --total 100000 --serializable")]
    #[command(mut_arg("prefix", |arg| arg.default_value("")))]
    Range {
        #[command(flatten)]
        common: Common,
        /// Let each node answer from its own data, which may be old, instead of linearizable reads
        #[arg(long)]
        serializable: bool,
        /// Choose the keys at random instead of in turn
        #[arg(long)]
        random: bool,
    },
    /// Read and write random keys, and check that no read is stale
    #[command(after_help = "Example:\n  quorate bench mixed --clients 1000 --conns 30 --duration 10s")]
    #[command(mut_arg("prefix", |arg| arg.default_value("")))]
    Mixed {
        #[command(flatten)]
        writes: Writes,
        /// Share of linearizable reads among the requests
        #[arg(long, value_name = "PERCENT", default_value_t = 90, value_parser = clap::value_parser!(u8).range(..=100))]
        reads: u8,
    },
    /// Compare and write two keys in each transaction
    #[command(after_help = "Example:\n  quorate bench txn --clients 100 --duration 10s")]
    Txn(Writes),
    /// Grant a lease, attach a key, renew the lease and revoke it; the four calls count as one request
    #[command(after_help = "Example:\n  quorate bench lease --clients 100 --duration 10s")]
    Lease(Writes),
    /// Write a key that many watch; a request ends when the last watcher has its event
    #[command(after_help = "Example:\n  quorate bench watch --watchers 10000 --conns 10 --duration 10s")]
    #[command(mut_arg("key_space", |arg| arg.default_value("1")))]
    Watch {
        #[command(flatten)]
        writes: Writes,
        /// Watchers of all keys, on one stream for each connection
        #[arg(long, value_name = "N", default_value = "1000", value_parser = parse_count)]
        watchers: NonZeroU64,
    },
    /// Renew the leases of Kubernetes' nodes as kube-apiserver does, one key for each node
    #[command(after_help = "Example:\n  quorate bench node-leases --duration 30s")]
    #[command(mut_args(with_kubernetes_default))]
    NodeLeases {
        #[command(flatten)]
        writes: Writes,
        /// Watchers of all keys, which get the previous values too
        #[arg(long, value_name = "N", default_value = "5", value_parser = parse_count)]
        watchers: NonZeroU64,
    },
    /// Write all keys, up to 100 in a transaction
    #[command(after_help = "Example:\n  quorate bench fill --key-space 1000000 --clients 16")]
    #[command(mut_arg("total", |arg| arg.help("Total number of transactions [default: enough for all keys]")))]
    #[command(mut_arg("prefix", |arg| arg.default_value("")))]
    Fill {
        #[command(flatten)]
        writes: Writes,
        /// Write the keys in scattered order, with values of which only a fifth is random, as Kubernetes' objects are
        #[arg(long)]
        objects: bool,
    },
    /// List all keys, as `bench fill` with the same --key-size and --key-space wrote them; all pages count as one request
    #[command(after_help = "Example:\n  quorate bench list --key-space 1000000 --page 500 --total 3")]
    #[command(mut_arg("total", |arg| arg.help("Total number of lists [default: 1, or no limit with --duration]")))]
    #[command(mut_arg("prefix", |arg| arg.default_value("")))]
    List {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        lists: Lists,
    },
}

#[derive(Args, Clone, Copy)]
pub(crate) struct Lists {
    /// Keys in each response [default: all in one]
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub(crate) page: Option<NonZeroU64>,
    /// Ask only for the number of keys
    #[arg(long, conflicts_with = "page")]
    pub(crate) count_only: bool,
    /// Read single keys on the connection of each list while it runs, and report their latency too
    #[arg(long)]
    pub(crate) small_reads: bool,
}

#[derive(Args)]
pub(crate) struct Writes {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Bytes in each value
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
    /// Clients that send requests at the same time
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_count)]
    pub(crate) clients: NonZeroU64,
    /// Total number of requests [default: 10000, or no limit with --duration]
    #[arg(long, value_name = "N", value_parser = positive)]
    pub(crate) total: Option<NonZeroU64>,
    /// Time after which no more requests are sent, such as 10s
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) duration: Option<Duration>,
    /// TCP connections that the clients share, spread over the endpoints that can be reached
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_count)]
    pub(crate) conns: NonZeroU64,
    /// Threads that share the connections [default: one for four cores]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) threads: Option<u16>,
    /// Beginning of all keys. A number follows it, and such keys are overwritten. They are not deleted after the run
    #[arg(long, value_name = "TEXT", default_value = "_qb/")]
    pub(crate) prefix: String,
    /// Bytes in each key, or more if its prefix and number need more; at least 8
    #[arg(long, value_name = "BYTES", default_value = "16", value_parser = parse_key_size)]
    pub(crate) key_size: usize,
    /// Number of different keys
    #[arg(long, value_name = "N", default_value = "10000", value_parser = positive)]
    pub(crate) key_space: NonZeroU64,
    /// Requests per second, of all clients together [default: as fast as they are answered]
    #[arg(long, value_name = "N", value_parser = positive)]
    pub(crate) rate: Option<NonZeroU64>,
    /// Time after which a request without an answer has failed
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_time)]
    pub(crate) timeout: Duration,
    /// Format of the result
    #[arg(long, value_enum, default_value = "text")]
    pub(crate) output: Format,
    /// Format of the progress on standard error; text is shown on terminals only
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
    /// For people
    Text,
    /// One JSON object in a line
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
        .map_err(|_| format!("it must be a whole number from 1 to {}", u64::MAX))
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let time = duration::parse(text).ok().filter(|time| !time.is_zero());
    time.ok_or_else(|| "it must be a time above zero with its unit, such as 10s or 500ms".to_owned())
}

/// Parses the size of a key. It needs 8 bytes at least for the number of its place in the key space.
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
    size.ok_or_else(|| format!("it must be a number of bytes from {least} to {MAX_BYTES}"))
}

/// Parses a number of clients or connections. It is limited, since each takes memory before the first request
/// is sent.
fn parse_count(text: &str) -> Result<NonZeroU64, String> {
    let count = text.parse().ok().filter(|count| *count <= MAX_COUNT);
    count.ok_or_else(|| format!("it must be a whole number from 1 to {MAX_COUNT}"))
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
            assert_eq!(error, "it must be a number of bytes from 8 to 67108864", "{text}");
        }
        assert!(parse_value_size("67108865").is_err());
        for text in ["0", "1000001", "18446744073709551615"] {
            let error = parse_count(text).unwrap_err();
            assert_eq!(error, "it must be a whole number from 1 to 1000000", "{text}");
        }
    }
}
