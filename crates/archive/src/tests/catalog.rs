//! Tests for the plans that result from a backup with a closed lineage.

use quorate_node::recovery::{self, Intent, Loss, MemberReport, Peer, PlanError, Site, SourceId};
use quorate_node::storage::ancestry::Attempt;
use quorate_raft::{Index, MemberKind};

use super::*;

#[test]
fn ordinary_successor_is_chosen_without_losses() {
    assert_eq!(losses(&taken_over_at("abc", 30), "a"), Ok(vec![]));
    assert_eq!(losses(&taken_over_at("xyz", 30), "x"), Ok(vec![]));
    assert_eq!(losses(&taken_over_at("xyz", 30), "m"), Ok(vec![]));
}

#[test]
fn closed_lineage_with_missed_writes_is_listed_as_a_loss() {
    let closed = Loss::OtherHistory(SourceId::Backup(Some(1)));
    assert_eq!(losses(&taken_over_at("abc", 25), "a"), Ok(vec![closed]));
}

#[test]
fn operator_must_choose_if_the_successor_may_be_a_drill() {
    for (accounted, address) in [(30, "a"), (25, "a"), (25, "m")] {
        let outcome = losses(&taken_over_at("xyz", accounted), address);
        assert!(
            matches!(outcome, Err(PlanError::SplitBrain(_))),
            "{accounted} at {address}: {outcome:?}"
        );
    }
}

/// Returns a backup whose first lineage has 30 entries from the addresses "abc". A cluster at `addresses` has closed
/// it, after a recovery that saw the entries up to `accounted`.
pub(super) fn taken_over_at(addresses: &str, accounted: u64) -> TestBackup {
    let backup = TestBackup::load();
    put_placed_heartbeat(&backup);
    let mut closing = backup.chunk(4).next();
    closing.closed_for = Some(Lineage(2));
    backup.put_chunk(5, &closing);

    let mut first = foreign_heartbeat_after(&backup.chunk(0));
    first.voters = placement(addresses, 2);
    backup.put(Lineage(2).log_object(0), &first.encode());

    let base = backup.archive.bases(LINEAGE).unwrap().remove(0);
    let mut end = backup.archive.base_end(&base).unwrap();
    let mut last = backup.chunk(3).entries.last().unwrap().id;
    last.index = Index(accounted);
    end.ancestry = end.ancestry.of_successor(end.cluster, last);
    end.ancestry.recovery = Some(Attempt { number: 1, nonce: 1 });
    end.cluster = first.writer.cluster;
    let name = BaseName {
        lineage: Lineage(2),
        ..base.name
    };
    backup.put(name.of(Piece::Part(0)), &[]);
    backup.put(name.of(Piece::End(1)), &end.encode());
    backup
}

/// Plans the recovery of one empty member at `address`.
fn losses(backup: &TestBackup, address: &str) -> Result<Vec<Loss>, PlanError> {
    let mut survey = recovery::Survey::default();
    let peer = Peer {
        address: address.to_owned(),
        kind: MemberKind::Full,
        site: Site::Primary,
    };
    survey.peers.insert(survey.local.clone(), peer);
    survey
        .reports
        .insert(survey.local.clone(), MemberReport::default());
    survey.external = backup.archive.catalog(None).unwrap().sources_for(&survey);

    let plan = recovery::plan(&survey, &Intent::Repair)?;
    assert_eq!(plan.rebuild().unwrap().source.id, SourceId::Backup(Some(2)));
    Ok(plan.losses)
}
