//! The effect of each entry on a user's state and on the supervisor's record.

mod snapshots;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::{EntryId, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::comparison::{Comparison, Memory, StateDigest};
use super::context::Effects;
use super::entries::{Own, Shift, Upgrade};
use super::notices::{Notices, Trouble};
use super::stamp::Stamp;
use super::timers::Timers;
use super::{Program, ReadBack, Supervise, Tick, TooNew, micros};
use crate::encoding::{self, Digest, Extension, Shape, hash_bytes, mix};
use crate::machine::{ApplyError, EncodeError};

/// A user's machine, whichever of the traits it implements.
pub(crate) trait Application {
    type State: Serialize + DeserializeOwned + 'static;
    type Command: Serialize + DeserializeOwned;
    type Response;

    const VERSION: u32;
    const OLDEST_VERSION: u32;
    const COMPARES_STATES: bool;

    fn state(&self) -> &Self::State;
    fn set_state(&mut self, state: Self::State);
    fn introduced_in(command: &Self::Command) -> u32;
    fn apply(&mut self, command: Self::Command, effects: &mut Effects) -> Result<Self::Response, String>;
    fn migrate(&mut self, effects: &mut Effects) -> Result<(), String>;
}

#[derive(Debug)]
pub(crate) struct Supervisor<A> {
    pub(crate) application: A,
    /// Its version is zero before the first command.
    effects: Effects,
    /// The commands in effect, once the log has recorded them.
    recorded: Option<Recorded>,
    comparison: Comparison,
    commands: Shape,
    state: Shape,
    /// True if a command of the same shape can have no unknown field.
    knows_its_commands: bool,
    /// The time for which timers have waited since the log's time last moved.
    waited: Duration,
    /// After a rewind, only shifts move the time until it has reached this. Other entries may be from before the rewind.
    settles_at: u64,
    /// The time until the leader proposes an upgrade or the time again.
    patience: Duration,
    /// The state of the snapshot that was begun last, encoded and hashed.
    unchecked: Option<(Bytes, Digest)>,
}

#[derive(Debug)]
struct Recorded {
    program: Program,
    shape: Shape,
    encoded: Vec<u8>,
    encoded_state: Vec<u8>,
    /// What this program's state has beyond the recorded one, if that is the only difference.
    extension: Option<Extension>,
}

/// Encodes a command, with a stamp that [`Notices::stamp`] completes.
pub(crate) fn encode_command<A: Application>(command: &A::Command) -> Result<Bytes, EncodeError> {
    let (mut bytes, blank) = encoding::encode_with_blank(command)?;
    let needs = A::introduced_in(command);
    let stamp = Stamp {
        needs,
        blank,
        ..Stamp::default()
    };
    stamp.write(&mut bytes);
    Ok(bytes.into())
}

impl<A: Application> Supervisor<A> {
    pub(crate) fn new(application: A) -> Self {
        const { assert!(A::VERSION >= 1, "the VERSION of a machine counts from 1") };
        const { assert!(A::OLDEST_VERSION <= A::VERSION, "OLDEST_VERSION is above VERSION") };
        let (commands, state) = (Shape::of::<A::Command>(), Shape::of::<A::State>());
        let program = Program {
            version: A::VERSION,
            commands: commands.hash(),
            state: state.hash(),
            can_rewind: true,
        };
        Self {
            application,
            effects: Effects {
                id: EntryId::ZERO,
                version: 0,
                time: 0,
                calls: 0,
                timers: Timers::default(),
                notices: Arc::new(Notices::new(program)),
            },
            recorded: None,
            comparison: Comparison::new(Memory::default()),
            knows_its_commands: commands.is_complete(),
            commands,
            state,
            waited: Duration::ZERO,
            settles_at: 0,
            patience: Duration::ZERO,
            unchecked: None,
        }
    }

