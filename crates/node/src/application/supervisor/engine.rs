//! The effect of each entry on a user's state and on the supervisor's record.

mod dry_run;
mod error;
mod hashing;
mod limiting;
mod proposing;
mod redo;
mod snapshots;
mod versions;

use std::any::Any;
use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{Entry, EntryId, Index, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::error::{EntryError, VersionError};
use self::proposing::Route;
use self::redo::{Journal, Work};
use super::REPEAT_AFTER;
use super::comparison::{Comparison, Memory};
use super::context::Effects;
use super::entries::{Own, Shift, WritePosition};
use super::long_writes::{Attempt, LongWrites};
use super::notices::{Notices, Trouble};
use super::stamp::Stamp;
use super::state_digest::RowsDigest;
use super::trials::Trials;
use super::turns::{Availability, Turns};
use crate::application::encoding::fields::Fields;
use crate::application::encoding::{self, DecodeError, Shape, Summary, hash_unordered};
use crate::clock::micros;
use crate::contract::{
    ApplyError, Checkpoint, CommandId, Culprit, Effect, EncodeError, Pause, Program, ReadBack, Store,
    Supervise, Tick, TooNew,
};
use crate::timeouts::MAX_SKEW;

/// A user's machine, whichever of the traits it implements.
pub(crate) trait Application {
    type State: Serialize + DeserializeOwned + 'static;
    type Command: Serialize + DeserializeOwned;
    type Response;

    const VERSION: u32;
    const OLDEST_VERSION: u32;
    const COMPARES_STATES: bool;

    fn state(&self) -> &Self::State;
    /// Returns the previous state. An open store moves into the new one.
    fn replace_state(&mut self, state: Self::State) -> Self::State;
    fn embedded_store(&mut self) -> Option<&mut dyn Store> {
        None
    }
    fn introduced_in(command: &Self::Command) -> u32;
    fn apply(&mut self, command: Self::Command, effects: &mut Effects) -> io::Result<Self::Response>;
    fn migrate(&mut self, effects: &mut Effects) -> io::Result<()>;
    /// Like [`Self::migrate`], but on a default state whose store is not open. The result is discarded.
    fn probe_migration(_effects: &mut Effects) {}
    /// Until [`Self::end_dry_run`], changes to data that is neither in the state nor in the store must not be kept.
    fn begin_dry_run(&mut self) {}
    fn end_dry_run(&mut self) {}
}

#[derive(Debug)]
pub(crate) struct Supervisor<A> {
    pub(crate) application: A,
    pub(crate) has_store: bool,
    /// Its version is zero before the first command.
    effects: Effects,
    journal: Journal,
    /// The program in effect and its shapes, once the log has recorded them.
    recorded: Option<Recorded>,
    comparison: Comparison,
    compares: bool,
    /// The unfinished hash of the embedded store's rows.
    row_hash: Option<RowsDigest>,
    turns: Turns,
    trials: Trials,
    long_writes: LongWrites,
    /// The log indexes in the command IDs that an operator has had skipped.
    skipped: BTreeSet<u64>,
    /// The limits for the current calls of the application.
    attempt: Attempt,
    /// The write at which the last call has exceeded its limit. The caller must undo that call.
    stopped_at: Option<WritePosition>,
    /// The route of the upgrade from the given version. Finding it takes a dry run.
    route: Option<(u32, Route)>,
    /// A failure of the store during a tick, until the applier takes it.
    store_failure: Option<io::Error>,
    /// This member, from its first tick on.
    node: Option<NodeId>,
    commands: Shape,
    state: Shape,
    /// True if a command of the same shape can have no unknown field. Decoding then skips the search for one.
    knows_its_commands: bool,
    /// The time for which timers have waited since the log's time last moved.
    waited: Duration,
    /// After a rewind, only `Shift` entries advance the time until it reaches this value. Other entries may carry times
    /// from before the rewind.
    settles_at: u64,
    /// The time until the leader proposes an upgrade or the time again.
    timeout: Duration,
    /// The state of the snapshot that was begun last, encoded and hashed, for the check that it can be read back.
    unchecked: Option<(Bytes, Summary)>,
}

#[derive(Debug)]
struct Recorded {
    program: Program,
    shape: Shape,
    encoded: Vec<u8>,
    encoded_state: Vec<u8>,
}

/// Encodes a command, with a stamp that [`Notices::stamp`] completes.
pub(crate) fn encode_command<A: Application>(command: &A::Command) -> Result<Bytes, EncodeError> {
    let summary = Summary::whole(command);
    let mut bytes = encoding::encode_summarized(command, &summary)?;
    let stamp = Stamp {
        needs: A::introduced_in(command),
        blank: summary.blank,
        ..Stamp::default()
    };
    stamp.write(&mut bytes);
    Ok(bytes.into())
}

impl<A: Application> Supervisor<A> {
    pub(crate) fn new(mut application: A) -> Self {
        const { assert!(A::VERSION >= 1, "a state machine's VERSION must be at least 1") };
        const {
            assert!(
                A::OLDEST_VERSION <= A::VERSION,
                "OLDEST_VERSION must not exceed VERSION"
            )
        };
        let commands = Shape::of::<A::Command>();
        let state = Shape::of::<A::State>();
        let program = Program {
            version: A::VERSION,
            commands: commands.hash(),
            state: state.hash(),
            can_cancel: true,
        };
        let effects = Effects {
            outputs: A::COMPARES_STATES.then(Fields::default),
            ..Effects::new(program)
        };
        Self {
            has_store: application.embedded_store().is_some(),
            application,
            trials: Trials::new(Arc::clone(&effects.notices)),
            long_writes: LongWrites::new(Arc::clone(&effects.notices)),
            skipped: BTreeSet::new(),
            attempt: Attempt::default(),
            stopped_at: None,
            route: None,
            store_failure: None,
            effects,
            journal: Journal::default(),
            recorded: None,
            comparison: Comparison::new(Memory::default()),
            compares: A::COMPARES_STATES,
            row_hash: None,
            turns: Turns::default(),
            node: None,
            knows_its_commands: commands.is_complete(),
            commands,
            state,
            waited: Duration::ZERO,
            settles_at: 0,
            timeout: Duration::ZERO,
            unchecked: None,
        }
    }

    /// Applies a command of the user's, after the timers that are due at its time.
    pub(crate) fn apply(&mut self, id: EntryId, command: &[u8]) -> Result<A::Response, ApplyError> {
        self.apply_command(id, command)
            .map_err(|error| error.at_entry(id))
    }

    fn apply_command(&mut self, id: EntryId, bytes: &[u8]) -> Result<A::Response, EntryError> {
        let (command, stamp) = self.decode(bytes).map_err(EntryError::Command)?;
        self.begin(id);
        self.trials.note_change(id.index);
        if self.effects.version == 0 {
            // A new cluster begins at the proposer's version. Commands of releases without stamps count as version 1.
            self.begin_with(stamp.version.max(1), stamp.time)?;
        }
        self.within_limit(id, |supervisor| {
            supervisor.advance(stamp.time)?;
            supervisor.comparison.note_change();
            let apply = |application: &mut A, effects: &mut Effects| application.apply(command, effects);
            supervisor
                .call(Work::Command(bytes), apply)
                .map_err(EntryError::Application)
        })
    }

    fn decode(&self, bytes: &[u8]) -> Result<(A::Command, Stamp), DecodeError> {
        let unstamped = || Ok((encoding::decode_whole(bytes)?, Stamp::default()));
        let Some((value, stamp)) = Stamp::split(bytes) else {
            return unstamped();
        };
        let knows_all_fields = self.knows_its_commands && stamp.has_shape_of(self.program());
        let command = if knows_all_fields {
            encoding::decode(value)
        } else {
            encoding::decode_except(value, stamp.blank)
        };
        match command {
            Ok(command) => Ok((command, stamp)),
            Err(error) => unstamped().map_err(|_: DecodeError| error),
        }
    }

    fn program(&self) -> Program {
        self.effects.notices.program()
    }

    fn begin(&mut self, id: EntryId) {
        self.effects.id = id;
        self.effects.calls = 0;
    }

    /// The log's time after an entry that carries `time`.
    fn time_after(&self, time: u64) -> u64 {
        let is_settling = self.effects.time < self.settles_at;
        if is_settling {
            self.effects.time
        } else {
            self.effects.time.max(time)
        }
    }

    fn move_time(&mut self, time: u64) {
        if self.time_after(time) > self.effects.time {
            self.effects.time = time;
            self.waited = Duration::ZERO;
        }
    }

    /// Moves the time on, and fires the timers that are due. Those that they set wait for the next entry.
    fn advance(&mut self, time: u64) -> Result<(), EntryError> {
        self.move_time(time);
        let now = self.effects.time;
        if self.effects.timers.next_due().is_none_or(|due| due > now) {
            return Ok(());
        }
        self.comparison.note_change();
        for name in self.effects.timers.due(now) {
            if let Some(bytes) = self.effects.timers.take_if_due(&name, now) {
                let command = match encoding::decode_whole(&bytes) {
                    Ok(command) => command,
                    Err(cause) => return Err(EntryError::TimerCommand { name, cause }),
                };
                let culprit = || format!("the command for timer {name:?}");
                let apply = |application: &mut A, effects: &mut Effects| application.apply(command, effects);
                blaming(culprit, || self.call(Work::Command(&bytes), apply))
                    .map_err(EntryError::Application)?;
            }
        }
        Ok(())
    }

    fn apply_entry(&mut self, id: EntryId, own: Own) -> Result<Effect, EntryError> {
        self.begin(id);
        if matches!(own, Own::Upgrade(_) | Own::Time(_) | Own::Shift(_)) {
            self.trials.note_change(id.index);
        }
        match own {
            Own::Upgrade(upgrade) => return self.upgrade(upgrade),
            Own::Shift(Shift { from, .. }) if self.effects.time < from => {}
            Own::Shift(Shift { from, to }) if to < from => {
                self.effects.timers.rewind(self.effects.time - to);
                self.effects.time = to;
                self.settles_at = to.saturating_add(micros(SETTLING));
            }
            Own::Time(time) | Own::Shift(Shift { to: time, .. }) => self.within_limit(id, |supervisor| {
                if matches!(own, Own::Shift(_)) && time > supervisor.effects.time {
                    supervisor.effects.time = time;
                    supervisor.waited = Duration::ZERO;
                }
                supervisor.timeout = Duration::ZERO;
                supervisor.advance(time)
            })?,
            Own::Check(_) | Own::Found(_) | Own::Verdict(_) if !self.compares => {}
            Own::Check(check) => return Ok(self.check(id.index, check)),
            Own::Found(found) => self.comparison.on_found(found),
            Own::Verdict(verdict) => {
                let mut effect = self.comparison.on_verdict(&verdict);
                if let Effect::Differs(difference) = &mut effect {
                    difference.has_program_in_effect = self.has_program_in_effect();
                }
                return Ok(effect);
            }
            Own::Turn(turn) => self.turns.on_turn(turn, self.node, self.turn_availability()),
            Own::Trial(trial) if trial.upgrade.version <= self.effects.version => {}
            Own::Trial(trial) => self.trials.on_trial(id, trial),
            Own::Report(report) => self.trials.on_report(report),
            Own::Abandon(trial) => self.trials.abandon(Index(trial)),
            Own::Exceeded(report) => self.long_writes.on_exceeded(&report),
            Own::Decision(decision) => return Ok(self.apply_decision(&decision)),
        }
        Ok(Effect::None)
    }

    fn turn_availability(&self) -> Availability {
        if self.comparison.pauses_members() {
            Availability::Blocked
        } else {
            Availability::Free
        }
    }

    fn has_program_in_effect(&self) -> bool {
        self.recorded
            .as_ref()
            .is_some_and(|it| it.program == self.program())
    }

    /// The entry that moves the time on, if a timer needs it or no stamp can.
    fn due_time(&mut self, tick: &Tick<'_>) -> Option<Own> {
        let from = self.effects.time;
        let clock = micros(tick.time_of_day);
        let is_settling = from < self.settles_at;
        let due = if is_settling {
            from + 1
        } else {
            self.effects.timers.next_due()?
        };
        let entry = |to| {
            if is_settling {
                Own::Shift(Shift { from, to })
            } else {
                Own::Time(to)
            }
        };

        self.waited += tick.passed;
        if from <= clock.saturating_add(micros(MAX_SKEW)) {
            return (due <= clock).then(|| entry(clock));
        }
        // A wrong clock has left the log's time in the future, where no stamp moves it. Timers still get their duration.
        let measured = from.saturating_add(micros(self.waited));
        (due <= measured || self.waited >= REPEAT_AFTER).then(|| entry(measured))
    }
}

/// Runs user code. If it panics, unwinding resumes with the description from `culprit` as the payload.
fn blaming<T>(culprit: impl FnOnce() -> String, code: impl FnOnce() -> T) -> T {
    // Unwind safe: nothing is used before the panic goes on.
    catch_unwind(AssertUnwindSafe(code)).unwrap_or_else(|_told| resume_unwind(Box::new(Culprit(culprit()))))
}

impl<A: Application> Supervise for Supervisor<A> {
    fn shared_state(&self) -> Arc<dyn Any + Send + Sync> {
        Arc::<Notices>::clone(&self.effects.notices)
    }

    fn version(&self) -> Option<u32> {
        self.effects.notices.version()
    }

    fn begin_pause(&self, pause: Pause) {
        self.effects.notices.begin_pause(pause);
    }

    fn warn(&self, warning: String) {
        self.effects.notices.tell(warning);
    }

    fn set_corruption(&self, detail: Option<String>) {
        self.effects.notices.set_trouble(Trouble::CorruptStore, detail);
    }

    fn describe_troubles(&self, snapshot_consequence: &str) -> Vec<String> {
        self.effects.notices.describe_troubles(snapshot_consequence)
    }

    fn admit(&self, command: &[u8]) -> Result<(), TooNew> {
        let version = self.effects.version;
        if version == 0 {
            return Ok(());
        }
        let Some((value, stamp)) = Stamp::split(command) else {
            return Ok(());
        };
        let other_shape = self
            .recorded
            .as_ref()
            .filter(|recorded| !stamp.has_shape_of(recorded.program));
        if stamp.needs <= version && other_shape.is_none() {
            return Ok(());
        }
        let Some(value) = encoding::parse(value) else {
            return Ok(());
        };
        let upgrade = self.effects.notices.upgrade();
        upgrade.allows(stamp.needs, version)?;
        match other_shape.and_then(|recorded| recorded.shape.misfit(&value, stamp.blank)) {
            Some(misfit) => {
                Err(upgrade.refusal(&format!("it contains {misfit}, which not all members support")))
            }
            None => Ok(()),
        }
    }

    fn apply_own(&mut self, id: EntryId, entry: &[u8]) -> Result<Effect, ApplyError> {
        let applied = match Own::of_entry(entry) {
            Some(own) => self.apply_entry(id, own),
            None => Err(VersionError::NewerRelease.into()),
        };
        applied.map_err(|error| error.at_entry(id))
    }

    fn preview(&mut self, entries: &[Entry]) {
        self.preview_long_writes(entries);
    }

    fn take_undone(&mut self) -> bool {
        self.long_writes.take_undone()
    }

    fn awaits_decision(&self) -> bool {
        self.long_writes.is_waiting()
    }

    fn read_ahead(&mut self, entry: &[u8]) {
        // An entry of a newer release stops the member when it is applied.
        if let Some(own) = Own::of_entry(entry) {
            self.long_writes.read_ahead(&own);
        }
    }

    fn begin_probe(&mut self, read: Index, committed: Index) -> bool {
        self.long_writes.begin_probe(read, committed)
    }

    fn on_skipped(&mut self, entry: Index, command: CommandId) {
        self.long_writes.on_skipped(entry);
        self.skipped.insert(command.index().0);
    }

    fn has_skipped(&self, command: CommandId) -> bool {
        self.skipped.contains(&command.index().0)
    }

    fn decide_alone(&mut self) {
        self.long_writes.decide_alone();
    }

    fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Vec<Bytes> {
        let mut entries = self.long_writes.tick(tick, members);
        if self.long_writes.is_waiting() {
            // Any other entry would only wait behind the undecided one, and be proposed again.
            return entries.into_iter().map(Own::into_entry).collect();
        }
        // Followers call this too, because it measures how long the timers have waited.
        let time = self.due_time(tick);
        self.effects.notices.set_log_time(self.effects.time);
        self.timeout = self.timeout.saturating_sub(tick.passed);
        // A timer that fires would invalidate the reports of a trial.
        let may_move_time = tick.is_leader && self.timeout.is_zero() && !self.trials.is_under_way();
        let upgrade = self.tick_upgrade(tick, members).unwrap_or_else(|error| {
            self.store_failure = Some(error);
            None
        });
        if may_move_time && let Some(time) = time {
            entries.push(time);
            self.timeout = REPEAT_AFTER;
        }

        self.node = Some(tick.node);
        let notices = &self.effects.notices;
        notices.tick_pause(tick);
        // The others take an entry of this member as the sign that it serves again.
        let serves = notices.pause().is_none();
        if self.compares {
            self.comparison.pass(tick, members);
            let waits_for_snapshot = self.turns.is_taken() && !self.comparison.is_under_way();
            if serves && self.recorded.is_some() && !waits_for_snapshot {
                entries.extend(self.comparison.tick(tick, members));
            }
            notices.set_trouble(Trouble::Comparison, self.comparison.dispute.clone());
            notices.set_trouble(Trouble::Outputs, self.comparison.doubts.of_outputs());
            notices.set_trouble(Trouble::NotCompared, self.comparison.doubts.of_coverage());
        }

        let availability = if serves {
            self.turn_availability()
        } else {
            Availability::Blocked
        };
        entries.extend(self.turns.tick(tick, members, availability).map(Own::Turn));
        // The upgrade comes first, because it may be pinned to the next index.
        let others = entries.into_iter().map(Own::into_entry);
        upgrade.into_iter().chain(others).collect()
    }

    fn on_store_opened(&mut self) {
        if self.effects.version == 0 && self.can_undo() {
            self.effects.notices.await_schema();
        }
    }

    fn take_store_failure(&mut self) -> Option<io::Error> {
        self.store_failure.take()
    }

    fn rehearse_migration(&mut self, id: EntryId, time_of_day: Duration) -> io::Result<Option<String>> {
        self.rehearse(id, time_of_day)
    }

    fn ignore_verdicts(&mut self) {
        self.compares = false;
    }

    fn await_agreement(&mut self) {
        self.comparison.doubts.is_reconciling = true;
    }

    fn begin_row_hash(&mut self, mark_bytes: u64) {
        let format = self
            .application
            .embedded_store()
            .map_or(0, |store| store.row_format());
        self.row_hash = Some(RowsDigest::new(mark_bytes, format));
    }

    fn hash_rows(&mut self, rows: &mut Checkpoint) -> io::Result<bool> {
        let digest = self
            .row_hash
            .as_mut()
            .expect("`begin_row_hash` precedes `hash_rows`");
        let is_complete = digest.add_some(rows)?;
        if is_complete && let Some(digest) = self.row_hash.take() {
            self.comparison.on_rows_hashed(digest);
        }
        Ok(is_complete)
    }

    fn note_response(&mut self, response: &[u8]) {
        self.effects.note_output("response", hash_unordered(response));
    }

    fn may_snapshot(&mut self) -> bool {
        self.take_turn()
    }

    fn awaits_turn(&self) -> bool {
        self.turns.is_wanted()
    }

    fn take_read_back(&mut self) -> Option<ReadBack> {
        self.read_back()
    }
}

/// The time after a rewind in which stamps do not advance the time. It is far longer than a proposal is in flight.
const SETTLING: Duration = Duration::from_secs(60);
