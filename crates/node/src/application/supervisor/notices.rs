//! What a supervisor shows to the other threads of its member.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_raft::{Index, NodeId};
use quorate_wal::locks::Mutex;

use super::changes::{ChangeLog, Forgotten};
use super::entries::{Own, Shift};
use super::list;
use super::stamp::Stamp;
use crate::clock::micros;
use crate::contract::{Machine, Pause, Program, Supervise, Tick, TooNew};

/// The version in effect, the published changes and the troubles of one member's machine.
#[derive(Debug)]
pub struct Notices {
    program: Program,
    log_time: AtomicU64,
    /// True if `upgrade.hold` holds anything back, so that proposals usually need no lock.
    is_holding: AtomicBool,
    awaits_schema: AtomicBool,
    awaits_decision: AtomicBool,
    // No user's code runs under these locks, so a panic leaves nothing half done.
    upgrade: Mutex<Upgrade>,
    changes: Mutex<ChangeLog>,
    troubles: Mutex<BTreeMap<Trouble, String>>,
    pause: Mutex<Option<ActivePause>>,
    news: Mutex<Vec<String>>,
}

#[derive(Clone, Copy, Debug)]
struct ActivePause {
    reason: Pause,
    /// The commit index at the first tick after the pause began. The pause ends when that entry is applied.
    end: Option<Index>,
}

/// How far the upgrade to this member's program has come.
#[derive(Debug, Default)]
pub(super) struct Upgrade {
    /// The version in effect. `None` before the first command.
    pub(super) version: Option<u32>,
    /// True if the log has recorded a program, so that all members have a supervisor.
    pub(super) is_recorded: bool,
    /// The members that run another program.
    pub(super) others: Vec<NodeId>,
    /// The members that have not told their program lately.
    pub(super) unheard: Vec<NodeId>,
    /// See [`Notices::migration_failure`]. This member starts no trial while it is set.
    pub(super) failure: Option<String>,
    hold: Hold,
}

/// The proposals that this member holds back for the trial of a migration. Their callers retry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Hold {
    #[default]
    Nothing,
    /// The application's commands. Sessions are still kept alive.
    Commands,
    Everything,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trouble {
    Snapshot,
    Comparison,
    /// A timer or a published change was dropped, because it could not be encoded and read back.
    Unwritable,
    Outputs,
    Migration,
    CorruptStore,
    LongWrite,
    /// Some or all of the state is not compared. A correct machine can have this trouble and the following one.
    NotCompared,
    SlowTrial,
}

impl Notices {
    pub(super) fn new(program: Program) -> Self {
        Self {
            program,
            log_time: AtomicU64::new(0),
            is_holding: AtomicBool::new(false),
            awaits_schema: AtomicBool::new(false),
            awaits_decision: AtomicBool::new(false),
            upgrade: Mutex::default(),
            changes: Mutex::default(),
            troubles: Mutex::default(),
            pause: Mutex::default(),
            news: Mutex::default(),
        }
    }

    /// The notices of a typed machine's supervisor. `None` for any other implementation of [`Supervise`].
    #[must_use]
    pub fn of(supervisor: &dyn Supervise) -> Option<Arc<Self>> {
        supervisor.shared_state().downcast().ok()
    }

    /// The program that this member runs.
    #[must_use]
    pub fn program(&self) -> Program {
        self.program
    }

    /// The version in effect at the last entry applied. `None` if the log has not decided it yet.
    #[must_use]
    pub fn version(&self) -> Option<u32> {
        self.upgrade().version
    }

    /// The error of the latest migration attempt. `None` if there is none, or if another attempt is pending.
    #[must_use]
    pub fn migration_failure(&self) -> Option<String> {
        self.upgrade().failure.clone()
    }

    /// Makes this member try a failed migration once more.
    pub fn retry_migration(&self) {
        self.upgrade().failure = None;
    }

    /// True while requests must wait for the first version of a store whose migration can be undone.
    #[must_use]
    pub fn awaits_schema(&self) -> bool {
        self.awaits_schema.load(Ordering::Relaxed)
    }

    pub(super) fn await_schema(&self) {
        self.awaits_schema.store(true, Ordering::Relaxed);
    }

    /// Takes the version in effect, which is zero if there is none yet.
    pub(super) fn set_version(&self, version: u32) {
        self.upgrade().version = (version != 0).then_some(version);
        if version != 0 {
            self.awaits_schema.store(false, Ordering::Relaxed);
        }
    }

