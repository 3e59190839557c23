//! The rules for what health calls safe, for who changes the bucket, and for the time after the faults.
//!
//! The machine's hash covers all writes so far, also those of the clusters that it was restored from. So a state has a
//! write exactly if it descends from the state after that write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::health::{Cause, Verdict};
use quorate_raft::{Index, NodeId, RoleKind, Status, Term};

use super::problems::Problems;
use super::restores::Restored;
use super::store::{Change, lineage_of, log_number};
use super::takeovers::TAKEOVER;
use super::{ContinuousBackup, HealthReport};
use crate::clock::FIRST_DAY;
use crate::digest::Digest;
use crate::exemption::Exemption;
use crate::liveness::ServiceRule;
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::keyspace::KeyspaceWorkload;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::{Checked, HealingMark, machine};

/// The writes of all clusters, and what has happened to the bucket.
#[derive(Default)]
pub(super) struct Ledger {
    /// Each by the hash of the state after it.
    pub(super) writes: BTreeMap<u64, Write>,
    /// The index at which a later cluster has made one of those writes again. A client repeats a write that a recovery
    /// has lost, which can lead to the same state.
    repeats: BTreeMap<(u64, ClusterId), Index>,
    /// The writes that a restore has. `None` if the bucket has changed since that was tried.
    restorable: Option<BTreeSet<u64>>,
    /// The results of those restores.
    pub(super) restored: Vec<Restored>,
    /// The time since which the bucket has objects.
    filled: Option<Time>,
    /// The last time at which a fault or the operator has changed the bucket.
    pub(super) harmed_at: Option<Time>,
    pub(super) is_swapped: bool,
    /// The clusters that may continue another cluster's backup.
    pub(super) heirs: BTreeMap<ClusterId, Heir>,
    /// The clusters whose lineages a takeover has closed, each with the time.
    pub(super) replaced: BTreeMap<ClusterId, Time>,
    /// True once a majority of some cluster's clocks was wrong.
    pub(super) has_wrong_time: bool,
    /// True once a copy of a member has led.
    pub(super) has_copy: bool,
    /// The time at which the operator last acted on a finding.
    helped: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) before: u64,
    pub(super) cluster: ClusterId,
    pub(super) index: Index,
    /// The first time at which any member has applied it, and that of its acknowledgment.
    pub(super) applied: Time,
    pub(super) acknowledged: Option<Time>,
    /// False if only a recovery has replayed it. The cluster may then have committed another entry at this index.
    /// Every entry in a backup has been applied by the leader that uploaded it.
    pub(super) is_applied_by_member: bool,
}

/// A cluster that was created by a restore or by quorum loss recovery.
pub(super) struct Heir {
    pub(super) created: Time,
    pub(super) is_restore: bool,
}

/// What the checker knows of the verdicts that were made on one disk.
#[derive(Default)]
pub(super) struct Claims {
    node: Option<NodeId>,
    /// Each state at the first verdict that has dated it.
    seen: Vec<(u64, Time)>,
    /// The time of the last verdict.
    last: Time,
    /// The term in which its leader has reported without a pause, and the time since which it has.
    led: Option<(Term, Time)>,
    /// The index that is called safe, and the findings about the backup.
    said: (Index, String),
    /// The meaning of those findings.
    problems: Problems,
}

impl ContinuousBackup {
    /// Records a committed write that a running member has applied.
    pub(in crate::world) fn note_applied(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        node: NodeId,
        index: Index,
        [before, after]: [Digest; 2],
    ) {
        self.note_write(env, cluster, node, index, [before, after]);
        if let Some(write) = self.ledger.writes.get_mut(&after.value()) {
            write.is_applied_by_member = true;
        }
    }

    /// Records a write from the log of `node`, which may be uncommitted.
    pub(in crate::world::managed) fn note_write(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        node: NodeId,
        index: Index,
        [before, after]: [Digest; 2],
    ) {
        if self.exists() {
            let write = Write {
                before: before.value(),
                cluster: cluster.server(node).owner.0,
                index,
                applied: env.now(),
                acknowledged: None,
                is_applied_by_member: false,
            };
            let ledger = &mut self.ledger;
            let first = ledger.writes.entry(after.value()).or_insert(write);
            if first.cluster != write.cluster {
                ledger.repeats.insert((after.value(), write.cluster), index);
            }
        }
    }

    pub(in crate::world::managed) fn date_acknowledgment(
        &mut self,
        env: &Environment,
        cluster: ClusterId,
        index: Index,
    ) {
        let now = env.now();
        let writes = self.ledger.writes.values_mut();
        let found = writes.filter(|it| it.cluster == cluster && it.index == index);
        for write in found {
            write.acknowledged.get_or_insert(now);
        }
    }

