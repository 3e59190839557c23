//! Restores and surveys of the bucket, and the rules for their results.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorate_archive::{Archive, ArchiveError, Goal, Moment, Point, Replayed, Survey, Workspace};
use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::Backup;
use quorate_node::recovery::Source;
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::Index;
use quorate_wal::locks::Mutex;
use quorate_wal::{Disk, MemDisk};

use super::checker::{Heir, PRECISION};
use super::store::{Store, lineage_of, log_number};
use super::takeovers::TAKEOVER;
use super::{ContinuousBackup, RETENTION, end_interleaving};
use crate::clock::FIRST_DAY;
use crate::digest::Digest;
use crate::exemption::Exemption;
use crate::liveness::ServiceRule;
use crate::replicated::Replicated;
use crate::schedule::Time;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::keyspace::KeyspaceWorkload;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::{Checked, HealingMark};

/// The state that a restore has given.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restored {
    pub(super) state: u64,
    lineage: u64,
    last: Index,
    point: Point,
}

type Outcome<T> = Checked<Result<T, ArchiveError>>;

/// Provides the state machine and the disk of a restore.
struct RestoreWorkspace<'a> {
    env: &'a Environment,
    keyspace: &'a mut KeyspaceWorkload,
}

impl ContinuousBackup {
    /// What a joiner finds at its URL.
    pub(in crate::world::managed) fn look_at_bucket(&self, env: &Environment, host: usize) -> Backup {
        self.store.lock().now = env.now();
        let archive = self.connect_host(host, TAKEOVER);
        archive.look(self.with_data == Backup::Restorable)
    }

    /// Restores the latest state for a host, while the other clusters go on. Production repeats each call that fails.
    pub(in crate::world::managed) fn restore_for(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        keyspace: &mut KeyspaceWorkload,
        hosts: &Hosts,
        host: usize,
    ) -> Checked<Option<Replayed<Replicated>>> {
        if env.now() < self.store.lock().outage_until {
            return Ok(None);
        }
        let archive = self.connect(&self.store, self.parts[host].location);
        let offered = self.begin_interleaving(env, cluster, hosts);
        let replayed = self.replay(env, keyspace, &archive, Goal::default());
        end_interleaving(env, offered);
        let replayed = replayed?;
        self.check_bucket_changes(env, cluster, hosts)?;
        Ok(replayed.ok().map(|(replayed, _)| replayed))
    }

    pub(in crate::world::managed) fn note_heir(
        &mut self,
        env: &Environment,
        cluster: ClusterId,
        is_restore: bool,
    ) {
        let now = env.now();
        let ledger = &mut self.ledger;
        ledger.heirs.insert(
            cluster,
            Heir {
                created: now,
                is_restore,
            },
        );
    }

    /// Returns the ancestry in a lineage at the location of `host`.
    pub(in crate::world::managed) fn ancestry_of(&self, host: usize, lineage: u64) -> Ancestry {
        let archive = self.connect(&self.store, self.parts[host].location);
        archive.ancestry(lineage).unwrap_or_default()
    }

    /// True if the backup has a state to restore.
    pub(in crate::world::managed) fn has_restorable_lineage(&self) -> bool {
        let sources = self.operator_archive().sources().unwrap_or_default();
        sources.iter().any(|source| source.data.is_restorable())
    }

    /// Describes the backup as a survey on `host` does. Returns `None` if the host cannot reach it.
    pub(in crate::world::managed) fn catalog(&self, env: &Environment, host: usize) -> Option<Vec<Source>> {
        let is_reachable = self.exists() && self.is_reachable(env, host);
        is_reachable.then(|| self.operator_archive().catalog(None).unwrap_or_default())
    }

    /// Restores a state for a recovery, whose own rules check the result.
    pub(in crate::world::managed) fn replay_for_recovery(
        &self,
        env: &Environment,
        keyspace: &mut KeyspaceWorkload,
        lineage: u64,
        moment: Moment,
    ) -> Option<Replayed<Replicated>> {
        let workspace = &mut RestoreWorkspace { env, keyspace };
        let watch = &mut |_| ControlFlow::Continue(());
        self.operator_archive()
            .replay(within(lineage, moment), workspace, watch)
            .ok()
    }

