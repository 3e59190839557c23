//! The fault that replaces objects: an operator moves the backup while the cluster runs.
//!
//! The operator copies the backup, points the cluster at the copy, and copies again to pick up the rest. By then both
//! locations have log objects with the same numbers, so the second copy replaces objects with others that are valid too.

use std::time::Duration;

use super::ContinuousBackup;
use super::store::BucketContents;
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::world::environment::Environment;
use crate::world::managed::HealingMark;

/// A move that is in progress.
pub(super) struct Relocation {
    next: Step,
    due: Time,
    /// The location that the cluster is not using.
    other: BucketContents,
}

enum Step {
    ChangeUrl,
    CopyAgain,
}

impl ContinuousBackup {
    /// Makes the first copy, unless a move is in progress.
    pub(super) fn begin_relocation(&mut self, env: &mut Environment) {
        if self.relocation.is_none() {
            env.note("operator copied the backup to a new location".to_owned());
            let copy = self.store.lock().locations[0].clone();
            self.schedule_relocation(env, Step::ChangeUrl, copy);
        }
    }

    /// Performs the next step of the move, if it is due.
    pub(super) fn continue_relocation(&mut self, env: &mut Environment) {
        let now = env.now();
        if let Some(relocation) = self.relocation.take_if(|it| it.due <= now) {
            self.relocate(env, relocation);
        }
    }

    /// Performs the remaining steps at once.
    pub(super) fn finish_relocation(&mut self, env: &mut Environment) {
        while let Some(relocation) = self.relocation.take() {
            self.relocate(env, relocation);
        }
    }

    fn relocate(&mut self, env: &mut Environment, relocation: Relocation) {
        let Relocation { next, mut other, .. } = relocation;
        let mut store = self.store.lock();
        let used = &mut store.locations[0];
        // The checker knows one owner and one history for each lineage, so this fault does not mix two clusters.
        let mut owners = used
            .owners
            .values()
            .chain(other.owners.values())
            .map(|(owner, _)| *owner);
        let has_one_owner = owners
            .next()
            .is_some_and(|first| owners.all(|owner| owner == first));
        if !has_one_owner || self.ledger.has_copy || self.ledger.is_swapped {
            return;
        }
        used.owners = other
            .owners
            .clone()
            .into_iter()
            .chain(used.owners.clone())
            .collect();
        used.folders.extend(other.folders.iter().cloned());
        used.rotten.extend(other.rotten.iter().cloned());
        match next {
            Step::ChangeUrl => {
                used.redirect_to_copy(&mut other);
                drop(store);
                self.note_harm(
                    env,
                    HealingMark::BucketMoved,
                    "(the simulated operator pointed the cluster at an outdated copy of the backup)",
                );
                self.schedule_relocation(env, Step::CopyAgain, other);
            }
            Step::CopyAgain => {
                used.objects.extend(other.objects);
                drop(store);
                self.note_harm(
                    env,
                    HealingMark::ObjectHarmed,
                    "(the simulated operator copied the old backup location over the new location again, \
                     overwriting objects)",
                );
            }
        }
    }

    fn schedule_relocation(&mut self, env: &Environment, next: Step, other: BucketContents) {
        let longest = Duration::from_secs(match next {
            Step::ChangeUrl => 6,
            Step::CopyAgain => 25,
        });
        let due = env.now() + self.rng.span(Duration::from_secs(2), longest);
        self.relocation = Some(Relocation { next, due, other });
    }
}

/// True if the operator moves the backup in this run.
pub(super) fn is_planned(seed: u64, scenario: Scenario) -> bool {
    scenario == Scenario::Backup && Rng::new(seed ^ (9 << 48), Stream::Bucket).chance(Chance::percent(15))
}
