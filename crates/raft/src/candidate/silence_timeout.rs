//! A follower's silence timeout: the silence after which it takes its leader for gone, learned from the heartbeats so far.
//!
//! A machine that freezes or is cut off refuses no connection, so only its silence shows that it is gone. Where
//! heartbeats have always been on time, a short silence says enough. A heartbeat is late if the leader, the network
//! or this node has paused, and short pauses announce long ones. So the timeout grows at once, and shrinks slowly.
//!
//! - The timeout is never longer than the election timeout, and it is that long until heartbeats have been observed.
//! - Its end has the effect of a report that the leader is gone (see `failover`), and no other.
//! - A silence as long as the election timeout teaches nothing: it was a failure, by any measure.

use crate::io::Config;
use crate::node::Node;
use crate::types::NodeId;

/// What a node has learned from the heartbeats of its leaders.
#[derive(Clone, Debug)]
pub(crate) struct SilenceTimeout {
    heartbeat_ticks: u32,
    election_ticks: u32,
    /// The time since the last heartbeat.
    gap: Option<Silence>,
    /// The silence of the leader that was taken for gone. It may prove to be a pause, even after an election.
    suspicion: Option<Silence>,
    /// The ticks of heartbeats that must be observed before the timeout is shorter than the election timeout.
    full_for: u32,
    /// The same before it is the shortest.
    doubled_for: u32,
}

#[derive(Clone, Copy, Debug)]
struct Silence {
    of: NodeId,
    ticks: u32,
}

impl Node {
    /// Enables adaptive leader failure detection.
    ///
    /// If heartbeats have been arriving on time, the node starts failover after the heartbeat interval plus
    /// four ticks without a message from the leader. Late heartbeats increase this timeout, up to the
    /// election timeout. A cluster can mix nodes with and without this option.
    ///
    /// This option has no effect if [`Config::leases`] is set, because followers cannot elect a new leader
    /// until the leader lease expires.
    #[must_use]
    pub fn with_learned_timeout(mut self) -> Self {
        let config = &self.core.config;
        self.core.silence_timeout = config.leases.is_none().then(|| SilenceTimeout::new(config));
        self
    }
}

impl SilenceTimeout {
    fn new(config: &Config) -> Self {
        Self {
            heartbeat_ticks: config.heartbeat_ticks,
            election_ticks: config.election_ticks,
            gap: None,
            suspicion: None,
            full_for: FIRST_OBSERVATION,
            doubled_for: 0,
        }
    }

    /// The ticks for which the leader may be silent.
    pub(crate) fn ticks(&self) -> u32 {
        let shortest = self.heartbeat_ticks + LEEWAY;
        match (self.full_for, self.doubled_for) {
            (0, 0) => shortest.min(self.election_ticks),
            (0, _) => (2 * shortest).min(self.election_ticks),
            _ => self.election_ticks,
        }
    }

    pub(crate) fn on_tick(&mut self) {
        for silence in [&mut self.gap, &mut self.suspicion] {
            let ticks = silence.map_or(0, |silence| silence.ticks + 1);
            *silence = silence
                .filter(|_| ticks < self.election_ticks)
                .map(|silence| Silence { ticks, ..silence });
        }
    }

    /// Only heartbeats are measured. Entries come at any time, and would hide that a heartbeat is late.
    pub(crate) fn on_heartbeat(&mut self, leader: NodeId) {
        let before = self.gap.replace(Silence { of: leader, ticks: 0 });
        if let Some(gap) = before.filter(|gap| gap.of == leader) {
            self.learn(gap.ticks);
        }
    }

    /// The node takes `leader` for gone, after a silence of `ticks`.
    pub(crate) fn on_suspicion(&mut self, leader: NodeId, ticks: u32) {
        self.suspicion = Some(Silence { of: leader, ticks });
    }