    /// True if a restore of the latest state needs no choice of an operator. A refusal must have a reason in the
    /// bucket.
    pub(in crate::world::managed) fn is_restorable(
        &mut self,
        env: &mut Environment,
        keyspace: &mut KeyspaceWorkload,
    ) -> Checked<bool> {
        self.check_bucket(env, keyspace)?;
        Ok(self
            .restore(env, keyspace, &self.operator_archive(), Goal::default())?
            .is_ok())
    }

    pub(super) fn operator_archive(&self) -> Archive {
        self.connect(&self.store, 0)
    }

    /// The latest state, or that of each history if a restore asks which one is meant.
    pub(super) fn restore_latest(
        &self,
        env: &mut Environment,
        keyspace: &mut KeyspaceWorkload,
    ) -> Checked<Vec<Restored>> {
        let archive = self.operator_archive();
        let lineages = match self.restore(env, keyspace, &archive, Goal::default())? {
            Err(ArchiveError::Ambiguous(_)) => {
                Vec::from_iter(self.store.lock().locations[0].owners.keys().copied())
            }
            restored => return Ok(Vec::from_iter(restored)),
        };
        env.reach_healing(HealingMark::RestoreAsked);
        let mut restored = Vec::new();
        for lineage in lineages {
            restored.extend(self.restore(env, keyspace, &archive, within(lineage, Moment::Latest))?);
        }
        Ok(restored)
    }

    fn restore(
        &self,
        env: &Environment,
        keyspace: &mut KeyspaceWorkload,
        archive: &Archive,
        goal: Goal,
    ) -> Outcome<Restored> {
        Ok(self
            .replay(env, keyspace, archive, goal)?
            .map(|(_, restored)| restored))
    }

    /// A restore gives a state that its cluster has had, and that is the one which was asked for.
    fn replay(
        &self,
        env: &Environment,
        keyspace: &mut KeyspaceWorkload,
        archive: &Archive,
        goal: Goal,
    ) -> Outcome<(Replayed<Replicated>, Restored)> {
        let mut workspace = RestoreWorkspace { env, keyspace };
        let mut replayed = match archive.replay(goal, &mut workspace, &mut |_| ControlFlow::Continue(())) {
            Err(ArchiveError::Local(problem)) => {
                return require_exact(false, &goal, &problem).map(|()| Err(ArchiveError::Stopped));
            }
            Err(error) => return Ok(Err(error)),
            Ok(replayed) => replayed,
        };
        let restored = Restored {
            state: replayed.machine().machine().state().value(),
            lineage: replayed.lineage,
            last: replayed.last().index,
            point: replayed.point,
        };
        let ledger = &self.ledger;
        let cluster = ClusterId(replayed.cluster);
        let last = ledger.writes.get(&restored.state);
        let mut next = ledger
            .writes
            .values()
            .filter(|it| it.is_applied_by_member)
            .filter(|it| (it.before, it.cluster) == (restored.state, cluster) && !ledger.has_copy);
        let is_known = last.map_or(restored.state == Digest::EMPTY.value(), |it| {
            it.cluster != cluster || it.index <= restored.last
        });
        let is_meant = match goal.moment {
            Moment::Revision(revision) => restored.last.0 == revision,
            Moment::Time(time) if !ledger.has_wrong_time => {
                let date = |at: Time| UNIX_EPOCH + FIRST_DAY + at.since(Time::START);
                let is_missed = |at: Time| date(at) + PRECISION < time;
                last.is_none_or(|it| date(it.applied) <= time)
                    && !next.clone().any(|it| it.acknowledged.is_some_and(is_missed))
            }
            Moment::Latest | Moment::Time(_) | _ => true,
        };
        let records = replayed
            .replay
            .segments()
            .map(|it| it.from(quorate_segments::Position::START));
        let is_whole =
            records.is_none_or(|all| all.is_ok_and(|mut all| all.all(|(_, record)| record.is_ok())));
        let is_right = is_known && is_meant && is_whole && next.all(|it| it.index > restored.last);
        let is_of_lineage = goal.lineage.is_none_or(|it| it == restored.lineage);
        require_exact(is_right && is_of_lineage, &goal, &restored)?;
        Ok(Ok((replayed, restored)))
    }

