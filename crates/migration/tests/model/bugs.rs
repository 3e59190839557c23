//! Planted bugs and violated assumptions, which show that the model can fail. Pass `--nocapture` to see their traces.

use quorate_migration::Side::{New, Old};

use crate::explore::Explorer;
use crate::operators::Command::*;
use crate::properties::Violation::{self, *};
use crate::world::Fault::*;
use crate::world::Scenario;

/// A defect in the model's I/O or its environment. The protocol's functions are never changed.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(crate) enum Bug {
    SkipsConfirmation,
    AcceptsEarlierConfirmation,
    PauseBlamesOldCluster,
    IgnoresFinalRevision,
    ComparesOnlyRevisions,
    DrainRetriesUnacknowledgedCopy,
    StoresWithoutEpochCheck,
    PublishesBeforeCommit,
    AbortKeepsFence,
    CommitsWithoutProxies,
    AdoptsEveryDirective,
    DirectiveIsNotDurable,
    AdmitsEveryWriter,
    StartupNeedsNewCluster,
    RoutesByNameOnly,
    IgnoresFenceAtStartup,
    ForcedRollbackSkipsConfirmation,
    AbandonsPartitionedProxy,
    AbandonedProxyStartsAlone,
    RecoveryIgnoresMissingProxy,
    RecoveryIsNotNoticed,
    ReplacedClusterKeepsSending,
}

#[test]
fn cutover_must_wait_for_every_proxy() {
    let scenario = Scenario::new(Old, &[Cutover]).faults(1, &[Timeout]);
    find(Bug::SkipsConfirmation, SplitBrain, &scenario);
}

#[test]
fn rollback_must_wait_for_every_proxy() {
    let scenario = Scenario::new(New, &[Rollback])
        .faults(2, &[Timeout, DelayedCopy])
        .writes(1);
    find(Bug::SkipsConfirmation, ReplicatorChangedSource, &scenario);
}

#[test]
fn confirmation_must_belong_to_the_attempt() {
    let scenario = Scenario::new(Old, &[Cutover, Cutover]).faults(2, &[Timeout]);
    find(Bug::AcceptsEarlierConfirmation, SplitBrain, &scenario);
}

#[test]
fn unreachable_proxy_must_not_be_waived() {
    let scenario = Scenario::new(Old, &[ForceCutover]).faults(1, &[Timeout]);
    find(Bug::PauseBlamesOldCluster, SplitBrain, &scenario);
}

#[test]
fn drain_must_read_the_final_revision() {
    let scenario = Scenario::new(Old, &[Cutover]).faults(1, &[Timeout]).writes(1);
    find(Bug::IgnoresFinalRevision, LostWrite, &scenario);
}

#[test]
fn drain_must_compare_contents() {
    let scenario = Scenario::new(New, &[Rollback])
        .faults(1, &[LeaseExpiry])
        .writes(1);
    find(Bug::ComparesOnlyRevisions, LostWrite, &scenario);
}

#[test]
fn drain_must_not_leave_a_write_in_flight() {
    let scenario = Scenario::new(New, &[Rollback])
        .faults(1, &[DelayedCopy])
        .writes(1);
    find(
        Bug::DrainRetriesUnacknowledgedCopy,
        ReplicatorChangedSource,
        &scenario,
    );
}

#[test]
fn store_must_check_the_epoch() {
    let scenario = Scenario::new(Old, &[Cutover]).faults(1, &[LeaderChange]);
    find(Bug::StoresWithoutEpochCheck, SplitBrain, &scenario);
}

#[test]
fn directive_must_be_committed() {
    let scenario = Scenario::new(New, &[Rollback]).faults(1, &[LeaderChange]);
    find(Bug::PublishesBeforeCommit, SplitBrain, &scenario);
}

#[test]
fn abort_must_lift_the_fence() {
    let scenario = Scenario::new(New, &[Rollback]).faults(1, &[Timeout]);
    find(Bug::AbortKeepsFence, Unavailable, &scenario);
}

#[test]
fn proxy_must_reject_earlier_directives() {
    let scenario = Scenario::new(Old, &[Cutover]);
    find(Bug::AdoptsEveryDirective, SplitBrain, &scenario);
}

