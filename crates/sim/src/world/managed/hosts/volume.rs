//! The data directories on a host's disk, as the checker knows them. It finds each by its identity, wherever that has
//! moved.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::storage::{Opened, Options, SET_ASIDE, Storage, StorageError, identity};
use quorate_raft::{Configuration, EntryId, MemberKind, NodeId};
use quorate_wal::{Disk, Folder, MemDisk};

use super::Hosts;
use crate::liveness::ServiceRule;
use crate::rng::Rng;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::events::ScheduledEvent;
use crate::world::managed::backup::ContinuousBackup;
use crate::world::managed::checker::ManagedChecker;
use crate::world::managed::{Checked, HealingMark, machine};

/// Every directory that a disk has ever had, the oldest first.
#[derive(Clone, Default)]
pub(in crate::world::managed) struct Volume(pub(in crate::world::managed) Vec<Data>);

/// The data of one id.
#[derive(Clone)]
pub(in crate::world::managed) struct Data {
    pub(in crate::world::managed) cluster: ClusterId,
    pub(in crate::world::managed) node: NodeId,
    pub(in crate::world::managed) kind: MemberKind,
    /// The end of its log, and the members there.
    pub(in crate::world::managed) last: EntryId,
    pub(in crate::world::managed) members: Arc<Configuration>,
    pub(in crate::world::managed) condition: Condition,
    /// True if a node has run on it, or on its copy, while that was [`Condition::Stale`]. A peer may still detect that
    /// later.
    pub(in crate::world::managed) was_stale: bool,
    /// Its folder, which is empty for the directory itself. `None` unless it is on the disk.
    pub(in crate::world::managed) path: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::world::managed) enum Condition {
    Sound,
    /// It is an old copy, which only the simulator knows.
    Stale,
    /// No node starts from it, because it is damaged or retired.
    Refused,
    /// The same, and not even its cluster can be read.
    Nameless,
}

impl Hosts {
    /// Gives a host that runs no node another disk, and returns the one before.
    pub(in crate::world::managed) fn swap_disk(
        &mut self,
        env: &Environment,
        cluster: &mut Cluster,
        checker: &mut ManagedChecker,
        backup: &mut ContinuousBackup,
        host: usize,
        (disk, volume): (MemDisk, Volume),
    ) -> (MemDisk, Volume) {
        cluster.server_mut(machine(host)).make_room();
        backup.reset_claims(host);

        let old = std::mem::replace(&mut self.host_mut(host).volume, volume);
        checker.note_lost_volume(env, &old);
        (
            std::mem::replace(&mut cluster.server_mut(machine(host)).disk, disk),
            old,
        )
    }

    /// Damages a small file beyond correction. In half of the cases the disk has little room beside the old data.
    pub(in crate::world::managed) fn damage_directory(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        host: usize,
        lasts: Duration,
        rng: &mut Rng,
    ) {
        let (file, condition) = *rng.pick(&[
            ("PROGRESS", Condition::Refused),
            ("IDENTITY", Condition::Nameless),
        ]);
        let file = Path::new(file);
        let node = machine(host);
        let disk = cluster.server(node).disk.clone();
        // Without that file nothing would prove whose directory this is, and the process would rightly refuse it.
        let has_run = disk.contents(Path::new("PROGRESS")).is_ok();
        if has_run
            && disk.contents(file).is_ok_and(|text| text.starts_with(b"q"))
            && disk.flip(file, 0, 0x0f).is_ok()
            && let Some(data) = self.data_mut(host)
        {
            data.condition = condition.max(data.condition);
        }
        if rng.coin() {
            env.reach_healing(HealingMark::HalfFull);
            let room = rng.between(3, 5) * env.profile().node.segment_bytes;
            cluster.server_mut(node).leave_room(room);
            env.schedule(2 * lasts, ScheduledEvent::Room(node));
        }
    }

