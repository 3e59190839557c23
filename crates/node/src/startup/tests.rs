//! Tests of the decisions, with constructed answers and an in-memory disk.

use quorate_raft::{EntryId, Index, Term};
use quorate_wal::MemDisk;

use super::*;
use crate::codec::{Incarnation, MemberContext};
use crate::storage::ancestry::{self, Ancestry};
use crate::storage::outline::GROUP;
use crate::storage::{Identity, Options, Storage, whole_file};

const CLUSTER: ClusterId = ClusterId(7);
const OTHER_CLUSTER: ClusterId = ClusterId(8);
const OWN: NodeId = NodeId(1);

type Outcome = Result<Option<Decision>, Conflict>;

fn configured(start: Start) -> Configured {
    Configured {
        cluster: CLUSTER,
        node: OWN,
        initial_members: vec![OWN, NodeId(2), NodeId(3)],
        address: "h:1".to_owned(),
        start,
    }
}

fn unmanaged_ids() -> [Ids; 2] {
    [Ids::Derived, Ids::Chosen].map(|ids| ids(configured(Start::Bootstrap)))
}

fn all_ids() -> Vec<Ids> {
    unmanaged_ids().into_iter().chain([Ids::Stored]).collect()
}

/// Nodes 1 to 3 are voters and node 4 is a learner. Node `n` has the address `h:n`.
fn members() -> Configuration {
    let info = |n: u64| (NodeId(n), MemberContext::at("", format!("h:{n}")).into_info());
    let members = Configuration::new([1, 2, 3].map(NodeId), [NodeId(4)]).unwrap();
    members.with_info((1..=4).map(info)).unwrap()
}

/// The answer of a peer without a leader or any entry, which has `node` at the address.
fn answer(node: Option<u64>, was_here: bool) -> Introduction {
    Introduction {
        cluster: CLUSTER,
        node: node.map(NodeId),
        members: members(),
        was_here,
        start: None,
        provenance: Some(Provenance::default().encode()),
    }
}

fn answer_with_leader() -> Introduction {
    let provenance = Provenance {
        is_active: true,
        last: EntryId::new(Index(9), Term(1)),
        ..Provenance::default()
    };
    Introduction {
        provenance: Some(provenance.encode()),
        ..answer(Some(1), false)
    }
}

fn decide(startup: &mut Startup, answers: &[Introduction], is_complete: bool) -> Outcome {
    let peers = answers
        .iter()
        .map(|answer| PeerAnswer::of_inquiry("peer", Some(answer)));
    startup.decide(&Round {
        peers: peers.collect(),
        is_complete,
    })
}

fn plan_of(outcome: Outcome) -> StartPlan {
    let Ok(Some(Decision::Start(plan))) = outcome else {
        panic!("the member does not start: {outcome:?}");
    };
    plan
}

fn empty(ids: Ids) -> Startup {
    Startup::inspect(ids, None).unwrap().unwrap()
}

fn used_disk() -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let options = Options {
        directory: "data".to_owned(),
        identity: Identity {
            cluster: CLUSTER,
            node: OWN,
            incarnation: Incarnation(1),
        },
        group: GROUP,
        configuration: members(),
        wal: quorate_wal::Options {
            segment_bytes: 64 << 10,
            ..quorate_wal::Options::new(1)
        },
    };
    drop(Storage::open(Arc::clone(&disk), options).unwrap());
    disk
}

fn used(ids: Ids) -> Startup {
    Startup::inspect(ids, Some(&used_disk())).unwrap().unwrap()
}

fn read_backup(startup: &mut Startup, result: Result<BackupAnswer, BackupFailure>) {
    let reader: BackupReader = Box::new(move |_| result.clone());
    let question = startup.begin_backup_check().unwrap();
    startup.on_backup(question.ask(&reader));
}

#[test]
fn empty_member_that_a_peer_has_seen_is_refused() {
    for ids in unmanaged_ids() {
        let answers = [answer(Some(1), false), answer(Some(1), true)];
        let outcome = decide(&mut empty(ids.clone()), &answers, true);
        assert_eq!(outcome, Err(Conflict::DataLost("peer".to_owned())));

        // The first peer may have lost its data too, so its answer must not end the wait.
        assert_eq!(decide(&mut empty(ids.clone()), &answers[..1], false), Ok(None));
        let plan = plan_of(decide(&mut empty(ids), &answers[..1], true));
        assert_eq!((plan.node, plan.start), (OWN, Start::Bootstrap));
    }
}