#[test]
fn proxy_must_store_its_directive() {
    let scenario = Scenario::new(Old, &[Cutover]).faults(1, &[ProxyCrash]);
    find(Bug::DirectiveIsNotDurable, SplitBrain, &scenario);
}

#[test]
fn proxy_must_check_the_writer() {
    let scenario = Scenario::new(New, &[ForceRollback])
        .faults(1, &[DelayedCopy])
        .writes(1);
    find(Bug::AdmitsEveryWriter, ReplicatorChangedSource, &scenario);
}

#[test]
fn proxy_must_start_without_the_new_cluster() {
    let scenario = Scenario::new(Old, &[]).faults(2, &[Outage, ProxyCrash]);
    find(Bug::StartupNeedsNewCluster, EvaluationAffectedClients, &scenario);
}

#[test]
fn replaced_proxy_must_not_forward() {
    let scenario = Scenario::new(Old, &[Abandon(1), Register(2), Cutover])
        .proxies(2, &["a", "b", "b"])
        .faults(1, &[ProxyCrash]);
    find(Bug::RoutesByNameOnly, SplitBrain, &scenario);
}

#[test]
fn starting_proxy_must_adopt_a_fence() {
    let scenario = Scenario::new(New, &[Abandon(1), ForceRollback]).faults(1, &[ProxyCrash]);
    find(Bug::IgnoresFenceAtStartup, SplitBrain, &scenario);
}

#[test]
fn forced_rollback_must_wait_for_every_proxy() {
    let scenario = Scenario::new(New, &[ForceRollback]);
    find(Bug::ForcedRollbackSkipsConfirmation, SplitBrain, &scenario);
}

#[test]
fn abandoned_proxy_must_be_down() {
    let scenario = Scenario::new(Old, &[Abandon(1), Cutover]);
    find(Bug::AbandonsPartitionedProxy, SplitBrain, &scenario);
}

#[test]
fn abandoned_proxy_must_reach_a_peer() {
    let scenario = Scenario::new(New, &[ForceRollback]).faults(1, &[ProxyCrash]);
    find(Bug::AbandonedProxyStartsAlone, SplitBrain, &scenario);
}

#[test]
fn forced_cutover_must_not_leave_etcd_unfenced() {
    let scenario = Scenario::new(Old, &[ForceCutover]).proxies(0, &["a"]);
    find(Bug::CommitsWithoutProxies, ReplicaWithoutProxies, &scenario);
}

#[test]
fn paused_proxy_must_ask_every_proxy_after_a_recovery() {
    for (source, command) in [(Old, Cutover), (New, Rollback)] {
        let scenario = Scenario::new(source, &[command, Recover]);
        find(Bug::RecoveryIgnoresMissingProxy, SplitBrain, &scenario);
    }
}

#[test]
fn proxy_must_notice_a_recovery() {
    find(
        Bug::RecoveryIsNotNoticed,
        Unavailable,
        &Scenario::new(New, &[Recover]),
    );
}

#[test]
fn replaced_cluster_must_have_stopped() {
    let scenario = Scenario::new(New, &[Rollback, Recover]);
    find(Bug::ReplacedClusterKeepsSending, SplitBrain, &scenario);
}

#[test]
fn random_walks_can_find_a_bug() {
    let mut scenario = Scenario::new(Old, &[Cutover, Rollback]).faults(2, &[LeaderChange]);
    scenario.bug = Some(Bug::PublishesBeforeCommit);
    let mut explorer = Explorer::default();
    assert!((0..5_000).any(|seed| explorer.walk(&scenario, seed).is_err()));
}

/// Requires the expected violation with the bug, and no violation without it.
fn find(bug: Bug, expected: Violation, correct: &Scenario) {
    let mut explorer = Explorer::default();
    if let Err(found) = explorer.exhaust(correct) {
        panic!("the scenario fails without the bug: {found}");
    }
    // A bug that breaks safety can block clients first, which would end the search too early.
    explorer.skips_recovery = expected != Unavailable;
    let mut planted = correct.clone();
    planted.bug = Some(bug);
    let found = explorer
        .exhaust(&planted)
        .expect_err("the bug must cause a violation");
    eprintln!("{found}");
    assert_eq!(found.violation, expected);
}