    pub(in crate::world::managed) fn copy_of(&self, cluster: &Cluster, host: usize) -> (MemDisk, Volume) {
        let disk = cluster.server(machine(host)).disk.fork();
        let mut volume = self.host(host).volume.clone();
        for data in &mut volume.0 {
            if data.condition == Condition::Sound {
                data.condition = Condition::Stale;
            }
        }
        disk.clear_faults();
        (disk, volume)
    }

    /// Notes that a copy continues the history of `node`, so that its other directories have become outdated.
    pub(in crate::world::managed) fn outdate_originals(&mut self, node: NodeId) {
        for host in Vec::from_iter(self.hosts()) {
            let own = self.host_mut(host);
            if let Some(original) = own.volume.data_mut().filter(|data| data.node == node) {
                original.was_stale = true;
            }
            let hidden = own.unmounted.iter_mut().chain([&mut own.beneath]);
            for original in hidden.filter_map(|(_, volume)| volume.data_mut()) {
                if original.node == node && original.condition == Condition::Sound {
                    original.condition = Condition::Stale;
                }
            }
        }
    }

    /// True if `data` is of an id that did not vote when the host joined, and both an older and a newer directory of
    /// the same cluster remain in `set-aside`.
    pub(in crate::world::managed) fn is_superseded(&self, host: usize, data: &Data) -> bool {
        let own = self.host(host);
        let had_no_vote = own
            .joined
            .as_ref()
            .is_some_and(|it| !it.members.is_voter(data.node));
        let is_kept = |it: &Data| it.cluster == data.cluster && it.path.is_some() && !it.is_in_use();
        let mut older_and_newer = own.volume.0.split(|it| it.node == data.node);
        had_no_vote && older_and_newer.all(|side| side.iter().any(is_kept))
    }

    /// True if the host's disk has set-aside data that no node has run on there. A process copies such data from
    /// beneath the mount point when its volume is mounted late.
    pub(in crate::world::managed) fn has_rescued_data(&self, cluster: &Cluster, host: usize) -> bool {
        let known = &self.host(host).volume.0;
        directories_on(&cluster.server(machine(host)).disk)
            .iter()
            .any(|(node, path)| !path.is_empty() && known.iter().all(|data| data.node != *node))
    }

    /// Updates the location of each directory of a host, and checks those that have moved. Returns the deleted ones.
    pub(in crate::world::managed) fn locate_data(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        host: usize,
    ) -> Checked<Vec<Data>> {
        let disk = cluster.server(machine(host)).disk.clone();
        let found = directories_on(&disk);
        let mut gone = Vec::new();
        for at in 0..self.host(host).volume.0.len() {
            let mut data = self.host(host).volume.0[at].clone();
            let path = found
                .iter()
                .find(|(node, _)| *node == data.node)
                .map(|(_, path)| path.clone());
            let has_moved = data.path != path;
            data.path = path;
            match data.path.clone() {
                // A power cut can take back the first move of a recovery's result. The next start repeats it.
                None if node_in(&disk, "set-aside/recovered") == Some(data.node) => {}
                None if has_moved => gone.push(data.clone()),
                Some(path) if path.is_empty() && cluster.node(host).is_none() => {
                    _ = read(env, cluster, host, &disk, &mut data)
                }
                Some(path) if has_moved && path.ends_with(char::is_numeric) => {
                    env.reach_healing(HealingMark::SetAside);
                    let read = read(env, cluster, host, &disk, &mut data);
                    ServiceRule::LastCopyStays.require(
                        read.is_ok() || data.condition != Condition::Sound,
                        || {
                            format!(
                                "the data of member {} is unreadable after being moved to {path}: {read:?}",
                                data.node
                            )
                        },
                    )?;
                }
                Some(_) | None => {}
            }
            self.host_mut(host).volume.0[at] = data;
        }
        Ok(gone)
    }
}

