//! One running process of the binary.

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsStr;
use std::fmt::Debug;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// A running process; it is killed when this is dropped, and by the kernel if our own thread dies.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `words`, a program and its arguments. What it prints is added to the file `log`.
    ///
    /// # Errors
    ///
    /// If the program cannot be run.
    pub fn spawn(words: &[impl AsRef<OsStr> + Debug], log: &Path) -> anyhow::Result<Self> {
        let file = File::options().create(true).append(true).open(log)?;
        Self::spawn_to(words, log, file.into())
    }

    /// Like [`Process::spawn`], but standard error goes to `stderr`.
    ///
    /// # Errors
    ///
    /// If the program cannot be run.
    pub fn spawn_to(words: &[impl AsRef<OsStr> + Debug], log: &Path, stderr: Stdio) -> anyhow::Result<Self> {
        // Unoptimized members of tests that run at once pause for longer than a learned timeout. A flag overrides this.
        let timeout = cfg!(debug_assertions).then_some(("ETCD_ELECTION_TIMEOUT", "1000"));
        let child = Command::new("setpriv")
            .envs(timeout)
            .args(["--pdeathsig", "KILL", "--"])
            .args(words)
            .stdin(Stdio::null())
            .stdout(File::options().create(true).append(true).open(log)?)
            .stderr(stderr)
            .spawn()
            .with_context(|| format!("cannot run {words:?}"))?;
        Ok(Self {
            child,
            log: log.to_path_buf(),
        })
    }

    /// Like [`Process::spawn`], with the words in one line.
    ///
    /// # Errors
    ///
    /// If the program cannot be run.
    pub fn spawn_line(line: &str, log: &Path) -> anyhow::Result<Self> {
        Self::spawn(&Vec::from_iter(line.split_whitespace()), log)
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Ends the process with `kill -9`.
    ///
    /// # Errors
    ///
    /// If it had ended by itself before: with what it printed last.
    pub fn kill(mut self) -> anyhow::Result<()> {
        self.check_running()?;
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    ///
    /// If it is gone.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Asks the process to end, as an operator does, and waits for it.
    ///
    /// # Errors
    ///
    /// If it does not end.
    pub fn terminate(mut self) -> anyhow::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait().context("after SIGTERM")
    }

    /// Waits until the process has ended.
    ///
    /// # Errors
    ///
    /// If it does not end.
    pub fn wait(&mut self) -> anyhow::Result<ExitStatus> {
        let started = Instant::now();
        while started.elapsed() < super::TIMEOUT {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        bail!("the process does not end: {}", self.last_words())
    }

    /// The exit status, if the process has ended.
    ///
    /// # Errors
    ///
    /// If that cannot be known.
    pub fn ended(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Fails if the process has ended.
    ///
    /// # Errors
    ///
    /// With its exit status and what it printed last.
    pub fn check_running(&mut self) -> anyhow::Result<()> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => bail!("the process ended by itself, {status}: {}", self.last_words()),
        }
    }

    /// The end of what the process printed.
    pub fn last_words(&self) -> String {
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already; there is nothing more to be done about it here.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- end of {}\n{}", self.log.display(), self.last_words());
        }
    }
}
