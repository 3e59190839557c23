//! Lets the embedded store search for corruption in the background, and decides when a finding stops the member.
//!
//! Stopping is useful only if the other members keep serving. They may all have the same finding at the same time, for
//! example after a collation has changed. So the members take turns:
//!
//! - A member stops only while it hears from every other member that has data.
//! - It first waits for a time that grows with its rank, so that it notices if a member before it has stopped.
//!
//! Until then, it serves as the database alone would. A command or a snapshot that encounters the corruption still
//! stops the member at once.

use std::io;
use std::time::Duration;

use super::{Applier, Respond};
use crate::contract::{CorruptStore, Machine, Tick};
use crate::embedded_store;

/// Corruption that the store has found in the background.
pub(super) struct FoundCorruption {
    error: io::Error,
    /// The time for which all other members have been heard since.
    waited: Duration,
}

impl<M: Machine, A: Respond<M::Answer>> Applier<M, A> {
    /// Call it at each tick.
    pub(super) fn scrub_store(&mut self, tick: &Tick<'_>) {
        let members = self.members_with_state();
        let Some(storing) = self.storing.as_mut().filter(|_| members.len() > 1) else {
            return;
        };
        let Some(finding) = &mut storing.corruption else {
            return self.poll_scrub();
        };

        let mut others = members.iter().filter(|member| **member != tick.node);
        if others.all(|member| tick.hears(*member)) {
            finding.waited += tick.passed;
        } else {
            finding.waited = Duration::ZERO;
        }
        let earlier = members.iter().filter(|member| **member < tick.node);
        let delay: Duration = earlier.map(|_| TURN).sum();
        if let Some(finding) = storing.corruption.take_if(|finding| finding.waited > delay) {
            self.fail_store(finding.error);
        }
    }

    fn poll_scrub(&mut self) {
        let Err(error) = embedded_store::of(&mut self.machine).scrub() else {
            return;
        };
        if CorruptStore::of(&error).is_none() {
            return self.fail_store(error);
        }
        if let Some(supervisor) = self.supervisor() {
            supervisor.set_corruption(Some(format!(
                "may give wrong answers, because {error}. It stops for a repair once all other members are running"
            )));
        }
        let storing = self.storing.as_mut().expect("the machine has a store");
        let waited = Duration::ZERO;
        storing.corruption = Some(FoundCorruption { error, waited });
    }
}

/// Longer than it takes to notice that a member has stopped.
const TURN: Duration = Duration::from_secs(5);
