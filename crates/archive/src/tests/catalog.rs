//! Tests for the plans that result from a backup with a closed lineage.

use quorate_node::recovery::{self, Intent, Loss, MemberReport, Peer, PlanError, Site, SourceId};
use quorate_node::storage::ancestry::Attempt;
use quorate_raft::{Index, MemberKind};

use super::*;

#[test]
fn ordinary_successor_is_chosen_without_losses() {
    assert_eq!(losses(&taken_over(30)), Ok(vec![]));
}

#[test]
fn closed_lineage_with_missed_writes_is_listed_as_a_loss() {
    let closed = Loss::OtherHistory(SourceId::Backup(Some(1)));
    assert_eq!(losses(&taken_over(25)), Ok(vec![closed]));
}

/// Returns a backup whose first lineage has 30 entries. Another cluster has closed it, after a recovery that saw the
/// entries up to `accounted`.
fn taken_over(accounted: u64) -> TestBackup {
    let backup = TestBackup::load();
    let mut closing = backup.chunk(3).next();
    closing.closed_for = Some(Lineage(2));
    backup.put_chunk(4, &closing);

    let first = foreign_heartbeat_after(&backup.chunk(0));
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

/// Plans the recovery of one empty member.
fn losses(backup: &TestBackup) -> Result<Vec<Loss>, PlanError> {
    let mut survey = recovery::Survey::default();
    let peer = Peer {
        address: "a:1".to_owned(),
        kind: MemberKind::Full,
        site: Site::Primary,
    };
    survey.peers.insert(survey.local.clone(), peer);
    survey
        .reports
        .insert(survey.local.clone(), MemberReport::default());
    survey.external = backup.archive.catalog(None).unwrap();

    let plan = recovery::plan(&survey, &Intent::Repair)?;
    assert_eq!(plan.rebuild().unwrap().source.id, SourceId::Backup(Some(2)));
    Ok(plan.losses)
}
