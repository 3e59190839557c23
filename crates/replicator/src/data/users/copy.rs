//! Copies the source's users to the replica.

use super::read::ChangeMarker;
use super::{ROOT, Users, user_name};
use crate::data::Replication;
use crate::{Cluster, Error, Result};
use quorate_kv::{AuthCommand, BackupHead, Command};
use quorate_migration::Side;
use std::time::Duration;
use tokio::time::Instant;

/// The circumstances in which both clusters last had the same users.
#[derive(Clone, Copy)]
pub(crate) struct LastMatch {
    epoch: u64,
    markers: [ChangeMarker; 2],
    time: Instant,
}

impl Replication<'_> {
    /// Copies the users if they may have changed. The first call in each epoch always reads them, so a cutover does not
    /// rely on the markers.
    pub(crate) async fn copy_users(&self) -> Result<()> {
        if self.is_loading.get() || self.users_still_match().await? {
            return Ok(());
        }
        self.users_matched.set(None);
        let (source, replica) = self.source_and_replica();
        let wanted = self.read_users(source).await?;
        let found = self.read_users(replica).await?;
        let goal = self.goal(&wanted, &found);
        if !found.changes(&goal).is_empty() {
            return self.change_users(&found, &goal).await;
        }
        // Our own reads move etcd's marker, so it is read last. A change in between waits for `MAX_MATCH_AGE` at worst.
        let markers = self.change_markers().await?;
        self.users_matched.set(Some(LastMatch {
            epoch: self.epoch(),
            markers,
            time: Instant::now(),
        }));
        Ok(())
    }

    /// Checks that the source still has the users that were copied last.
    pub(crate) async fn check_users_unchanged(&self) -> Result<()> {
        let (source, _) = self.source_and_replica();
        let users = source.users().await?;
        if source.known_users.borrow().as_ref() == Some(&users) {
            return Ok(());
        }
        Err(Error::Failed(
            "users or roles were modified during the cutover; retry the command".to_owned(),
        ))
    }

    /// Copies the users of the source's snapshot to a replica that is still incomplete.
    pub(crate) async fn load_users(&self, head: &BackupHead) -> Result<()> {
        let (source, replica) = self.source_and_replica();
        let mut wanted = Users::of_snapshot(head);
        self.change_users(&replica.users().await?, &wanted.without_missing_roles())
            .await?;
        // Remembering the hashes saves another snapshot, but the load must not depend on the source.
        if let Ok(status) = source.auth_status().await {
            // etcd 3.4 has a revision in its snapshot, but never reports one to compare it with.
            wanted.revision = status.revision.and(wanted.revision);
            source.known_users.replace(Some(wanted));
        }
        Ok(())
    }

    /// Reads the users with their password hashes. A rollback must not depend on space for a snapshot, so the hashes of
    /// an etcd replica may be missing. They then count as different, and are written again.
    async fn read_users(&self, cluster: &Cluster) -> Result<Users> {
        if cluster.side == Side::New {
            return cluster.users_of_host().await;
        }
        match self.pair.users_with_passwords(cluster).await {
            Err(Error::Failed(reason)) if self.source == Side::New => {
                tracing::warn!("replicating passwords to etcd without verifying them: {reason}");
                cluster.users().await
            }
            outcome => outcome,
        }
    }

    async fn users_still_match(&self) -> Result<bool> {
        let Some(last) = self.users_matched.get() else {
            return Ok(false);
        };
        let is_recent = last.epoch == self.epoch() && last.time.elapsed() < MAX_MATCH_AGE;
        Ok(is_recent && last.markers == self.change_markers().await?)
    }

    async fn change_markers(&self) -> Result<[ChangeMarker; 2]> {
        Ok([
            self.pair.old.change_marker().await?,
            self.pair.new.change_marker().await?,
        ])
    }

    /// Returns the users that the replica should have, and publishes a warning about what it cannot import.
    fn goal(&self, wanted: &Users, found: &Users) -> Users {
        let mut goal = wanted.without_missing_roles();
        let mut warning = None;
        if found.revision.is_none() {
            warning = omit_passwords(&mut goal, found);
        }
        self.progress.borrow_mut().warning = warning;
        goal
    }

    async fn change_users(&self, found: &Users, goal: &Users) -> Result<()> {
        let (_, replica) = self.source_and_replica();
        if found.changes(goal).is_empty() {
            return Ok(());
        }
        let mut changed = self.write_users(found, goal).await?;
        let deletions = deletions_for_passwords(&changed, goal);
        if !deletions.is_empty() {
            replica.apply(self.epoch(), None, &deletions).await?;
            changed = self.write_users(&self.read_users(replica).await?, goal).await?;
        }
        match changed.changes(goal).first() {
            Some(change) => Err(Error::Failed(format!(
                "the replicated user or role change {change:?} had no effect on {replica}; delete the \
                 affected user or role from that cluster"
            ))),
            None => Ok(()),
        }
    }

    /// Sends the difference to the replica, and returns the users that it has afterward.
    async fn write_users(&self, found: &Users, goal: &Users) -> Result<Users> {
        let (_, replica) = self.source_and_replica();
        let mut changes = Vec::new();
        if replica.is_etcd().await? {
            changes = found.revocations_before_regrant(goal);
        }
        changes.extend(found.changes(goal));
        tracing::info!("replicating {} user and role changes to {replica}", changes.len());
        replica.apply(self.epoch(), None, &changes).await?;

        // Quorate stores every hash, but etcd may not.
        let mut changed = if replica.is_etcd().await? {
            self.read_users(replica).await?
        } else {
            Users {
                hashes: goal.hashes.clone(),
                ..replica.users().await?
            }
        };
        // A hash that could not be read back counts as written.
        for (name, hash) in &goal.hashes {
            changed.hashes.entry(name.clone()).or_insert_with(|| hash.clone());
        }
        replica.known_users.replace(Some(changed.clone()));
        Ok(changed)
    }
}