    /// Holds new commands back while the members decide about a long write.
    pub(super) fn set_awaits_decision(&self, is_waiting: bool) {
        self.awaits_decision.store(is_waiting, Ordering::Relaxed);
    }

    pub(super) fn set_hold(&self, hold: Hold) {
        self.upgrade().hold = hold;
        self.is_holding.store(hold != Hold::Nothing, Ordering::Relaxed);
    }

    /// The time since 1970 that the applied entries had reached at the last tick. Health warns if it is far ahead.
    #[must_use]
    pub fn log_time(&self) -> Duration {
        Duration::from_micros(self.log_time.load(Ordering::Relaxed))
    }

    pub(super) fn set_log_time(&self, micros: u64) {
        self.log_time.store(micros, Ordering::Relaxed);
    }

    /// The entry that takes the log's time back from [`Self::log_time`] to `time_of_day`, and the timers with it.
    ///
    /// # Errors
    /// If a member may not be able to apply it.
    pub fn rewind(&self, time_of_day: Duration) -> Result<Bytes, TooNew> {
        let from = micros(self.log_time());
        let to = micros(time_of_day);
        let upgrade = self.upgrade();
        let refusal = |reason| TooNew {
            reason,
            may_pass_soon: false,
        };

        if !upgrade.unheard.is_empty() {
            let unheard = list(upgrade.unheard.iter().copied());
            let reason = format!("{unheard} must be reachable");
            return Err(refusal(reason));
        }
        if !upgrade.is_recorded {
            let reason = "the members are not all running the same application version yet";
            return Err(refusal(reason.to_owned()));
        }
        Ok(Own::Shift(Shift { from, to }).into_entry())
    }

    /// Writes the time and this member's program into an encoded command of `M`, before it is proposed.
    ///
    /// # Errors
    /// If the command is of a later version, and there may be members that would not skip it. Also if the
    /// command must wait for a migration.
    pub fn stamp<M: Machine>(&self, command: Bytes, time_of_day: Duration) -> Result<Bytes, TooNew> {
        self.check_hold::<M>(&command)?;
        let Some((_, mut stamp)) = M::inner_command(&command).and_then(Stamp::split) else {
            return Ok(command);
        };
        if stamp.needs > 1 {
            let upgrade = self.upgrade();
            if !upgrade.is_recorded {
                upgrade.allows(stamp.needs, upgrade.version.unwrap_or(1))?;
            }
        }
        stamp.sign(self.program, micros(time_of_day));
        let mut command = BytesMut::from(command);
        let start = command.len() - Stamp::BYTES;
        stamp.write(&mut command[start..]);
        Ok(command.freeze())
    }

    fn check_hold<M: Machine>(&self, command: &[u8]) -> Result<(), TooNew> {
        if self.awaits_decision.load(Ordering::Relaxed) && M::inner_command(command).is_some() {
            return Err(TooNew {
                reason: "the cluster is waiting for a long write to finish or be canceled; retry later"
                    .to_owned(),
                may_pass_soon: true,
            });
        }
        // The first command of a new cluster would run the first migration without a trial.
        if !self.is_holding.load(Ordering::Relaxed) && !self.awaits_schema() {
            return Ok(());
        }
        let is_about_sessions = M::inner_command(command).is_none();
        let upgrade = self.upgrade();
        if is_about_sessions && upgrade.hold != Hold::Everything {
            return Ok(());
        }
        Err(match &upgrade.failure {
            Some(failure) if self.awaits_schema() => TooNew {
                reason: format!("the embedded store is not initialized: {failure}; deploy a corrected build"),
                may_pass_soon: false,
            },
            Some(_) | None => TooNew {
                reason: "the cluster is waiting for a state machine migration; retry later".to_owned(),
                may_pass_soon: true,
            },
        })
    }

    /// The number of the last change that was published. Zero if there was none.
    #[must_use]
    pub fn last_change(&self) -> u64 {
        self.changes().last()
    }

    /// The encoded change that follows the one numbered `number`, with its own number, if there is one yet.
    ///
    /// # Errors
    /// If it is no longer kept.
    pub fn change_after(&self, number: u64) -> Result<Option<(u64, Bytes)>, Forgotten> {
        self.changes().after(number)
    }

