//! The careless operator's mistakes. Each is undone later.

use super::Admin;
use crate::rng::Rng;
use crate::world::cluster::Cluster;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::letter;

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
        let (text, is_everywhere) = match (rng.below(5), cluster.cluster_of(host)) {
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
            // At all hosts, or in a cluster of one, nothing could tell this list from an intended one.
            (_, Some(_)) if names.len() > 1 => (format!("{own}={own}:2380"), false),
            _ => return None,
        };
        Some(Typo { text, is_everywhere })
    }
}