    /// Applies a command of the user's, after the timers that are due at its time.
    pub(crate) fn apply(&mut self, id: EntryId, command: &[u8]) -> Result<A::Response, ApplyError> {
        self.apply_command(id, command)
            .map_err(|error| ApplyError(format!("entry {id}: {error}")))
    }

    fn apply_command(&mut self, id: EntryId, bytes: &[u8]) -> Result<A::Response, String> {
        let (command, stamp) = self.decode(bytes).map_err(|error| {
            format!(
                "{error}. If a newer program wrote it, upgrade this member; if an older one did, keep its variants \
                 and fields, and give new fields `#[serde(default)]`"
            )
        })?;
        self.begin(id);
        if self.effects.version == 0 {
            // A new cluster begins with the version of its program. One of an earlier release has the first.
            self.set_version(stamp.version.max(1))?;
        }
        self.advance(stamp.time)?;
        self.comparison.is_changed = true;
        self.application.apply(command, &mut self.effects)
    }

    fn decode(&self, bytes: &[u8]) -> Result<(A::Command, Stamp), String> {
        let unstamped = || Ok((encoding::decode_whole(bytes)?, Stamp::default()));
        let Some((value, stamp)) = Stamp::split(bytes) else {
            return unstamped();
        };
        let command = match self.knows_its_commands && stamp.has_shape_of(self.program()) {
            true => encoding::decode(value),
            false => encoding::decode_except(value, stamp.blank),
        };
        match command {
            Ok(command) => Ok((command, stamp)),
            Err(error) => unstamped().map_err(|_: String| error),
        }
    }

    fn program(&self) -> Program {
        self.effects.notices.program()
    }

    fn begin(&mut self, id: EntryId) {
        (self.effects.id, self.effects.calls) = (id, 0);
    }

    /// Moves the time on, and fires the timers that are due. Those that they set wait for the next entry.
    fn advance(&mut self, time: u64) -> Result<(), String> {
        if time > self.effects.time && self.effects.time >= self.settles_at {
            (self.effects.time, self.waited) = (time, Duration::ZERO);
        }
        let now = self.effects.time;
        if self.effects.timers.next_due().is_none_or(|due| due > now) {
            return Ok(());
        }
        self.comparison.is_changed = true;
        for name in self.effects.timers.due(now) {
            if let Some(command) = self.effects.timers.take_if_due(&name, now) {
                let command = encoding::decode_whole(&command).map_err(|error| {
                    format!("the command of a timer cannot be read: {error}. Keep it in the program until it has fired")
                })?;
                self.application.apply(command, &mut self.effects)?;
            }
        }
        Ok(())
    }

    /// Puts a version into effect, if this program has its rules.
    fn set_version(&mut self, version: u32) -> Result<(), String> {
        Self::check_version(version)?;
        self.effects.version = version;
        self.effects.notices.upgrade().version = Some(version);
        Ok(())
    }

    fn check_version(version: u32) -> Result<(), String> {
        let (oldest, newest) = (A::OLDEST_VERSION, A::VERSION);
        if version > newest {
            return Err(format!(
                "version {version} of the machine is in effect, and this program has version {newest}. A version \
                 that all members have run cannot be rolled back: start a program of version {version}"
            ));
        }
        if version < oldest {
            return Err(format!(
                "version {version} of the machine is in effect, and this program has the rules only from version \
                 {oldest} on: start a program whose `OLDEST_VERSION` is at most {version}"
            ));
        }
        Ok(())
    }

    fn upgrade(&mut self, upgrade: Upgrade) -> Result<bool, String> {
        let before = self.effects.version;
        if upgrade.version < before.max(1) {
            return Ok(false);
        }
        Self::check_version(upgrade.version)?;
        if before == 0 {
            self.set_version(upgrade.version)?;
        }
        self.advance(upgrade.time)?;
        while self.effects.version < upgrade.version {
            self.set_version(self.effects.version + 1)?;
            self.application.migrate(&mut self.effects)?;
        }
        self.record(upgrade.commands, upgrade.state)?;
        self.comparison.is_changed = true;
        Ok(before != 0 && before < upgrade.version)
    }