    /// The time since which the bucket has objects, if it has any.
    pub(in crate::world::managed) fn filled_since(&self) -> Option<Time> {
        self.ledger.filled
    }

    pub(super) fn note_harm(&mut self, env: &mut Environment, mark: HealingMark, name: &str) {
        env.reach_healing(mark);
        env.note(format!("{} {name}", HealingMark::NAMES[mark as usize]));
        let now = env.now();
        let ledger = &mut self.ledger;
        ledger.harmed_at = Some(now);
        ledger.filled = None;
        self.note_contents(env);
    }

    fn note_contents(&mut self, env: &Environment) {
        let now = env.now();
        let is_filled = !self.store.lock().locations[0].objects.is_empty();
        if is_filled {
            self.ledger.filled.get_or_insert(now);
        } else {
            self.ledger.filled = None;
        }
        self.ledger.restorable = None;
    }

    /// Checks what the clusters have done to the bucket.
    pub(super) fn check_bucket_changes(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &Hosts,
    ) -> Checked {
        let changes = std::mem::take(&mut self.store.lock().changes);
        for change in changes {
            env.note(format!("backup bucket was modified: {change:?}"));
            self.note_contents(env);
            self.check_bucket_change(env, cluster, hosts, &change)?;
        }
        Ok(())
    }

    fn check_bucket_change(
        &self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        change: &Change,
    ) -> Checked {
        let Change { name, by, .. } = change;
        let number = log_number(name);
        let overwrites = self.store.lock().overwrites;
        ServiceRule::BackupHasOwner.require(!overwrites, || {
            format!(
                "backup object {name} was modified, although the cluster must not write to a bucket that \
                 does not prevent overwrites"
            )
        })?;
        let Some((owner, _)) = change.owner.filter(|(owner, _)| owner != by) else {
            if change.is_deletion {
                env.reach_healing(HealingMark::Expired);
            }
            return if number == Some(0) && !change.is_deletion {
                self.check_new_lineage(env, cluster, hosts, change)
            } else {
                Ok(())
            };
        };
        // The parts of a base that is never finished only take room.
        if !change.is_deletion && name.contains(".part-") {
            return Ok(());
        }
        // `complete` checks the chunks of a takeover. A successor completes a pending one itself, and expires the
        // lineages before its own.
        let is_heir = self.ledger.heirs.contains_key(by);
        let is_allowed = if change.is_deletion {
            env.reach_healing(HealingMark::PredecessorExpired);
            let store = self.store.lock();
            let mut later = store
                .locations
                .iter()
                .flat_map(|location| location.owners.range(lineage_of(name)..));
            is_heir && later.any(|(_, (writer, _))| writer == by)
        } else {
            number.is_some()
                && (*by == TAKEOVER || self.ledger.heirs.get(by).is_some_and(|heir| !heir.is_restore))
        };
        ServiceRule::BackupHasOwner.require(is_allowed, || {
            format!("cluster {by} modified backup object {name}, which belongs to cluster {owner}")
        })
    }

    /// Only a successor follows another cluster's lineage, and a leader whose uploads work never has to leave its own.
    fn check_new_lineage(
        &self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        change: &Change,
    ) -> Checked {
        let Change { name, by, .. } = change;
        let store = self.store.lock();
        let earlier = Vec::from_iter(
            store.locations[0]
                .owners
                .range(..lineage_of(name))
                .map(|(_, (owner, _))| *owner),
        );
        drop(store);
        if *by == TAKEOVER || earlier.is_empty() || self.ledger.harmed_at.is_some() {
            return Ok(());
        }
        let continues_own = earlier.contains(by);
        ServiceRule::BackupHasOwner.require(continues_own || self.ledger.heirs.contains_key(by), || {
            format!("cluster {by} created {name} in another cluster's backup")
        })?;
        let is_needless = continues_own && self.has_lively_leader(env, cluster, hosts, *by);
        ServiceRule::BackupCatchesUp.require(!is_needless, || {
            format!(
                "cluster {by} left a gap before {name}, although it has had a leader and a working bucket"
            )
        })
    }

