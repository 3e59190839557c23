//! Tests for a joining member that deletes its old data early, because the disk cannot also hold the new copy.

use super::*;
use crate::managed::old_data::OldData;
use crate::storage::KnownPeers;

#[test]
fn old_data_is_kept_if_space_was_added_after_the_examination() {
    for (capacity, is_kept) in [(SMALL_DISK, false), (LARGE_DISK, true)] {
        let mut member = JoiningMember::without_space();
        member.examine();
        member.disk.set_capacity(capacity);
        member.end_round();
        assert_eq!(member.has_old_data("set-aside/1"), is_kept, "{capacity} bytes");
    }
}

#[test]
fn search_for_old_data_continues_until_the_configuration_is_known() {
    let mut member = JoiningMember::without_space();
    // Without an identity file, only the recorded peer shows which cluster this directory belongs to.
    write_node_files(&member.disk, "set-aside/2", "old");
    let unidentified = directory(&member.disk).subdirectory(Path::new("set-aside/2"));
    let mut peers = KnownPeers::open(unidentified, "data").unwrap();
    peers.first_seen(NodeId(2), Incarnation(2)).unwrap();

    member.examine();
    member.end_round();
    assert!(!member.has_old_data("set-aside/1"));
    assert!(member.has_old_data("set-aside/2"));

    member.status.configuration = status().configuration;
    member.examine();
    member.end_round();
    assert!(!member.has_old_data("set-aside/2"));
}

struct JoiningMember {
    disk: MemDisk,
    status: Status,
    old_data: OldData,
    actions: Actions,
}

impl JoiningMember {
    /// Returns a member that has old data in `set-aside/1`, and has not received a configuration yet.
    fn without_space() -> Self {
        let disk = MemDisk::new();
        let directory = Arc::new(directory(&disk));
        write_node_files(&disk, "set-aside/1", "old");
        write_identity(directory.subdirectory(Path::new("set-aside/1")).as_ref(), CLUSTER);
        disk.set_capacity(SMALL_DISK);

        let mut member = Self {
            disk,
            status: Status {
                configuration: Arc::new(Configuration::unknown()),
                ..status()
            },
            old_data: OldData::new(directory, CLUSTER, LEAST_FREE),
            actions: Actions::default(),
        };
        member.end_round();
        member
    }

    fn examine(&mut self) {
        let mut examination = self.actions.examination.take().expect("the search continues");
        examination.step(&self.status, &Snapshots::of(Arc::new(self.disk.clone())));
        self.old_data.on_examined(examination);
    }

    /// Ends a round in which both other voters report intact copies.
    fn end_round(&mut self) {
        let wanted = "a=h:1,b=h:2,c=h:3".parse().unwrap();
        let answers = Answers::from_iter([("b", 2), ("c", 3)].map(|(name, id)| {
            let peer = Status {
                id: NodeId(id),
                ..status()
            };
            let answer = ProcessStatus::of_member(name, CLUSTER, &peer, &wanted, true);
            (format!("h:{id}"), answer)
        }));
        self.old_data.end_round(&self.status, &answers, &mut self.actions);
    }

    fn has_old_data(&self, path: &str) -> bool {
        has_node_files(&self.disk, path, "old")
    }
}

const CLUSTER: ClusterId = ClusterId(8);
const SMALL_DISK: u64 = 1 << 20;
const LEAST_FREE: u64 = 2 * SMALL_DISK;
const LARGE_DISK: u64 = 2 * LEAST_FREE;
