//! Validates and applies the steps of a load.

use bytes::Bytes;
use quorate_segments::MAX_RECORD;

use super::{Grants, LiveKeys, LoadEntry, LoadPosition, LoadState, LoadStep, PLACEHOLDER_TTL_SECS, Versions};
use crate::follow::{Pairing, Phase, Side};
use crate::import::MAX_REVISION;
use crate::record::{Position, Record};
use crate::{AlarmKind, Error, KeyRange, Keyspace, LeaseEvent, LeaseId, Revision, RevokeCause, check};

#[doc(hidden)]
impl Keyspace {
    /// True while the keyspace is incomplete.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.load_state().is_some()
    }

    /// Checks that clients may read the keyspace, and that it may be backed up.
    ///
    /// # Errors
    /// [`Error::Incomplete`].
    pub fn check_complete(&self) -> Result<(), Error> {
        if self.is_loading() {
            return Err(Error::Incomplete);
        }
        Ok(())
    }

    /// The last revision at which the keyspace was complete. Watchers must not be told of a later one.
    #[must_use]
    pub fn complete_revision(&self) -> Revision {
        self.load_state()
            .map_or(self.revision(), |state| Revision(state.complete_revision))
    }

    /// The revision to pass to a later [`Self::begin_changes_snapshot`]. It is `None` in the middle of a revision,
    /// because the changes after that revision would not include the rest of it.
    #[must_use]
    pub fn change_mark(&self) -> Option<Revision> {
        (self.load_position().sub == 0).then(|| self.revision())
    }

    /// The position at which a load continues.
    #[must_use]
    pub fn load_position(&self) -> LoadPosition {
        LoadPosition::of(self.revision(), self.load_state())
    }

    /// Applies the load of an entry that [`Self::admit_follower`] has admitted. No changes are returned: watchers read
    /// them from the history once the keyspace is complete.
    ///
    /// # Errors
    /// If the step is invalid or an alarm forbids it. Only [`Error::StorageFailed`] leaves a change behind.
    pub fn apply_load(&mut self, entry: &LoadEntry) -> Result<Vec<LeaseEvent>, Error> {
        let mut state = self.load_state().unwrap_or(LoadState {
            complete_revision: self.revision().0,
            ..LoadState::default()
        });
        let step = self.check_load(entry, state)?;
        let mut position = self.load_position();
        let mut events = Vec::new();
        match step {
            LoadStep::Grant(grants) => self.load_leases(grants, &mut events)?,
            LoadStep::Append(versions) => {
                for record in parse_records(entry, versions)? {
                    self.append_record(&record, &mut events)?;
                }
                position = versions.until;
                state.gap_end = entry.is_in_gap().then_some(entry.compacted);
            }
            LoadStep::Retain(live) => position = self.retain_keys(live, &mut events)?,
            LoadStep::CloseGap(()) => {
                // This cannot fail: the compacted revision is always before the position, which is in `end`.
                let end = Revision(entry.compacted);
                self.store.advance_to(end);
                self.sweep.compact(&mut self.store, end)?;
                position = LoadPosition::after(end);
                state.gap_end = None;
            }
            LoadStep::Finish(()) => state.is_first = false,
        }
        self.record_progress(position, state);
        Ok(events)
    }

    fn load_state(&self) -> Option<LoadState> {
        self.pairing()?.load()
    }

    fn check_load<'a>(&self, entry: &'a LoadEntry, state: LoadState) -> Result<&'a LoadStep, Error> {
        require(
            self.pairing().is_some_and(accepts_loads),
            "this cluster is not a replica, or a cutover is in progress",
        )?;
        match self.alarms().next().map(|alarm| alarm.kind) {
            Some(AlarmKind::NoSpace) => return Err(Error::NoSpace),
            Some(AlarmKind::Corrupt) => return Err(Error::Corrupt),
            None => {}
        }
        require(
            entry.compacted < MAX_REVISION,
            "the compacted revision is out of range",
        )?;
        // Such a snapshot would leave the history that was already skipped readable.
        let is_outdated = state.gap_end.is_some_and(|end| entry.compacted < end);
        require(
            !is_outdated,
            "it is older than the snapshot that was partly loaded",
        )?;

        let step = entry
            .step
            .as_ref()
            .ok_or(Error::InvalidLoad("the request has no step"))?;
        let position = self.load_position();
        let is_in_order = match step {
            LoadStep::Grant(_) | LoadStep::Append(_) => position == entry.from,
            LoadStep::Retain(_) | LoadStep::CloseGap(()) => {
                let is_at_gap_end =
                    state.gap_end == Some(entry.compacted) && position.revision == entry.compacted;
                is_at_gap_end && position >= entry.from
            }
            LoadStep::Finish(()) => position == entry.from && position.sub == 0 && !entry.is_in_gap(),
        };
        require(
            is_in_order,
            "the request does not continue from the replica's position",
        )?;
        Ok(step)
    }

    fn load_leases(&mut self, grants: &Grants, events: &mut Vec<LeaseEvent>) -> Result<(), Error> {
        require(grants.ids.len() == grants.ttl_secs.len(), "a lease has no TTL")?;
        require(!grants.ids.contains(&0), "a lease has the ID 0")?;
        grants.ttl_secs.iter().copied().try_for_each(check::ttl)?;
        for (&id, &ttl_secs) in grants.ids.iter().zip(&grants.ttl_secs) {
            events.push(self.leases.grant_or_replace(LeaseId(id), ttl_secs.max(1))?);
        }
        Ok(())
    }

    /// Adds a version, and keeps the invariant that the lease of each existing key exists.
    fn append_record(&mut self, record: &Record, events: &mut Vec<LeaseEvent>) -> Result<(), Error> {
        if let Some(id) = record.lease()
            && self.leases.get(id).is_none()
        {
            events.push(self.leases.grant(id, PLACEHOLDER_TTL_SECS)?);
        }
        let (_, replaced) = self
            .store
            .add(record.key(), record.position(), |_| record.clone())?;
        let previous_lease = replaced.and_then(|entry| entry.lease);
        self.leases.reattach(record.key(), previous_lease, record.lease());

        // A long history can name far more leases than ever existed at once.
        if let Some(id) = previous_lease
            && let Some(lease) = self.leases.get(id)
            && lease.ttl_secs == PLACEHOLDER_TTL_SECS
            && lease.keys.is_empty()
        {
            self.leases.revoke(id, RevokeCause::Requested)?;
            events.push(LeaseEvent::Ended { id });
        }
        Ok(())
    }

    /// Deletes the keys of the range that are not listed. Returns the position after the deletions.
    fn retain_keys(&mut self, live: &LiveKeys, events: &mut Vec<LeaseEvent>) -> Result<LoadPosition, Error> {
        let bounded_keys = std::iter::once(&live.after).chain(&live.keys);
        require(
            bounded_keys.is_sorted_by(|a, b| a < b),
            "the keys are out of order",
        )?;
        let LoadPosition { revision, sub } = self.load_position();
        require(
            self.size().keys <= (u32::MAX - sub) as usize,
            "a revision has too many changes",
        )?;

        let start = successor(&live.after);
        let range = if live.is_last {
            KeyRange::From(start)
        } else {
            let end = successor(live.keys.last().unwrap_or(&live.after));
            KeyRange::Span { start, end }
        };
        let mut position = Position {
            main: Revision(revision),
            sub,
        };
        // The clone shares its blocks with the index, and does not see the deletions.
        let index = self.store.index.clone();
        let mut existing = index.keys(&range, Revision::NEWEST);
        while existing.next_alive().is_some() {
            let key = existing.key();
            if live.keys.binary_search_by(|listed| listed[..].cmp(key)).is_err() {
                self.append_record(&Record::tombstone(position, key), events)?;
                position = position.next();
            }
        }
        Ok(position.into())
    }

    fn record_progress(&mut self, position: LoadPosition, mut state: LoadState) {
        let is_partial = position.sub > 0;
        let revision = Revision(position.revision);
        self.store
            .advance_to(if is_partial { revision } else { revision.prev() });
        state.next_sub = is_partial.then_some(position.sub);

        let is_incomplete = state.is_first || state.gap_end.is_some() || is_partial;
        let takeover = self
            .pairing
            .as_mut()
            .and_then(|pairing| pairing.takeover.as_mut());
        takeover.expect("only a takeover accepts loads").load = is_incomplete.then_some(state);
    }
}

