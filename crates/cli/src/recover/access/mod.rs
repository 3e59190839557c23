//! Keeps the current users, passwords, roles and client certificates in force when older data is restored.
//!
//! They become part of the new cluster's first state, so the old ones never work, even if this command is killed.

pub(crate) mod decision;
mod reading;
#[cfg(test)]
mod tests;

use super::Options;
use crate::local_member::LocalMember;
use bytes::Bytes;
use decision::{
    Decision, Version, changed_users, decide, have_diverged, succeeds, users_with_added_certificates,
};
use quorate::archive::ArchiveConfig;
use quorate::recovery::{
    Activity, Condition, Intent, Loss, Plan, Slot, Source, SourceId, Survey, Unreachable,
};
use quorate_kv::{AccessList, AuthStore, UserName};
use quorate_operations::cluster_file::ClusterFile;
use quorate_operations::recover::{self, Sources};
use quorate_server::AccessRule;
use quorate_tls::CertificateRecord;
use reading::{activity, read, runs_node};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

/// What the reachable sources know about the users of a recovered cluster.
#[derive(Clone)]
pub(super) struct Access {
    chosen: Source,
    /// The list in the chosen data. That of a continuous backup is known only after the restore.
    restored: Arc<OnceLock<AccessList>>,
    known: Vec<Version>,
    /// The sources that may have a newer list, each with the reason why it was not read.
    unread: Vec<(Source, String)>,
    /// The sources that the survey could not reach. Empty if a member with a leader has supplied the current list.
    unreachable: Vec<Unreachable>,
    own_backup: Option<ArchiveConfig>,
    /// False if `--source` names another backup location.
    is_own_backup: bool,
    /// The certificate in the cluster file.
    admin: Option<CertificateRecord>,
    /// False if the operator wants the old users, or the plan cannot replace them.
    keeps_current: bool,
}

impl Access {
    /// Reads the sources. Returns `None` if the plan continues with the members' newest data.
    pub(super) async fn collect(
        plan: &Plan,
        survey: &Survey,
        sources: &Sources,
        member: &LocalMember,
        options: &Options,
    ) -> Option<Self> {
        let chosen = chosen_source(plan, survey)?;
        let keeps_current = !options.restore_credentials && plan.rebuild().is_some();
        let file = member
            .config
            .cluster_secret()
            .and_then(|path| ClusterFile::read(path).ok());
        let mut access = Self {
            chosen,
            restored: Arc::default(),
            known: Vec::new(),
            unread: Vec::new(),
            unreachable: Vec::new(),
            own_backup: member.options.backup.clone(),
            is_own_backup: sources.examines_own_backup,
            admin: file.and_then(|file| file.settings.admin_certificate),
            keeps_current,
        };
        // An error in the chosen source is reported by the restore.
        if !matches!(access.chosen.id, SourceId::Backup(_))
            && let Ok((list, _)) = read(&access.chosen.id, survey, sources, None).await
        {
            access.restored = Arc::new(list.into());
        }
        for source in candidates(&access.chosen, plan, survey) {
            if !is_covered(&source, &access.known, survey) {
                access.add(source, survey, sources).await;
            }
        }
        access
            .unread
            .retain(|(source, _)| !is_covered(source, &access.known, survey));
        let is_current = |version: &Version| activity(&version.source.id, survey) == Some(Activity::Serving);
        if !access.known.iter().any(is_current) {
            let with_users = survey
                .unreachable
                .iter()
                .filter(|source| !is_witness(&source.id, survey));
            access.unreachable = with_users.cloned().collect();
        }
        Some(access)
    }

    async fn add(&mut self, source: Source, survey: &Survey, sources: &Sources) {
        match read(&source.id, survey, sources, self.own_backup.as_ref()).await {
            Ok((list, corruption)) => {
                self.unread
                    .extend(corruption.map(|error| (source.clone(), error.to_string())));
                self.known.push(self.version(source, list));
            }
            Err(error) => self.unread.push((source, crate::describe(&error))),
        }
    }

    /// Asks the running members again. Returns true if the new cluster needs other users than before.
    pub(super) async fn refresh(&mut self, survey: &Survey, sources: &Sources) -> bool {
        let mut has_changed = false;
        for version in &mut self.known {
            let id = &version.source.id;
            if runs_node(id, survey)
                && let Ok((list, _)) = read(id, survey, sources, None).await
                && list.status.revision >= version.list.status.revision
            {
                has_changed |= list != version.list;
                version.list = list;
            }
        }
        has_changed && self.keeps_current
    }