    /// Checks the bucket as it is, and a copy of it in which one object is harmed.
    pub(super) fn check_bucket(&mut self, env: &mut Environment, keyspace: &mut KeyspaceWorkload) -> Checked {
        let archive = self.operator_archive();
        let mut copy = Store::clone(&self.store.lock());
        let is_harmed = self.ledger.harmed_at.is_some();
        let Ok(survey) = self.check_survey(env, keyspace, &archive, is_harmed.then_some(""))? else {
            return require_exact(is_harmed, &"verify", &"an error");
        };
        let now = env.elapsed();
        if is_harmed || survey.spans.is_empty() {
            return Ok(());
        }
        let span = *self.rng.pick(&survey.spans);
        let ledger = &self.ledger;
        let is_young = |it: &&Restored| it.point.time + RETENTION > UNIX_EPOCH + FIRST_DAY + now + PRECISION;
        let kept = ledger
            .restored
            .iter()
            .filter(|_| !ledger.has_wrong_time)
            .find(is_young)
            .copied();
        let time = UNIX_EPOCH + FIRST_DAY + self.rng.span(now.saturating_sub(2 * RETENTION), now);
        let mut names = Vec::from_iter(copy.locations[0].objects.keys().cloned());
        names.retain(|name| lineage_of(name) == span.lineage);
        let name = self.rng.pick(&names).clone();
        if let Some(kept) = kept {
            let again = self.restore(
                env,
                keyspace,
                &archive,
                within(kept.lineage, Moment::Revision(kept.last.0)),
            )?;
            let is_same = again.as_ref().is_ok_and(|it| it.state == kept.state);
            require_exact(is_same, &kept, &again)?;
        }
        self.check_time(env, keyspace, &archive, &survey, Moment::Time(time))?;

        copy.harm(&name);
        // Nothing shows that an end is missing, be it that of a base or that of the log.
        let is_end = !copy.locations[0].objects.contains_key(&name)
            && (name.contains(".end-") || names.last() == Some(&name));
        let stem = name.split('.').next().unwrap_or_default();
        let is_needed = log_number(&name).is_some()
            || names
                .iter()
                .any(|it| it.starts_with(stem) && it.contains(".end-"));
        let archive = self.connect(&Arc::new(Mutex::new(copy)), 0);
        let after = self.check_survey(env, keyspace, &archive, Some(&name))?;
        let is_named = after.iter().flat_map(|it| &it.damage).any(|it| it.object == name);
        let mut others = survey
            .spans
            .iter()
            .filter(|it| it.lineage != span.lineage || log_number(&name).is_none() && it.bases > 1);
        let is_spared = others.all(|old| {
            after
                .iter()
                .flat_map(|it| &it.spans)
                .any(|it| it.last.index == old.last.index)
        });
        let is_before =
            log_number(&name).is_some() && after.as_ref().is_ok_and(|it| it.spans == survey.spans);
        let is_excused = is_end || !is_needed || is_before;
        require_exact((is_named || is_excused) && is_spared, &name, &after)
    }

