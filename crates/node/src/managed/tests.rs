//! Unit tests for managed clusters: parsing the members file, bootstrap and recovery preconditions, crash safety of
//! the data directory, and the status encoding.
//!
//! Each test drives one component with constructed peer answers and an in-memory disk. The simulator's `healing`
//! profile tests how several processes interact.

mod early_deletion;
mod late_mount;
mod listing_errors;
mod membership;
mod newer_data;
mod plans;
mod repairs;
mod returning;
mod space;
mod standby;

use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use quorate_raft::{
    Config, Configuration, EntryId, GroupId, Index, Limits, MemberInfo, MemberKind, Node, NodeId, Session,
    Status, Stored, Term,
};
use quorate_wal::{Disk, DiskOp, MemDisk, OpenMode};

use super::*;
use crate::codec::Incarnation;
use crate::codec::frame::ClusterId;
use crate::storage::{Identity, Snapshots, StorageError, identity};

#[test]
fn members_file_accepts_common_formatting_variations() {
    let text =
        "\u{feff}# Our cluster\r\nc=[::1]:3 witness\r\n\r\n  a=Host-1.example:1, b=10.0.0.2:2, # two\r\n";
    let wanted: Wanted = text.parse().unwrap();
    let members = wanted.members().iter();
    let members: Vec<_> = members.map(|it| (&*it.name, &*it.address, it.kind)).collect();
    let expected = [
        ("a", "host-1.example:1", MemberKind::Full),
        ("b", "10.0.0.2:2", MemberKind::Full),
        ("c", "[::1]:3", MemberKind::Witness),
    ];
    assert_eq!(members, expected);
    for text in ["a = h:1", "a=http://h:1/", "\"a=h:1\"", "'a' =\t'h:1'"] {
        assert_eq!(text.parse::<Wanted>().unwrap(), "a=h:1".parse().unwrap());
    }
}

#[test]
fn invalid_members_file_reports_the_problem_without_quoting_the_line() {
    for (text, expected) in [
        ("", "no members are listed"),
        ("a=h:1,b=h:2", "a two-member cluster loses quorum"),
        (
            "a=h:1\npassword: secret",
            "line 2: expected each member as NAME=HOST:PORT",
        ),
        (
            "a=https://user:secret@h:1",
            "line 1: invalid peer address; expected HOST:PORT",
        ),
        ("a=h:0", "line 1: missing or invalid peer port"),
        ("a=h", "line 1: missing or invalid peer port"),
        (
            "a=0.0.0.0:1",
            "line 1: 0.0.0.0 and [::] are not valid peer addresses",
        ),
        (
            "a=[::]:1",
            "line 1: 0.0.0.0 and [::] are not valid peer addresses",
        ),
        ("a=::1:5", "line 1: expected each member"),
        ("a=h:1,a=h:2,c=h:3", "duplicate member name \"a\""),
        ("a=h:1,b=H:01,c=h:3", "duplicate peer address h:1"),
        ("a=h:1 witness", "all members are witnesses"),
        (
            "a=h:1\nrecover a 1 1@1",
            "line 2: `recover` lines are not supported; delete this line",
        ),
    ] {
        let error = text.parse::<Wanted>().unwrap_err().to_string();
        assert!(
            error.starts_with(expected) && !error.contains("secret"),
            "{text}: {error}"
        );
    }
}

#[test]
fn only_the_process_at_the_listed_address_bootstraps_a_single_member_cluster() {
    let wanted: Wanted = "a=h:1".parse().unwrap();
    let [mut found, mut other] = [1, 2].map(|id| Joiner::new("a", NodeId(id), PriorData::Nothing));
    let asked = other.addresses_to_poll(&wanted).into_iter();
    let answers = Answers::from_iter(asked.map(|address| (address, found.process_status(&wanted))));
    assert_eq!(
        other.decide(&wanted, &answers),
        JoinDecision::Wait(Wait::Displaced)
    );
    for _ in 0..8 {
        assert_eq!(
            found.decide(&wanted, &answers),
            JoinDecision::Wait(Wait::ForAgreement)
        );
    }
    assert!(
        matches!(found.decide(&wanted, &answers), JoinDecision::Bootstrap(assignment) if assignment.cluster.0 != assignment.node.0)
    );
}

#[test]
fn single_member_does_not_bootstrap_while_an_existing_cluster_connects_to_it() {
    let wanted = "a=h:1".parse().unwrap();
    let answers = Answers::default();
    let mut alone = Joiner::new("a", NodeId(1), PriorData::Nothing);
    for round in 0..100 {
        if round % 4 == 0 {
            alone.on_peer_connection(ClusterId(8));
        }
        assert_eq!(
            alone.decide(&wanted, &answers),
            JoinDecision::Wait(Wait::Expected(ClusterId(8)))
        );
    }
    assert!((0..8).any(|_| matches!(alone.decide(&wanted, &answers), JoinDecision::Bootstrap(_))));
}

