//! Load and chaos: commands that the seed chooses. They take the same way as those of a person.

use super::Cluster;
use crate::Millis;
use crate::client::Origin;
use crate::rng::Rng;
use crate::server::SYNC_TIME;

pub(crate) struct Background {
    /// Requests a second.
    pub(crate) load: u64,
    pub(crate) next_fault: Option<Millis>,
    next_request: Option<Millis>,
    requests: u64,
    /// The commands that undo the faults, oldest first.
    repairs: Vec<String>,
    rng: Rng,
}

impl Background {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            load: 0,
            next_fault: None,
            next_request: None,
            requests: 0,
            repairs: Vec::new(),
            rng: Rng::new(seed, 0),
        }
    }

    pub(super) fn set_load(&mut self, now: Millis, rate: u64) {
        self.load = rate;
        self.next_request = 1000_u64.checked_div(rate).map(|pause| now + pause);
    }

    pub(super) fn next_time(&self) -> Millis {
        self.next_fault
            .unwrap_or(Millis::MAX)
            .min(self.next_request.unwrap_or(Millis::MAX))
    }
}

impl Cluster {
    /// A command that does not fit the moment is refused, and so left out.
    pub(super) fn run_background(&mut self) {
        let now = self.now();
        if self.background.next_request.is_some_and(|due| due <= now) {
            self.background.set_load(now, self.background.load);
            if let Some(line) = self.draw_request() {
                _ = self.command(&line, Origin::Load);
            }
        }
        if self.background.next_fault.is_some_and(|due| due <= now) {
            self.background.next_fault = Some(now + 300 + self.background.rng.below(1500));
            if let Some(line) = self.draw_fault() {
                _ = self.command(&line, Origin::Person);
            }
        }
    }

    fn draw_request(&mut self) -> Option<String> {
        let running = self.running();
        let Background { rng, requests, .. } = &mut self.background;
        let (node, key) = (rng.pick(&running)?, rng.pick(&["a", "b", "c", "d"])?);
        *requests += 1;
        let value = *requests % 100;
        Some(match (rng.below(10), self.safety.revision) {
            // Without it the history, and each snapshot with it, would grow for ever.
            (_, Some(revision)) if value % 50 == 0 => format!("{node} compact {revision}"),
            (0 | 1, _) => format!("{node} get {key}"),
            (2, _) => format!("{node} txn version({key}) > 3 then del {key} else put {key} {value}"),
            _ => format!("{node} put {key} {value}"),
        })
    }

    fn draw_fault(&mut self) -> Option<String> {
        let (ids, leader) = (self.ids(), self.leader());
        let packets: Vec<u64> = self.network.packets.iter().map(|packet| packet.number).collect();
        let Background { rng, repairs, .. } = &mut self.background;
        if rng.below(3) < repairs.len() as u64 {
            return Some(repairs.remove(0));
        }
        let other = rng.pick(&ids)?;
        let node = leader.filter(|_| rng.below(3) == 0).or(rng.pick(&ids))?;
        let (fault, repair) = match rng.below(13) {
            0 => (format!("kill {node}"), format!("start {node}")),
            1 => (format!("unplug {node}"), format!("start {node}")),
            2 => (format!("unplug {node} torn"), format!("start {node}")),
            3 => (format!("isolate {node}"), format!("heal {node}")),
            4 => (format!("cut {node} {other}"), format!("link {node} {other}")),
            5 => (
                format!("disk {node} {}", 200 + rng.below(1500)),
                format!("disk {node} {SYNC_TIME}"),
            ),
            6 => (
                format!("clock {node} {}", 25 + rng.below(275)),
                format!("clock {node} 100"),
            ),
            7 => return Some(format!("drop {}", rng.pick(&packets)?)),
            8 => return Some(format!("delay {} 2000", rng.pick(&packets)?)),
            9 => return Some(format!("duplicate {}", rng.pick(&packets)?)),
            10 => return Some(format!("snapshot {node}")),
            11 if ids.len() == self.members.voters().len() => return Some(format!("replace {node}")),
            _ => return Some(format!("transfer {other}")),
        };
        repairs.push(repair);
        Some(fault)
    }
}
