//! What follows from the pairing and the member's flag. Performs no I/O.

use std::time::{Duration, Instant};

use quorate_kv::Revision;
use quorate_kv::follow::{Pairing, Phase, Proxy, Side, Takeover};

use super::notices::Notices;

/// The facts about a migration that one member knows.
#[derive(Clone)]
pub(super) struct State {
    /// True if the member was started with `--replicate-from`.
    pub(super) has_flag: bool,
    /// True if the keyspace has no revision, lease, user or role. Kept current only during the first load.
    pub(super) is_empty: bool,
    pub(super) pairing: Option<Pairing>,
    /// The time at which the member applied the last heartbeat, or else the time of its start.
    pub(super) heartbeat_at: Instant,
    pub(super) notices: Notices,
}

/// The progress of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// There is no migration, or it is over and nothing remains to be done.
    Absent,
    /// The member has the flag, but the cluster has its own data, which is never replaced.
    Skipped,
    /// The cluster does not have the source's keys and users yet.
    FirstLoad,
    /// The replica catches up from another snapshot. It keeps its users meanwhile.
    Reload,
    /// One cluster is the replica of the other.
    Replicating,
    /// The migration has ended in favor of this cluster, and the member still has the flag.
    Finished,
    /// The migration has ended in favor of the other cluster, so this one stays fenced.
    Retired,
}

impl Stage {
    pub(super) fn needs_replicator(self) -> bool {
        matches!(self, Stage::FirstLoad | Stage::Reload | Stage::Replicating)
    }
}

impl State {
    /// Returns true if the pairing has changed.
    pub(super) fn set_pairing(&mut self, pairing: Option<&Pairing>, now: Instant) -> bool {
        let known = self.pairing.as_ref();
        if known == pairing {
            return false;
        }
        // Operators and proxies change the pairing too, which does not show that a replicator is running.
        let heartbeat = |it: &Pairing| (it.follower, it.heartbeats);
        if known.map(heartbeat) != pairing.map(heartbeat) {
            self.heartbeat_at = now;
        }
        self.pairing = pairing.cloned();
        true
    }

    pub(super) fn stage(&self) -> Stage {
        let if_flagged = |stage| if self.has_flag { stage } else { Stage::Absent };
        let Some(pairing) = &self.pairing else {
            return if_flagged(if self.is_empty {
                Stage::FirstLoad
            } else {
                Stage::Skipped
            });
        };
        match pairing.phase() {
            Phase::Ended if pairing.is_closed => Stage::Retired,
            Phase::Ended => if_flagged(Stage::Finished),
            _ if pairing.takeover.is_none() => Stage::Replicating,
            Phase::Unpaired => Stage::FirstLoad,
            Phase::Following | Phase::Preparing | Phase::Draining | Phase::Settling => match pairing.load() {
                Some(load) if load.is_first => Stage::FirstLoad,
                Some(_) => Stage::Reload,
                None => Stage::Replicating,
            },
        }
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.pairing.as_ref().is_some_and(|pairing| pairing.is_closed)
    }

    pub(super) fn takeover(&self) -> Option<&Takeover> {
        self.pairing.as_ref()?.takeover.as_deref()
    }

    /// True if a member has to run the replicator, which cannot continue a migration without proxies.
    pub(super) fn needs_host(&self) -> bool {
        let is_external = self.pairing.is_some() && self.takeover().is_none();
        self.stage().needs_replicator() && !is_external
    }

    pub(super) fn source(&self) -> Side {
        match &self.pairing {
            Some(pairing) => pairing.source(),
            None if self.notices.proxies().is_empty() => Side::Old,
            None => Side::New,
        }
    }

    /// Returns the takeover if it is active, and this cluster is its source.
    pub(super) fn as_source(&self) -> Option<&Takeover> {
        let is_source = self.stage() == Stage::Replicating && self.source() == Side::New;
        self.takeover().filter(|_| is_source)
    }