/// Returns the status of node 1 in a three-member cluster without a leader. Its log ends at index 12, term 3.
fn status() -> Status {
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
    let members = Configuration::new([1, 2, 3].map(NodeId), []).unwrap();
    Status {
        last: EntryId::new(Index(12), Term(3)),
        ..Node::new(config, Stored::new(members)).unwrap().status()
    }
}

#[test]
fn quorum_loss_is_reported_after_the_timeout() {
    let status = status();
    let wanted = "a=h:1,b=h:2,c=h:3".parse().unwrap();
    let mut reconciler = Reconciler::new("a", ClusterId(8), Duration::from_secs(1));
    let decide =
        |second| reconciler.decide(&status, &wanted, &Answers::default(), Duration::from_secs(second));
    assert_eq!([0, 4, 5].map(decide), [None, None, Some(Action::Halted)]);
}

#[test]
fn stalled_examination_is_reported_and_not_started_twice() {
    let status = status();
    let disk = MemDisk::new();
    let mut old_data = old_data::OldData::new(Arc::new(directory(&disk)), ClusterId(8), 0);
    let round = |old_data: &mut old_data::OldData| {
        let mut actions = Actions::default();
        old_data.end_round(&status, &Answers::default(), &mut actions);
        actions
    };

    let stalled = round(&mut old_data).examination.unwrap();
    let rounds = Vec::from_iter((0..200).map(|_| round(&mut old_data)));
    assert!(rounds.iter().all(|actions| actions.examination.is_none()));
    assert!(rounds[100].findings.is_empty());
    let causes = Vec::from_iter(rounds[199].findings.iter().map(|finding| finding.cause));
    assert_eq!(causes, [crate::health::Cause::DiskSlow]);

    old_data.on_examined(stalled);
    let actions = round(&mut old_data);
    assert!(actions.examination.is_some());
    assert!(actions.findings.is_empty());
}

#[test]
fn witness_keeps_old_data_unless_peers_report_intact_copies() {
    for (kind, is_deleted) in [(MemberKind::Full, true), (MemberKind::Witness, false)] {
        let mut status = status();
        let disk = MemDisk::new();
        let info = MemberInfo {
            kind,
            ..MemberInfo::default()
        };
        let members = Configuration::clone(&status.configuration).with_info([(status.id, info)]);
        status.configuration = Arc::new(members.unwrap());
        status.leader = Some(NodeId(2));

        let directory = Arc::new(directory(&disk));
        write_node_files(&disk, "set-aside/1", "old");
        let cluster = ClusterId(8);
        let old = directory.subdirectory(Path::new("set-aside/1"));
        write_identity(old.as_ref(), cluster);

        let mut old_data = old_data::OldData::new(directory, cluster, 0);
        let mut actions = Actions::default();
        old_data.end_round(&status, &Answers::default(), &mut actions);
        let mut examination = actions.examination.take().unwrap();
        examination.step(&status, &Snapshots::of(Arc::new(disk)));
        old_data.on_examined(examination);
        old_data.end_round(&status, &Answers::default(), &mut actions);
        assert_eq!(actions.has_deleted, is_deleted, "{kind:?}");
    }
}

/// Runs an automatic restore, during which node files with the contents `data` appear in the data directory. Returns
/// whether the restored data was installed.
fn restore(disk: &MemDisk, data: &[&str]) -> Result<bool, StorageError> {
    let wanted = Arc::new("a=h:1".parse().unwrap());
    let mut process = Lifecycle::new("a", directory(disk));
    let inputs = Inputs {
        wanted,
        now: Duration::ZERO,
        fresh_id: NodeId(1),
        backup: Backup::Restorable,
        expects_cluster: false,
    };
    assert_eq!(process.start()?, None);
    process.addresses_to_poll(&inputs);
    while process.decide(&inputs, &Answers::default())? != Some(Next::Restore) {}
    write_node_files(disk, Directory::NEW_DATA, "new");
    for text in data {
        write_node_files(disk, "", text);
    }
    process.end_restore(true, &Answers::default())
}

fn write_identity(disk: &dyn Disk, cluster: ClusterId) {
    let owner = Identity {
        cluster,
        node: NodeId(9),
        incarnation: Incarnation(9),
    };
    identity::write(disk, owner).unwrap();
}

fn directory(disk: &MemDisk) -> Directory {
    Directory::new(
        Arc::new(disk.clone()),
        "data".into(),
        Box::new(|| Ok(Box::new(()))),
    )
}

/// Writes the files of a node, each with this text.
fn write_node_files(disk: &MemDisk, root: &str, text: &str) {
    let root = Path::new(root);
    disk.create_dir(&root.join("wal")).unwrap();
    for name in FILES {
        let file = disk.open(&root.join(name), OpenMode::CreateNew).unwrap();
        file.write_at(0, text.as_bytes())
            .and_then(|()| file.sync_data())
            .unwrap();
    }
    for ancestor in root.join("wal").ancestors() {
        disk.sync_dir(ancestor).unwrap();
    }
}

