//! The careless operator's mistakes. Each is undone later.

use quorate_node::managed::Recovery;
use quorate_raft::MemberKind;

use super::Admin;
use crate::rng::Rng;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::{HealingMark, letter};

/// An incorrect members file.
pub(in crate::world::managed) struct Typo {
    pub(in crate::world::managed) text: String,
    /// True if all hosts receive it, and not only one.
    pub(in crate::world::managed) is_everywhere: bool,
}

impl Admin {
    /// Draws an incorrect version of the members file.
    pub(in crate::world::managed) fn draw_typo(
        &self,
        cluster: &Cluster,
        hosts: &Hosts,
        host: usize,
        rng: &mut Rng,
    ) -> Option<Typo> {
        let text = self.text();
        let names = Vec::from_iter(self.listed.clone());

        let own = letter(hosts.host(host).name);
        let one = letter(*rng.pick(&names));
        let other = letter(*rng.pick(&names));
        let at_one = format!("={one}:");
        let at_other = format!("={other}:");
        let (text, is_everywhere) = match (rng.below(6), cluster.cluster_of(host)) {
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
            (4, Some(cluster_id)) => (
                format!("{text}, recover {one} {cluster_id} {}@0", rng.below(40)),
                rng.coin(),
            ),
            // At all hosts, or in a cluster of one, nothing could tell this list from an intended one.
            (_, Some(_)) if names.len() > 1 => (format!("{own}={own}:2380"), false),
            _ => return None,
        };
        Some(Typo { text, is_everywhere })
    }

    /// Adds a `recover` line for `host` without checking that quorum is lost. Returns `None` if the host is unsuitable.
    pub(in crate::world::managed) fn add_rash_line(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        host: usize,
    ) -> Option<Recovery> {
        let own = hosts.host(host);
        let data = own.volume.data()?;
        let can_survive = data.kind == MemberKind::Full && cluster.node(host).is_some();
        let is_plain = self.recovery.is_none() && self.twins.is_empty() && self.listed.contains(&own.name);
        if !can_survive || !is_plain || self.is_witness(own.name) {
            return None;
        }

        let line = Recovery::new(letter(own.name), data.cluster, data.last);
        env.reach_healing(HealingMark::RashLine);
        self.recovery = Some(line.clone());
        self.edition += 1;
        Some(line)
    }
}