    pub(super) fn heartbeat_age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.heartbeat_at)
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        self.pairing.as_ref().is_some_and(Pairing::lacks_takeover) || self.heartbeat_age(now) > SILENT_AFTER
    }

    /// The replicator's problems. They can name keys and users.
    pub(super) fn problems(&self) -> &[String] {
        let pairing = self.pairing.as_ref().filter(|_| self.stage().needs_replicator());
        pairing.map_or(&[], |pairing| &pairing.problems)
    }

    pub(super) fn is_diverged(&self) -> bool {
        self.stage().needs_replicator() && self.takeover().is_some_and(|it| it.is_diverged)
    }

    pub(super) fn is_failing(&self, now: Instant) -> bool {
        let has_problem = self.is_silent(now) || self.is_diverged() || !self.problems().is_empty();
        self.stage().needs_replicator() && has_problem
    }

    /// The number of revisions that the replica lacks, if that is known.
    pub(super) fn lag(&self, now: Instant) -> Option<i64> {
        // A replicator that cannot reach the other cluster keeps reporting the last revision that it saw there. If that
        // cluster is the source, the lag would look too small.
        let may_miss_writes = self.is_fenced() && !self.problems().is_empty();
        let is_known = self.stage() == Stage::Replicating && !self.is_silent(now) && !may_miss_writes;
        self.pairing.as_ref().filter(|_| is_known).map(Pairing::lag)
    }

    /// The lag at the last measurement, which may be outdated.
    pub(super) fn last_measured_lag(&self) -> i64 {
        self.pairing.as_ref().map_or(0, Pairing::lag)
    }

    /// The revisions per second that clients may write. The limit lapses with the replicator, which alone can lift it.
    pub(super) fn write_limit(&self, now: Instant) -> Option<u64> {
        self.as_source()?.write_limit.filter(|_| !self.is_silent(now))
    }

    /// The newest revision that may be compacted, if the old cluster still needs this one's history.
    pub(super) fn compaction_limit(&self) -> Option<Revision> {
        self.as_source()?;
        Some(Revision(self.pairing.as_ref()?.target_revision))
    }

    /// The proxies that forward clients to this cluster, or may begin to at any moment.
    pub(super) fn proxies(&self) -> &[Proxy] {
        if self.stage() == Stage::Skipped {
            return self.notices.proxies();
        }
        let is_in_use = matches!(self.stage(), Stage::Replicating | Stage::Finished);
        self.takeover()
            .filter(|_| is_in_use)
            .map_or(&[], |it| &it.proxies)
    }
}

pub(super) const SILENT_AFTER: Duration = Duration::from_secs(10);

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns the state of a member with the flag, during a takeover with a lag of 3 revisions.
    pub(in crate::migration) fn state(source: Side, change: impl FnOnce(&mut Pairing)) -> State {
        let takeover = Takeover {
            proxies: vec![Proxy::default()],
            write_limit: Some(50),
            ..Takeover::default()
        };
        let mut pairing = Pairing {
            is_closed: source == Side::Old,
            source: source.into(),
            phase: Phase::Following.into(),
            source_revision: 10,
            target_revision: 7,
            takeover: Some(Box::new(takeover)),
            ..Pairing::default()
        };
        change(&mut pairing);
        State {
            has_flag: true,
            is_empty: false,
            pairing: Some(pairing),
            heartbeat_at: Instant::now(),
            notices: Notices::default(),
        }
    }

    #[test]
    fn only_an_empty_cluster_becomes_a_replica() {
        let mut state = state(Side::Old, |_| {});
        state.pairing = None;
        assert_eq!((state.stage(), state.needs_host()), (Stage::Skipped, false));
        state.is_empty = true;
        assert_eq!((state.stage(), state.needs_host()), (Stage::FirstLoad, true));
        state.has_flag = false;
        assert_eq!((state.stage(), state.needs_host()), (Stage::Absent, false));
    }

    #[test]
    fn write_limit_and_lag_lapse_without_heartbeats() {
        let mut state = state(Side::New, |_| {});
        let later = state.heartbeat_at + 2 * SILENT_AFTER;
        let mut pairing = state.pairing.clone().unwrap();
        pairing.epoch += 1;
        state.set_pairing(Some(&pairing), later);
        assert_eq!((state.write_limit(later), state.lag(later)), (None, None));
        assert_eq!(state.compaction_limit(), Some(Revision(7)));

        pairing.heartbeats += 1;
        state.set_pairing(Some(&pairing), later);
        assert_eq!((state.write_limit(later), state.lag(later)), (Some(50), Some(3)));
    }

    #[test]
    fn lag_is_unknown_if_the_source_may_be_unreachable() {
        for (source, lag) in [(Side::Old, None), (Side::New, Some(3))] {
            let state = state(source, |it| it.problems.push("etcd is unreachable".to_owned()));
            assert_eq!(state.lag(state.heartbeat_at), lag);
        }
    }

    #[test]
    fn finished_migration_keeps_only_its_proxies_until_the_flag_is_removed() {
        let mut state = state(Side::New, |it| it.set_phase(Phase::Ended));
        assert!(!state.needs_host());
        assert_eq!(state.compaction_limit(), None);
        assert_eq!(state.proxies().len(), 1);
        state.has_flag = false;
        assert_eq!((state.stage(), state.proxies().len()), (Stage::Absent, 0));
    }
}