    /// Returns the rule for a restore in this process.
    pub(super) fn rule(&self) -> AccessRule {
        // The rule only reads the value, except for one atomic assignment.
        let access = AssertUnwindSafe(self.clone());
        AccessRule::new(move |restored| {
            access.restored.get_or_init(|| restored.clone());
            let known = if access.keeps_current {
                &access.known[..]
            } else {
                &[]
            };
            access.decide(restored, known).list
        })
    }

    /// Returns the list for a member that builds the new cluster from its own data, or nothing if it keeps its own.
    pub(super) fn build_context(&self) -> Bytes {
        let is_needed = self.keeps_current && matches!(self.chosen.id, SourceId::Member(..));
        let decision = self
            .decision()
            .filter(|decision| is_needed && decision.kept.is_some());
        decision
            .map(|decision| decision.list.encode())
            .unwrap_or_default()
    }

    /// Describes the effect on the users, as far as it is known yet.
    pub(super) fn notes(&self) -> Vec<String> {
        let Some(decision) = self.decision() else {
            let has_users =
                self.admin.is_some() || self.known.iter().any(|version| !version.list.users.is_empty());
            return Vec::from_iter(has_users.then(|| self.undecided_note()));
        };
        let list = &match self.restored.get().filter(|_| !self.keeps_current) {
            Some(restored) => self.decide(restored.clone(), &[]).list,
            None => decision.list,
        };
        let mut notes = Vec::new();
        if let Some(kept) = decision
            .kept
            .as_ref()
            .filter(|_| self.keeps_current && !list.users.is_empty())
        {
            notes.push(format!(
                "The users, passwords, roles and client certificates of {} stay in force.",
                recover::label(&kept.id)
            ));
        }
        for version in self.known.iter().filter(|version| version.is_own) {
            notes.extend(differences(list, version));
        }
        let has_diverged = |version: &Version| have_diverged(&version.source, &self.chosen);
        if let Some(restored) = self.restored.get()
            && self.keeps_current
            && self.known.iter().any(has_diverged)
        {
            notes.extend(changed_access(list, restored, &self.chosen));
        }

        let mut unverified = decision.unverified.clone();
        let unread = self.unread.iter().map(|(source, reason)| (&source.id, reason));
        let unreachable = self.unreachable.iter().map(|source| (&source.id, &source.reason));
        for (id, reason) in unread.chain(unreachable).filter(|_| !list.users.is_empty()) {
            notes.push(format!(
                "The latest users of {} were NOT read: {reason}.",
                recover::label(id)
            ));
            unverified.extend(list.users.keys().cloned());
        }
        if !unverified.is_empty() {
            notes.push(format!(
                "Later changes to {} are unknown. Afterward, repeat any later revocation or password change, and \
                 reissue any newer credentials.",
                users(&unverified)
            ));
        }
        notes
    }

    fn undecided_note(&self) -> String {
        let chosen = recover::label(&self.chosen.id);
        if self.keeps_current && matches!(self.chosen.id, SourceId::Backup(_)) {
            return format!(
                "The newest known credentials stay in force. The affected users are listed once {chosen} is restored."
            );
        }
        let known = self.known.iter().flat_map(|version| version.list.users.keys());
        let affected = known.cloned().chain([UserName::root()]).collect();
        format!(
            "The cluster will have the credentials of {chosen}, which may change the access of {}.",
            users(&affected)
        )
    }

    fn decision(&self) -> Option<Decision> {
        if let Some(restored) = self.restored.get() {
            return Some(self.decide(restored.clone(), &self.known));
        }
        // Old data on another machine cannot be read from here, but a successor replaces its list whatever that is.
        let has_successor = self
            .known
            .iter()
            .any(|version| succeeds(&version.source, &self.chosen));
        let is_decided =
            has_successor && self.keeps_current && matches!(self.chosen.id, SourceId::Member(..));
        is_decided.then(|| self.decide(AccessList::from(&AuthStore::default()), &self.known))
    }

    fn decide(&self, restored: AccessList, known: &[Version]) -> Decision {
        decide(
            &self.version(self.chosen.clone(), restored),
            known,
            self.admin.as_ref(),
        )
    }

    fn version(&self, source: Source, list: AccessList) -> Version {
        let is_own = matches!(source.id, SourceId::Member(..) | SourceId::Backup(None))
            || (self.is_own_backup && matches!(source.id, SourceId::Backup(_)));
        Version { source, is_own, list }
    }
}