    /// Spans must restore, losses must not, and only what was `harmed` is damage. An empty name stands for any.
    fn check_survey(
        &mut self,
        env: &mut Environment,
        keyspace: &mut KeyspaceWorkload,
        archive: &Archive,
        harmed: Option<&str>,
    ) -> Outcome<Survey> {
        let survey = match archive.verify(&mut |_| ControlFlow::Continue(())) {
            Ok(survey) => survey,
            failed => return Ok(failed),
        };
        let is_explained = survey
            .damage
            .iter()
            .all(|it| harmed.is_some_and(|name| it.object.starts_with(name)));
        let is_listed = || harmed.is_some() || archive.list().as_ref() == Ok(&survey);
        require_exact(is_explained && is_listed(), &harmed, &survey)?;
        for span in &survey.spans {
            let first = span.first.revision;
            let last = span.last.revision;
            let rng = &mut self.rng;
            let revisions = [first, last, rng.between(first, last.max(first))];
            let goal = within(span.lineage, Moment::Revision(*rng.pick(&revisions)));
            let restored = self.restore(env, keyspace, archive, goal)?;
            require_exact(restored.is_ok(), &(goal, span), &restored)?;
        }
        for (loss, before) in survey.losses.iter().filter_map(|it| Some((it, it.before?))) {
            env.reach_healing(HealingMark::LossNamed);
            let goal = within(loss.lineage, Moment::Revision(before.revision - 1));
            let restored = self.restore(env, keyspace, archive, goal)?;
            // An object can end between two points, and no survey knows the revisions of its last entries.
            let is_lost = restored
                .iter()
                .all(|it| loss.after.is_some_and(|after| it.point.index <= after.index));
            require_exact(is_lost, loss, &restored)?;
        }
        let latest = self.restore(env, keyspace, archive, Goal::default())?;
        let newest = survey.spans.last();
        let is_right = match &latest {
            Ok(it) => {
                survey.open.len() < 2
                    && survey
                        .losses
                        .iter()
                        .all(|loss| loss.lineage != it.lineage || loss.before.is_some())
            }
            Err(ArchiveError::Empty | ArchiveError::NotKept(_)) => {
                let is_unfinished = |open: &u64| survey.spans.iter().all(|it| it.lineage != *open);
                newest.is_none() || harmed.is_some() || survey.open.iter().any(is_unfinished)
            }
            Err(ArchiveError::Ambiguous(_)) => {
                survey.open.len() > 1
                    || harmed.is_some()
                    || survey.spans.iter().any(|it| !survey.open.contains(&it.lineage))
            }
            Err(_) => harmed.is_some(),
        };
        require_exact(is_right, &survey, &latest).map(|()| Ok(survey))
    }

    /// A time within a span is restored, unless the backup says that it does not know the times of the writes there.
    fn check_time(
        &self,
        env: &mut Environment,
        keyspace: &mut KeyspaceWorkload,
        archive: &Archive,
        survey: &Survey,
        moment: Moment,
    ) -> Checked {
        let Moment::Time(time) = moment else { return Ok(()) };
        let span = survey
            .spans
            .iter()
            .rfind(|it| (it.first.time..=it.until).contains(&time));
        let goal = span.map_or(moment.into(), |it| within(it.lineage, moment));
        let restored = self.restore(env, keyspace, archive, goal)?;
        let is_right = match &restored {
            Ok(_) => survey
                .spans
                .iter()
                .any(|it| time <= it.until + Duration::from_secs(1)),
            Err(ArchiveError::Undated { before, after }) => before.time < time && time < after.time,
            Err(_) => span.is_none(),
        };
        match restored {
            Ok(_) => env.reach_healing(HealingMark::RestoredByTime),
            Err(ArchiveError::Undated { .. }) => env.reach_healing(HealingMark::TimeUnknown),
            Err(_) => {}
        }
        let is_excused = self.ledger.has_wrong_time;
        if is_excused && !is_right {
            env.exempt(Exemption::WrongClocks);
        }
        require_exact(is_right || is_excused, &(moment, span), &restored)
    }
}

impl Workspace<Replicated> for RestoreWorkspace<'_> {
    fn machine(&mut self) -> Replicated {
        self.keyspace.empty_machine(self.env)
    }

    fn disk(&mut self) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(MemDisk::new()))
    }
}

fn require_exact(holds: bool, asked: &dyn std::fmt::Debug, given: &dyn std::fmt::Debug) -> Checked {
    ServiceRule::RestoresAreExact.require(holds, || {
        format!("unexpected result from restoring or verifying the backup: checked {asked:?}, got {given:?}")
    })
}

fn within(lineage: u64, moment: Moment) -> Goal {
    let mut goal = Goal::from(moment);
    goal.lineage = Some(lineage);
    goal
}
