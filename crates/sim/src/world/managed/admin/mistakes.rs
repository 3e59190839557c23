//! The careless person's mistakes. Each is undone later.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::managed::{Next, Recovery};
use quorate_raft::MemberKind;

use crate::rng::{Rng, Stream};
use crate::server::Death;
use crate::world::World;
use crate::world::managed::{Checked, Event, HealingMark, letter, machine};

impl World {
    /// Adds a mistake to some strikes, in two runs of three.
    pub(super) fn make_mistake(&mut self, host: usize, lasts: Duration) {
        let rng = &mut Rng::new(self.seed, Stream::Strike(self.strikes | 1 << 32));
        match rng.below(16) {
            _ if self.seed % 3 == 2 => {}
            0..3 => self.start_copy(host, lasts, rng),
            3..10 => self.mistype(host, lasts, rng),
            10 => self.mount_late(host, lasts),
            12..14 if self.seed % 7 == 3 => self.start_on_copy(host, lasts, rng),
            11 => self.recover_rashly(host, lasts, rng),
            _ => {}
        }
    }

    /// Undoes all mistakes, and ends all faults but the twins, which go on running.
    pub(in crate::world) fn undo_mistakes(&mut self) -> Checked {
        self.servers
            .values()
            .for_each(|server| server.disk.clear_faults());
        (0..self.managed.hosts.len()).try_for_each(|host| self.undo(host))?;
        self.mend_bucket();
        self.publish(Duration::ZERO);
        self.managed.ending.since = self.now();
        self.later(Duration::ZERO, Event::Review);
        Ok(())
    }

    /// Stops a copy, or mounts a disk over the directory that a process uses.
    pub(in crate::world::managed) fn undo(&mut self, host: usize) -> Checked {
        if self.host(host).is_copy {
            self.kill(machine(host));
            self.server(machine(host)).is_lost = true;
        }
        let Some(real) = self.host_mut(host).unmounted.take() else {
            return Ok(());
        };
        self.tell(host, || "had its data volume mounted again");
        self.stop_node(machine(host), Death::Stopped);
        self.on_node_stopped(host)?;
        let (disk, volume) = self.swap_disk(host, real);
        let drawn_by = &self.managed.ledger.drawn_by;
        if volume.0.iter().all(|data| drawn_by[&data.node] == host) {
            self.host_mut(host).beneath = (disk, volume);
        }
        self.host_mut(host).mounted = self.now();
        let directory = self.directory(host);
        if let Some(lifecycle) = &mut self.host_mut(host).lifecycle {
            lifecycle.mount(directory);
            self.plan(host, Next::Retry);
        }
        Ok(())
    }

    /// Gives a wrong list to one host or to all.
    fn mistype(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        let person = &self.managed.person;
        let text = person.text();
        let names = Vec::from_iter(person.listed.clone());
        let edition = person.edition;
        let [own, one, other] = [self.host(host).name, *rng.pick(&names), *rng.pick(&names)].map(letter);
        let (at_one, at_other) = (format!("={one}:"), format!("={other}:"));
        let (text, is_everywhere) = match (rng.below(6), self.cluster_of(host)) {
            (0, _) => (text.replace(":2380", ":2379"), rng.coin()),
            (1, _) => (
                text.replace(&format!("{one}:2380"), &format!("{one}:2379")),
                rng.coin(),
            ),
            (2, _) => (
                text.replace(&at_one, "?")
                    .replace(&at_other, &at_one)
                    .replace('?', &at_other),
                rng.coin(),
            ),
            (3, _) => (text.replace(&format!("{one}="), &format!("{one}x=")), rng.coin()),
            (4, Some(cluster)) => (
                format!("{text}, recover {one} {cluster} {}@0", rng.below(40)),
                rng.coin(),
            ),
            // At all hosts, or in a cluster of one, nothing could tell this list from an intended one.
            (_, Some(_)) if names.len() > 1 => (format!("{own}={own}:2380"), false),
            _ => return,
        };
        // A text that is no list changes nothing.
        let Ok(wrong) = text.parse().map(Arc::new) else {
            return;
        };
        self.reach(HealingMark::ListMistyped);
        for at in Vec::from_iter(self.hosts().filter(|at| is_everywhere || *at == host)) {
            self.tell(at, || {
                format!("received an incorrect members file for {lasts:?}: {text}")
            });
            self.on_list(at, edition, Arc::clone(&wrong));
            self.later(lasts, Event::List(at, edition, self.managed.person.list()));
        }
    }

