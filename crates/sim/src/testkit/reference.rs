//! The machine itself as the model: one copy of each release that applies the log once, and never restarts.
//!
//! - It applies each entry before any member does, and records the state and the response. The order of the log is
//!   the linearization, so no search is needed, and the time, the seed and the timers are those of the members.
//! - The copy of the previous release stops at the entry that ends its version. Until then both releases must do the
//!   same, because either may apply any of those entries.
//! - A new field may differ until the migration, which must bring it to one value.

use std::sync::Arc;

use quorate_node::apply::ApplyFailure;
use quorate_node::saver::Saver;
use quorate_node::storage::{Options, Snapshots, Storage};
use quorate_raft::{Entry, Index, Payload};
use quorate_wal::MemDisk;

use super::problem::{Kind, Problem};
use super::program::{Outcome, Process, Release, State, Task};
use super::store::StoreFolder;
use super::{Setup, panics, text};
use crate::rng::Rng;

pub(super) struct Reference<'a> {
    setup: &'a Setup,
    new: Model,
    /// The previous release, if there is one. It stays in its last state when its version has ended.
    old: Option<Model>,
    log: Vec<Entry>,
}

struct Model {
    process: Box<dyn Process>,
    snapshots: Snapshots,
    store: StoreFolder,
    /// The state and the response at each index, from 0 on.
    records: Vec<(State, Option<Outcome>)>,
}

impl<'a> Reference<'a> {
    pub(super) fn new(setup: &'a Setup, options: &Options) -> Result<Self, Problem> {
        let model = |release| Model::new(setup, release, options.clone());
        let reference = Self {
            setup,
            new: model(Release::New)?,
            old: setup.old.as_ref().map(|_| model(Release::Old)).transpose()?,
            log: Vec::new(),
        };
        reference.check_new_state("before the first command")?;
        Ok(reference)
    }

    /// The last entry that any member has applied.
    pub(super) fn index(&self) -> Index {
        Index(self.log.len() as u64)
    }

    pub(super) fn process(&self, release: Release) -> &dyn Process {
        &*self.model(release).process
    }

    /// True if the log has an entry that the previous release cannot apply.
    pub(super) fn has_old_ended(&self) -> bool {
        self.old
            .as_ref()
            .is_some_and(|old| old.records.len() < self.new.records.len())
    }

    /// True if the version of the new release is in effect.
    pub(super) fn is_upgraded(&self) -> bool {
        match self.version() {
            Some(version) => version >= self.setup.new.version(),
            None => self.old.is_none() && !self.awaits_tables(),
        }
    }

    /// True until `migrate` has initialized the embedded store. The user's closures must not see the state before that.
    pub(super) fn awaits_tables(&self) -> bool {
        self.new.process.store_synced().is_some() && self.version().is_none()
    }

    /// The version in effect. None before the log has decided it.
    pub(super) fn version(&self) -> Option<u32> {
        self.new.process.notices().version()
    }

    /// The response that a release gives to the entry at `index`.
    pub(super) fn response(&self, release: Release, index: Index) -> Option<&Outcome> {
        self.model(release).records.get(position_of(index))?.1.as_ref()
    }

    /// The answer to a query in the present state.
    pub(super) fn answer(&mut self, query: Rng) -> Result<String, Problem> {
        if let Err(error) = self.new.process.read_local((None, query.clone())) {
            return Kind::Stopped.found(format!(
                "Your state machine failed to commit before a query: {error}"
            ));
        }
        if let Some((_, Outcome::Text(answer))) = self.new.process.take_outcomes().pop() {
            return Ok(answer);
        }
        let (query, panic) = (self.setup.new.query(query), panics::take().unwrap_or_default());
        let state = text::show(&self.new.state().bytes);
        Kind::Panic.found(format!(
            "`query` panicked on the query {query}: {panic}\nThe state is {state}."
        ))
    }

    /// Takes an entry that a member is about to apply. `what` describes it. Returns true if it is a new one.
    pub(super) fn apply(&mut self, entry: &Entry, what: &dyn Fn() -> String) -> Result<bool, Problem> {
        if let Some(known) = self.log.get(position_of(entry.id.index) - 1) {
            if known == entry {
                return Ok(false);
            }
            return Kind::Quorate.found(format!(
                "Members applied different entries at the same log index: {known:?} and {entry:?}."
            ));
        }
        let (what, version) = (what(), self.version());
        let old_goes_on = !self.has_old_ended();
        self.log.push(entry.clone());
        let old_result = self
            .old
            .as_mut()
            .filter(|_| old_goes_on)
            .map(|old| old.apply(entry));
        if let Some(Err(error @ (ApplyFailure::Panicked(_) | ApplyFailure::PanickedIn { .. }))) = &old_result
        {
            return cannot_apply("The previous release", &what, error);
        }
        self.new
            .apply(entry)
            .or_else(|error| cannot_apply("Your state machine", &what, &error))?;
        self.check_trial()?;
        let is_users_command = matches!(
            self.response(Release::New, entry.id.index),
            Some(Outcome::Text(_))
        );
        match old_result {
            Some(Err(_)) if self.version() != version => self.check_migration(entry)?,
            // It may end at a command that only the new release knows, but at no comparison of the states.
            Some(Err(error)) if !is_users_command && !self.new.has_changed() => {
                return cannot_apply("The previous release", &what, &error);
            }
            Some(_) | None => {}
        }
        self.check_new_state(&format!("after {what}")).map(|()| true)
    }