    fn record(&mut self, encoded: Vec<u8>, encoded_state: Vec<u8>) -> Result<(), String> {
        let shape = encoding::decode(&encoded).map_err(|_| NEWER_RELEASE)?;
        let state: Shape = encoding::decode(&encoded_state).map_err(|_| NEWER_RELEASE)?;
        let program = Program {
            state: hash_bytes(&encoded_state),
            version: self.effects.version,
            commands: hash_bytes(&encoded),
            can_rewind: true,
        };
        self.recorded = Some(Recorded {
            program,
            shape,
            encoded,
            encoded_state,
            extension: (state != self.state)
                .then(|| Extension::between(&state, &self.state))
                .flatten(),
        });
        self.effects.notices.upgrade().is_recorded = true;
        Ok(())
    }

    fn apply_entry(&mut self, id: EntryId, own: Own) -> Result<bool, String> {
        self.begin(id);
        match own {
            Own::Upgrade(upgrade) => return self.upgrade(upgrade),
            Own::Shift(Shift { from, .. }) if self.effects.time < from => {}
            Own::Shift(Shift { from, to }) if to < from => {
                self.effects.timers.rewind(self.effects.time - to);
                (self.effects.time, self.settles_at) = (to, to.saturating_add(micros(SETTLING)));
            }
            Own::Time(time) | Own::Shift(Shift { to: time, .. }) => {
                if matches!(own, Own::Shift(_)) && time > self.effects.time {
                    (self.effects.time, self.waited) = (time, Duration::ZERO);
                }
                self.patience = Duration::ZERO;
                self.advance(time)?;
            }
            Own::Check(_) | Own::Found(_) | Own::Verdict(_) if !A::COMPARES_STATES => {}
            Own::Check(_) => {
                let hash = || {
                    hash_state(
                        self.application.state(),
                        &self.state,
                        &self.effects,
                        self.recorded.as_ref(),
                    )
                };
                self.comparison.on_check(id.index, hash);
            }
            Own::Found(found) => self.comparison.on_found(&found),
            Own::Verdict(verdict) => self.comparison.on_verdict(&verdict)?,
        }
        Ok(false)
    }

    /// Notes which members run another program. Returns the entry that records this one, if they all run it.
    fn due_upgrade(&self, tick: &Tick<'_>, members: &[NodeId]) -> Option<Own> {
        let (program, mut upgrade) = (self.program(), self.effects.notices.upgrade());
        let peers = || members.iter().copied().filter(|member| *member != tick.node);
        let differs = |it: &Program| {
            Program {
                can_rewind: true,
                ..*it
            } != program
        };
        let is_other = |member: &NodeId| tick.programs.get(member).is_some_and(differs);
        let can_rewind = |member: &NodeId| tick.programs.get(member).is_some_and(|it| it.can_rewind);
        upgrade.without_rewind = peers().filter(|member| !can_rewind(member)).collect();
        upgrade.others = peers().filter(is_other).collect();
        upgrade.unheard = peers()
            .filter(|member| !tick.programs.contains_key(member))
            .collect();
        let is_recorded = self
            .recorded
            .as_ref()
            .is_some_and(|recorded| recorded.program == program);
        (!is_recorded && upgrade.others.is_empty() && upgrade.unheard.is_empty()).then(|| {
            Own::Upgrade(Upgrade {
                version: program.version,
                commands: self.commands.encode(),
                state: self.state.encode(),
                time: self.effects.time.max(micros(tick.time_of_day)),
            })
        })
    }

