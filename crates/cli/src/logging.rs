//! The log of this process: to standard error unless told otherwise, as text or as JSON.
//!
//! - Colours are for a terminal, and only where `NO_COLOR` does not forbid them.
//! - A line that cannot be written is lost. The process never waits for a reader of its log: see [`queue`].
//!
//! Log text is for people and for machines that collect it; nothing here reads it back.

mod json;
mod queue;
mod rotation;

pub(crate) use rotation::Rotation;

use anyhow::{Context, anyhow};
use clap::ValueEnum;
use queue::Queue;
use rotation::Rotating;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::env;
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::panic::PanicHookInfo;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// The least severe lines that are written. The names are etcd's; `panic` and `fatal` mean `error` here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    /// All messages, including debugging details
    Debug,
    /// Informational messages, warnings and errors
    Info,
    /// Warnings and errors
    Warn,
    /// Errors only
    #[value(aliases = ["dpanic", "panic", "fatal"])]
    Error,
    /// No logging
    #[value(hide = true)]
    Off,
}

/// The form of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    #[value(alias = "text")]
    Console,
    /// One JSON object per line
    Json,
}

/// A destination of log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file, to which lines are appended. It is created if it is missing.
    File(PathBuf),
}

impl FromStr for Output {
    type Err = String;

    fn from_str(text: &str) -> Result<Output, String> {
        match text {
            "" => Err("log output must be stderr, stdout or a file path".to_owned()),
            // systemd keeps what a service writes to standard error.
            "default" | "stderr" | "systemd/journal" => Ok(Output::Stderr),
            "stdout" => Ok(Output::Stdout),
            path => Ok(Output::File(path.into())),
        }
    }
}

impl Output {
    /// Checks that the output could be opened, without creating a file.
    pub(crate) fn check_access(&self) -> anyhow::Result<()> {
        let Output::File(path) = self else { return Ok(()) };
        let writable = |path: &Path| accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS);
        let checked = match writable(path) {
            Err(Errno::NOENT) => writable(&path.with_file_name(".")),
            checked => checked,
        };
        checked.with_context(|| cannot_open(path))
    }
}

/// Sends the logs of this process to standard error. `RUST_LOG`, if set, wins over `level`.
///
/// # Errors
///
/// If the process has a log already.
pub(crate) fn start(level: Level, format: Format) -> anyhow::Result<()> {
    start_to(level, format, &[Output::Stderr], None)
}

/// Like [`start`], to all of these outputs. Files are rotated if `rotation` is given.
///
/// # Errors
///
/// If the process has a log already, or a file cannot be written to.
pub(crate) fn start_to(
    level: Level,
    format: Format,
    outputs: &[Output],
    rotation: Option<Rotation>,
) -> anyhow::Result<()> {
    let is_for_people = outputs.iter().all(|output| matches!(output, Output::Stderr));
    let outputs = Outputs::open(outputs, rotation)?;
    let queue = Queue::begin(MAX_WAITING_BYTES, move |line| outputs.write(line));
    let queue = queue.context("cannot start logging")?;
    let filter = filter(std::env::var("RUST_LOG").ok().as_deref(), level);
    let lines = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(Arc::clone(&queue))
        .with_ansi(is_for_people && is_coloured())
        .log_internal_errors(false);
    let started = match format {
        Format::Console => lines.with_target(false).finish().with(filter).try_init(),
        Format::Json => lines
            .event_format(json::JsonLines)
            .finish()
            .with(filter)
            .try_init(),
    };
    started.map_err(|error| anyhow!("cannot start logging: {error}"))?;
    // This cannot fail: only one call in a process gets past `try_init`.
    let _ = STARTED.set(queue);
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// Waits until all log lines are written, but gives up outputs that accept nothing for a second. True if all
/// are written.
pub(crate) fn finish() -> bool {
    STARTED.get().is_none_or(|queue| queue.finish(TIMEOUT))
}

/// Logs a panic. The usual hook would write to standard error and wait there, if that is a pipe that nobody
/// reads.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let backtrace = Backtrace::capture();
    let backtrace = if backtrace.status() == BacktraceStatus::Captured {
        format!("\n{backtrace}")
    } else {
        String::new()
    };
    let thread = std::thread::current();
    tracing::error!(thread = thread.name().unwrap_or_default(), "{panic}{backtrace}");
}

static STARTED: OnceLock<Arc<Queue>> = OnceLock::new();
/// Enough for some ten thousand lines.
const MAX_WAITING_BYTES: usize = 4 << 20;
const TIMEOUT: Duration = Duration::from_secs(1);

/// The outputs, opened.
struct Outputs(Vec<Opened>);

enum Opened {
    File(File),
    Rotating(Rotating),
}

