//! The revisions that a member had at past times. The keyspace itself stores no times.
//!
//! A time at which the member may have been behind has no revision: an undo to it would take back too much.

use std::collections::VecDeque;
use std::time::Duration;

use prost::Message;
use quorate_kv::Revision;
use thiserror::Error;

/// The reason why a member cannot tell which revision was current at some time.
#[derive(Debug, Error, PartialEq, Eq)]
pub(super) enum RevisionLookupError {
    #[error(
        "this member has not recorded any revision timestamps yet; use another member, or specify a \
         revision number instead of a time"
    )]
    NothingRecorded,
    #[error(
        "this member has revision timestamps only for the last {recorded_secs}s, starting at revision \
         {oldest_revision}; specify a more recent time, or specify a revision number (the dashboard's key \
         history lists revisions)"
    )]
    TooOld {
        recorded_secs: u64,
        oldest_revision: i64,
    },
    #[error(
        "this member has no revision timestamp for the requested time because it was not in contact \
         with the cluster at that time; use another member, or specify a revision number"
    )]
    Disconnected,
}

/// Revisions by the member's monotonic time.
#[derive(Default)]
pub(super) struct RevisionTimes {
    /// Oldest first, so both times and revisions ascend.
    spans: VecDeque<Span>,
}

/// A time in which every look found the same revision.
struct Span {
    first: Duration,
    last: Duration,
    revision: i64,
}

/// The spans in a response to a peer, oldest first. Ages are in milliseconds.
#[derive(Clone, PartialEq, Message)]
struct WireSpans {
    #[prost(uint64, repeated, tag = "1")]
    first_ages: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    last_ages: Vec<u64>,
    #[prost(int64, repeated, tag = "3")]
    revisions: Vec<i64>,
}

impl RevisionTimes {
    /// Notes the revision of a member that is up to date.
    pub(super) fn note(&mut self, now: Duration, revision: i64) {
        match self.spans.back_mut() {
            Some(span) if span.revision == revision => span.last = now,
            _ => {
                if self.spans.len() == MAX_SPANS {
                    self.spans.pop_front();
                }
                self.spans.push_back(Span {
                    first: now,
                    last: now,
                    revision,
                });
            }
        }
    }

    /// Encodes the spans for a peer. Times count back from `now`, so the two members need no common clock.
    pub(super) fn encode(&self, now: Duration) -> Vec<u8> {
        let age = |time: Duration| u64::try_from(now.saturating_sub(time).as_millis()).unwrap_or(u64::MAX);
        let wire = WireSpans {
            first_ages: self.spans.iter().map(|span| age(span.first)).collect(),
            last_ages: self.spans.iter().map(|span| age(span.last)).collect(),
            revisions: self.spans.iter().map(|span| span.revision).collect(),
        };
        wire.encode_to_vec()
    }

    /// Adds those of a peer's spans that precede all known ones. The response has arrived at `now`. That dates each
    /// revision slightly too late, like a sample does.
    pub(super) fn inherit(&mut self, now: Duration, response: &[u8]) {
        let wire = WireSpans::decode(response).unwrap_or_default();
        let time = |age| now.saturating_sub(Duration::from_millis(age));
        let ages = wire.first_ages.into_iter().zip(wire.last_ages);
        for ((first, last), revision) in ages.zip(wire.revisions).rev() {
            let oldest = self.spans.front();
            let is_older =
                oldest.is_none_or(|oldest| time(first) < oldest.first && revision <= oldest.revision);
            if is_older && self.spans.len() < MAX_SPANS {
                let last = oldest.map_or(time(last), |oldest| time(last).min(oldest.first));
                self.spans.push_front(Span {
                    first: time(first),
                    last,
                    revision,
                });
            }
        }
    }