    /// True if `owner` has long had a leader that can write to the bucket.
    pub(super) fn has_lively_leader(
        &self,
        env: &Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        owner: ClusterId,
    ) -> bool {
        let is_lively = |host: usize| {
            let led = self.parts[host].claims.led.filter(|_| leads(env, cluster, host));
            let since = led.map(|(_, since)| since.max(self.store.lock().unreachable_until(Some(host))));
            // A leader that was rolled back has no lineage to defend.
            let is_writer = self.parts[host]
                .running
                .as_ref()
                .is_some_and(|it| it.loops.shipping.borrow().lineage().is_some());
            cluster.cluster_of(host) == Some(owner)
                && is_writer
                && since.is_some_and(|since| since + 3 * LEASE < env.now())
        };
        // A leader stops writing once a copy of a member has written to its lineage.
        self.is_calm() && !self.ledger.has_copy && hosts.hosts().any(is_lively)
    }

    /// True if the bucket is unharmed, and fails only during outages.
    pub(super) fn is_calm(&self) -> bool {
        self.ledger.harmed_at.is_none() && self.store.lock().failures == crate::rng::Chance::NEVER
    }

    /// A restore has all writes that a verdict calls safe, by their index or by the lag.
    pub(super) fn check_verdict(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        keyspace: &mut KeyspaceWorkload,
        hosts: &Hosts,
        host: usize,
        report: &HealthReport<'_>,
    ) -> Checked {
        let HealthReport {
            status,
            verdict,
            problems,
            time,
        } = report;
        let now = env.now();
        let cluster_id = cluster.server(machine(host)).owner.0;
        let applier = &cluster.running(machine(host)).apply.applier;
        let state = applier.machine().machine().state().value();
        let is_wrong = |time: Duration| time.abs_diff(FIRST_DAY + now.since(Time::START)) > PRECISION;
        let part = &mut self.parts[host];
        let ledger = &mut self.ledger;
        ledger.has_wrong_time |= time.is_some_and(is_wrong);
        ledger.has_copy |= hosts.host(host).is_copy && !part.is_staging && status.role == RoleKind::Leader;
        let claims = &mut part.claims;
        if claims.node.replace(status.id) != Some(status.id) || cluster.server(machine(host)).is_full {
            claims.seen.clear();
        }
        if time.is_some() && claims.seen.iter().all(|it| it.0 != state) {
            claims.seen.push((state, now));
        }
        claims.note_leader(status, verdict, now);
        // G17 checks what the restores of that scenario contain.
        if env.scenario() == Scenario::Recovery {
            return Ok(());
        }

        let safe = verdict
            .members
            .get(&status.id)
            .map_or(Index::ZERO, |own| own.archived_index);
        let findings = verdict
            .findings
            .iter()
            .filter(|it| matches!(it.cause, Cause::BackupBehind | Cause::BackupGap));
        let said = (safe, String::from_iter(findings.map(|it| &*it.detail)));
        let by_index = ledger.newest_up_to(state, cluster_id, safe).map(|(it, _)| it);
        let lag = verdict.backup_lag;
        ServiceRule::SafeMeansRestorable.require_of(host, lag.is_some() || time.is_none(), || {
            "did not report its backup lag although the cluster time needed to calculate the lag is \
                 available"
        })?;
        let by_lag = claims.safe_by_lag(ledger, lag, now);
        let led = claims.led.map(|(_, since)| since);
        claims.problems = *problems;
        if std::mem::replace(&mut claims.said, said.clone()) != said {
            hosts.trace(env, host, || {
                format!("reported backup lag {lag:?} (last backed-up index and health findings: {said:?})")
            });
        }
        if self.parts[host].location != 0 {
            return Ok(());
        }
        for claimed in by_index.into_iter().chain(by_lag) {
            let is_true = self.can_restore(env, keyspace, claimed)?
                || self.excuses_claim(env, state, led, problems.warns);
            ServiceRule::SafeMeansRestorable.require(is_true, || {
                let write = self.ledger.writes[&claimed];
                format!(
                    "{} reported index {safe} as backed up (lag {lag:?}), but restoring the backup does not \
                     recover the write {write:?}",
                    machine(host)
                )
            })?;
        }
        Ok(())
    }

    fn can_restore(
        &mut self,
        env: &mut Environment,
        keyspace: &mut KeyspaceWorkload,
        write: u64,
    ) -> Checked<bool> {
        if self.ledger.restorable.is_none() {
            let states = self.restore_latest(env, keyspace)?;
            let ledger = &mut self.ledger;
            let writes = states.iter().flat_map(|it| ledger.history(it.state));
            ledger.restorable = Some(writes.map(|it| it.0).collect());
            ledger.restored.extend(states);
        }
        let ledger = &self.ledger;
        Ok(ledger.restorable.iter().any(|all| all.contains(&write)))
    }

