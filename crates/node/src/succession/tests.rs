//! Tests for restored and emptied members, and for the detection of split brain.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quorate_raft::{
    Config, Configuration, EntryId, GroupId, Index, Limits, MemberKind, Node, NodeId, Session, Status,
    Stored, Term,
};
use quorate_wal::MemDisk;

use super::*;
use crate::codec::frame::ClusterId;
use crate::codec::{Incarnation, Inquiry, Introduction, MemberContext, StartRecord};
use crate::golden::check_golden;
use crate::roster::Roster;
use crate::storage::ancestry::{Ancestry, Attempt};
use crate::storage::{Identity, RESTORED, identity};

const OLD: ClusterId = ClusterId(1);
const NEW: ClusterId = ClusterId(2);

fn old_data(index: u64) -> Provenance {
    Provenance {
        cluster: OLD,
        last: EntryId::new(Index(index), Term(3)),
        ..Provenance::default()
    }
}

/// The ancestry of a restore that has the old cluster's entries up to index 10.
fn restored() -> Ancestry {
    Ancestry {
        first_entry: RESTORED,
        first_revision: 7,
        ..Ancestry::default().of_successor(OLD, old_data(10).last)
    }
}

fn recovered() -> Ancestry {
    Ancestry {
        recovery: Some(Attempt { number: 1, nonce: 1 }),
        ..restored()
    }
}

fn directory_with(ancestry: &Ancestry) -> MemDisk {
    let disk = MemDisk::new();
    identity::write(
        &disk,
        Identity {
            cluster: NEW,
            node: NodeId(1),
            incarnation: Incarnation(1),
        },
    )
    .unwrap();
    ancestry.write(&disk).unwrap();
    disk
}

fn first_start(ancestry: &Ancestry) -> Option<FirstStart> {
    FirstStart::of(&directory_with(ancestry)).unwrap()
}

fn round(relatives: &mut Relatives, answer: Option<Provenance>) -> Option<Discovery> {
    let roster = Roster::new(NodeId(1), Arc::new(Configuration::unknown()), &Default::default());
    let answers = Vec::from_iter(answer.map(|answer| ("b:1".to_owned(), answer)));
    relatives
        .end_round(&answers, &roster)
        .map(|(_, discovery)| discovery)
}

#[test]
fn restored_data_starts_unless_a_peer_runs_another_cluster_or_has_newer_data() {
    for (peer, may_start) in [
        (PeerData::Unreachable, true),
        (PeerData::Empty, true),
        (PeerData::Leaderless(NEW), true),
        (PeerData::Idle(&old_data(10)), true),
        (PeerData::Idle(&old_data(11)), false),
        (PeerData::Leaderless(OLD), false),
        (PeerData::Serving(OLD), false),
    ] {
        let mut check = first_start(&restored()).unwrap();
        assert_eq!(check.check(&[("b", peer)]).is_ok(), may_start, "{peer:?}");
        assert_eq!(
            check.check(&[("b", PeerData::Unreachable)]).is_ok(),
            may_start,
            "{peer:?} is restarting"
        );
        assert_eq!(check.check(&[("b", PeerData::Empty)]), Ok(()));
    }
    assert!(first_start(&recovered()).is_none());
}

#[test]
fn provenance_encoding_matches_the_golden_file() {
    let provenance = Provenance {
        cluster: NEW,
        last: old_data(10).last,
        is_active: true,
        ancestry: recovered(),
    };
    let bytes = WireProvenance::from(&provenance).encode_to_vec();
    let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    let golden = include_str!("../../tests/golden/provenance-v1.txt");
    assert_eq!(golden.lines().nth(1), Some(hex.as_str()));
    assert_eq!(
        Provenance::from(WireProvenance::decode(&bytes[..]).unwrap()),
        provenance
    );
}

#[test]
fn import_waits_for_every_peer() {
    let mut check = first_start(&Ancestry {
        is_import: true,
        ..Ancestry::default()
    })
    .unwrap();
    let conflict = check.check(&[("b", PeerData::Empty), ("c", PeerData::Unreachable)]);
    assert_eq!(conflict, Err(RestoreConflict::Unconfirmed("c".to_owned())));
    assert_eq!(
        check.check(&[("b", PeerData::Empty), ("c", PeerData::Empty)]),
        Ok(())
    );
}

#[test]
fn split_brain_is_reported_while_a_related_cluster_may_have_other_writes() {
    let active = Provenance {
        is_active: true,
        ..old_data(10)
    };
    let unrelated = Provenance {
        cluster: ClusterId(9),
        ..active.clone()
    };
    for (peer, is_rival) in [
        (active, true),
        (old_data(11), true),
        (old_data(10), false),
        (unrelated, false),
    ] {
        let mut relatives = Relatives::open(&directory_with(&restored()), NEW);
        assert_eq!(round(&mut relatives, Some(peer.clone())), None);
        assert_eq!(relatives.finding(NodeId(1)).is_some(), is_rival, "{peer:?}");
        for _ in 0..10 {
            round(&mut relatives, None);
        }
        assert_eq!(relatives.finding(NodeId(1)), None);
    }
}

