//! The continuous backup of a run, the applicants' looks at it, and the making of a new cluster from it or from old data.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::apply::{Applier, ApplyTask};
use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Backup, Directory, Next};
use quorate_node::storage::predecessor::{self, Predecessor};
use quorate_node::storage::{RESTORED, bootstrap};
use quorate_node::{Sessions, SnapshotPolicy};
use quorate_raft::{Configuration, MemberKind, NodeId};
use quorate_wal::{Folder, MemDisk};

use super::volume::{Condition, Data};
use super::{Checked, World, letter, machine};
use crate::liveness::ServiceRule;
use crate::ports::Caller;
use crate::registers::{MachineFlaw, Registers};
use crate::rng::Chance;
use crate::schedule::Time;

pub(super) struct Bucket {
    /// What an applicant sees once it has data.
    with_data: Backup,
    /// The disk of the leader that has last shipped its entries.
    saved: Option<(MemDisk, Data)>,
    /// The time since which it has data.
    since: Time,
    /// The time until which it can be neither read nor written.
    fails_until: Time,
    /// The cluster whose backup each later one may continue.
    predecessors: BTreeMap<ClusterId, ClusterId>,
}

/// An applicant's knowledge of the backup.
pub(super) struct Look {
    pub(super) seen: Backup,
    /// The answer that is on its way, and the time of its arrival.
    coming: (Backup, Time),
    /// True if the backup had data before the first look.
    is_informed: bool,
}

impl Bucket {
    /// Four in thirteen seeds have a backup. No number is drawn for that, so the other runs do not depend on this module.
    pub(super) fn of(seed: u64) -> Self {
        Self {
            with_data: match seed % 13 {
                0 | 5 | 6 => Backup::Restorable,
                11 => Backup::Kept,
                _ => Backup::Absent,
            },
            saved: None,
            since: Time::START,
            fails_until: Time::START,
            predecessors: BTreeMap::new(),
        }
    }

    pub(super) fn exists(&self) -> bool {
        self.with_data != Backup::Absent
    }

    /// What a look finds if the bucket works.
    pub(super) fn contents(&self) -> Backup {
        self.saved
            .as_ref()
            .map_or(Backup::Absent, |_| self.with_data.clone())
    }
}

impl World {
    /// Lets a member ship what it has, unless the backup is another cluster's.
    pub(super) fn ship(&mut self, host: usize) {
        let has_stored = self
            .node(host)
            .is_some_and(|node| node.driver.status().durable_index.0 > 0);
        let data = self.host(host).volume.data().filter(|_| has_stored).cloned();
        let Some(data) = data.filter(|_| self.managed.bucket.exists() && self.bucket_works()) else {
            return;
        };
        let (now, disk, bucket) = (
            self.now(),
            &self.servers[&machine(host)].disk,
            &mut self.managed.bucket,
        );
        let follows =
            |old: ClusterId| old == data.cluster || bucket.predecessors.get(&data.cluster) == Some(&old);
        if bucket.saved.as_ref().is_none_or(|(_, old)| follows(old.cluster))
            && bucket.saved.replace((disk.fork(), data)).is_none()
        {
            bucket.since = now;
            self.tell(host, || "begins the backup");
        }
    }

    /// Makes a request. While there are faults, some begin a time in which all fail.
    fn bucket_works(&mut self) -> bool {
        let (now, are_over, managed) = (self.now(), self.are_faults_over(), &mut self.managed);
        if !are_over && managed.rng.chance(Chance::percent(4)) {
            managed.bucket.fails_until = now + managed.rng.span(Duration::ZERO, self.profile.strike_lasts);
        }
        are_over || managed.bucket.fails_until <= now
    }

    /// The knowledge of a process that begins to apply.
    pub(super) fn first_look(&self) -> Look {
        let seen = match self.managed.bucket.exists() {
            true => Backup::Unknown("it has not answered yet".to_owned()),
            false => Backup::Absent,
        };
        Look {
            coming: (seen.clone(), self.now()),
            seen,
            is_informed: self.managed.bucket.saved.is_some(),
        }
    }

    /// Gives an applicant the answer that has arrived, and asks for the next one.
    pub(super) fn look_at_backup(&mut self, host: usize) {
        if !self.managed.bucket.exists()
            || self.node(host).is_some()
            || self.now() < self.host(host).look.coming.1
        {
            return;
        }
        let answer = match self.bucket_works() {
            true => self.managed.bucket.contents(),
            false => Backup::Unknown("it has timed out".to_owned()),
        };
        let arrives = self.now() + self.managed.rng.span(Duration::ZERO, SLOWEST_LOOK);
        let look = &mut self.host_mut(host).look;
        (look.seen, _) = std::mem::replace(&mut look.coming, (answer, arrives));
    }