#[test]
fn replacement_with_a_chosen_id_starts_at_the_address_of_the_lost_member() {
    let ids = Ids::Chosen(Configured {
        node: NodeId(5),
        ..configured(Start::Join)
    });
    let plan = plan_of(decide(&mut empty(ids), &[answer(Some(1), true)], false));
    assert_eq!((plan.node, plan.start), (NodeId(5), Start::Join));
}

#[test]
fn empty_member_with_a_new_address_asks_about_its_recorded_one() {
    let mut startup = empty(Ids::Chosen(Configured {
        address: "new:1".to_owned(),
        ..configured(Start::Bootstrap)
    }));
    assert_eq!(decide(&mut startup, &[answer(None, false)], true), Ok(None));
    assert_eq!(startup.address_to_ask_about(), "h:1");
    assert!(decide(&mut startup, &[answer(Some(1), true)], true).is_err());
}

#[test]
fn member_with_derived_ids_joins_only_if_it_was_added_and_never_seen() {
    let node_of = |start, answers: &[Introduction]| {
        let outcome = decide(&mut empty(Ids::Derived(configured(start))), answers, true);
        outcome.map(|decision| plan_of(Ok(decision)).node.0)
    };
    let lost = Err(Conflict::DataLost("peer".to_owned()));
    for start in [Start::Bootstrap, Start::Join] {
        assert_eq!(node_of(start, &[answer(Some(4), false)]), Ok(4));
        // The first peer lags behind, and still has the replaced member at the address.
        assert_eq!(
            node_of(start, &[answer(Some(3), true), answer(Some(4), false)]),
            Ok(4)
        );
        assert_eq!(
            node_of(start, &[answer(Some(4), false), answer(Some(4), true)]),
            lost
        );
    }
    assert_eq!(node_of(Start::Bootstrap, &[answer(Some(3), false)]), Ok(1));
    assert_eq!(node_of(Start::Bootstrap, &[]), Ok(1));
    assert_eq!(
        node_of(Start::Join, &[answer(None, false)]),
        Err(Conflict::NotAdded)
    );
}

#[test]
fn existing_backup_prevents_a_bootstrap_unless_a_peer_has_data() {
    let backup = || Ok(BackupAnswer::Exists);
    for ids in unmanaged_ids() {
        for result in [backup(), Err(BackupFailure::Key(String::new()))] {
            let mut startup = empty(ids.clone());
            read_backup(&mut startup, result);
            let empty_peer = [answer(Some(1), false)];
            assert_eq!(decide(&mut startup, &empty_peer, true), Ok(None));
            assert_eq!(
                decide(&mut startup, &empty_peer, true),
                Err(Conflict::BackupExists)
            );
        }

        let mut late = empty(ids.clone());
        read_backup(&mut late, backup());
        plan_of(decide(&mut late, &[answer_with_leader()], true));

        for result in [Ok(BackupAnswer::Nothing), Err(BackupFailure::Unavailable)] {
            let mut startup = empty(ids.clone());
            read_backup(&mut startup, result);
            plan_of(decide(&mut startup, &[], true));
        }
    }
}

#[test]
fn empty_member_does_not_bootstrap_next_to_a_restored_peer() {
    let provenance = Provenance {
        ancestry: Ancestry::default().of_successor(CLUSTER, EntryId::ZERO),
        ..Provenance::default()
    };
    let restored = [Introduction {
        cluster: cluster_id::restored(CLUSTER, 5),
        provenance: Some(provenance.encode()),
        ..answer(Some(1), false)
    }];
    for ids in unmanaged_ids() {
        let outcome = decide(&mut empty(ids), &restored, true);
        assert_eq!(outcome, Err(Conflict::PeerRestored("peer".to_owned())));
    }
}

#[test]
fn empty_member_asks_its_peers_again_after_it_has_waited_for_the_backup() {
    for ids in unmanaged_ids() {
        let mut startup = empty(ids);
        assert!(startup.begin_backup_check().is_some());
        assert_eq!(decide(&mut startup, &[], true), Ok(None));
        startup.on_backup(BackupEvidence::default());
        assert_eq!(decide(&mut startup, &[], true), Ok(None));
        assert!(decide(&mut startup, &[answer(Some(1), true)], true).is_err());
    }
}