    /// After harm, a member that has a leader and writes must have a finding within 30 seconds.
    fn excuses_claim(&self, env: &mut Environment, state: u64, led: Option<Time>, has_finding: bool) -> bool {
        let Some(harmed) = self.ledger.harmed_at else {
            return false;
        };
        let later = self
            .ledger
            .history(state)
            .take_while(|(_, it)| it.applied > harmed);
        let since = later
            .last()
            .zip(led)
            .map(|((_, write), led)| write.applied.max(led));
        if has_finding {
            env.reach_healing(HealingMark::LossReported);
        }
        if has_finding || since.is_none_or(|since| env.now() < since + NOTICED_WITHIN) {
            env.exempt(Exemption::HarmedBucket);
            return true;
        }
        self.excuses_hidden_damage(env)
    }

    /// True if a flipped bit may be why a restore fails. Only `verify` finds that in an object that was read back before.
    fn excuses_hidden_damage(&self, env: &mut Environment) -> bool {
        let contents = &self.store.lock().locations[0];
        let is_still_rotten = |name: &String| {
            let object = contents.objects.get(name);
            object.is_some_and(|(_, made)| Some(*made) <= self.ledger.harmed_at)
        };
        let is_refused = self.ledger.restorable.iter().all(BTreeSet::is_empty);
        let is_hidden = is_refused && contents.rotten.iter().any(is_still_rotten);
        if is_hidden {
            env.exempt(Exemption::HiddenCorruption);
        }
        is_hidden
    }

    /// Long after the last fault, a backup that is reported as current can be restored, even if the cluster is idle.
    fn check_repair(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        keyspace: &mut KeyspaceWorkload,
        leader: usize,
        safe: Index,
    ) -> Checked {
        let applier = &cluster.running(machine(leader)).apply.applier;
        let state = applier.machine().machine().state().value();
        let cluster_id = cluster.server(machine(leader)).owner.0;
        let Some((claimed, write)) = self.ledger.newest_up_to(state, cluster_id, safe) else {
            return Ok(());
        };
        let is_true = self.can_restore(env, keyspace, claimed)? || self.excuses_hidden_damage(env);
        ServiceRule::SafeMeansRestorable.require_of(leader, is_true, || {
            format!(
                "still reports index {safe} as backed up after fault injection ended, but restoring the \
                 backup does not recover the write {write:?}"
            )
        })
    }

    /// True once the backup has caught up with a cluster that has been whole since `since`, and has let old bases go.
    pub(in crate::world::managed) fn is_backup_whole(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        keyspace: &mut KeyspaceWorkload,
        leader: usize,
        since: Time,
    ) -> Checked<bool> {
        let now = env.now();
        let ledger = &self.ledger;
        let cluster_id = cluster.server(machine(leader)).owner.0;
        let since = since.max(ledger.helped.unwrap_or_default());
        let (safe, findings) = self.parts[leader].claims.said.clone();
        let problems = self.parts[leader].claims.problems;
        let mut due = ledger
            .writes
            .values()
            .filter(|it| it.cluster == cluster_id && it.applied + 5 * PRECISION < now);
        let is_whole = safe > Index::ZERO && due.all(|it| it.index <= safe) && !problems.is_failing;
        if !self.exists() || is_whole && env.scenario() != Scenario::Backup {
            return Ok(true);
        } else if now < since + CAUGHT_UP_WITHIN {
            return Ok(false);
        } else if is_whole {
            self.check_repair(env, cluster, keyspace, leader, safe)?;
            self.check_bases(env, cluster_id)?;
            return self.check_bucket(env, keyspace).map(|()| true);
        }
        let contents = self.store.lock().locations[0].clone();
        let restored = ledger.heirs.get(&cluster_id).filter(|heir| heir.is_restore);
        let is_rival = |(owner, heard): &(_, Time)| {
            *owner != cluster_id && restored.is_none_or(|heir| *heard >= heir.created)
        };
        let has_reason = ledger.harmed_at.is_some()
            || ledger.has_copy
            || ledger.heirs.len() > 1
            || contents.owners.values().any(is_rival);
        let asks = problems.needs_operator;
        if asks && ledger.helped.is_some() && contents.owners.values().any(|(owner, _)| *owner != cluster_id)
        {
            // The remains of another cluster still run, and were the first at the new folder too.
            return self.check_bucket(env, keyspace).map(|()| true);
        }
        let reports_overwrites = problems.bucket_overwrites && self.store.lock().overwrites;
        let needs_help = (asks && has_reason) || reports_overwrites;
        ServiceRule::BackupCatchesUp.require_of(leader, needs_help && ledger.helped.is_none(), || {
            format!(
                "did not bring the continuous backup up to date in time (last backed-up index {safe}); \
                 health findings: {findings}"
            )
        })?;
        self.check_bucket(env, keyspace)?;
        self.ledger.helped = Some(now);
        self.renew_bucket(env);
        Ok(false)
    }