    /// Checks that no member has reported a failure of `try_migrate`.
    fn check_trial(&self) -> Result<(), Problem> {
        let Some(trouble) = self.new.process.notices().migration_trouble() else {
            return Ok(());
        };
        let state = text::show(&self.new.state().bytes);
        Kind::Migration.found(format!(
            "`try_migrate` failed on the state {state}.\nThe cluster {trouble}."
        ))
    }

    /// Checks that the entry of the upgrade leads to the same state, whichever release has applied those before it.
    fn check_migration(&mut self, entry: &Entry) -> Result<(), Problem> {
        let Some(old) = &mut self.old else { return Ok(()) };
        let migrated = old.upgrade(self.setup, entry)?;
        if migrated.digest.agrees_with(&self.new.state().digest) {
            return Ok(());
        }
        let difference = text::difference(
            (
                &migrated.bytes,
                "if the previous release applied the earlier commands",
            ),
            (
                &self.new.state().bytes,
                "if the new release applied the earlier commands",
            ),
        );
        Kind::Migration.found(format!(
            "The state after the upgrade depends on which release applied the earlier commands: \
             {difference}.\n\
             Each member replays the log from its own snapshot, so the members would diverge. Change that \
             field only if `context.version() >= {}`, or set it in `migrate`. Also check that `migrate` is \
             deterministic.",
            self.setup.new.version()
        ))
    }

    /// Checks a member's state. Returns false if it differs in fields that are left to the migration.
    pub(super) fn compare(
        &self,
        release: Release,
        member: &dyn Process,
        name: &str,
    ) -> Result<bool, (Index, String)> {
        let index = member.applied().index;
        let Some((expected, _)) = self.model(release).records.get(position_of(index)) else {
            return Ok(false);
        };
        let bytes = member.encode_state().map_err(|error| (index, error))?;
        if bytes == expected.bytes || member.digest().agrees_with(&expected.digest) {
            return Ok(true);
        }
        let awaits_migration =
            release == Release::New && member.notices().version() < Some(self.setup.new.version());
        if awaits_migration
            && let (Some(old), Some(program)) = (&self.old, &self.setup.old)
            && let Some(((expected, _), seen)) =
                old.records.get(position_of(index)).zip(program.read(&bytes).ok())
            && seen.digest.agrees_with(&expected.digest)
        {
            return Ok(false);
        }
        let other = "on a reference replica that applied the same commands";
        Err((
            index,
            text::difference((&bytes, &format!("on {name}")), (&expected.bytes, other)),
        ))
    }

    /// The entry at `index`, unless that is 0.
    pub(super) fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.get(position_of(index).checked_sub(1)?)
    }

    fn model(&self, release: Release) -> &Model {
        match (release, &self.old) {
            (Release::Old, Some(old)) => old,
            (Release::Old | Release::New, _) => &self.new,
        }
    }

    fn check_new_state(&self, when: &str) -> Result<(), Problem> {
        let state = || text::show(&self.new.state().bytes);
        if self.new.has_changed()
            && let Err(error) = self.new.process.read_back()
        {
            return Kind::StateEncoding.found(format!(
                "The state {when} does not survive a serialization round trip: {error}.\n\
                 The state is {}.\n\
                 This state cannot be saved in a snapshot, so the Raft log would grow without limit.",
                state()
            ));
        }
        self.compare_releases(when)?;
        // The invariants of a version need not hold before its migration.
        match self.is_upgraded().then(|| self.new.process.check_invariants()) {
            Some(Err((location, message))) => Kind::Invariant.found(format!(
                "The invariant defined at {location} was violated {when}: {message}\nThe state is {}.",
                state()
            )),
            Some(Ok(())) | None => Ok(()),
        }
    }

    /// Checks that both releases have the same state, and that each can read the other's.
    fn compare_releases(&self, when: &str) -> Result<(), Problem> {
        let Some((old, program)) = self.old.as_ref().zip(self.setup.old.as_ref()) else {
            return Ok(());
        };
        if self.has_old_ended() {
            return Ok(());
        }
        let before = old.process.notices().last_change();
        let now = self.new.process.notices().last_change();
        if before != now {
            return self.releases_differ(
                when,
                &format!(
                    "the previous release published {before} changes, but the new release published {now}"
                ),
            );
        }
        if !(old.has_changed() || self.new.has_changed()) {
            return Ok(());
        }
        let old_as_new = self.setup.new.read(&old.state().bytes).or_else(|error| {
            Kind::StateEncoding.found(format!(
                "The new release cannot deserialize the previous release's state {when}: {error}\n\
                 An upgraded member would fail to start. Add `#[serde(default)]` to each new field, and \
                 keep the names and types of the existing fields."
            ))
        })?;
        let new_as_old = program.read(&self.new.state().bytes).or_else(|error| {
            Kind::StateEncoding.found(format!(
                "The previous release cannot deserialize the new release's state {when}: {error}\n\
                 A member would stop if it were rolled back, or if it received a snapshot from an upgraded \
                 member while running the previous release. Keep the old fields and their types for one \
                 more release."
            ))
        })?;
        let (previous, new) = match self.setup.new.version() > program.version() {
            true => (old.state(), &new_as_old),
            // No migration follows, so the new fields must agree too.
            false => (&old_as_new, self.new.state()),
        };
        if previous.digest.agrees_with(&new.digest) {
            return Ok(());
        }
        let difference = text::difference(
            (&previous.bytes, "in the previous release"),
            (&new.bytes, "in the new release"),
        );
        self.releases_differ(when, &difference)
    }

    fn releases_differ(&self, when: &str, difference: &str) -> Result<(), Problem> {
        let version = self.setup.program(Release::Old).version();
        let next = self.setup.new.version();
        let advice = if next > version {
            format!("Enable the new behavior only if `context.version() >= {next}`.")
        } else {
            format!(
                "Set `VERSION` to {next}, and enable the new behavior only if `context.version() >= {next}`.",
                next = version + 1
            )
        };
        Kind::Rules.found(format!(
            "The previous and new releases diverged {when}, while version {version} was in effect: \
             {difference}.\n\
             Either release may apply that log entry, during the upgrade or when a member replays its log. \
             {advice} If the cause is a new command field, return the new version from `introduced_in` for \
             commands that use the field."
        ))
    }
}