#[test]
fn recovered_cluster_passes_on_its_ancestry() {
    let peer = Provenance {
        cluster: NEW,
        last: RESTORED,
        is_active: true,
        ancestry: recovered(),
    };
    let mut joiner = Relatives::open(&MemDisk::new(), NEW);
    assert_eq!(
        round(&mut joiner, Some(peer.clone())),
        Some(Discovery::Ancestry(recovered()))
    );
    joiner.on_ancestry_saved(recovered());
    assert_eq!(round(&mut joiner, Some(peer)), None);
}

#[test]
fn cluster_yields_only_to_a_recovery_that_has_covered_a_quorum_of_its_addresses() {
    let old = Relatives::open(&MemDisk::new(), OLD);
    for (ancestry, addresses, must_yield) in [
        (recovered(), &["h:1", "h:2"][..], true),
        (recovered(), &["h:1", "staging:2"], false),
        (restored(), &["h:1", "h:2"], false),
    ] {
        let peer = active(NEW, ancestry, addresses);
        assert_eq!(old.yields_to(&peer, &members()), must_yield, "{peer:?}");
    }
}

#[test]
fn exactly_one_of_two_recoveries_of_a_cluster_yields() {
    let sides = [1, 2].map(|nonce| {
        let ancestry = Ancestry {
            recovery: Some(Attempt { number: 1, nonce }),
            ..restored()
        };
        active(ClusterId(10 + nonce), ancestry, &["h:1", "h:2", "h:3"])
    });
    let yields = [(0, 1), (1, 0)].map(|(own, peer)| {
        let mut relatives = Relatives::open(&directory_with(&sides[own].ancestry), sides[own].cluster);
        relatives.note_status(&status_with_leader());
        relatives.yields_to(&sides[peer], &members())
    });
    assert_eq!(yields, [true, false]);
}

/// A cluster with a leader, whose recovery has covered `addresses`.
fn active(cluster: ClusterId, mut ancestry: Ancestry, addresses: &[&str]) -> Provenance {
    ancestry.peers = addresses.iter().map(|&address| address.to_owned()).collect();
    Provenance {
        cluster,
        last: RESTORED,
        is_active: true,
        ancestry,
    }
}

fn status_with_leader() -> Status {
    let config = Config {
        id: NodeId(1),
        group: GroupId(0),
        kind: MemberKind::Full,
        session: Session(1),
        seed: 1,
        election_ticks: 10,
        heartbeat_ticks: 1,
        leases: None,
        limits: Limits::default(),
    };
    Status {
        leader: Some(NodeId(2)),
        ..Node::new(config, Stored::new(members())).unwrap().status()
    }
}

/// Three voters. Node `n` has the address `h:n`.
fn members() -> Configuration {
    let info = |n: u64| (NodeId(n), MemberContext::at("", format!("h:{n}")).into_info());
    let members = Configuration::new([1, 2, 3].map(NodeId), []).unwrap();
    members.with_info((1..=3).map(info)).unwrap()
}

fn unused_recovered_node() -> Relatives {
    let mut relatives = Relatives::open(&directory_with(&recovered()), NEW);
    relatives.begin_sibling_check(RESTORED);
    assert!(!relatives.end_sibling_check(), "no peer has been asked");
    relatives
}

fn sibling() -> Provenance {
    Provenance {
        cluster: ClusterId(3),
        last: RESTORED,
        is_active: false,
        ancestry: recovered(),
    }
}

#[test]
fn only_a_sibling_prevents_the_first_election_of_a_recovered_cluster() {
    let with_ancestors = |ancestors| Provenance {
        ancestry: Ancestry {
            ancestors,
            ..recovered()
        },
        ..sibling()
    };
    let replaced = Provenance {
        cluster: OLD,
        is_active: true,
        ..sibling()
    };
    let copy = Provenance {
        ancestry: restored(),
        ..sibling()
    };
    for (peer, may_elect) in [
        (None, true),
        (Some(old_data(11)), true),
        (Some(replaced), true),
        (Some(copy), true),
        (Some(with_ancestors([(ClusterId(9), RESTORED)].into())), true),
        (Some(with_ancestors([].into())), false),
        (Some(sibling()), false),
    ] {
        let mut relatives = unused_recovered_node();
        round(&mut relatives, peer.clone());
        assert_eq!(relatives.end_sibling_check(), may_elect, "{peer:?}");
    }
}

#[test]
fn sibling_prevents_the_election_until_its_address_answers_differently() {
    let mut relatives = unused_recovered_node();
    round(&mut relatives, Some(sibling()));
    for _ in 0..10 {
        round(&mut relatives, None);
    }
    assert!(!relatives.end_sibling_check());
    assert!(relatives.finding(NodeId(1)).is_some());

    round(&mut relatives, Some(old_data(10)));
    assert!(relatives.end_sibling_check());
}