#[test]
fn member_whose_cluster_id_may_not_be_unique_names_its_directories() {
    for ids in all_ids() {
        let directories = (!matches!(ids, Ids::Stored)).then(|| vec![Incarnation(1)]);
        let expected = BackupCheck::Start(Claimant {
            cluster: CLUSTER,
            directories,
            recovery: None,
        });
        let reader: BackupReader = Box::new(move |check| {
            assert_eq!(*check, expected);
            Ok(BackupAnswer::Replaced)
        });
        assert!(used(ids).begin_backup_check().unwrap().ask(&reader).is_replaced);
    }
}

#[test]
fn replaced_data_does_not_start_even_if_its_cluster_has_a_leader() {
    for ids in all_ids() {
        let mut startup = used(ids);
        read_backup(&mut startup, Ok(BackupAnswer::Replaced));
        let outcome = decide(&mut startup, &[answer_with_leader()], true);
        assert_eq!(outcome, Err(Conflict::Replaced(CLUSTER)));
    }
}

#[test]
fn backup_has_the_same_effect_on_data_for_all_entry_points() {
    let behind = Hold::Behind {
        last: Index::ZERO,
        backed_up: Index(5),
    };
    for (backup, expected) in [
        (Ok(BackupAnswer::Committed(Index(0))), Ok(None)),
        (Ok(BackupAnswer::Committed(Index(5))), Ok(Some(behind))),
        (Ok(BackupAnswer::Nothing), Ok(None)),
        (Err(BackupFailure::OutdatedKey), Ok(Some(Hold::OutdatedKey))),
        (Err(BackupFailure::Key(String::new())), Ok(None)),
        (Err(BackupFailure::Unavailable), Ok(None)),
    ] {
        for ids in all_ids() {
            let mut startup = used(ids.clone());
            read_backup(&mut startup, backup.clone());
            let outcome = decide(&mut startup, &[], true).map(|decision| plan_of(Ok(decision)).hold);
            assert_eq!(outcome, expected, "{ids:?}");
            // A leader ends every hold.
            assert_eq!(
                plan_of(decide(&mut startup, &[answer_with_leader()], false)).hold,
                None
            );
        }
    }
}

#[test]
fn restart_waits_for_neither_peers_nor_the_backup_once_one_of_them_has_answered() {
    for ids in all_ids() {
        plan_of(decide(&mut used(ids.clone()), &[], false));

        let mut startup = used(ids.clone());
        read_backup(&mut startup, Ok(BackupAnswer::Nothing));
        plan_of(decide(&mut startup, &[], false));

        let mut startup = used(ids);
        assert!(startup.begin_backup_check().is_some());
        assert_eq!(decide(&mut startup, &[answer(Some(1), true)], true), Ok(None));
        plan_of(decide(&mut startup, &[answer_with_leader()], false));
    }
}

#[test]
fn directory_overrides_derived_ids_but_not_chosen_ones() {
    let other = Configured {
        cluster: OTHER_CLUSTER,
        ..configured(Start::Bootstrap)
    };
    let cluster_of = |ids| plan_of(decide(&mut used(ids), &[], true)).cluster;
    assert_eq!(cluster_of(Ids::Derived(other.clone())), CLUSTER);
    assert_eq!(cluster_of(Ids::Chosen(other)), OTHER_CLUSTER);
}

#[test]
fn newer_metadata_file_is_refused_for_all_entry_points() {
    for ids in all_ids() {
        let disk = used_disk();
        whole_file::replace(disk.as_ref(), ancestry::FILE, "quorate ancestry\nformat 2\n").unwrap();
        let refusal = Startup::inspect(ids, Some(&disk)).err();
        assert!(
            matches!(refusal, Some(StorageError::NewerFormat { .. })),
            "{refusal:?}"
        );
    }
}

#[test]
fn restored_data_with_a_corrupt_ancestry_does_not_start_beside_another_cluster() {
    for ids in all_ids() {
        let disk = used_disk();
        whole_file::remove(disk.as_ref(), "PROGRESS").unwrap();
        whole_file::replace(disk.as_ref(), ancestry::FILE, "quorate ancestry\nformat 1\n").unwrap();
        let mut startup = Startup::inspect(ids, Some(&disk)).unwrap().unwrap();
        let original = Introduction {
            cluster: OTHER_CLUSTER,
            ..answer_with_leader()
        };
        let outcome = decide(&mut startup, &[original], true);
        assert!(matches!(outcome, Err(Conflict::Restore(_))), "{outcome:?}");
    }
}
