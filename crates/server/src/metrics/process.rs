//! Metrics of the process, as reported by the system. Metrics that it does not report, for example outside
//! Linux, are omitted.

use std::fmt;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// Reads the metrics of the process whenever the page is requested.
#[derive(Debug)]
pub(super) struct Process;

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let stat = Stat::read();
        let cpu = stat.as_ref().and_then(Stat::cpu_seconds);
        // The encoder appends `_total`.
        if let Some(seconds) = cpu {
            let name = "process_cpu_seconds";
            let help = "Total user and system CPU time used by the process, in seconds.";
            put(&mut encoder, name, help, &ConstCounter::new(seconds))?;
        }
        let figures = [
            (
                "process_start_time_seconds",
                "Unix time at which the process started, in seconds.",
                stat.as_ref().and_then(Stat::started),
            ),
            (
                "process_resident_memory_bytes",
                "Resident memory of the process, in bytes.",
                status_bytes("VmRSS:"),
            ),
            (
                "process_virtual_memory_bytes",
                "Virtual memory of the process, in bytes.",
                status_bytes("VmSize:"),
            ),
            (
                "process_virtual_memory_max_bytes",
                "Virtual memory limit of the process, in bytes.",
                limit("Max address space"),
            ),
            ("process_open_fds", "Number of open file descriptors.", open_fds()),
            (
                "process_max_fds",
                "Maximum number of open file descriptors.",
                limit("Max open files"),
            ),
            ("os_fd_used", "Number of open file descriptors.", open_fds()),
            (
                "os_fd_limit",
                "Maximum number of open file descriptors.",
                limit("Max open files"),
            ),
            (
                "quorate_memory_limit_bytes",
                "Memory available to the process (machine memory or cgroup limit), in bytes.",
                memory_limit().map(|bytes| bytes as f64),
            ),
        ];
        for (name, help, figure) in figures {
            if let Some(figure) = figure {
                put(&mut encoder, name, help, &ConstGauge::new(figure))?;
            }
        }
        Ok(())
    }
}

fn put(encoder: &mut DescriptorEncoder, name: &str, help: &str, metric: &impl EncodeMetric) -> fmt::Result {
    metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
}

/// The fields of `/proc/self/stat` from the third on, which follow the process name in parentheses.
struct Stat(Vec<String>);

impl Stat {
    fn read() -> Option<Stat> {
        let stat = read_text("/proc/self/stat").ok()?;
        // The name may contain parentheses itself.
        let (_name, rest) = stat.rsplit_once(')')?;
        Some(Stat(rest.split_whitespace().map(str::to_owned).collect()))
    }

    /// The field with this number in proc(5), converted to seconds.
    fn seconds(&self, field: usize) -> Option<f64> {
        let ticks: f64 = self.0.get(field - 3)?.parse().ok()?;
        Some(ticks / TICKS_PER_SECOND)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        Some(self.seconds(14)? + self.seconds(15)?)
    }

    fn started(&self) -> Option<f64> {
        Some(read_value::<f64>("/proc/stat", "btime")? + self.seconds(22)?)
    }
}

/// The value of a line in `/proc/self/status`, converted from kB to bytes.
fn status_bytes(name: &str) -> Option<f64> {
    Some(read_value::<f64>("/proc/self/status", name)? * 1024.0)
}

/// A soft limit of this process. An unlimited one is shown as the highest number, as by Go's client library.
fn limit(name: &str) -> Option<f64> {
    match read_value::<String>("/proc/self/limits", name)?.as_str() {
        "unlimited" => Some(UNLIMITED),
        soft => soft.parse().ok(),
    }
}

/// The number of files, including connections, that this process may have open. `None` if it is unknown or
/// unlimited.
pub(crate) fn max_fds() -> Option<u64> {
    read_value("/proc/self/limits", "Max open files")
}

/// The resident memory of this process in bytes, if the system says.
pub(crate) fn resident_bytes() -> Option<u64> {
    Some(read_value::<u64>("/proc/self/status", "VmRSS:")? << 10)
}

