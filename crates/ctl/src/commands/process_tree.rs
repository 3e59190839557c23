//! Runs a command so that it can be stopped together with all of its descendants.
//!
//! The command stays in this process group, so it can read the terminal, and job control applies to both.

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use std::fs;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};

/// A running command. This process must have no other children.
pub(super) struct ProcessTree {
    root: Pid,
    /// Set once the root process has been reaped, after which its ID may belong to another process.
    status: Option<ExitStatus>,
    exits: unix::Signal,
}

impl ProcessTree {
    /// Starts the command. Call this on the main thread, because Linux kills the command when the calling thread exits.
    pub(super) fn spawn(mut command: Command) -> io::Result<Self> {
        let exits = unix::signal(SignalKind::child())?;
        #[cfg(target_os = "linux")]
        tie_to_this_process(&mut command)?;
        Ok(Self {
            root: Pid::from_child(&command.spawn()?),
            status: None,
            exits,
        })
    }

    /// Waits until the command itself exits.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            self.reap()?;
            if let Some(status) = self.status {
                return Ok(status);
            }
            self.exits.recv().await;
        }
    }

    /// Sends SIGTERM to all processes, and SIGKILL to those that remain after `grace`.
    pub(super) async fn stop(mut self, grace: Duration) {
        self.signal(Signal::TERM);
        let all_exited = async {
            while self.reap().unwrap_or(false) {
                self.exits.recv().await;
            }
        };
        let _ = timeout(grace, all_exited).await;

        // A process may fork between the listing and the signal. Another user's process cannot be killed at all.
        let killing = async {
            while self.reap().unwrap_or(false) {
                self.signal(Signal::KILL);
                sleep(KILL_INTERVAL).await;
            }
        };
        let _ = timeout(KILL_TIMEOUT, killing).await;
    }

    /// Collects the children that have exited. Returns true if any child is still running.
    fn reap(&mut self) -> io::Result<bool> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.root => {
                    self.status = Some(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some(_orphan)) => {}
                Ok(None) => return Ok(true),
                Err(Errno::CHILD) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn signal(&self, signal: Signal) {
        let mut targets = descendants();
        // Without `/proc`, only the command itself is known.
        if targets.is_empty() && self.status.is_none() {
            targets.push(self.root);
        }
        for target in targets {
            // The process may have exited since it was listed.
            let _ = kill_process(target, signal);
        }
    }
}

/// Makes this process adopt the command's orphans, and makes Linux kill the command if this process is killed.
#[cfg(target_os = "linux")]
fn tie_to_this_process(command: &mut Command) -> io::Result<()> {
    use rustix::process::{getpid, set_child_subreaper, set_parent_process_death_signal};
    use std::os::unix::process::CommandExt;

    set_child_subreaper(Some(getpid()))?;
    #[allow(
        unsafe_code,
        reason = "the standard library has no other way to set this signal"
    )]
    // SAFETY: the closure makes one system call, and neither allocates nor takes a lock.
    unsafe {
        command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?));
    }
    Ok(())
}

/// Lists the descendants of this process, each parent before its children.
fn descendants() -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let parents = Vec::from_iter(entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let status = fs::read(entry.path().join("status")).ok()?;
        // The name of a process need not be valid text.
        let status = String::from_utf8_lossy(&status);
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        Some((pid, Pid::from_raw(parent.trim().parse().ok()?)?))
    }));
    let mut family = vec![rustix::process::getpid()];
    let mut next = 0;
    while let Some(&parent) = family.get(next) {
        let children = parents.iter().filter(|(_, of)| *of == parent);
        family.extend(children.map(|(pid, _)| *pid));
        next += 1;
    }
    family.split_off(1)
}

const KILL_INTERVAL: Duration = Duration::from_millis(10);
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
