//! What the proxies report to a member whose cluster has no pairing, because it was recovered or restored.
//!
//! A proxy repeats its notice about twice a second, so the member keeps it only in memory, and only briefly.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate::storage::ancestry::Ancestry;
use quorate_kv::follow::Proxy;
use quorate_migration::recovery::{Notice, Origin, Standing};
use tonic::Status;

use crate::node::Node;

/// The last notice of each proxy, with the time of its arrival.
#[derive(Clone, Default)]
pub(super) struct Notices(BTreeMap<String, (Instant, Notice)>);

/// Records a notice that names its proxy, and describes how this cluster was created.
pub(crate) async fn exchange(node: &Node, notice: Notice) -> Result<Origin, Status> {
    let migration = &node.shared().migration;
    if !notice.name.is_empty() {
        migration
            .state
            .send_modify(|state| state.notices.insert(notice, Instant::now()));
    }
    let directory = node.replica().directory();
    let read = move || directory.map(|directory| Ancestry::read(directory.as_ref()));
    let ancestry = node.read_files(read).await?.transpose().map_err(|error| {
        Status::unavailable(format!("quorate: cannot read the cluster's ancestry: {error}"))
    })?;
    let ancestry = ancestry.unwrap_or_default();
    Ok(Origin {
        cluster_id: node.identity().cluster_id,
        is_recovered: ancestry.recovery.is_some(),
        ancestors: ancestry.ancestors.keys().map(|cluster| cluster.0).collect(),
        is_configured_as_replica: migration.has_flag,
        notices: migration.state().notices.iter().cloned().collect(),
    })
}

impl Notices {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the notice that most needs an operator's attention.
    pub(super) fn worst(&self) -> Option<&Notice> {
        self.iter().min_by_key(|notice| notice.standing())
    }

    /// Returns the migration's proxies, if one of them forwards clients to this cluster.
    pub(super) fn proxies(&self) -> &[Proxy] {
        let forwarding = self.iter().find(|it| it.standing() == Standing::Forwarding);
        forwarding.map_or(&[], |notice| &notice.proxies)
    }

    /// Forgets the proxies that have stopped. Returns true if there was one.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let count = self.0.len();
        self.0
            .retain(|_, (arrival, _)| now.saturating_duration_since(*arrival) < LIFETIME);
        self.0.len() < count
    }

    fn insert(&mut self, notice: Notice, now: Instant) {
        if self.0.len() < MAX_PROXIES || self.0.contains_key(&notice.name) {
            self.0.insert(notice.name.clone(), (now, notice));
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Notice> {
        self.0.values().map(|(_, notice)| notice)
    }
}

/// Outlasts a round in which the proxy waits for an unreachable peer.
const LIFETIME: Duration = Duration::from_secs(10);
const MAX_PROXIES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_is_reported_until_its_proxy_stops() {
        let start = Instant::now();
        let mut notices = Notices::default();
        for (name, standing, arrival) in [
            ("a", Standing::Forwarding, start + LIFETIME),
            ("b", Standing::Abandoned, start),
        ] {
            let notice = Notice {
                name: name.to_owned(),
                standing: standing.into(),
                proxies: Vec::new(),
            };
            notices.insert(notice, arrival);
        }
        assert_eq!(notices.worst().unwrap().name, "b");
        assert!(notices.expire(start + LIFETIME));
        assert_eq!(notices.worst().unwrap().name, "a");
    }
}
