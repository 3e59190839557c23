//! Decides where the proxies send their clients after `quorate recover` has replaced the new cluster.
//!
//! The recovered cluster has no pairing, so nothing could fence it for a rollback. A proxy that finds it at one of its
//! own endpoints therefore ends the migration with a final directive, which spreads to the other proxies.
//!
//! | The newest directive | The clients |
//! |---|---|
//! | Leads to the old cluster | Stay there. |
//! | Leads to the new cluster | Move to the recovered cluster. |
//! | Pauses them for a cutover or rollback | Return to the source, once every proxy has answered. |
//! | Pauses them for a forced rollback | Wait until the operator repeats that command. |
//!
//! The operator of a recovery asserts that the replaced cluster has stopped, so it sends no further directive.

use prost::{Enumeration, Message};

use crate::directive::{Directive, ForcedRollback, Reports, Route, Successor};
use crate::{Contact, Phase, Proxy, Side};

/// A cluster's description of how it was created.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Origin {
    /// The cluster's ID.
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// True after a recovery. A restore does not count, because it does not stop the original cluster.
    #[prost(bool, tag = "2")]
    pub is_recovered: bool,
    /// The clusters whose data it was created from, as far as they are known.
    #[prost(uint64, repeated, tag = "3")]
    pub ancestors: Vec<u64>,
    /// True if the member runs with `--replicate-from`.
    #[prost(bool, tag = "4")]
    pub is_configured_as_replica: bool,
    /// The notices that the member has received in the last seconds.
    #[prost(message, repeated, tag = "5")]
    pub notices: Vec<Notice>,
}

/// What a proxy tells a cluster without a pairing that it finds at one of its endpoints.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Notice {
    /// The name of the old cluster's member behind the proxy.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Whether the proxy forwards its clients to that cluster.
    #[prost(enumeration = "Standing", tag = "2")]
    pub standing: i32,
    /// All proxies of the migration.
    #[prost(message, repeated, tag = "3")]
    pub proxies: Vec<Proxy>,
}

/// A proxy's relation to a cluster without a pairing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum Standing {
    /// The cluster does not replace the migration's cluster.
    Unrelated = 0,
    /// The cluster was restored instead of recovered.
    Restored = 1,
    /// The cluster that it would replace still has a quorum.
    OriginalIsRunning = 2,
    /// A forced rollback is unfinished.
    ForcedRollback = 3,
    /// The clients are paused, and a proxy that does not answer may know the outcome.
    AwaitsProxies = 4,
    /// The proxy has decided, but could not store its decision.
    Unstored = 5,
    /// An operator has abandoned the proxy.
    Abandoned = 6,
    /// The proxy forwards to the old cluster.
    KeepsOld = 7,
    /// The proxy forwards to this cluster, and the migration has ended.
    Forwarding = 8,
}

/// What a proxy knows when it finds a cluster without a pairing.
pub struct Evidence<'a> {
    /// The ID of the cluster that had the pairing.
    pub paired_cluster: u64,
    /// The cluster that the proxy has found.
    pub origin: &'a Origin,
    /// True if any proxy gets linearizable answers from the cluster that it has used so far.
    pub is_original_running: bool,
    /// The directives of the other proxies.
    pub reports: &'a Reports,
}

/// Returns the standing of a proxy that has nothing to decide.
#[must_use]
pub fn settled(local: &Directive, own: &Proxy, cluster_id: u64) -> Option<Standing> {
    match local.route(own) {
        Route::To(Side::Old) => Some(Standing::KeepsOld),
        Route::To(Side::New) if local.names_successor(cluster_id) => Some(Standing::Forwarding),
        Route::To(Side::New) | Route::Paused => None,
        Route::Unregistered => Some(Standing::Abandoned),
    }
}

/// Returns the directive that a proxy must adopt if it is not [`settled`].
///
/// # Errors
/// With the reason why the proxy must keep its directive.
pub fn conclude(local: &Directive, own: &Proxy, evidence: &Evidence<'_>) -> Result<Directive, Standing> {
    let cluster_id = evidence.origin.cluster_id;
    let mut next = local.at_startup(evidence.reports).clone();
    if settled(&next, own, cluster_id).is_some() {
        return Ok(next);
    }
    if next.forced_rollback() == ForcedRollback::Fencing {
        return Err(Standing::ForcedRollback);
    }
    check_replacement(&next, evidence)?;

    // No rollback commits while one proxy forwards to the new cluster. A paused proxy has no such guarantee, because
    // another one may have learned the outcome, and may be forwarding its clients.
    let has_answered = |proxy: &Proxy| {
        proxy.address == own.address || matches!(evidence.reports.get(&proxy.name), Some(Contact::Reached(_)))
    };
    if next.phase() == Phase::Draining && !next.proxies.iter().all(has_answered) {
        return Err(Standing::AwaitsProxies);
    }

    if next.source() == Side::Old {
        // No proxy has forwarded a client to the new cluster, which may lack the old cluster's last writes.
        next.set_forced_rollback(ForcedRollback::Committed);
    } else {
        next.set_phase(Phase::Ended);
        next.successor = Some(Successor {
            number: next.successor.map_or(1, |earlier| earlier.number + 1),
            cluster_id,
        });
    }
    Ok(next)
}

