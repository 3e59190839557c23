//! The loop that owns the driver, and its timers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_node::driver::{Driver, DriverInput};
use quorate_node::tuning::until_next_beat;
use quorate_raft::{RoleKind, Status};
use tokio::sync::watch;

use super::batching::{Batching, Turn};
use super::inbox::LoopInput;
use super::ports::{ApplyWork, ThreadPorts};
use super::queues::Queues;
use super::reactor::{Reactor, Wait};
use super::settings::SettingsCheck;
use crate::clock::read_clocks;
use crate::config::Config;
use crate::machine::Machine;

/// The loop that owns the driver, and with it the consensus core.
pub(super) struct MainLoop<M: Machine> {
    pub(super) driver: Driver<ThreadPorts<M>>,
    pub(super) queues: Arc<Queues<M>>,
    status: watch::Sender<Arc<Status>>,
    is_held: watch::Sender<bool>,
    election_timeout: Duration,
    ticker: Ticker,
    /// Counts the turns of the loop that had a tick. Health reads it to see whether the loop is stuck.
    pub(super) ticks: Arc<AtomicU64>,
    /// The ticks by which the first election timeout is shortened. `None` once that is done.
    head_start: Option<u32>,
    upkeep: UpkeepTimer,
    /// The comparison of the members in the settings with those in the log. `None` once done, or if the node joins.
    settings_check: Option<SettingsCheck>,
    /// The start of the node, if leaders hold leases. The core then needs the time.
    leases_since: Option<Instant>,
}

impl<M: Machine> MainLoop<M> {
    /// Creates the loop and starts its timers.
    pub(super) fn new(config: &Config, driver: Driver<ThreadPorts<M>>, queues: Arc<Queues<M>>) -> Self {
        Self {
            head_start: head_start(config, &driver.status()),
            ticker: Ticker::new(config.tick, driver.ports().origin(), Instant::now()),
            status: watch::Sender::new(Arc::new(driver.status())),
            is_held: watch::Sender::new(driver.node().election_hold().is_some()),
            driver,
            queues,
            election_timeout: config.election_timeout(),
            ticks: Arc::default(),
            upkeep: UpkeepTimer::new(M::UPKEEP_EVERY),
            settings_check: SettingsCheck::new(config, Instant::now()),
            leases_since: config.leases.map(|_| Instant::now()),
        }
    }

    pub(super) fn watch_status(&self) -> watch::Receiver<Arc<Status>> {
        self.status.subscribe()
    }

    pub(super) fn watch_hold(&self) -> watch::Receiver<bool> {
        self.is_held.subscribe()
    }

    /// Runs until the node is to end, and then fails all waiting requests.
    pub(super) fn run(&mut self, reactor: &mut Reactor) {
        let (mut others, mut requests) = (Vec::new(), Vec::new());
        let mut batching = Batching::new(Instant::now());
        let mut delayed_until = None;
        let mut running = true;
        while running {
            let wait = Wait {
                next_tick: self.ticker.next,
                delayed_until,
                batch: batching.next(),
            };
            reactor.wait(&self.queues.inbox, wait);
            let left = self.queues.inbox.take(&mut others, &mut requests);
            let turn = Turn {
                under_way: self.driver.under_way(),
                taken: requests.len(),
                left,
            };
            // After the inputs have arrived, and before the first is handled: see `Driver::tell_time`.
            if let Some(since) = self.leases_since {
                self.driver.tell_time(read_clocks(since));
            }
            for input in others.drain(..).chain(requests.drain(..)) {
                match input {
                    LoopInput::Driver(input) => self.driver.handle(input),
                    LoopInput::Status(asker) => {
                        // The caller may have given up.
                        let _ = asker.send(self.driver.status());
                    }
                    LoopInput::Stop => running = false,
                }
            }
            let now = Instant::now();
            batching.note(turn, now);
            // Ticks come after the messages: otherwise a node could campaign against a leader whose heartbeat is
            // waiting here.
            let ticks = self.ticker.due(now);
            for _ in 0..ticks {
                self.driver.handle(DriverInput::Tick);
            }
            self.shorten_first_timeout();
            // A node that ends acknowledges nothing more: its disk may have failed.
            if running {
                self.flush();
                delayed_until = self.driver.ports_mut().end_turn(now);
                self.publish(ticks > 0);
                if ticks > 0 {
                    self.ticks.fetch_add(1, Ordering::Relaxed);
                    self.call_to_upkeep();
                    self.compare_settings();
                    self.follow_election_hold();
                }
            }
        }
        self.driver.stop();
    }

