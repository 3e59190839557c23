//! The proof that each watcher of a stream gets each event once, and in order. Each revision has one event.

use std::collections::BTreeMap;

/// A set of revisions, in constant space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    pub(super) count: u64,
    pub(super) latest: i64,
    hash: u64,
}

impl Digest {
    pub(super) fn add(&mut self, revision: i64) {
        self.count += 1;
        self.latest = self.latest.max(revision);
        self.hash ^= fastrand::Rng::with_seed(revision.cast_unsigned()).u64(..);
    }

    /// Compares the revisions that watchers saw with those of the acknowledged writes. A write that was sent and
    /// failed may have happened or not: then only the numbers can be compared.
    pub(super) fn check(self, acknowledged: Self, sent: u64) -> Result<(), String> {
        let is_right = match sent == acknowledged.count {
            true => self == acknowledged,
            false => (acknowledged.count..=sent).contains(&self.count),
        };
        is_right.then_some(()).ok_or_else(|| {
            format!(
                "the {} watch events do not match the {} acknowledged writes; check whether another \
                 benchmark is using the same --prefix",
                self.count, acknowledged.count
            )
        })
    }
}

/// The events of one stream. Its watchers have the ids from 1 on.
pub(super) struct Tally {
    /// The first revision that each watcher may get next.
    pub(super) next: Vec<i64>,
    /// The revisions that only some watchers have, with the number of these.
    partial: BTreeMap<i64, usize>,
    /// The revisions that all watchers have.
    pub(super) complete: Digest,
}

impl Tally {
    pub(super) fn new(watchers: u64, start_revision: i64) -> Self {
        Self {
            next: (0..watchers).map(|_| start_revision).collect(),
            partial: BTreeMap::new(),
            complete: Digest::default(),
        }
    }

    pub(super) fn add(&mut self, watcher: i64, revision: i64) -> Result<(), String> {
        let index = usize::try_from(watcher.saturating_sub(1)).ok();
        let Some(next) = index.and_then(|index| self.next.get_mut(index)) else {
            return Err(format!("received an event for unknown watcher {watcher}"));
        };
        if revision < *next {
            return Err(format!(
                "a watcher received revision {revision} twice or out of order"
            ));
        }
        *next = revision.saturating_add(1);
        let seen = self.partial.entry(revision).or_default();
        *seen += 1;
        if *seen == self.next.len() {
            if let Some((oldest, _)) = self.partial.pop_first().filter(|(oldest, _)| *oldest != revision) {
                return Err(format!("a watcher missed revision {oldest}"));
            }
            self.complete.add(revision);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two watchers get `events`, and of `sent` writes those at the revisions 5 and 8 were acknowledged.
    fn check(events: &[(i64, i64)], sent: u64) -> Result<(), String> {
        let (mut tally, mut acknowledged) = (Tally::new(2, 5), Digest::default());
        acknowledged.add(8);
        acknowledged.add(5);
        events
            .iter()
            .try_for_each(|(watcher, revision)| tally.add(*watcher, *revision))?;
        tally.complete.check(acknowledged, sent)
    }

    #[test]
    fn every_kind_of_wrong_delivery_is_found() {
        assert_eq!(check(&[(1, 5), (1, 8), (2, 5), (2, 8)], 2), Ok(()));
        for (events, reason) in [
            ([(1, 5), (1, 8), (2, 8)].as_slice(), "missed revision 5"),
            (&[(1, 5), (1, 5)], "twice"),
            (&[(1, 8), (1, 5)], "out of order"),
            (&[(0, 5)], "unknown watcher"),
            (&[(3, 5)], "unknown watcher"),
            (&[(1, 8), (2, 8)], "do not match"),
            (&[(1, 6), (2, 6), (1, 8), (2, 8)], "do not match"),
        ] {
            assert!(check(events, 2).unwrap_err().contains(reason), "{events:?}");
        }
    }

    #[test]
    fn a_failed_write_may_have_an_event() {
        let events = [(1, 5), (2, 5), (1, 8), (2, 8), (1, 9), (2, 9)];
        assert_eq!(check(&events, 3), Ok(()));
        assert_eq!(check(&events[..4], 3), Ok(()));
        assert!(check(&events[..2], 3).is_err());
    }
}