    /// True until the first revision is noted.
    pub(super) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The revision of the last sample before `now - ago`.
    pub(super) fn before(&self, now: Duration, ago: Duration) -> Result<i64, RevisionLookupError> {
        let oldest = self.spans.front().ok_or(RevisionLookupError::NothingRecorded)?;
        let Some(time) = now.checked_sub(ago).filter(|time| *time >= oldest.first) else {
            // A keyspace that had never been written at the first sample was also empty at any earlier time.
            if oldest.revision == Revision::FIRST.0 {
                return Ok(oldest.revision);
            }
            return Err(RevisionLookupError::TooOld {
                recorded_secs: now.saturating_sub(oldest.first).as_secs(),
                oldest_revision: oldest.revision,
            });
        };

        let span = &self.spans[self.spans.partition_point(|span| span.first <= time) - 1];
        if time > span.last + MAX_GAP {
            return Err(RevisionLookupError::Disconnected);
        }
        Ok(span.revision)
    }

    /// The time at which a revision was first seen, if the member saw it arrive.
    pub(super) fn time_of(&self, now: Duration, revision: i64) -> Option<Duration> {
        let index = self.spans.partition_point(|span| span.revision < revision);
        let seen = self.spans.get(index).map_or(now, |span| span.first);
        (seen <= self.spans[index.checked_sub(1)?].last + MAX_GAP).then_some(seen)
    }
}

/// A day, if there is a write in every second.
const MAX_SPANS: usize = 86_400;
/// Looks are a second apart. After a longer pause than this, the revision is unknown.
const MAX_GAP: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_member_inherits_earlier_times_from_a_peer() {
        let seconds = Duration::from_secs;
        let mut peer = RevisionTimes::default();
        for second in 0..=60 {
            peer.note(seconds(second), 10 + i64::try_from(second).unwrap() / 10);
        }
        let mut restarted = RevisionTimes::default();
        restarted.note(seconds(1000), 16);
        let before = |times: &RevisionTimes, ago| times.before(seconds(1001), seconds(ago));
        assert!(matches!(
            before(&restarted, 35),
            Err(RevisionLookupError::TooOld { .. })
        ));

        restarted.inherit(seconds(1001), b"\xff");
        restarted.inherit(seconds(1001), &peer.encode(seconds(60)));
        assert_eq!(before(&restarted, 35), Ok(12));
        assert_eq!(before(&restarted, 0), Ok(16));
        assert!(matches!(
            before(&restarted, 70),
            Err(RevisionLookupError::TooOld { .. })
        ));
    }

    #[test]
    fn only_observed_times_have_a_revision() {
        let secs = Duration::from_secs;
        let mut times = RevisionTimes::default();
        assert!(times.before(secs(0), secs(0)).is_err());
        for (now, revision) in [(10, 5), (20, 5), (21, 9), (60, 30)] {
            times.note(secs(now), revision);
        }
        let before = |ago| times.before(secs(60), secs(ago));
        assert_eq!([0, 39, 40, 50].map(before), [Ok(30), Ok(9), Ok(5), Ok(5)]);
        assert!(before(20).unwrap_err().to_string().contains("not in contact"));
        assert!(before(51).unwrap_err().to_string().contains("last 50s"));
        assert!(before(u64::MAX).is_err());
        let time_of = |revision| times.time_of(secs(61), revision);
        assert_eq!(
            [5, 6, 10, 31].map(time_of),
            [None, Some(secs(21)), None, Some(secs(61))]
        );
    }

    #[test]
    fn a_store_that_was_found_empty_was_always_empty() {
        let secs = Duration::from_secs;
        let mut times = RevisionTimes::default();
        times.note(secs(1), 1);
        times.note(secs(2), 4);
        assert_eq!(
            [0, 2, 300].map(|ago| times.before(secs(2), secs(ago))),
            [Ok(4), Ok(1), Ok(1)]
        );
    }

    #[test]
    fn the_oldest_times_are_forgotten() {
        let mut times = RevisionTimes::default();
        (0..100_000_u32).for_each(|n| times.note(Duration::from_secs(n.into()), n.into()));
        assert_eq!((times.spans.len(), times.spans[0].revision), (MAX_SPANS, 13_600));
    }
}