/// The bytes of socket buffers that count against the process's control group. Version 1 counts none.
pub(crate) fn socket_bytes() -> Option<u64> {
    let groups = read_text("/proc/self/cgroup").ok()?;
    let group = groups.trim_end().strip_prefix("0::")?;
    read_value(format!("/sys/fs/cgroup{group}/memory.stat"), "sock ")
}

fn open_fds() -> Option<f64> {
    let entries = fs::read_dir("/proc/self/fd").ok()?;
    u32::try_from(entries.count()).ok().map(f64::from)
}

/// The memory of the machine in bytes, or the limit of the process's control groups if that is lower.
pub(crate) fn memory_limit() -> Option<u64> {
    let machine = read_value::<u64>("/proc/meminfo", "MemTotal:")? << 10;
    let groups = read_text("/proc/self/cgroup").unwrap_or_default();
    // An unlimited group has the text `max`, which is no number and is left out.
    let limits = limit_files(&groups)
        .into_iter()
        .filter_map(|file| read_value(file, ""));
    Some(limits.fold(machine, u64::min))
}

/// The files that may contain memory limits of these control groups and their parents. Which of them exist
/// depends on the version of control groups and on the part of their tree that is visible in a container.
fn limit_files(groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (root, names) = match fields.next() {
            // Beyond `memory.high` a process is not killed, but slowed down until it is of no use.
            Some("") => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..]),
            Some(controllers) if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..])
            }
            _ => continue,
        };
        let group = Path::new(fields.next().unwrap_or_default());
        for group in group.ancestors() {
            let folder = Path::new(root).join(group.strip_prefix("/").unwrap_or(group));
            files.extend(names.iter().map(|name| folder.join(name)));
        }
    }
    files
}

/// The word that follows `name` at the beginning of a line of a file; `None` if there is none that can be parsed.
fn read_value<T: std::str::FromStr>(file: impl AsRef<Path>, name: &str) -> Option<T> {
    let text = read_text(file).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// The system's files report no size, so `fs::read_to_string` would take up to eight reads for one of them.
fn read_text(file: impl AsRef<Path>) -> io::Result<String> {
    let mut text = String::with_capacity(4096);
    fs::File::open(file)?.read_to_string(&mut text)?;
    Ok(text)
}

/// `USER_HZ`, which has been constant for programs since Linux 2.4.
const TICKS_PER_SECOND: f64 = 100.0;
#[expect(clippy::cast_precision_loss, reason = "Go prints it as a float too")]
const UNLIMITED: f64 = u64::MAX as f64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_all_groups_around_the_process_are_looked_for() {
        let v2 = limit_files("0::/a/b\n");
        let v2: Vec<_> = v2.iter().map(|file| file.to_str().unwrap()).collect();
        assert_eq!(
            v2,
            [
                "/sys/fs/cgroup/a/b/memory.max",
                "/sys/fs/cgroup/a/b/memory.high",
                "/sys/fs/cgroup/a/memory.max",
                "/sys/fs/cgroup/a/memory.high",
                "/sys/fs/cgroup/memory.max",
                "/sys/fs/cgroup/memory.high"
            ]
        );
        let v1 = limit_files("5:cpu,memory:/a\n4:cpuset:/b\n");
        let v1: Vec<_> = v1.iter().map(|file| file.to_str().unwrap()).collect();
        assert_eq!(
            v1,
            [
                "/sys/fs/cgroup/memory/a/memory.limit_in_bytes",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes"
            ]
        );
        assert!(limit_files("").is_empty());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_process_is_seen() {
        let memory = memory_limit().unwrap();
        assert!(status_bytes("VmRSS:").unwrap() < memory as f64, "{memory}");
        assert!(open_fds().unwrap() >= 3.0);
        let started = Stat::read().unwrap().started().unwrap();
        let now = std::time::UNIX_EPOCH.elapsed().unwrap();
        assert!(started > 1e9 && started <= now.as_secs_f64() + 1.0, "{started}");
    }
}
