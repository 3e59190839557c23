//! The runs with the real keyspace, in which a record's last good copy comes to lie in data that is set aside.

use std::time::Duration;

use quorate_segments::Position;

use crate::liveness::ServiceRule;
use crate::rng::Rng;
use crate::world::World;
use crate::world::managed::{Checked, HealingMark, machine};

/// True for the seeds of such runs. They have no backup and no mistakes.
pub(crate) fn has_records(seed: u64) -> bool {
    seed % 39 == 8
}

impl World {
    /// Damages a small file of `host` and records of the next member, once in a run, while both have the same state.
    pub(in crate::world::managed) fn rot_twice(
        &mut self,
        host: usize,
        lasts: Duration,
        rng: &mut Rng,
    ) -> Checked {
        let other = (host + 1) % 2;
        if host >= 2 || self.has_rot() || self.wanted_members().is_err() {
            return Ok(());
        }
        self.save_now(machine(host))?;
        self.save_now(machine(other))?;
        let saved = |host: usize| self.node(host)?.snapshots.ids().ok()?.pop();
        let applied = self.node(other).map(|node| node.apply.applier.applied());
        if saved(host) != applied || saved(other) != applied {
            return Ok(());
        }
        self.crash(host, lasts);
        self.damage_directory(host, lasts, rng);
        self.rot_segments(machine(other), rng);
        Ok(())
    }

    /// Old data may go only if each record can be read in the directory, or at two other members.
    pub(super) fn judge_records(&mut self, host: usize) -> Checked {
        let is_whole = |host: usize| {
            let Some(records) = self.records_of(machine(host)) else {
                return false;
            };
            records
                .segments()
                .from(Position::START)
                .is_ok_and(|mut all| all.all(|(_, record)| record.is_ok()))
        };
        let is_safe = is_whole(host) || self.hosts().filter(|other| is_whole(*other)).count() >= 2;
        if self.may_have_damage(machine(host)) {
            self.reach(HealingMark::RepairedFromOldData);
        }
        ServiceRule::LastCopyStays.require_of(
            host,
            is_safe,
            || "deleted old data although some records in its current data directory are unreadable",
        )
    }
}
