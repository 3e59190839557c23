//! The careless person: wrong lists that are corrected later, and copies of directories that are started elsewhere.

use std::rc::Rc;
use std::time::Duration;

use quorate_node::codec::MemberContext;
use quorate_raft::{Status, Target};

use super::HealingMark;
use super::world::{Checked, Event, World, letter, name_in, name_of};
use crate::liveness::ServiceRule;
use crate::rng::{Rng, Stream};

impl World {
    /// Adds a mistake to some strikes, in two runs of three.
    pub(super) fn make_mistake(&mut self, strike: u64, host: usize, lasts: Duration) {
        let rng = &mut Rng::new(self.seed, Stream::Strike(strike | 1 << 32));
        match rng.below(4) {
            _ if self.seed % 3 == 2 => {}
            0 => self.start_copy(rng),
            1 | 2 => self.mistype(host, rng, lasts),
            _ => {}
        }
    }

    /// Gives a wrong list to one host or to all.
    fn mistype(&mut self, host: usize, rng: &mut Rng, lasts: Duration) {
        let (text, names) = (self.faults.text(), Vec::from_iter(self.faults.listed.clone()));
        let [own, one, other] = [self.hosts[host].name, *rng.pick(&names), *rng.pick(&names)].map(letter);
        let (at_one, at_other) = (format!("={one}:"), format!("={other}:"));
        let (text, is_everywhere) = match rng.below(5) {
            0 => (text.replace(":2380", ":2379"), rng.coin()),
            1 => (
                text.replace(&format!("{one}:2380"), &format!("{one}:2379")),
                rng.coin(),
            ),
            2 => (
                text.replace(&at_one, "?")
                    .replace(&at_other, &at_one)
                    .replace('?', &at_other),
                rng.coin(),
            ),
            3 => (text.replace(&format!("{one}="), &format!("{one}x=")), rng.coin()),
            // At all hosts, or in a cluster of one, nothing could tell this list from an intended one.
            _ if names.len() == 1 || self.member(host).is_none() => return,
            _ => (format!("{own}={own}:2380"), false),
        };
        // A text that is no list changes nothing.
        let Ok(wrong) = text.parse().map(Rc::new) else {
            return;
        };
        self.reach(HealingMark::ListMistyped);
        for at in (0..self.hosts.len()).filter(|at| is_everywhere || *at == host) {
            self.note(at, || format!("gets a wrong list for {lasts:?}: {text}"));
            self.on_list(at, self.faults.edition, Rc::clone(&wrong));
            let undo = Event::List(at, self.faults.edition, self.faults.list());
            self.schedule.after(lasts, undo);
        }
    }

    /// Starts a copy of some directory at an address that nobody dials. It calls all members of its cluster.
    fn start_copy(&mut self, rng: &mut Rng) {
        let host = *rng.pick(&Vec::from_iter(0..self.hosts.len()));
        let Some(data) = &self.hosts[host].volume.data else {
            return;
        };
        let (cluster, node, start) = (
            data.cluster,
            data.node,
            data.start.next(rng.number(), data.last()),
        );
        self.note(host, || "is copied, and the copy is started elsewhere");
        for peer in 0..self.hosts.len() {
            let member = self.member(peer).filter(|member| member.cluster == cluster);
            if member.is_some_and(|member| member.roster.contacts().contains_key(&node))
                && (self.check_caller(peer, node, &start).is_err()
                    || self.record(peer, node, &start).is_err())
            {
                self.reach(HealingMark::CopyRefused);
            }
        }
    }

    /// No mistake gets into a change: each new address is a true one, and only a correct list removes a name.
    pub(super) fn judge_evidence(&self, host: usize, status: &Status, target: &Target) -> Checked {
        let (members, leader) = (&*status.configuration, letter(self.hosts[host].name));
        let mut names = Vec::new();
        for (node, info) in target.info() {
            let MemberContext { name, addresses } = MemberContext::of(info);
            let is_true = addresses == [format!("{}:2380", letter(name_in(&name)))];
            ServiceRule::MistakesChangeNothing.require(is_true || *info == members.info(*node), || {
                format!("{leader} gives {name} ({node}) the address {addresses:?}")
            })?;
            names.push(name_in(&name));
        }
        for name in members.voters().iter().map(|node| name_of(members, *node)) {
            let is_right = names.contains(&name) || self.faults.ever_unlisted.contains(&name);
            ServiceRule::MistakesChangeNothing.require(is_right, || {
                format!("{leader} removes {}, which every correct list has", letter(name))
            })?;
        }
        Ok(())
    }
}