impl Outputs {
    fn open(outputs: &[Output], rotation: Option<Rotation>) -> anyhow::Result<Outputs> {
        let mut opened = Vec::new();
        for output in outputs {
            opened.push(match output {
                Output::Stderr => Opened::stream(&io::stderr())?,
                Output::Stdout => Opened::stream(&io::stdout())?,
                Output::File(path) => Opened::file(path, rotation).with_context(|| cannot_open(path))?,
            });
        }
        Ok(Outputs(opened))
    }

    /// Writes a line to all outputs, even if one of them fails.
    fn write(&self, line: &[u8]) {
        for output in &self.0 {
            // There is no other place to say that the log is gone.
            let _ = match output {
                Opened::File(file) => (&*file).write_all(line),
                Opened::Rotating(file) => file.write_all(line),
            };
        }
    }
}

impl Opened {
    /// A copy of a standard stream's file descriptor. The stream's own lock would be held while a write is
    /// stuck, and everybody who prints would wait for it.
    fn stream(stream: &impl AsFd) -> io::Result<Opened> {
        let stream = stream.as_fd().try_clone_to_owned()?;
        Ok(Opened::File(stream.into()))
    }

    fn file(path: &Path, rotation: Option<Rotation>) -> io::Result<Opened> {
        match rotation {
            Some(rotation) => Rotating::open(path, rotation).map(Opened::Rotating),
            None => open_for_append(path).map(Opened::File),
        }
    }
}

fn cannot_open(path: &Path) -> String {
    format!("--log-outputs: cannot open {}", path.display())
}

/// Opens a log file. One that root creates goes to the owner of its directory, who must open it at the next start.
fn open_for_append(path: &Path) -> io::Result<File> {
    let is_new = !path.exists();
    let file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path)?;
    if is_new {
        quorate_wal::inherit_owner(path);
    }
    Ok(file)
}

/// The subscriber writes each line with a single call.
impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn is_coloured() -> bool {
    let is_forbidden = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    io::stderr().is_terminal() && !is_forbidden
}

/// The lines to write: those that `RUST_LOG` names, such as `info,h2=trace`, or those of `level` if it is unset or
/// malformed.
fn filter(rust_log: Option<&str>, level: Level) -> Targets {
    let named = rust_log
        .filter(|log| !log.is_empty())
        .and_then(|log| log.parse().ok());
    named.unwrap_or_else(|| {
        directive(level)
            .parse()
            .expect("the directives of a level are well-formed")
    })
}

/// The filter for a level. Libraries log one level less, since their messages rarely help an operator.
fn directive(level: Level) -> &'static str {
    match level {
        Level::Debug => "debug,h2=info,hyper=info,tower=info,tonic=info",
        Level::Info => "info,h2=warn,hyper=warn,tower=warn,rustls_platform_verifier=off",
        Level::Warn => "warn",
        Level::Error => "error",
        Level::Off => "off",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level as Severity;

    #[test]
    fn rust_log_wins_over_the_level_if_it_is_well_formed() {
        for level in [Level::Debug, Level::Info, Level::Warn, Level::Error, Level::Off] {
            let writes = |rust_log, target| {
                let filter = filter(rust_log, level);
                let severities = [
                    Severity::ERROR,
                    Severity::WARN,
                    Severity::INFO,
                    Severity::DEBUG,
                    Severity::TRACE,
                ];
                severities
                    .into_iter()
                    .filter(|severity| filter.would_enable(target, severity))
                    .count()
            };
            let own = writes(None, "quorate_server::node");
            assert_eq!(own, [4, 3, 2, 1, 0][level as usize]);
            for ignored in ["", "quorate=loud"] {
                assert_eq!(writes(Some(ignored), "quorate_server::node"), own, "{ignored}");
            }
            assert_eq!(
                writes(Some("warn,quorate_server=trace"), "quorate_server::node"),
                5
            );
            assert_eq!(writes(Some("warn,quorate_server=trace"), "h2"), 2);
            assert_eq!(writes(Some("INFO"), "h2"), 3);
        }
    }

    #[test]
    fn a_line_goes_to_all_outputs_and_files_grow() {
        let directory = tempfile::tempdir().unwrap();
        let (a, b) = (directory.path().join("a.log"), directory.path().join("b.log"));
        std::fs::write(&a, "before\n").unwrap();
        let named = [&a, &b].map(|path| path.display().to_string().parse().unwrap());
        let outputs = Outputs::open(&named, None).unwrap();
        outputs.write(b"line\n");
        assert_eq!(std::fs::read_to_string(&a).unwrap(), "before\nline\n");
        assert_eq!(std::fs::read_to_string(&b).unwrap(), "line\n");
        let nowhere = Output::File(directory.path().join("no/c.log"));
        let error = Outputs::open(&[nowhere], None).err().unwrap().to_string();
        assert!(
            error.contains("--log-outputs") && error.contains("c.log"),
            "{error}"
        );
        assert_eq!("default".parse(), Ok(Output::Stderr));
    }
}
