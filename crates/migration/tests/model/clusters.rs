//! The two clusters and their clients.

use quorate_migration::directive::{Directive, Route};
use quorate_migration::{Pairing, Side};

use crate::bugs::Bug;
use crate::operators::Command;
use crate::properties::Milestone;
use crate::shared::Shared;
use crate::world::World;

#[derive(Clone, Default, Hash)]
pub(crate) struct Cluster {
    /// One entry for each revision.
    pub(crate) log: Vec<Entry>,
    /// True if replicators and operators get no answer. The cluster may still serve clients and delayed requests.
    pub(crate) is_unreachable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(crate) enum Entry {
    Acknowledged(u8),
    Unacknowledged,
    LeaseExpiry,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) enum Request {
    /// A compare-and-swap whose sender does not learn the outcome.
    Store(Shared<Pairing>),
    /// A replicator's write to etcd, which has not reached its proxy yet.
    Copy { epoch: u64, proxy: usize, index: usize },
    /// A client's write to etcd, which has passed the fence and lost its connection.
    LateWrite,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ClusterAction {
    Write(Side),
    SendLateWrite,
    ExpireLease,
    Receive(Request),
    Disconnect(Side),
    Reconnect(Side),
}

impl World {
    pub(crate) fn cluster_actions(&self, offer: &mut impl FnMut(ClusterAction)) {
        for side in [Side::Old, Side::New] {
            if self.writes_left > 0 && self.is_writable(side) {
                offer(ClusterAction::Write(side));
            }
            if self.cluster(side).is_unreachable {
                offer(ClusterAction::Reconnect(side));
            } else {
                offer(ClusterAction::Disconnect(side));
            }
        }
        if self.is_writable(Side::Old) {
            offer(ClusterAction::SendLateWrite);
        }
        offer(ClusterAction::ExpireLease);
        for request in &self.requests {
            offer(ClusterAction::Receive(request.clone()));
        }
    }

    pub(crate) fn step_cluster(&mut self, action: &ClusterAction) {
        match action {
            ClusterAction::Write(side) => {
                self.writes_left -= 1;
                let entry = Entry::Acknowledged(self.scenario.max_writes - self.writes_left);
                self.cluster_mut(*side).log.push(entry);
                self.history.acknowledged.push(entry);
            }
            ClusterAction::SendLateWrite => self.send(Request::LateWrite),
            ClusterAction::ExpireLease => self.change_etcd_behind_proxies(Entry::LeaseExpiry),
            ClusterAction::Receive(request) => self.receive(request),
            ClusterAction::Disconnect(side) => self.cluster_mut(*side).is_unreachable = true,
            ClusterAction::Reconnect(side) => self.cluster_mut(*side).is_unreachable = false,
        }
    }

    /// Returns true if some client can get a write acknowledged by this cluster.
    pub(crate) fn is_writable(&self, side: Side) -> bool {
        let is_routed = || {
            self.proxies
                .iter()
                .any(|proxy| proxy.route == Some(Route::To(side)))
        };
        match side {
            Side::Old => is_routed(),
            // The recovered cluster has no fence, and gets clients even before a proxy has examined it.
            Side::New if self.history.is_new_cluster_replaced => is_routed(),
            Side::New => {
                let may_be_recovered = self.scenario.commands.contains(&Command::Recover);
                let has_direct_clients = !self.history.was_rollback_forced && !may_be_recovered;
                !self.pairing.is_closed && (has_direct_clients || is_routed())
            }
        }
    }

    pub(crate) fn cluster(&self, side: Side) -> &Cluster {
        match side {
            Side::Old => &self.old,
            Side::New => &self.new,
        }
    }

    pub(crate) fn send(&mut self, request: Request) {
        if !self.requests.contains(&request) {
            self.requests.push(request);
        }
    }

    /// Replaces the pairing with a compare-and-swap, and returns true if that succeeded.
    pub(crate) fn store(&mut self, next: &Shared<Pairing>) -> bool {
        if next.epoch != self.pairing.epoch + 1 && !self.has_bug(Bug::StoresWithoutEpochCheck) {
            self.milestones.push(Milestone::StaleStoreRejected);
            return false;
        }
        self.record_transition(next);
        self.pairing = next.clone();
        self.publish(Directive::of(next).expect("every pairing has proxies").into());
        true
    }

    /// Applies a replicator's write. A condition stops a repeated revision, but etcd has no conditions for leases and
    /// users, so every write that arrives counts as a change.
    pub(crate) fn copy_to_etcd(&mut self, index: usize) {
        if self.pairing.source() == Side::Old || self.is_writable(Side::Old) {
            self.history.has_replicator_changed_source = true;
        }
        if self.old.log.len() == index {
            self.old.log.push(self.new.log[index]);
        }
    }

    fn receive(&mut self, request: &Request) {
        self.requests.retain(|other| other != request);
        match request {
            Request::Store(next) => {
                let changes_source = next.source != self.pairing.source;
                if self.store(next) && changes_source {
                    self.milestones.push(Milestone::UnacknowledgedCommit);
                }
            }
            Request::Copy { epoch, proxy, index } if self.admits_writer(*proxy, *epoch) => {
                self.copy_to_etcd(*index)
            }
            Request::Copy { .. } => self.milestones.push(Milestone::StaleCopyRejected),
            Request::LateWrite => self.change_etcd_behind_proxies(Entry::Unacknowledged),
        }
    }

    fn change_etcd_behind_proxies(&mut self, entry: Entry) {
        self.old.log.push(entry);
        if self.pairing.source() == Side::New {
            self.milestones.push(Milestone::ReplicaDiverged);
        }
    }

    fn cluster_mut(&mut self, side: Side) -> &mut Cluster {
        match side {
            Side::Old => &mut self.old,
            Side::New => &mut self.new,
        }
    }
}