fn has_node_files(disk: &MemDisk, root: &str, text: &str) -> bool {
    let contents = FILES.map(|name| disk.contents(&Path::new(root).join(name)));
    contents
        .into_iter()
        .all(|it| it.is_ok_and(|it| it == text.as_bytes()))
}

const FILES: [&str; 3] = ["wal/00000001.wal", "PROGRESS", "STARTS.tmp"];

#[test]
fn restore_does_not_replace_data_that_appeared_while_it_ran() {
    for (data, expected) in [(&[][..], "new"), (&["mounted"], "mounted")] {
        let disk = MemDisk::new();
        assert_eq!(restore(&disk, data).unwrap(), data.is_empty());
        assert!(has_node_files(&disk, "", expected));
    }
}

#[test]
fn crash_while_installing_new_data_rolls_back_or_keeps_both_copies() {
    for (op, nth) in [DiskOp::Rename, DiskOp::SyncDir]
        .into_iter()
        .flat_map(|op| (1..20).map(move |nth| (op, nth)))
    {
        for crash in [MemDisk::kill_process, MemDisk::lose_unsynced] {
            let disk = MemDisk::new();
            write_node_files(&disk, "", "old");
            write_node_files(&disk, Directory::NEW_DATA, "new");
            disk.fail_nth(op, nth);
            let is_done = directory(&disk).install(Directory::NEW_DATA).is_ok();
            disk.clear_faults();
            crash(&disk);
            directory(&disk).finish_interrupted_moves().unwrap();
            let is_undone = !is_done && has_node_files(&disk, "", "old");
            assert!(
                is_undone || has_node_files(&disk, "", "new") && has_node_files(&disk, "set-aside/1", "old"),
                "{op:?} {nth}"
            );
        }
    }
}

#[test]
fn prior_data_includes_set_aside_and_unreadable_data_but_not_partial_restores() {
    let disk = MemDisk::new();
    let directory = directory(&disk);
    write_node_files(&disk, Directory::NEW_DATA, "half");
    assert_eq!(directory.prior_data(), PriorData::Nothing);
    write_node_files(&disk, "", "old");
    directory.set_aside().unwrap();
    assert!(!directory.has_data());
    assert_eq!(directory.prior_data(), PriorData::Unknown);

    directory.delete_set_aside(&["set-aside/1".into()]).unwrap();
    assert_eq!(disk.list(Path::new("")).unwrap(), [""; 0]);

    // A file with this name makes listing the directory fail.
    disk.open(Path::new("set-aside"), OpenMode::CreateNew).unwrap();
    assert_eq!(directory.prior_data(), PriorData::Unknown);
}

fn examples() -> [ProcessStatus; 3] {
    let unjoined = Unjoined {
        candidate: NodeId(7),
        prior_data: PriorData::Cluster(ClusterId(8)),
        wanted: 9,
        agreed: Some(ClusterId(10)),
    };
    let member = Membership {
        cluster: ClusterId(8),
        node: NodeId(1),
        members: Configuration::new([NodeId(1)], [NodeId(7)]).unwrap(),
        commit_index: Index(5),
        has_leader: true,
        is_wanted: true,
        list_checksum: None,
        durable_index: Index::ZERO,
        is_intact: false,
    };
    let later = Membership {
        list_checksum: Some(9),
        durable_index: Index(4),
        is_intact: true,
        ..member.clone()
    };
    [
        State::Unjoined(unjoined),
        State::Member(member.into()),
        State::Member(later.into()),
    ]
    .map(|state| ProcessStatus {
        name: "a".into(),
        state,
        provenance: None,
    })
}

#[test]
fn status_encoding_matches_the_golden_file_and_ignores_unknown_fields() {
    let golden = include_str!("../../tests/golden/standing-v1.txt");
    let hex = |process_status: &ProcessStatus| {
        String::from_iter(process_status.encode().iter().map(|byte| format!("{byte:02x}")))
    };
    assert_eq!(
        Vec::from_iter(golden.lines().skip(1)),
        examples().each_ref().map(hex)
    );
    for process_status in examples() {
        let with_new_field = [&process_status.encode()[..], &[0x78, 1]].concat();
        assert_eq!(ProcessStatus::decode(&with_new_field), Ok(process_status));
    }
}

proptest! {
    #[test]
    fn parsers_do_not_panic_on_arbitrary_input(text in "[a-c=:,#0-9 \n\\[\\]]{0,40}|.*", at in 0..30usize, byte: u8) {
        let _ = text.parse::<Wanted>();
        for process_status in examples() {
            let mut bytes = process_status.encode().to_vec();
            let at = at % bytes.len();
            bytes[at] = byte;
            let _ = ProcessStatus::decode(&bytes);
        }
    }
}