/// Describes how the new cluster's `list` differs from that of another source.
fn differences(list: &AccessList, other: &Version) -> Vec<String> {
    let source = recover::label(&other.source.id);
    let mut notes = Vec::from_iter(changed_access(list, &other.list, &other.source));
    // In data of release 0.2.2, a revoked certificate has no record, as if only the other history had issued it.
    let holders = users_with_added_certificates(list, &other.list);
    if !holders.is_empty() {
        notes.push(format!(
            "Certificates of {} will work although {source} does not accept them. If they were revoked there, \
             revoke them again.",
            users(&holders)
        ));
    }
    notes
}

/// Names the users whose access in `list` differs from that in `other`, which is the list of `source`.
fn changed_access(list: &AccessList, other: &AccessList, source: &Source) -> Option<String> {
    let changed = changed_users(other, list);
    (!changed.is_empty()).then(|| {
        format!(
            "The access of {} will differ from that in {}.",
            users(&changed),
            recover::label(&source.id)
        )
    })
}

fn chosen_source(plan: &Plan, survey: &Survey) -> Option<Source> {
    let chosen = match (plan.rebuild(), &plan.intent) {
        (Some(rebuild), _) => rebuild.source.clone(),
        (None, Intent::Keep(id)) => survey.sources().into_iter().find(|source| source.id == *id)?,
        (None, _) => return None,
    };
    let is_newest_member = plan.intent == Intent::Repair && matches!(chosen.id, SourceId::Member(..));
    (!is_newest_member).then_some(chosen)
}

/// Returns the sources that may know later changes than the restored data, the cheapest and newest first.
fn candidates(chosen: &Source, plan: &Plan, survey: &Survey) -> Vec<Source> {
    let is_member = |source: &Source| matches!(source.id, SourceId::Member(..));
    let mut sources = survey.sources();
    sources.retain(|source| {
        let may_be_newer = if is_member(chosen) {
            // The chosen member has the newest data of its own history, and an unrelated cluster is a mistake.
            let clusters = source.data.cluster().zip(chosen.data.cluster());
            plan.losses.contains(&Loss::OtherHistory(source.id.clone()))
                && clusters.is_some_and(|(own, other)| {
                    source.data.ancestry.is_related(own, other, &chosen.data.ancestry)
                })
        } else {
            source.id != chosen.id || plan.intent.is_point_in_time()
        };
        may_be_newer && source.data.is_restorable() && !is_given_up(source, survey)
    });
    sources.sort_by_key(|source| {
        (
            !runs_node(&source.id, survey),
            !is_member(source),
            Reverse(source.data.last()),
        )
    });
    sources
}

fn is_witness(id: &SourceId, survey: &Survey) -> bool {
    let SourceId::Member(name, _) = id else {
        return false;
    };
    survey
        .peers
        .get(name)
        .is_some_and(|peer| peer.kind == quorate::members::MemberKind::Witness)
}

/// True for a superseded lineage, and for data that a member has set aside and has since replaced.
fn is_given_up(source: &Source, survey: &Survey) -> bool {
    if matches!(source.id, SourceId::Backup(Some(_))) {
        return source.data.condition == Condition::Retired;
    }
    let SourceId::Member(name, Slot::SetAside(_)) = &source.id else {
        return false;
    };
    survey.reports[name]
        .current()
        .is_some_and(|data| data.is_restorable())
}

/// True if another source that was read has every change that `source` has. This saves a replay.
fn is_covered(source: &Source, known: &[Version], survey: &Survey) -> bool {
    let mut others = known
        .iter()
        .map(|version| &version.source)
        .filter(|other| other.id != source.id);
    others.any(|other| {
        let is_same_history = source.data.log.is_some()
            && other.data.cluster() == source.data.cluster()
            && other.data.is_disputed == source.data.is_disputed;
        let is_as_new = match activity(&other.id, survey) {
            Some(Activity::Serving) => survey.backup_ahead().is_none_or(|backup| backup.id != source.id),
            // A node without a leader has applied only the entries that it knows to be committed.
            Some(Activity::Leaderless) => {
                other.data.log.as_ref().map(|log| log.committed) >= source.data.last().map(|last| last.index)
            }
            Some(_) | None => other.data.last() >= source.data.last(),
        };
        (is_same_history && is_as_new) || succeeds(other, source)
    })
}

pub(crate) fn users(names: &BTreeSet<UserName>) -> String {
    let noun = if names.len() == 1 { "user" } else { "users" };
    let names = Vec::from_iter(names.iter().map(ToString::to_string));
    format!("{noun} {}", recover::names(&names))
}
