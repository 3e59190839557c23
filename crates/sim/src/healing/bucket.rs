//! The continuous backup of a run: leaders write it, applicants look at it, and one of them may restore it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::{Backup, Wanted};
use quorate_raft::{Configuration, Index, NodeId};

use super::HealingMark;
use super::process::Process;
use super::volume::Data;
use super::world::{Checked, World, letter};
use crate::liveness::ServiceRule;
use crate::rng::Chance;
use crate::schedule::Time;

pub(super) struct Bucket {
    /// What an applicant sees once it has data.
    with_data: Backup,
    /// The committed entries that were shipped.
    saved: Option<Data>,
    /// The time since which it has data.
    since: Time,
    /// The time until which it can be neither read nor written.
    fails_until: Time,
    /// The cluster whose backup each later one may continue, and the index at which that must still end.
    predecessors: BTreeMap<ClusterId, (ClusterId, Option<Index>)>,
}

/// An applicant's knowledge of the backup.
pub(super) struct Look {
    pub(super) seen: Backup,
    /// The answer that is on its way, and the time of its arrival.
    coming: (Backup, Time),
    /// True if the backup had data before the first look.
    is_informed: bool,
}

/// A restore that is under way.
pub(super) struct Restore {
    saved: Data,
    cluster: ClusterId,
    /// The ids that have agreed to it.
    pub(super) founders: BTreeSet<NodeId>,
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

    pub(super) fn note_recovery(&mut self, cluster: ClusterId, old: ClusterId) {
        self.predecessors.insert(cluster, (old, None));
    }
}

impl Default for Look {
    fn default() -> Self {
        Self {
            seen: Backup::Absent,
            coming: (Backup::Absent, Time::START),
            is_informed: false,
        }
    }
}

impl World {
    /// Lets a leader ship what it has committed, unless the backup is another cluster's.
    pub(super) fn ship(&mut self, host: usize) {
        if !self.bucket.exists() || !self.bucket_works() {
            return;
        }
        let Some(data) = &self.hosts[host].volume.data else {
            return;
        };
        let pairs = data.entries.iter().zip(&self.ledger.of(data.cluster).committed);
        let committed = pairs.take_while(|(entry, id)| entry.id == **id).count();
        let may_write = self.bucket.saved.as_ref().is_none_or(|saved| {
            let replaces = |(old, end): &(ClusterId, Option<Index>)| {
                *old == saved.cluster && end.is_none_or(|end| end == saved.last().index)
            };
            match saved.cluster == data.cluster {
                true => saved.entries.len() < committed,
                false => self.bucket.predecessors.get(&data.cluster).is_some_and(replaces),
            }
        });
        if may_write && committed > 0 {
            let mut saved = data.clone();
            saved.entries.truncate(committed);
            if self.bucket.saved.replace(saved).is_none() {
                self.bucket.since = self.now();
                self.note(host, || "begins the backup");
            }
        }
    }

    /// Makes a request. While there are faults, some begin a time in which all fail.
    fn bucket_works(&mut self) -> bool {
        if !self.faults.have_ended && self.rng.chance(Chance::percent(4)) {
            self.bucket.fails_until = self.now() + self.rng.span(Duration::ZERO, self.profile.strike_lasts);
        }
        self.faults.have_ended || self.bucket.fails_until <= self.now()
    }

    /// The knowledge of a process that begins to apply.
    pub(super) fn first_look(&self) -> Look {
        let unknown = Backup::Unknown("it has not answered yet".to_owned());
        match self.bucket.exists() {
            false => Look::default(),
            true => Look {
                seen: unknown.clone(),
                coming: (unknown, self.now()),
                is_informed: self.bucket.saved.is_some(),
            },
        }
    }

    /// Gives an applicant the answer that has arrived, and asks for the next one.
    pub(super) fn look(&mut self, host: usize) {
        let own = &self.hosts[host];
        if !self.bucket.exists()
            || !matches!(own.process, Process::Applying(_))
            || self.now() < own.look.coming.1
        {
            return;
        }
        let answer = match self.bucket_works() {
            true => self.bucket.contents(),
            false => Backup::Unknown("it has timed out".to_owned()),
        };
        let arrives = self.now() + self.rng.span(Duration::ZERO, SLOWEST_LOOK);
        let look = &mut self.hosts[host].look;
        (look.seen, _) = std::mem::replace(&mut look.coming, (answer, arrives));
    }

    /// No empty cluster begins if one of its members can know that the backup has data. True if it has some all the same.
    pub(super) fn judge_backup(&self, host: usize, founders: &BTreeSet<NodeId>) -> Checked<bool> {
        let has_data = self.bucket.saved.is_some();
        let is_informed = |node: &NodeId| {
            let founder = &self.hosts[self.ledger.drawn_by[node]];
            founder.candidate == Some(*node) && founder.look.is_informed
        };
        let is_known = founders.iter().any(is_informed) || self.now().since(self.bucket.since) > OLDEST_LOOK;
        ServiceRule::NeverEmpty.require(!(has_data && is_known), || {
            format!(
                "{} begins an empty cluster, and the backup has data",
                letter(self.hosts[host].name)
            )
        })?;
        Ok(has_data)
    }

    /// Reads the backup for an applicant, unless the bucket fails.
    pub(super) fn begin_restore(
        &mut self,
        host: usize,
        founders: BTreeSet<NodeId>,
        list: &Wanted,
    ) -> Checked<Option<Box<Restore>>> {
        assert_eq!(
            self.bucket.contents(),
            Backup::Restorable,
            "a restore must be allowed"
        );
        let (true, Some(saved)) = (self.bucket_works(), self.bucket.saved.clone()) else {
            return Ok(None);
        };
        let cluster = ClusterId(self.draw_id());
        self.note(host, || {
            format!("restores {} up to {} as {cluster}", saved.cluster, saved.last())
        });
        if self.judge_vacancy(host, &founders, list)? {
            self.end(HealingMark::DataUnlisted);
        }
        self.ledger.begin(cluster, founders.clone());
        Ok(Some(Box::new(Restore {
            saved,
            cluster,
            founders,
        })))
    }

    /// Makes the directory of a cluster of one member, if the host is still listed.
    pub(super) fn end_restore(&mut self, host: usize, restore: &Restore) {
        let (node, Restore { saved, cluster, .. }) = (NodeId(self.draw_id()), restore);
        let own = &mut self.hosts[host];
        let Some(listed) = own.list.named(letter(own.name)) else {
            return;
        };
        let alone = Configuration::new([node], []).and_then(|alone| alone.with_info([(node, listed.info())]));
        own.volume.data = Some(saved.recovered(*cluster, node, alone.expect("no witness restores")));
        self.ledger.drawn_by.insert(node, host);
        self.bucket
            .predecessors
            .insert(*cluster, (saved.cluster, Some(saved.last().index)));
        self.reach(HealingMark::Restored);
    }
}

/// The longest time between two looks, as in production.
const SLOWEST_LOOK: Duration = Duration::from_secs(3);
/// The highest age of the look by which an applicant decides: two looks, and the rounds of questions around them.
const OLDEST_LOOK: Duration = Duration::from_secs(16);
