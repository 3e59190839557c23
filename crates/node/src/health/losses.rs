//! Measures for how long all of a member's proposals have been lost. That is the only sign of a network path to the
//! leader that passes health reports but no commands, such as one that drops large packets.

use std::time::Duration;

use quorate_raft::Term;

/// Follows the number of proposals that were lost in a row.
#[derive(Debug, Default)]
pub(super) struct Losses {
    count: u64,
    term: Term,
    /// The times of the first and of the latest loss.
    run: Option<(Duration, Duration)>,
}

impl Losses {
    /// Returns the time from the first loss to the latest. A success, a new term, or `REST` without a loss resets it.
    pub(super) fn measure(&mut self, count: u64, term: Term, now: Duration) -> Duration {
        let goes_on = count >= self.count && term == self.term;
        self.run = self.run.filter(|(_, latest)| goes_on && now < *latest + REST);
        if count > self.count {
            self.run = Some((self.run.map_or(now, |(first, _)| first), now));
        }
        (self.count, self.term) = (count, term);
        self.run
            .map_or(Duration::ZERO, |(first, latest)| latest.saturating_sub(first))
    }
}

/// The time without a loss after which the finding ends. Clients avoid an unready member, so a success may never come.
const REST: Duration = Duration::from_secs(5);
