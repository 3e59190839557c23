//! The regular look at the budget: it follows the member's limits, and closes connections that harm others.
//!
//! A client that stops reading is left alone as long as nobody needs what it holds.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::account::SMALL_HOLDING;
use super::connections::{Admission, Closing, Connection, Connections};
use super::overload::Overload;
use super::{Budget, Share, WRITE_BUFFER_BYTES};
use crate::background::beat::next_beat;
use crate::node::Node;

/// Reviews the budget for ever.
pub(crate) async fn enforce(node: Arc<Node>) {
    let shared = node.shared();
    let mut health = Overload::default();
    loop {
        next_beat(REVIEW_EVERY).await;
        if shared.budget.now().is_multiple_of(REVIEWS_A_SECOND) {
            if shared.memory.refresh() {
                tokio::spawn(resize_cache(Arc::clone(&node)));
            }
            health.report(&node);
        }
        // An idle member need not ask the system ten times a second.
        if shared.budget.now().is_multiple_of(REVIEWS_A_SECOND) || shared.budget.is_pressed() {
            shared
                .budget
                .resize(shared.memory.resources(shared.index_bytes()));
        }
        shared.budget.review();
    }
}

async fn resize_cache(node: Arc<Node>) {
    if let Ok(reader) = node.reader().await {
        reader.resize_cache(node.shared().memory.cache_bytes());
    }
}

impl Budget {
    /// True if clients hold more than half of any share.
    fn is_pressed(&self) -> bool {
        self.pools.iter().any(|pool| pool.used() > pool.limit() / 2)
    }

    pub(super) fn review(&self) {
        let now = self.reviews.fetch_add(1, Ordering::Relaxed) + 1;
        self.pools.iter().for_each(super::Pool::prune);
        let all = &mut *self.connections.lock();
        let mut ended = Vec::new();
        for (id, open) in &mut all.open {
            open.pace.observe(&open.account);
            if open.pace.keeps_up() {
                // No response is held up, so every call is reading its requests.
                open.account.reset_unread();
            }
            let buffer = if open.pace.is_slow() {
                WRITE_BUFFER_BYTES
            } else {
                0
            };
            open.backlog.resize(buffer + open.account.unread());
            if open.account.admission() == Admission::Surplus && now >= open.opened + SURPLUS_REVIEWS {
                ended.push(*id);
            }
        }
        ended
            .into_iter()
            .for_each(|id| self.close(all, id, Closing::Surplus));
        for share in Share::ALL {
            self.relieve(all, share);
        }
        if self.events.is_full() {
            // Events are shared, so it is not known whose end frees them. The next review goes on if need be.
            let weight = |open: &Connection| {
                usize::from(open.pace.is_stalled() && open.account.held(Share::Streams) > 0)
            };
            let stalled: usize = all.open.values().map(weight).sum();
            self.close_heaviest(all, Closing::Stalled, stalled.div_ceil(4), weight);
        }
        // The limit falls with the memory.
        let excess = all.regular().saturating_sub(all.limit + all.limit / 4);
        self.close_heaviest(all, Closing::Surplus, excess, |open| {
            1 + usize::from(!open.account.is_busy())
        });
    }

    /// Closes the connections whose long responses have stalled for long. They keep a compaction from freeing space.
    pub(crate) fn release_history(&self) {
        let weight =
            |open: &Connection| usize::from(open.account.keeps_history() && open.pace.has_stalled_for_long());
        self.close_heaviest(&mut self.connections.lock(), Closing::Stalled, usize::MAX, weight);
    }

    /// Frees a part of a share if it is short.
    fn relieve(&self, all: &mut Connections, share: Share) {
        let pool = self.pool(share);
        let (used, limit) = (pool.used(), pool.limit());
        let held = all.open.values().map(|open| open.account.held(share));
        let large = (used > limit / 4 * 3).then(|| held.filter(|held| *held > SMALL_HOLDING).sum());
        pool.set_large(large.unwrap_or(0));
        let held_if = |is_so: bool, open: &Connection| if is_so { open.account.held(share) } else { 0 };
        if used > 2 * limit {
            // Only memory that existed before it was counted gets here, or a limit that has fallen.
            let weight = |open: &Connection| held_if(share == Share::Streams || open.pace.is_slow(), open);
            self.close_heaviest(all, Closing::TooLarge, used - 2 * limit, weight);
        } else if pool.waiting() > 0 || used > limit / 4 * 3 {
            self.close_heaviest(all, Closing::Stalled, limit / 2, |open| {
                held_if(open.pace.is_stalled(), open)
            });
        }
    }

    /// Closes connections, beginning with the heaviest, until their weights add up to `wanted`.
    fn close_heaviest(
        &self,
        all: &mut Connections,
        reason: Closing,
        mut wanted: usize,
        weight: impl Fn(&Connection) -> usize,
    ) {
        if wanted == 0 {
            return;
        }
        let weighed = all.open.iter().map(|(id, open)| (Reverse(weight(open)), *id));
        let mut weighed: Vec<_> = weighed.filter(|(weight, _)| weight.0 > 0).collect();
        weighed.sort_unstable();
        for (Reverse(weight), id) in weighed {
            if wanted == 0 {
                break;
            }
            wanted = wanted.saturating_sub(weight);
            self.close(all, id, reason);
        }
    }
}

const REVIEW_EVERY: Duration = Duration::from_millis(1000 / REVIEWS_A_SECOND);
pub(super) const REVIEWS_A_SECOND: u64 = 10;
/// Enough for a probe, and for a client to learn why its call is refused.
pub(super) const SURPLUS_REVIEWS: u64 = 5 * REVIEWS_A_SECOND;
