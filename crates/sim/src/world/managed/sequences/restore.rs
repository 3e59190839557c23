//! The automatic restore of the backup, and the making of a new cluster's data for it or for a rebuild.

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Answers, Directory, Wanted};
use quorate_node::recovery::{Successor, TakeoverFailure, TakeoverTerms};
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::{MemberKind, NodeId};

use crate::world::World;
use crate::world::managed::hosts::draw_id;
use crate::world::managed::hosts::recovery::{NewData, chunks_of};
use crate::world::managed::hosts::volume::{Condition, Data};
use crate::world::managed::{Checked, HealingMark, Local};
use quorate_node::storage::RESTORED;

/// The data from which a cluster of one host is made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NewClusterSource {
    Backup,
    OwnData,
}

impl World {
    /// Claims the backup location, or restores the backup once no owner has objected in time.
    pub(super) fn continue_restore(&mut self, host: usize) -> Checked {
        let checked = match self.backup.claimed(host).take() {
            Some(claimed) => self.backup.check_claim(&self.env, &claimed).map(|()| claimed),
            None => match self
                .backup
                .claim(&mut self.env, host, &TakeoverTerms::unattended())
            {
                Ok(claimed) => {
                    let wait = claimed.due.since(self.env.now());
                    *self.backup.claimed(host) = Some(claimed);
                    self.hosts.after(&mut self.env, wait, host, Local::Step);
                    return Ok(());
                }
                Err(failure) => Err(failure),
            },
        };
        let is_made = checked.is_ok() && self.make_cluster(host, NewClusterSource::Backup)?;
        match checked {
            Ok(claimed) => *self.backup.claimed(host) = Some(claimed),
            Err(failure) => self.on_takeover_failure(host, &failure),
        }
        self.hosts.host_mut(host).round.is_made = Some(is_made);
        self.ask(host);
        Ok(())
    }

    /// Takes over the backup location and installs the restored data, if the members' `answers` still allow that.
    pub(super) fn end_restore(
        &mut self,
        host: usize,
        is_made: bool,
        list: &Wanted,
        answers: &Answers,
    ) -> Checked {
        let mut is_taken = false;
        if let Some(claimed) = self.backup.claimed(host).take().filter(|_| is_made) {
            let Some(adopted) = self.call(host, |it| it.adopt_restored(list, answers))? else {
                return Ok(());
            };
            if let Some((cluster, revision)) = adopted {
                let world = (&self.cluster, &self.hosts);
                let successor = (Successor::Cluster(cluster), revision);
                match self.backup.complete(&mut self.env, world, &claimed, successor)? {
                    Ok(()) => is_taken = true,
                    Err(failure) => self.on_takeover_failure(host, &failure),
                }
            }
        }
        let Some(is_used) = self.call(host, |it| it.end_restore(is_taken, answers))? else {
            return Ok(());
        };
        self.env.reach_healing(if is_used {
            HealingMark::Restored
        } else {
            HealingMark::RecoveryDropped
        });
        self.resume(host)
    }

    fn on_takeover_failure(&mut self, host: usize, failure: &TakeoverFailure) {
        self.hosts.trace(&mut self.env, host, || {
            format!("did not take over the backup: {failure:?}")
        });
        if let TakeoverFailure::Objection(owner) = failure {
            self.env.reach_healing(HealingMark::OwnerObjected);
            let lifecycle = self.hosts.host_mut(host).lifecycle.as_mut();
            lifecycle.expect("the process runs").on_objection(*owner);
        }
    }

    /// Makes the data of a cluster of this host alone, from the backup or from its own. Returns false if that fails.
    pub(super) fn make_cluster(&mut self, host: usize, source: NewClusterSource) -> Checked<bool> {
        let is_restore = source == NewClusterSource::Backup;
        let is_copy = self.hosts.host(host).is_copy;
        if is_copy && !self.backup.is_staging(host) {
            return Ok(false);
        }
        let source = if is_restore {
            let restored = self.backup.restore_for(
                &mut self.env,
                &self.cluster,
                &mut self.keyspace,
                &self.hosts,
                host,
            )?;
            restored.map(|mut it| {
                let inherited = self.backup.ancestry_of(host, it.lineage);
                (
                    chunks_of(it.machine()),
                    inherited.of_successor(ClusterId(it.cluster), it.last()),
                )
            })
        } else {
            let replayed = self.hosts.replay_own(
                &self.env,
                &mut self.cluster,
                &mut self.keyspace,
                &mut self.backup,
                host,
            );
            replayed.ok()
        };
        let Some((chunks, ancestry)) = source else {
            return Ok(false);
        };
        let cluster_id = ClusterId(draw_id(&mut self.env));
        let node = NodeId(draw_id(&mut self.env));
        let mut new = Data::new(cluster_id, node, MemberKind::Full);
        let contents = NewData {
            path: Directory::NEW_DATA,
            chunks,
            ancestry: Ancestry {
                first_entry: RESTORED,
                ..ancestry
            },
        };
        let made = self
            .hosts
            .write_cluster(&self.env, &mut self.cluster, host, contents, &mut new);
        self.hosts.trace(&mut self.env, host, || {
            format!(
                "attempted to create cluster {} from recovered data (result: {made:?})",
                new.cluster
            )
        });
        self.backup.note_heir(&self.env, new.cluster, is_restore);
        self.oracle.note_second_history();
        if made.is_ok() && !is_copy {
            let is_stale = self
                .hosts
                .data(host)
                .is_some_and(|it| it.condition == Condition::Stale);
            if is_stale && !is_restore {
                self.checker.note_stale_data_used();
            }
            self.checker
                .note_new_cluster(&mut self.hosts, host, new, is_restore);
        }
        Ok(made.is_ok())
    }
}