    /// No empty cluster begins if one of its members can know that the backup has data. True if it has some all the same.
    pub(super) fn judge_backup(&self, host: usize, founders: &BTreeSet<NodeId>) -> Checked<bool> {
        let bucket = &self.managed.bucket;
        let is_informed = |node: &NodeId| {
            let founder = self.host(self.managed.ledger.drawn_by[node]);
            founder.candidate == Some(*node) && founder.look.is_informed
        };
        let is_known = founders.iter().any(is_informed) || self.now().since(bucket.since) > OLDEST_LOOK;
        ServiceRule::NeverEmpty.require(!(bucket.saved.is_some() && is_known), || {
            format!(
                "{} begins an empty cluster, and the backup has data",
                machine(host)
            )
        })?;
        Ok(bucket.saved.is_some())
    }

    /// Makes the data of a cluster of this host alone, from the backup or from its own. Returns false if that fails.
    pub(super) fn make_cluster(&mut self, host: usize, next: &Next) -> bool {
        let own = self
            .host(host)
            .volume
            .data()
            .map(|data| (self.servers[&machine(host)].disk.clone(), data.clone()));
        let source = match *next == Next::Restore {
            true => self.managed.bucket.saved.clone().filter(|_| self.bucket_works()),
            false => own,
        };
        let Some((disk, mut old)) = source.filter(|_| !self.host(host).is_copy) else {
            return false;
        };
        let mut new = Data::new(
            (ClusterId(self.draw_id()), NodeId(self.draw_id())),
            MemberKind::Full,
        );
        let made = self.write_cluster(host, next, (&disk, &mut old), &mut new);
        self.tell(host, || {
            format!(
                "makes {} of {} up to {}: {made:?}",
                new.cluster, old.cluster, old.last
            )
        });
        if made.is_ok() {
            self.managed.ledger.has_forgotten |= old.condition == Condition::Stale;
            self.managed.bucket.predecessors.insert(new.cluster, old.cluster);
            self.note_new_cluster(host, new, *next == Next::Restore);
        }
        made.is_ok()
    }

    fn write_cluster(
        &mut self,
        host: usize,
        next: &Next,
        (disk, old): (&MemDisk, &mut Data),
        new: &mut Data,
    ) -> Result<(), Box<dyn Error>> {
        let (storage, opened) = self.read(host, disk, old)?;
        let empty = Sessions::new(Registers::new(MachineFlaw::None), self.profile.node.sessions);
        let mut applier = Applier::<_, Caller>::new(
            empty,
            storage.snapshots(),
            &opened.stored.snapshot,
            SnapshotPolicy::default(),
        )?;
        while applier.applied().index < old.last.index {
            let entries =
                storage
                    .reader()
                    .entries(applier.applied().index.next(), old.last.index, u64::MAX)?;
            applier.process(ApplyTask::<Caller, _> {
                entries,
                ..ApplyTask::default()
            })?;
        }
        applier.begin_snapshot_again().ok_or("it has no state")?;
        let mut chunks = std::iter::from_fn(|| {
            applier
                .snapshot_chunk(usize::MAX)
                .map_err(std::io::Error::other)
                .transpose()
        });
        let own = &self.managed.hosts[host];
        let listed = own.list.named(letter(own.name)).ok_or("it is not listed")?;
        let server = self
            .servers
            .get_mut(&machine(host))
            .expect("each host has a server");
        let mut options = server.storage_options(&self.profile.node);
        (options.identity.cluster, options.identity.node) = (new.cluster, new.node);
        options.configuration = Configuration::new([new.node], [])?.with_info([(new.node, listed.info())])?;
        (new.last, new.members) = (RESTORED, Arc::new(options.configuration.clone()));
        let folder = Folder::of(&server.shared_disk(), Directory::NEW_DATA);
        folder.create_dir("".as_ref())?;
        let (cluster, end) = (old.cluster, (*next == Next::Restore).then_some((1, 1)));
        let text = Predecessor { cluster, end }.format();
        Ok(bootstrap(
            &folder,
            options,
            &[(predecessor::FILE, text.as_bytes())],
            &mut chunks,
        )?)
    }
}

/// The longest time between two looks, as in production.
const SLOWEST_LOOK: Duration = Duration::from_secs(3);
/// The highest age of the look by which an applicant decides: two looks, and the rounds of questions around them.
const OLDEST_LOOK: Duration = Duration::from_secs(16);
