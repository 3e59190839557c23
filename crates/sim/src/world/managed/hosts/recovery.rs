//! The joiners' looks at the backup, and the making of a new cluster from it or from old data.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::contract::Machine;
use quorate_node::managed::Backup;
use quorate_node::replay::Replay;
use quorate_node::roster::address_of;
use quorate_node::storage::ancestry::Ancestry;
use quorate_node::storage::ancestry::Attempt;
use quorate_node::storage::{Opened, RESTORED, Storage, bootstrap};
use quorate_node::timeouts::CHECK_BACKUP_EVERY;
use quorate_raft::Configuration;
use quorate_raft::NodeId;
use quorate_wal::Folder;

use super::Hosts;
use super::volume::{Data, read, storage_options};
use crate::replicated::Replicated;
use crate::schedule::Time;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::keyspace::KeyspaceWorkload;
use crate::world::managed::backup::ContinuousBackup;
use crate::world::managed::{letter, machine};

/// A joiner's knowledge of the backup.
pub(in crate::world::managed) struct Look {
    seen: Backup,
    /// The time at which that answer arrived. It is `None` until then, and without a backup.
    seen_at: Option<Time>,
    /// The answer that is on its way.
    coming: Backup,
    /// The time at which that answer arrives.
    arrives: Time,
    /// The time of the first look.
    pub(in crate::world::managed) began: Time,
}

impl Look {
    pub(in crate::world::managed) fn current(&self, now: Time) -> Backup {
        let age = self.seen_at.map_or(Duration::ZERO, |arrival| now.since(arrival));
        self.seen.clone().after(age)
    }
}

/// The data directory of a new cluster.
pub(in crate::world::managed) struct NewData<'a> {
    pub(in crate::world::managed) path: &'a str,
    pub(in crate::world::managed) chunks: Vec<Bytes>,
    pub(in crate::world::managed) ancestry: Ancestry,
}

impl Hosts {
    /// Gives a joiner the answer that has arrived, and asks for the next one.
    pub(in crate::world::managed) fn look_at_backup(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        backup: &ContinuousBackup,
        host: usize,
    ) {
        if backup.exists() && cluster.node(host).is_none() && env.now() >= self.host(host).look.arrives {
            let answer = backup.look_at_bucket(env, host);
            let arrives = env.now() + env.managed_rng().span(Duration::ZERO, CHECK_BACKUP_EVERY);
            let look = &mut self.host_mut(host).look;
            look.seen = std::mem::replace(&mut look.coming, answer);
            look.seen_at = Some(std::mem::replace(&mut look.arrives, arrives));
        }
    }

    /// The state after all entries in a host's directory, and the ancestry of a cluster that a recovery builds from it.
    pub(in crate::world::managed) fn replay_own(
        &self,
        env: &Environment,
        cluster: &mut Cluster,
        keyspace: &mut KeyspaceWorkload,
        backup: &mut ContinuousBackup,
        host: usize,
    ) -> Result<(Vec<Bytes>, Ancestry), Box<dyn Error>> {
        let mut old = self.data(host).cloned().ok_or("the member has no data")?;
        let disk = cluster.server(machine(host)).disk.clone();
        let (storage, opened) = read(env, cluster, host, &disk, &mut old)?;
        let mut replay = replay_log(keyspace.empty_machine(env), &storage, &opened)?;
        // No member has applied the entries that were not committed.
        for (index, states) in replay.machine_mut().machine_mut().take_states() {
            backup.note_write(env, cluster, machine(host), index, states);
        }

        let mut ancestry = Ancestry::read(&disk)?.of_successor(old.cluster, opened.stored.last);
        ancestry.recovery = Some(rebuild_attempt(old.node));
        let listed = self
            .host(host)
            .list
            .members()
            .iter()
            .map(|listed| listed.address.clone());
        let voters = old
            .members
            .voters()
            .iter()
            .filter_map(|node| address_of(&old.members, *node));
        ancestry.peers = listed.chain(voters).collect();
        Ok((chunks_of(replay.machine_mut()), ancestry))
    }

    pub(in crate::world::managed) fn write_cluster(
        &self,
        env: &Environment,
        cluster: &mut Cluster,
        host: usize,
        contents: NewData<'_>,
        new: &mut Data,
    ) -> Result<(), Box<dyn Error>> {
        let own = &self.hosts[host];
        let info = own
            .list
            .named(letter(own.name))
            .ok_or("the member is not listed in the members file")?
            .info();
        let mut options = storage_options(env, cluster, host, new);
        options.configuration = Configuration::new([new.node], [])?.with_info([(new.node, info)])?;
        new.last = RESTORED;
        new.members = Arc::new(options.configuration.clone());
        let folder = Folder::of(&cluster.server(machine(host)).shared_disk(), contents.path);
        folder.create_dir("".as_ref())?;
        contents.ancestry.write(folder.as_ref())?;
        bootstrap(&folder, options, &[], &mut contents.chunks.into_iter().map(Ok))?;
        Ok(())
    }
}

/// Gives `machine` the state after all entries of a log.
pub(in crate::world::managed) fn replay_log(
    machine: Replicated,
    storage: &Storage,
    opened: &Opened,
) -> Result<Replay<Replicated>, Box<dyn Error>> {
    let last = opened.stored.last.index;
    let mut replay = Replay::of_snapshot(machine, storage.snapshots(), &opened.stored.snapshot)?;
    while replay.last().index < last {
        let next = replay.last().index.next();
        for entry in storage.reader().entries(next, last, u64::MAX)? {
            replay.apply(entry)?;
        }
    }
    Ok(replay)
}

/// The knowledge of a process that begins to apply.
pub(in crate::world::managed) fn first_look(env: &Environment, backup: &ContinuousBackup) -> Look {
    let seen = if backup.exists() {
        Backup::Unknown("it has not answered yet".to_owned())
    } else {
        Backup::Absent
    };
    Look {
        coming: seen.clone(),
        arrives: env.now(),
        seen,
        seen_at: None,
        began: env.now(),
    }
}

pub(in crate::world::managed) fn chunks_of(machine: &mut Replicated) -> Vec<Bytes> {
    let mut view = machine.begin_snapshot();
    let mut next_chunk = || machine.snapshot_chunk(&mut view, usize::MAX);
    std::iter::from_fn(|| next_chunk().expect("it is in memory")).collect()
}

/// The attempt of a rebuild from the data of the member `survivor`.
pub(in crate::world::managed) fn rebuild_attempt(survivor: NodeId) -> Attempt {
    Attempt {
        number: 1,
        nonce: survivor.0,
    }
}