#[test]
fn cluster_that_has_had_a_leader_is_not_checked_for_siblings() {
    let mut relatives = Relatives::open(&directory_with(&recovered()), NEW);
    relatives.begin_sibling_check(EntryId::new(Index(2), Term(2)));
    assert!(!relatives.is_checking_siblings());
}

#[test]
fn first_election_briefly_ignores_candidates_that_are_behind_a_connected_voter() {
    let members = Configuration::new([1, 2, 3].map(NodeId), [NodeId(4)]).unwrap();
    let ignored = |election: &mut FirstElection, index| {
        (0..10)
            .filter(|_| election.ignores(NodeId(2), old_data(index).last, &members))
            .count()
    };
    let after_meeting = |peer| {
        let mut election = FirstElection::default();
        election.meet(NodeId(peer), old_data(20).last);
        election
    };
    assert_eq!(ignored(&mut after_meeting(3), 19), 3);
    assert_eq!(ignored(&mut after_meeting(3), 20), 0);
    assert_eq!(ignored(&mut after_meeting(4), 19), 0, "a learner cannot lead");

    let mut election = after_meeting(3);
    election.forget(NodeId(3));
    assert_eq!(ignored(&mut election, 19), 0);
    let mut election = after_meeting(3);
    election.on_leader();
    assert_eq!(ignored(&mut election, 19), 0);
}

fn claim_from(address: &str) -> Option<Claim> {
    Claim::of(&Inquiry {
        rival: Some(OLD.0),
        claimants: vec![address.to_owned()],
        ..Inquiry::default()
    })
}

#[test]
fn claim_keeps_its_encoding() {
    let inquiry = Inquiry {
        address: String::new(),
        rival: Some(OLD.0),
        claimants: vec!["a:1".to_owned(), "b:1".to_owned()],
        ..Inquiry::default()
    };
    let encoded = bytes::Bytes::from(inquiry.encode_to_vec());
    check_golden("claim.hex", [&encoded]);
    assert_eq!(Inquiry::decode(encoded), Ok(inquiry));
}

#[test]
fn claim_stops_only_a_cluster_that_was_just_bootstrapped() {
    for (last, rounds, must_stop) in [
        (EntryId::ZERO, 5, true),
        (EntryId::ZERO, 600, false),
        (RESTORED, 0, false),
    ] {
        let mut node = LoneBootstrap::new(Some(StartRecord::default().next(1, last)));
        (0..rounds).for_each(|_| node.end_round());
        assert_eq!(node.on_claim(&claim_from("b:1").unwrap()), must_stop);
        assert!(node.finding(NodeId(1)).is_some());
        (0..10).for_each(|_| node.end_round());
        assert_eq!(node.finding(NodeId(1)), None);
    }
}

#[test]
fn lone_member_elects_itself_only_after_former_peers_could_have_claimed_it() {
    let timeout = Duration::from_secs(1);
    let waiting = || {
        let mut node = LoneBootstrap::new(Some(StartRecord::default().next(1, EntryId::ZERO)));
        node.begin_wait();
        node
    };
    let released_at =
        |mut node: LoneBootstrap| (0..60).find(|second| node.end_wait(timeout * *second, timeout));
    assert_eq!(released_at(waiting()), Some(2));

    let mut called = waiting();
    called.on_call();
    assert_eq!(released_at(called), Some(4));

    let mut claimed = waiting();
    assert!(claimed.on_claim(&claim_from("b:1").unwrap()));
    assert_eq!(released_at(claimed), None);
}

#[test]
fn claim_with_a_malformed_address_is_ignored() {
    for address in ["", "b :1", "b:1\nimport", &"b".repeat(300)] {
        assert_eq!(claim_from(address), None);
    }
}

#[test]
fn only_a_missing_former_member_of_a_recovered_cluster_is_invited() {
    let answer = |cluster, ancestry, size| {
        let ancestry = Ancestry {
            peers: ["a:1", "b:1"].map(String::from).into(),
            ..ancestry
        };
        Introduction {
            cluster,
            node: None,
            members: Configuration::new((1..=size).map(NodeId), []).unwrap(),
            was_here: false,
            start: None,
            provenance: Some(
                Provenance {
                    cluster,
                    last: RESTORED,
                    is_active: true,
                    ancestry,
                }
                .encode(),
            ),
        }
    };
    let inviting = answer(NEW, recovered(), 1);
    let remembering = Introduction {
        node: Some(NodeId(2)),
        ..inviting.clone()
    };
    assert_eq!(Invitation::find("b:1", &[&inviting]).unwrap().cluster, NEW);
    assert_eq!(Invitation::find("c:1", &[&inviting]), None);
    assert_eq!(Invitation::find("b:1", &[&inviting, &remembering]), None);
    assert_eq!(
        Invitation::find("b:1", &[&inviting, &answer(OLD, Ancestry::default(), 2)]),
        None
    );
    assert_eq!(Invitation::find("b:1", &[&answer(NEW, restored(), 1)]), None);
    assert_eq!(Invitation::find("b:1", &[&answer(NEW, recovered(), 2)]), None);
}