impl Model {
    fn new(setup: &Setup, release: Release, options: Options) -> Result<Self, Problem> {
        let (storage, opened) = Storage::open(Arc::new(MemDisk::new()), options)?;
        let (snapshots, first) = (storage.snapshots(), &opened.stored.snapshot);
        let mut store = StoreFolder::default();
        let started = setup
            .program(release)
            .restore(snapshots.clone(), first, &mut store);
        let process = started
            .or_else(|error| Kind::Stopped.found(format!("Your state machine failed to start: {error}")))?;
        Ok(Self {
            records: vec![(state_of(&*process), None)],
            process,
            snapshots,
            store,
        })
    }

    fn state(&self) -> &State {
        &self.records.last().expect("there is a record of index 0").0
    }

    fn has_changed(&self) -> bool {
        !matches!(&self.records[..], [.., (before, _), (after, _)] if before.bytes == after.bytes && before.digest == after.digest)
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), ApplyFailure> {
        self.process.process(task_of(entry))?;
        let response = self.process.take_outcomes().pop().map(|(_, outcome)| outcome);
        self.records.push((state_of(&*self.process), response));
        Ok(())
    }

    /// The state of a member that stops now, starts as the new release, and applies the entry of the upgrade.
    fn upgrade(&mut self, setup: &Setup, entry: &Entry) -> Result<State, Problem> {
        self.process
            .save_now(&mut Saver::new(self.snapshots.clone(), None))?;
        let newest = self
            .snapshots
            .newest()?
            .expect("a directory has a snapshot from its beginning");
        let mut store = self.store.fork();
        let started = setup.new.restore(self.snapshots.clone(), &newest, &mut store);
        let migrated =
            started.and_then(|mut process| process.process(task_of(entry)).map(|_| state_of(&*process)));
        migrated.or_else(|error| cannot_apply("The new release", "the upgrade", &error))
    }
}

fn state_of(process: &dyn Process) -> State {
    State {
        // A state that has no encoding is reported when it is read back.
        bytes: process.encode_state().unwrap_or_default(),
        digest: process.digest(),
    }
}

fn task_of(entry: &Entry) -> Task {
    let is_command = matches!(entry.payload, Payload::Command(_));
    Task {
        entries: vec![entry.clone()],
        proposers: Vec::from_iter(is_command.then_some((entry.id, None))),
        ..Task::default()
    }
}

fn cannot_apply<T>(who: &str, what: &str, error: &ApplyFailure) -> Result<T, Problem> {
    let what = if let ApplyFailure::PanickedIn { culprit, .. } = error {
        culprit
    } else {
        what
    };
    let is_panic = matches!(error, ApplyFailure::Panicked(_) | ApplyFailure::PanickedIn { .. });
    match panics::take().filter(|_| is_panic) {
        Some(panic) => Kind::Panic.found(format!(
            "{who} panicked while running {what}: {panic}\n\
             In production, this panic would stop every member and recur on every restart. Return an error \
             in the response instead of panicking."
        )),
        None if what == OWN_ENTRY => Kind::Stopped.found(format!(
            "{who} stopped: {error}.\nTimer names, timer deadlines and the number of published changes are \
             also part of the replicated state, so they must be the same on every member."
        )),
        None => Kind::Stopped.found(format!("{who} failed to apply {what}: {error}")),
    }
}

fn position_of(index: Index) -> usize {
    usize::try_from(index.0).expect("a run has few entries")
}

/// The words for an entry that no client has proposed. Of those, only these two change the state.
pub(super) const OWN_ENTRY: &str = "a timer or a migration";