    /// A running cluster writes a chunk within its lease, and only one of its bases is much older than the retention.
    fn check_bases(&self, env: &Environment, cluster: ClusterId) -> Checked {
        let ledger = &self.ledger;
        let store = self.store.lock();
        let retention = self.policy.retention;
        let contents = &store.locations[0];
        // Only a running backup can vouch for the time that passes, so its outages do not count.
        let chunks = contents
            .objects
            .iter()
            .filter(|(name, _)| log_number(name).is_some());
        let mut written = Vec::from_iter(chunks.map(|(_, (_, made))| *made).chain([env.now()]));
        written.sort_unstable();
        let is_old = |made: Time| {
            let gaps = written.array_windows().filter(|[from, _]| *from >= made);
            let running = gaps.map(|[from, to]| to.since(*from)).filter(|gap| *gap <= LEASE);
            running.sum::<Duration>() > 2 * retention
        };
        let is_plain = ledger.harmed_at.is_none() && !ledger.has_copy && !ledger.has_wrong_time;
        let is_heard = |(owner, heard): &(_, Time)| *owner == cluster && env.now() < *heard + LEASE;
        let is_alive = !is_plain || contents.owners.values().any(is_heard);
        ServiceRule::BackupHasOwner.require(is_alive, || {
            format!(
                "cluster {cluster} let its lease expire by not writing to \
                 the location in time"
            )
        })?;
        let is_own = |name: &str| contents.owners[&lineage_of(name)].0 == cluster;
        let old = contents
            .objects
            .iter()
            .filter(|(name, (_, made))| is_plain && name.contains(".end-") && is_old(*made) && is_own(name));
        let old = Vec::from_iter(old.map(|(name, _)| name));
        ServiceRule::BackupCatchesUp.require(old.len() < 2, || {
            format!("full backups were not deleted after the retention period: {old:?}")
        })
    }
}

impl Claims {
    fn note_leader(&mut self, status: &Status, verdict: &Verdict, now: Time) {
        let leader = status.leader.and_then(|it| verdict.members.get(&it));
        let steady = self
            .led
            .filter(|(term, _)| *term == status.term && now < self.last + PRECISION);
        let led = steady.or(Some((status.term, now)));
        let has_report = leader.is_some_and(|it| it.has_report);
        self.led = if has_report { led } else { None };
        self.last = now;
    }

    /// The newest state that is older than the reported `lag`, and must therefore be in the backup.
    fn safe_by_lag(&self, ledger: &Ledger, lag: Option<Duration>, now: Time) -> Option<u64> {
        let by_lag = self
            .seen
            .iter()
            .rfind(|(_, at)| lag.is_some_and(|lag| *at + lag + PRECISION < now) && !ledger.has_wrong_time);
        by_lag
            .map(|(it, _)| *it)
            .filter(|it| ledger.writes.contains_key(it))
    }

    /// Forgets the times that a member need not have saved.
    pub(super) fn end_life(&mut self) {
        self.seen.retain(|(_, at)| *at + SAVED_WITHIN < self.last);
        self.led = None;
    }
}

impl Ledger {
    /// The writes in a state, the newest first.
    pub(super) fn history(&self, state: u64) -> impl Iterator<Item = (u64, Write)> {
        let find = |state| Some((state, *self.writes.get(&state)?));
        std::iter::successors(find(state), move |(_, write)| find(write.before))
    }

    /// The newest write in `state` that a backup of `cluster` has if it ends at the index `last`. Every backup of a
    /// cluster has the writes that the cluster has inherited.
    fn newest_up_to(&self, state: u64, cluster: ClusterId, last: Index) -> Option<(u64, Write)> {
        self.history(state).find(|(after, write)| {
            let repeated = self.repeats.get(&(*after, cluster)).copied();
            let own_index = repeated.or((write.cluster == cluster).then_some(write.index));
            last > Index::ZERO && own_index.is_none_or(|index| index <= last)
        })
    }
}

fn leads(env: &Environment, cluster: &Cluster, host: usize) -> bool {
    cluster.node(host).is_some_and(|it| it.role() == RoleKind::Leader)
        && cluster.pause_of(env, machine(host)).is_zero()
}

/// The time by which a date or a lag may be wrong.
pub(super) const PRECISION: Duration = Duration::from_millis(1_500);
/// The time for which a writer may be silent, with the retention of a run.
const LEASE: Duration = Duration::from_secs(4);
const SAVED_WITHIN: Duration = Duration::from_secs(3);
const NOTICED_WITHIN: Duration = Duration::from_secs(30);
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(30);