/// A cutover cannot begin while the keyspace is incomplete, so this keeps it complete throughout the cutover.
fn accepts_loads(pairing: &Pairing) -> bool {
    let is_replica = pairing.takeover.is_some() && pairing.is_closed && pairing.source() == Side::Old;
    is_replica && !pairing.is_switching() && pairing.phase() != Phase::Ended
}

fn parse_records(entry: &LoadEntry, versions: &Versions) -> Result<Vec<Record>, Error> {
    let until = versions.until;
    let last_revision = if entry.is_in_gap() {
        entry.compacted
    } else {
        MAX_REVISION
    };
    require(
        entry.from <= until && until.revision <= last_revision,
        "the end position is out of range",
    )?;

    let mut next = entry.from;
    let mut records = Vec::new();
    for block in &versions.records {
        require(block.len() <= MAX_RECORD, "a value is too large")?;
        // A copy, because one record would keep the whole entry in memory.
        let record = Record::parse(Bytes::copy_from_slice(block));
        let record = record.ok_or(Error::InvalidLoad("a key version is malformed"))?;
        let position = record.position();
        let is_in_order = (next..until).contains(&position.into()) && position.sub < u32::MAX;
        require(is_in_order, "the key versions are out of order")?;
        next = position.next().into();
        records.push(record);
    }
    Ok(records)
}

fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

fn require(condition: bool, problem: &'static str) -> Result<(), Error> {
    condition.then_some(()).ok_or(Error::InvalidLoad(problem))
}