    /// Starts a copy of a directory at an address that nobody dials, with the real list or with one for tests.
    fn start_copy(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        if self.data(host).is_none() {
            return;
        }
        let disk = self.servers[&machine(host)].disk.fork();
        let copy = self.add_host(self.host(host).name);
        self.tell(copy, || {
            format!(
                "is starting with a copy of the data directory of {}",
                machine(host)
            )
        });
        disk.clear_faults();
        self.server(machine(copy)).disk = disk;
        let for_tests = self.managed.person.text().replace(":2380", ":9380").parse();
        let own = self.host_mut(copy);
        own.is_copy = true;
        if let (Ok(list), true) = (for_tests, rng.coin()) {
            own.list = Arc::new(list);
        }
        self.switch_on(copy, Duration::ZERO);
        self.later(lasts, Event::Undo(copy));
    }

    /// Starts a host again on the mount point of its disk, with all that it has written there before.
    fn mount_late(&mut self, host: usize, lasts: Duration) {
        if self.host(host).unmounted.is_none() && self.data(host).is_some() {
            self.reach(HealingMark::MountedLate);
            self.tell(host, || {
                format!("is restarting with its data volume unmounted for {lasts:?}")
            });
            self.crash(host, Duration::ZERO);
            let beneath = std::mem::take(&mut self.host_mut(host).beneath);
            self.host_mut(host).unmounted = Some(self.swap_disk(host, beneath));
            self.later(lasts, Event::Undo(host));
        }
    }

    /// Starts a voter again on a copy of another voter's directory.
    fn start_on_copy(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        let source = *rng.pick(&Vec::from_iter(self.hosts()));
        let is_plain = |it: usize| self.host(it).unmounted.is_none() && self.node(it).is_some();
        let is_whole = self.managed.person.twins.is_empty() && self.wanted_members().is_ok();
        if source == host || !is_whole || !is_plain(host) || !is_plain(source) {
            return;
        }
        self.reach(HealingMark::StartedOnCopy);
        self.tell(host, || {
            format!(
                "is restarting with a copy of the data directory of {} for {lasts:?}",
                machine(source)
            )
        });
        self.crash(host, Duration::ZERO);
        self.managed.ledger.has_put_back = true;
        let copy = self.copy_of(source);
        self.host_mut(host).unmounted = Some(self.swap_disk(host, copy));
        self.later(lasts, Event::Undo(host));
    }

    /// Names a host as the survivor while the others are only switched off. The line stays, and may reach them late.
    fn recover_rashly(&mut self, host: usize, lasts: Duration, rng: &mut Rng) {
        let (own, person) = (self.host(host), &self.managed.person);
        let data = own
            .volume
            .data()
            .filter(|data| data.kind == MemberKind::Full && self.node(host).is_some());
        let is_plain =
            person.recovery.is_none() && person.twins.is_empty() && person.listed.contains(&own.name);
        let Some(data) = data.filter(|_| is_plain) else {
            return;
        };
        let line = Recovery::new(letter(own.name), data.cluster, data.last);
        self.reach(HealingMark::RashLine);
        (self.managed.ledger.rash_line, self.managed.person.recovery) = (Some(line.clone()), Some(line));
        self.managed.person.edition += 1;
        let (edition, list) = (self.managed.person.edition, self.managed.person.list());
        let (off, is_late) = (lasts + Duration::from_secs(4), rng.below(3) == 0);
        for other in Vec::from_iter(self.hosts()) {
            if other != host && is_late {
                self.note_list(other);
                self.later(2 * off, Event::List(other, edition, Arc::clone(&list)));
            } else {
                self.on_list(other, edition, Arc::clone(&list));
            }
            if other != host {
                self.crash(other, off);
            }
        }
        // Only the line stops the others if the survivor is silent when they return.
        if !is_late && rng.coin() {
            self.later(off, Event::Silence(host, lasts));
        }
    }
}