    /// The entry that moves the time on, if a timer needs it or no stamp can.
    fn due_time(&mut self, tick: &Tick<'_>) -> Option<Own> {
        let (from, clock) = (self.effects.time, micros(tick.time_of_day));
        let (due, entry): (_, &dyn Fn(_) -> _) = match from < self.settles_at {
            true => (from + 1, &|to| Own::Shift(Shift { from, to })),
            false => (self.effects.timers.next_due()?, &Own::Time),
        };
        self.waited += tick.passed;
        if from <= clock.saturating_add(micros(FAR_AHEAD)) {
            return (due <= clock).then(|| entry(clock));
        }
        // A wrong clock has left the log's time in the future, where no stamp moves it. Timers still get their duration.
        let measured = from.saturating_add(micros(self.waited));
        (due <= measured || self.waited >= REPEAT_AFTER).then(|| entry(measured))
    }
}

fn hash_state(
    state: &impl Serialize,
    shape: &Shape,
    effects: &Effects,
    recorded: Option<&Recorded>,
) -> StateDigest {
    // Not the time, which a snapshot of an earlier release has forgotten.
    let all = (state, effects.timers.schedule(), effects.notices.last_change());
    // A new program is compared in the fields of the one in effect, so a changed rule is found while a rollback is safe.
    if let Some(recorded) = recorded
        && let Some(digest) = recorded.extension.as_ref().and_then(|added| added.digest(&all))
    {
        return StateDigest {
            layout: mix(recorded.program.state, 0),
            digest,
            awaits_migration: false,
        };
    }
    // Where the type hides its fields, those in the value must tell two programs apart.
    let (digest, names) = match shape.is_complete() {
        true => (encoding::digest(&all), 0),
        false => encoding::digest_with_names(&all),
    };
    let layout = mix(effects.notices.program().state, names);
    let own = effects.notices.program();
    let may_have_new_fields =
        !shape.is_complete() || recorded.is_none_or(|recorded| recorded.program.state != own.state);
    let awaits_migration = effects.version < own.version && may_have_new_fields;
    StateDigest {
        layout,
        digest,
        awaits_migration,
    }
}

impl<A: Application> Supervise for Supervisor<A> {
    fn notices(&self) -> &Arc<Notices> {
        &self.effects.notices
    }

    fn admit(&self, command: &[u8]) -> Result<(), TooNew> {
        let version = self.effects.version;
        let Some((value, stamp)) = Stamp::split(command).filter(|_| version != 0) else {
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
            Some(misfit) => Err(upgrade.refusal(&format!("it has {misfit}, which not all members know"))),
            None => Ok(()),
        }
    }

    fn apply_own(&mut self, id: EntryId, entry: &[u8]) -> Result<bool, ApplyError> {
        let own = Own::of_entry(entry).ok_or_else(|| NEWER_RELEASE.to_owned());
        own.and_then(|own| self.apply_entry(id, own))
            .map_err(|error| ApplyError(format!("entry {id}: {error}")))
    }

    fn tick(&mut self, tick: &Tick<'_>, members: &[NodeId]) -> Vec<Bytes> {
        let mut entries: Vec<Own> = Vec::new();
        let due = [self.due_upgrade(tick, members), self.due_time(tick)];
        self.effects.notices.set_log_time(self.effects.time);
        self.patience = self.patience.saturating_sub(tick.passed);
        if tick.is_leader && self.patience.is_zero() {
            entries.extend(due.into_iter().flatten());
            self.patience = if entries.is_empty() {
                Duration::ZERO
            } else {
                REPEAT_AFTER
            };
        }
        if A::COMPARES_STATES && self.recorded.is_some() {
            entries.extend(self.comparison.tick(tick, members));
            let dispute = self.comparison.dispute.clone();
            self.effects.notices.set_trouble(Trouble::Comparison, dispute);
        }
        entries.into_iter().map(Own::into_entry).collect()
    }

    fn take_read_back(&mut self) -> Option<ReadBack> {
        self.read_back()
    }
}

const NEWER_RELEASE: &str = "a newer release of Quorate has written it: upgrade this member";
const REPEAT_AFTER: Duration = Duration::from_millis(250);
/// Far longer than an entry is under way.
const SETTLING: Duration = Duration::from_secs(60);
/// More than clocks differ that are in order.
const FAR_AHEAD: Duration = Duration::from_secs(1);
