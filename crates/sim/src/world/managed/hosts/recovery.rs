//! The joiners' looks at the backup, and the making of a new cluster from it or from old data.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::Workspace;
use quorate_node::codec::frame::ClusterId;
use quorate_node::machine::Machine;
use quorate_node::managed::{Backup, Directory, Next};
use quorate_node::replay::Replay;
use quorate_node::storage::predecessor::Predecessor;
use quorate_node::storage::{RESTORED, bootstrap, predecessor};
use quorate_node::timeouts::CHECK_BACKUP_EVERY;
use quorate_raft::{Configuration, MemberKind, NodeId};
use quorate_wal::Folder;

use super::volume::{Condition, Data};
use crate::liveness::ServiceRule;
use crate::replicated::Replicated;
use crate::schedule::Time;
use crate::world::World;
use crate::world::managed::{Checked, letter, machine};

/// A joiner's knowledge of the backup.
pub(in crate::world::managed) struct Look {
    pub(in crate::world::managed) seen: Backup,
    /// The answer that is on its way, and the time of its arrival.
    coming: (Backup, Time),
    /// The time of the first look.
    began: Time,
}

impl World {
    /// The knowledge of a process that begins to apply.
    pub(in crate::world::managed) fn first_look(&self) -> Look {
        let seen = match self.managed.bucket.exists() {
            true => Backup::Unknown("it has not answered yet".to_owned()),
            false => Backup::Absent,
        };
        Look {
            coming: (seen.clone(), self.now()),
            seen,
            began: self.now(),
        }
    }

    /// Gives a joiner the answer that has arrived, and asks for the next one.
    pub(super) fn look_at_backup(&mut self, host: usize) {
        if self.managed.bucket.exists()
            && self.node(host).is_none()
            && self.now() >= self.host(host).look.coming.1
        {
            let answer = self.look_at_bucket(host);
            let arrives = self.now() + self.managed.rng.span(Duration::ZERO, CHECK_BACKUP_EVERY);
            let look = &mut self.host_mut(host).look;
            (look.seen, _) = std::mem::replace(&mut look.coming, (answer, arrives));
        }
    }

    /// No empty cluster begins if one of its members can know that the backup has data. True if it has some all the same.
    pub(in crate::world::managed) fn judge_backup(
        &self,
        host: usize,
        founders: &BTreeSet<NodeId>,
    ) -> Checked<bool> {
        let Some(since) = self.filled_since() else {
            return Ok(false);
        };
        let is_informed = |node: &NodeId| {
            let founder = self.host(self.managed.ledger.drawn_by[node]);
            founder.candidate == Some(*node) && founder.look.began > since
        };
        let is_known = founders.iter().any(is_informed) || self.now().since(since) > OLDEST_LOOK;
        let deed = || "bootstrapped an empty cluster although the backup contains data";
        ServiceRule::NeverEmpty.require_of(host, !is_known, deed)?;
        Ok(true)
    }

    /// Makes the data of a cluster of this host alone, from the backup or from its own. Returns false if that fails.
    pub(super) fn make_cluster(&mut self, host: usize, next: &Next) -> Checked<bool> {
        let (is_restore, is_copy) = (*next == Next::Restore, self.host(host).is_copy);
        let source = match is_restore {
            _ if is_copy && !self.host(host).part.is_staging => None,
            true => self
                .restore_for(host)?
                .map(|mut it| (chunks_of(it.machine()), it.predecessor)),
            false => self.replay_own(host).ok(),
        };
        let Some((chunks, predecessor)) = source else {
            return Ok(false);
        };
        let mut new = Data::new(
            (ClusterId(self.draw_id()), NodeId(self.draw_id())),
            MemberKind::Full,
        );
        let made = self.write_cluster(host, chunks, predecessor, &mut new);
        self.tell(host, || {
            format!(
                "attempted to create cluster {} from recovered data (previous cluster: {predecessor:?}; \
                 result: {made:?})",
                new.cluster
            )
        });
        self.note_heir(new.cluster, is_restore);
        if made.is_ok() && !is_copy {
            let is_stale = self.data(host).is_some_and(|it| it.condition == Condition::Stale);
            self.managed.ledger.has_forgotten |= is_stale && !is_restore;
            self.note_new_cluster(host, new, is_restore);
        }
        Ok(made.is_ok())
    }

    /// The state after all entries in a host's directory.
    fn replay_own(&mut self, host: usize) -> Result<(Vec<Bytes>, Option<Predecessor>), Box<dyn Error>> {
        let mut old = self.data(host).cloned().ok_or("the member has no data")?;
        let (storage, opened) = self.read(host, &self.servers[&machine(host)].disk.clone(), &mut old)?;
        let mut replay = Replay::of_snapshot(self.machine(), storage.snapshots(), &opened.stored.snapshot)?;
        while replay.last().index < old.last.index {
            let entries = storage
                .reader()
                .entries(replay.last().index.next(), old.last.index, u64::MAX)?;
            entries.into_iter().try_for_each(|entry| replay.apply(entry))?;
        }
        // No member has applied the entries that were not committed.
        for (index, states) in replay.machine_mut().machine_mut().take_states() {
            self.note_applied(machine(host), index, states);
        }
        let (cluster, end) = (old.cluster, None);
        Ok((
            chunks_of(replay.machine_mut()),
            Some(Predecessor { cluster, end }),
        ))
    }

    fn write_cluster(
        &mut self,
        host: usize,
        chunks: Vec<Bytes>,
        predecessor: Option<Predecessor>,
        new: &mut Data,
    ) -> Result<(), Box<dyn Error>> {
        let own = &self.managed.hosts[host];
        let info = own
            .list
            .named(letter(own.name))
            .ok_or("the member is not listed in the members file")?
            .info();
        let mut options = self.storage_options(host, new);
        options.configuration = Configuration::new([new.node], [])?.with_info([(new.node, info)])?;
        (new.last, new.members) = (RESTORED, Arc::new(options.configuration.clone()));
        let folder = Folder::of(&self.servers[&machine(host)].shared_disk(), Directory::NEW_DATA);
        folder.create_dir("".as_ref())?;
        let text = predecessor.map(|it| it.format());
        let files = Vec::from_iter(text.iter().map(|text| (predecessor::FILE, text.as_bytes())));
        bootstrap(&folder, options, &files, &mut chunks.into_iter().map(Ok))?;
        Ok(())
    }
}

fn chunks_of(machine: &mut Replicated) -> Vec<Bytes> {
    let mut view = machine.begin_snapshot();
    let mut next_chunk = || machine.snapshot_chunk(&mut view, usize::MAX);
    std::iter::from_fn(|| next_chunk().expect("it is in memory")).collect()
}

/// The highest age of the look by which a joiner decides: two looks, and the rounds of questions around them.
const OLDEST_LOOK: Duration = Duration::from_secs(16);