    /// Carries out what the core wants, including the consequences of work that is complete at once.
    fn flush(&mut self) {
        self.driver.flush();
        // A log in memory finishes its work at once, and that may cause more.
        while !self.driver.ports().done.is_empty() {
            for input in std::mem::take(&mut self.driver.ports_mut().done) {
                self.driver.handle(input);
            }
            self.driver.flush();
        }
    }

    /// Shortens the first election timeout: a node that is alone, or was restarted with all others, has no leader to
    /// wait for. If there is a leader, the pre-vote protects it.
    fn shorten_first_timeout(&mut self) {
        // Not earlier: a peer may know that this data directory is an old copy, which must not vote for itself.
        let Some(ticks) = self
            .head_start
            .take_if(|_| self.driver.ports().has_tried_all_peers())
        else {
            return;
        };
        for _ in 0..ticks {
            let status = self.driver.status();
            if status.leader.is_some() || status.role != RoleKind::Follower {
                return;
            }
            self.driver.handle(DriverInput::Tick);
        }
    }

    fn call_to_upkeep(&mut self) {
        let role = self.status.borrow().role;
        if let Some(passed) = self.upkeep.due(role, Instant::now()) {
            // The queue is closed only when the node ends.
            let _ = self.queues.apply.push(ApplyWork::Upkeep(passed));
        }
    }

    fn follow_election_hold(&mut self) {
        if !*self.is_held.borrow() {
            return;
        }
        if self.driver.ports().end_election_wait(self.election_timeout) {
            self.driver.end_election_hold();
        }
        if self.driver.node().election_hold().is_none() {
            self.is_held.send_replace(false);
        }
    }

    fn compare_settings(&mut self) {
        if let Some(check) = self.settings_check.take_if(|check| check.is_due(Instant::now())) {
            check.warn(&self.status.borrow().configuration);
        }
    }

    fn publish(&mut self, ticked: bool) {
        let role_changed = std::mem::take(&mut self.driver.ports_mut().role_changed);
        if role_changed || ticked {
            let status = self.driver.status();
            self.driver.ports().note_status(&status);
            self.status.send_if_modified(|shown| {
                let differs = differ(shown, &status);
                if differs {
                    *shown = Arc::new(status);
                }
                differs
            });
        }
    }
}

/// The ticks by which a node may shorten its first election timeout.
fn head_start(config: &Config, status: &Status) -> Option<u32> {
    // The log may be an old copy from before the others joined. They need the time to say so.
    let expects_peers = config.peers.len() > 1 || config.has_listed_peers;
    if config.leases.is_some() {
        // A promise for a leader's lease may date from before the start, and needs the whole timeout.
        None
    } else if !expects_peers && status.configuration.members().into_iter().eq([config.node]) {
        Some(config.election_ticks.saturating_mul(2))
    } else {
        (status.term.0 > 0).then_some(config.election_ticks / 2)
    }
}

/// Decides when the leader's machine must do its upkeep.
#[derive(Debug)]
pub(super) struct UpkeepTimer {
    every: Option<Duration>,
    /// The last upkeep, or the moment when this node became the leader. `None` if it does not lead.
    last: Option<Instant>,
}