    /// Any message refutes a suspicion: a leader that was replaced during its pause sends no more heartbeats.
    pub(crate) fn on_heard(&mut self, from: NodeId) {
        if let Some(pause) = self.suspicion.take_if(|silence| silence.of == from) {
            self.learn(pause.ticks);
        }
    }

    /// A leader was heard of again after `ticks`.
    fn learn(&mut self, ticks: u32) {
        self.full_for = self.full_for.saturating_sub(ticks);
        self.doubled_for = self.doubled_for.saturating_sub(ticks);
        match ticks.saturating_sub(self.heartbeat_ticks) {
            // Two nodes do not tick together, so a heartbeat that is on time may be counted a tick late.
            0 | 1 => {}
            2 => self.doubled_for = MINUTE,
            3 => self.full_for = self.full_for.max(10 * MINUTE),
            LEEWAY.. => self.full_for = 60 * MINUTE,
        }
    }
}

/// The ticks by which a heartbeat must be late, at least, before its leader is taken for gone.
const LEEWAY: u32 = 4;
/// The ticks of a minute, if a tick has the usual 50 ms.
const MINUTE: u32 = 1_200;
/// The ticks of heartbeats that a node observes after its start, before it shortens its timeout.
const FIRST_OBSERVATION: u32 = MINUTE / 20;

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn started() -> SilenceTimeout {
        SilenceTimeout {
            heartbeat_ticks: 2,
            election_ticks: 20,
            gap: None,
            suspicion: None,
            full_for: FIRST_OBSERVATION,
            doubled_for: 0,
        }
    }

    fn quick() -> SilenceTimeout {
        let mut timeout = started();
        ticks_until_shortest(&mut timeout);
        timeout
    }

    fn heartbeat_after(timeout: &mut SilenceTimeout, ticks: u32, leader: NodeId) {
        for _ in 0..ticks {
            timeout.on_tick();
        }
        timeout.on_heartbeat(leader);
    }

    fn ticks_until_shortest(timeout: &mut SilenceTimeout) -> u32 {
        timeout.on_heartbeat(LEADER);
        let mut ticks = 0;
        while timeout.ticks() > 6 {
            heartbeat_after(timeout, 2, LEADER);
            ticks += 2;
        }
        ticks
    }

    #[test]
    fn only_time_with_heartbeats_shortens_the_timeout() {
        let mut timeout = started();
        for _ in 0..MINUTE {
            timeout.on_tick();
        }
        for _ in 0..MINUTE {
            timeout.on_heartbeat(LEADER);
        }
        assert_eq!(timeout.ticks(), 20);
        assert_eq!(ticks_until_shortest(&mut timeout), 60);
    }

    #[test]
    fn the_later_a_heartbeat_the_longer_it_is_remembered() {
        for (gap, ticks, minutes) in [(3, 6, 0), (4, 12, 1), (5, 20, 10), (6, 20, 60), (19, 20, 60)] {
            let mut timeout = quick();
            heartbeat_after(&mut timeout, gap, LEADER);
            assert_eq!(timeout.ticks(), ticks, "after {gap}");
            assert_eq!(ticks_until_shortest(&mut timeout), minutes * MINUTE);
        }
    }

    #[test]
    fn a_failure_and_a_change_of_leaders_teach_nothing() {
        for (gap, leader) in [(20, LEADER), (8, OTHER)] {
            let mut timeout = quick();
            heartbeat_after(&mut timeout, gap, leader);
            assert_eq!(timeout.ticks(), 6);
        }
    }

    #[test]
    fn a_replaced_leader_that_had_only_paused_lengthens_the_timeout() {
        for (more, ticks) in [(13, 20), (14, 6)] {
            let mut timeout = quick();
            timeout.on_suspicion(LEADER, 6);
            for _ in 0..more {
                heartbeat_after(&mut timeout, 1, OTHER);
                timeout.on_heard(OTHER);
            }
            timeout.on_heard(LEADER);
            assert_eq!(timeout.ticks(), ticks);
        }
    }
}