impl Volume {
    /// The data in the directory itself.
    pub(in crate::world::managed) fn data(&self) -> Option<&Data> {
        self.0.iter().find(|data| data.is_in_use())
    }

    pub(in crate::world::managed) fn data_mut(&mut self) -> Option<&mut Data> {
        self.0.iter_mut().find(|data| data.is_in_use())
    }

    pub(in crate::world::managed) fn all(&self) -> impl DoubleEndedIterator<Item = &Data> {
        self.0.iter().filter(|data| data.path.is_some())
    }

    pub(in crate::world::managed) fn aside(&self) -> impl Iterator<Item = &Data> {
        self.all().filter(|data| !data.is_in_use())
    }
}

impl Data {
    pub(in crate::world::managed) fn new(cluster: ClusterId, node: NodeId, kind: MemberKind) -> Self {
        Self {
            cluster,
            node,
            kind,
            last: EntryId::ZERO,
            members: Arc::new(Configuration::unknown()),
            condition: Condition::Sound,
            was_stale: false,
            path: None,
        }
    }

    /// True if it has the command of this committed entry.
    pub(in crate::world::managed) fn has(&self, id: EntryId) -> bool {
        self.kind == MemberKind::Full && self.last.index >= id.index && self.last.term >= id.term
    }

    /// Notes that no node starts from it any more. Returns its condition before.
    pub(in crate::world::managed) fn refuse(&mut self) -> Condition {
        let after = self.condition.max(Condition::Refused);
        std::mem::replace(&mut self.condition, after)
    }

    pub(in crate::world::managed) fn is_in_use(&self) -> bool {
        self.path.as_deref() == Some("")
    }
}

/// The options of a storage that belongs to the id of `data`.
pub(super) fn storage_options(env: &Environment, cluster: &mut Cluster, host: usize, data: &Data) -> Options {
    let profile = env.profile().node.clone();
    let mut options = cluster.server_mut(machine(host)).storage_options(&profile);
    options.identity.cluster = data.cluster;
    options.identity.node = data.node;
    options
}

/// Opens the storage of `data` on a copy of its disk, and notes what it holds.
pub(in crate::world::managed) fn read(
    env: &Environment,
    cluster: &mut Cluster,
    host: usize,
    disk: &MemDisk,
    data: &mut Data,
) -> Result<(Storage, Opened), StorageError> {
    let mut options = storage_options(env, cluster, host, data);
    options.configuration = Configuration::unknown();
    let disk = disk.fork();
    disk.clear_faults();
    let folder = Folder::of(&(Arc::new(disk) as _), data.path.clone().unwrap_or_default());
    let (storage, opened) = Storage::open(folder, options)?;
    let newest = opened.stored.configurations.last().map(|(_, members)| members);
    data.members = Arc::clone(newest.unwrap_or(&opened.stored.snapshot.configuration));
    data.last = opened.stored.last;
    Ok((storage, opened))
}

/// The node whose data a folder has. The damage of a run spares that line.
fn node_in(disk: &MemDisk, path: &str) -> Option<NodeId> {
    let text = disk.contents(&Path::new(path).join(identity::FILE)).ok()?;
    let text = String::from_utf8_lossy(&text);
    text.lines()
        .find_map(|line| line.strip_prefix("node ")?.parse().ok())
        .map(NodeId)
}

/// The owner and the path of each data directory on a disk.
fn directories_on(disk: &MemDisk) -> Vec<(NodeId, String)> {
    let mut names = disk.list(Path::new(SET_ASIDE)).unwrap_or_default();
    names.retain(|name| !["deleting", "abandoning", "scratch", "recovered"].contains(&name.as_str()));
    names.retain(|name| !name.starts_with("build-"));
    let paths = names
        .iter()
        .map(|name| format!("{SET_ASIDE}/{name}"))
        .chain([String::new()]);
    Vec::from_iter(paths.filter_map(|path| Some((node_in(disk, &path)?, path))))
}