impl UpkeepTimer {
    pub(super) fn new(every: Option<Duration>) -> Self {
        Self { every, last: None }
    }

    /// Returns the time since the last upkeep if the next one is due.
    fn due(&mut self, role: RoleKind, now: Instant) -> Option<Duration> {
        if role != RoleKind::Leader {
            self.last = None;
            return None;
        }
        let passed = now - *self.last.get_or_insert(now);
        (passed >= self.every?).then(|| {
            self.last = Some(now);
            passed
        })
    }
}

/// True if the status has changed in a way worth publishing. An idle node wakes none of its watchers.
fn differ(a: &Status, b: &Status) -> bool {
    (a.term, a.role, a.leader) != (b.term, b.role, b.leader)
        || (a.commit_index, a.applied_index, a.durable_index)
            != (b.commit_index, b.applied_index, b.durable_index)
        || (a.last, a.base, a.snapshot) != (b.last, b.base, b.snapshot)
        || a.configuration != b.configuration
        || a.configuration_index != b.configuration_index
        || a.progress != b.progress
        || a.refuses != b.refuses
}

/// Decides when ticks are due. After a pause of the process only a few missed ticks are made up for: the leader
/// may have been there all the time.
pub(super) struct Ticker {
    tick: Duration,
    next: Instant,
}

impl Ticker {
    /// Ticks fall on the multiples of `tick` after `origin`.
    pub(super) fn new(tick: Duration, origin: Instant, now: Instant) -> Self {
        let mut ticker = Self { tick, next: origin };
        ticker.skip_to(now);
        ticker
    }

    /// Leaves out ticks, so that the next one comes a whole tick after `now` at the earliest.
    fn skip_to(&mut self, now: Instant) {
        let wait = until_next_beat(now - self.next, self.tick);
        self.next = now
            + wait
            + if wait < self.tick {
                self.tick
            } else {
                Duration::ZERO
            };
    }

    fn due(&mut self, now: Instant) -> u32 {
        let mut due = 0;
        while self.next <= now && due < MAX_CATCH_UP_TICKS {
            due += 1;
            self.next += self.tick;
        }
        if self.next <= now {
            self.skip_to(now);
        }
        due
    }
}

const MAX_CATCH_UP_TICKS: u32 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leaders_upkeep_counts_the_time_since_it_leads() {
        let start = Instant::now();
        let every = Duration::from_millis(500);
        let mut timer = UpkeepTimer::new(Some(every));
        assert_eq!(timer.due(RoleKind::Follower, start), None);
        assert_eq!(
            timer.due(RoleKind::Leader, start + every * 2),
            None,
            "it has just begun to lead"
        );
        assert_eq!(timer.due(RoleKind::Leader, start + every * 3), Some(every));
        assert_eq!(timer.due(RoleKind::Leader, start + every * 3), None);
        assert_eq!(timer.due(RoleKind::Leader, start + every * 5), Some(every * 2));
        assert_eq!(timer.due(RoleKind::Candidate, start + every * 7), None);
        assert_eq!(timer.due(RoleKind::Leader, start + every * 9), None);
        let mut never = UpkeepTimer::new(None);
        assert_eq!(never.due(RoleKind::Leader, start), None);
        assert_eq!(never.due(RoleKind::Leader, start + every * 9), None);
    }

    #[test]
    fn a_long_pause_is_made_up_for_by_a_few_ticks_only() {
        let start = Instant::now();
        let tick = Duration::from_millis(10);
        let mut ticker = Ticker::new(tick, start, start);
        assert_eq!(ticker.due(start), 0);
        assert_eq!(ticker.due(start + tick), 1);
        assert_eq!(ticker.due(start + tick * 1000), MAX_CATCH_UP_TICKS);
        assert_eq!(ticker.due(start + tick * 1000), 0);
        assert_eq!(ticker.due(start + tick * 1001), 1);
    }
}
