//! Whether a client is slow or has stalled. Time is counted in reviews of the budget.

use super::Account;
use super::review::REVIEWS_A_SECOND;

/// The speed of a client, measured against the bytes for which the member waits.
#[derive(Default)]
pub(super) struct Pace {
    /// The time that the client takes for all of these bytes.
    whole: TransferGoal,
    /// The time that it takes for a small part of them.
    part: TransferGoal,
}

/// The wait for a number of transferred bytes.
#[derive(Default)]
struct TransferGoal {
    goal: u64,
    reviews: u64,
}

impl Pace {
    pub(super) fn observe(&mut self, account: &Account) {
        let (transferred, owed) = (account.transferred(), account.owed() as u64);
        self.whole.observe(transferred, owed);
        // Not just any byte: pings, or one call that goes on, must not hide many that have stopped.
        self.part.observe(transferred, owed.div_ceil(LEAST_PART));
        if self.is_slow() {
            account.note_slow();
        }
    }

    /// True if the client has taken everything that waited for it at the review before.
    pub(super) fn keeps_up(&self) -> bool {
        self.whole.reviews == 0
    }

    /// True if the client has stalled for so long that it may not keep compacted history any more.
    pub(super) fn has_stalled_for_long(&self) -> bool {
        self.part.reviews >= HISTORY_REVIEWS
    }

    pub(super) fn is_slow(&self) -> bool {
        self.whole.reviews >= SLOW_REVIEWS
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.part.reviews >= STALLED_REVIEWS
    }
}

impl TransferGoal {
    fn observe(&mut self, transferred: u64, bytes: u64) {
        if bytes == 0 || transferred >= self.goal {
            (self.goal, self.reviews) = (transferred + bytes, 0);
        } else {
            self.reviews += 1;
        }
    }
}

const SLOW_REVIEWS: u64 = REVIEWS_A_SECOND / 2;
pub(super) const STALLED_REVIEWS: u64 = 2 * REVIEWS_A_SECOND;
pub(super) const HISTORY_REVIEWS: u64 = 30 * REVIEWS_A_SECOND;
/// A client has stalled if it does not take this part of what waits for it in time.
const LEAST_PART: u64 = 64;