/// etcd silently ignores a new password for a user who was created without one, so that user must be created again.
/// A user with the root role is kept, because the replicator may be connected as that user.
fn deletions_for_passwords(changed: &Users, goal: &Users) -> Vec<Command> {
    let is_replaceable = |name: &&String| {
        changed
            .users
            .get(*name)
            .is_some_and(|roles| !roles.contains(ROOT))
    };
    let names = changed.other_passwords(goal).into_iter().filter(is_replaceable);
    names
        .map(|name| {
            Command::Auth(AuthCommand::UserDelete {
                user: user_name(name),
            })
        })
        .collect()
}

/// Adapts `goal` to etcd 3.4, which has the users `found`. Returns what the operator must do after a rollback.
fn omit_passwords(goal: &mut Users, found: &Users) -> Option<String> {
    goal.hashes.retain(|_, hash| !hash.is_empty());
    let names = found.other_passwords(goal);
    let mut warning = (!names.is_empty()).then(|| {
        format!(
            "cannot replicate passwords to etcd 3.4, which cannot import password hashes; after a \
             rollback to etcd, reset the passwords of users {names:?}"
        )
    });
    // Enabling authentication without the passwords would lock everybody out.
    let enables_authentication = goal.is_enabled && !found.is_enabled;
    if enables_authentication && let Some(warning) = &mut warning {
        goal.is_enabled = false;
        warning.push_str(", and then enable authentication, which is still disabled in etcd");
    }
    goal.hashes.clear();
    warning
}

const MAX_MATCH_AGE: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_without_the_passwords_keeps_its_authentication_setting() {
        for is_enabled in [false, true] {
            let found = Users {
                is_enabled,
                ..Users::default()
            };
            let mut goal = Users {
                is_enabled: true,
                hashes: [("root".into(), "hash".into())].into(),
                ..Users::default()
            };
            let warning = omit_passwords(&mut goal, &found).unwrap();
            assert_eq!(goal, found);
            assert_eq!(warning.contains("enable authentication"), !is_enabled);
        }
    }
}