    /// What is wrong with the machine, though the member goes on. Each continues a sentence that begins with the
    /// member's name.
    #[must_use]
    pub fn troubles(&self) -> Vec<String> {
        self.describe_troubles("cannot compact its Raft log because snapshots fail")
    }

    /// As [`Self::troubles`]. `snapshot_consequence` introduces the cause of a failed snapshot.
    pub(super) fn describe_troubles(&self, snapshot_consequence: &str) -> Vec<String> {
        let troubles = self.troubles.lock();
        let described = troubles.range(..Trouble::NotCompared).map(|(trouble, text)| {
            if *trouble == Trouble::Snapshot {
                format!("{snapshot_consequence}: {text}")
            } else {
                text.clone()
            }
        });
        described.collect()
    }

    /// The part of the state that is not compared at present, in the same form.
    #[must_use]
    pub fn not_compared(&self) -> Option<String> {
        self.troubles.lock().get(&Trouble::NotCompared).cloned()
    }

    /// The latest failure of a migration in the log, in the same form. It is also one of [`Self::troubles`].
    #[must_use]
    pub fn migration_trouble(&self) -> Option<String> {
        self.troubles.lock().get(&Trouble::Migration).cloned()
    }

    /// The timeout that has postponed a migration, in the same form.
    #[must_use]
    pub fn slow_trial(&self) -> Option<String> {
        self.troubles.lock().get(&Trouble::SlowTrial).cloned()
    }

    /// The pause of this member. It lasts until the entries that have waited meanwhile are applied.
    #[must_use]
    pub fn pause(&self) -> Option<Pause> {
        self.pause.lock().map(|pause| pause.reason)
    }

    pub(super) fn begin_pause(&self, pause: Pause) {
        *self.pause.lock() = Some(ActivePause {
            reason: pause,
            end: None,
        });
    }

    pub(super) fn tick_pause(&self, tick: &Tick<'_>) {
        let mut pause = self.pause.lock();
        let Some(active) = pause.as_mut() else { return };
        let end = *active.end.get_or_insert(tick.committed);
        if tick.applied >= end {
            *pause = None;
        }
    }

    /// Takes the warnings that have arisen since the last call. The caller logs them for the operator.
    #[must_use]
    pub fn take_news(&self) -> Vec<String> {
        std::mem::take(&mut self.news.lock())
    }

    pub(super) fn tell(&self, warning: String) {
        let mut news = self.news.lock();
        if news.len() < MOST_NEWS {
            news.push(warning);
        }
    }

    pub(super) fn set_trouble(&self, trouble: Trouble, detail: Option<String>) {
        let mut troubles = self.troubles.lock();
        match detail {
            Some(detail) => troubles.insert(trouble, detail),
            None => troubles.remove(&trouble),
        };
    }

    pub(super) fn upgrade(&self) -> MutexGuard<'_, Upgrade> {
        self.upgrade.lock()
    }

    pub(super) fn changes(&self) -> MutexGuard<'_, ChangeLog> {
        self.changes.lock()
    }
}

impl Upgrade {
    /// Refuses a command that `needs` a version after the one in effect.
    pub(super) fn allows(&self, needs: u32, version: u32) -> Result<(), TooNew> {
        if needs <= version {
            Ok(())
        } else {
            Err(self.refusal(&format!(
                "it requires state machine version {needs}, but version {version} is in effect"
            )))
        }
    }

    pub(super) fn refusal(&self, cause: &str) -> TooNew {
        if let Some(failure) = &self.failure {
            return TooNew {
                reason: format!("{cause}; {failure}"),
                may_pass_soon: false,
            };
        }
        let remedy = match (self.others.as_slice(), self.unheard.as_slice()) {
            ([], []) => "retry after all members have been upgraded".to_owned(),
            ([], unheard) => format!(
                "start the new application version on {}, or remove any permanently lost members",
                list(unheard.iter().copied())
            ),
            (others, _) => format!(
                "all members must run the same application version first, but the version differs on {}",
                list(others.iter().copied())
            ),
        };
        TooNew {
            reason: format!("{cause}; {remedy}"),
            may_pass_soon: self.others.is_empty(),
        }
    }
}

/// The limit on queued warnings. A long replay of the log could otherwise add one at every verdict.
const MOST_NEWS: usize = 8;