fn check_replacement(newest: &Directive, evidence: &Evidence<'_>) -> Result<(), Standing> {
    let origin = evidence.origin;
    let is_original = |id: &u64| *id == evidence.paired_cluster || newest.names_successor(*id);
    // A snapshot file may not name its cluster. The member's settings then show that it belongs to the migration.
    let is_related = origin.ancestors.iter().any(is_original) || origin.is_configured_as_replica;
    if evidence.is_original_running {
        Err(Standing::OriginalIsRunning)
    } else if !is_related {
        Err(Standing::Unrelated)
    } else if !origin.is_recovered {
        Err(Standing::Restored)
    } else {
        Ok(())
    }
}

impl Notice {
    /// Says where the proxy sends its clients, and what to do if it serves none.
    #[must_use]
    pub fn describe(&self) -> String {
        let text = match self.standing() {
            Standing::Unrelated => {
                "refuses this cluster, which was not recovered from the migration's cluster; correct its --endpoints, \
                 or restart the members with --replicate-from"
            }
            Standing::Restored => {
                "refuses this cluster, which `quorate recover` has not created; to move the clients here, run \
                 `quorate snapshot save now.db` and `quorate recover --keep now.db`"
            }
            Standing::OriginalIsRunning => {
                "refuses this cluster, because the migration's cluster still has a quorum; stop one of the two"
            }
            Standing::ForcedRollback => {
                "has paused its clients for a forced rollback; repeat `quorate migrate rollback --force`"
            }
            Standing::AwaitsProxies => {
                "has paused its clients for a cutover or rollback; start all proxies, or return to etcd with \
                 `quorate migrate rollback --force --abandon NAMES`"
            }
            Standing::Unstored => "cannot store its state; see its log",
            Standing::Abandoned => "was abandoned, and refuses its clients; stop it",
            Standing::KeepsOld => "keeps its clients with etcd, which is the source",
            Standing::Forwarding => "forwards its clients to this cluster",
        };
        format!("the proxy of member {:?} {text}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAIRED: u64 = 7;

    fn after_cutover() -> Directive {
        Directive {
            phase: Phase::Following.into(),
            source: Side::New.into(),
            proxies: vec![Proxy::default()],
            ..Directive::default()
        }
    }

    fn recovered(cluster_id: u64, ancestor: u64) -> Origin {
        Origin {
            cluster_id,
            is_recovered: true,
            ancestors: vec![ancestor],
            ..Origin::default()
        }
    }

    fn find(local: &Directive, origin: &Origin) -> Result<Directive, Standing> {
        let evidence = Evidence {
            paired_cluster: PAIRED,
            origin,
            is_original_running: false,
            reports: &Reports::new(),
        };
        conclude(local, &Proxy::default(), &evidence)
    }

    #[test]
    fn only_a_recovery_of_the_migrations_cluster_is_followed() {
        let mut origin = recovered(9, 1);
        assert_eq!(find(&after_cutover(), &origin), Err(Standing::Unrelated));
        origin.is_configured_as_replica = true;
        assert!(find(&after_cutover(), &origin).unwrap().names_successor(9));
        origin.is_recovered = false;
        assert_eq!(find(&after_cutover(), &origin), Err(Standing::Restored));
    }

    #[test]
    fn second_recovery_supersedes_the_first() {
        let first = find(&after_cutover(), &recovered(9, PAIRED)).unwrap();
        let second = find(&first, &recovered(8, 9)).unwrap();
        assert!(second.names_successor(8));
        assert!(second.supersedes(&first));
    }

    #[test]
    fn replaced_cluster_can_neither_override_a_recovery_nor_get_a_confirmation() {
        let ended = find(&after_cutover(), &recovered(9, PAIRED)).unwrap();
        let mut rollback = after_cutover();
        rollback.epoch += 1;
        rollback.set_phase(Phase::Draining);
        assert!(!rollback.supersedes(&ended));
        let reports = Reports::from([(String::new(), Contact::Reached(ended))]);
        assert_eq!(rollback.lagging(&reports).len(), 1);
    }
}
