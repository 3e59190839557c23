//! The warning of a member's health that clients are turned away.

use quorate::health::{Cause, Effect, Finding};

use crate::node::Node;

/// Tells the member's health whether clients were turned away lately.
#[derive(Default)]
pub(super) struct Overload {
    /// The number of refusals and closed connections so far.
    turned_away: u64,
    seconds_left: u32,
}

impl Overload {
    /// Must be called once a second.
    pub(super) fn report(&mut self, node: &Node) {
        let (budget, was_overloaded) = (&node.shared().budget, self.seconds_left > 0);
        let counters = budget
            .pools
            .iter()
            .map(|pool| &pool.refusals)
            .chain(&budget.closed);
        let turned_away = counters.map(|counter| counter.get()).sum();
        self.seconds_left = match std::mem::replace(&mut self.turned_away, turned_away) == turned_away {
            true => self.seconds_left.saturating_sub(1),
            false => OVERLOAD_SECONDS,
        };
        if was_overloaded != (self.seconds_left > 0) {
            let text = "is rejecting or disconnecting clients that use too much memory or too many \
                 connections (see the member's log for their addresses)";
            let finding = || Finding::new(node.replica().node(), Cause::Overloaded, Effect::Warning, text);
            node.replica()
                .set_findings("budget", Vec::from_iter((!was_overloaded).then(finding)));
        }
    }
}

const OVERLOAD_SECONDS: u32 = 10;
