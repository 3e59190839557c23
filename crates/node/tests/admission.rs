//! Tests of the checks in a peer handshake.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_node::admission::{Admission, Objection};
use quorate_node::codec::{Release, StreamKind};
use quorate_node::roster::{Contact, Roster};
use quorate_node::storage::{AtAddress, Storage};
use quorate_raft::{Configuration, EntryId, NodeId};
use quorate_wal::{Disk, MemDisk};

const JOINER: NodeId = NodeId(1);
const LEADER: NodeId = NodeId(2);

fn admission_of(node: NodeId) -> Admission {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let mut options = crate::storage::options(node.0.into());
    options.identity.node = node;
    let (storage, opened) = Storage::open(Arc::clone(&disk), options).unwrap();
    Admission::open(&disk, "data", opened.identity, &storage.progress_file()).unwrap()
}

/// The caller may run on a copy of the leader's directory. Its later start would make the leader look outdated.
#[test]
fn joining_node_records_no_start_of_a_caller_that_it_cannot_call_back() {
    let original = admission_of(LEADER).hello(JOINER, StreamKind::Messages);
    let start = original.start.unwrap();
    let mut copy = original;
    copy.start = Some(start.next(99, EntryId::ZERO));

    let mut joiner = admission_of(JOINER);
    joiner.known.first_seen(LEADER, original.incarnation).unwrap();
    let roster = |contacts| Roster::new(JOINER, Arc::new(Configuration::unknown()), &contacts);
    joiner.on_hello(&copy, &roster(BTreeMap::new()), None).unwrap();

    let contact = Contact {
        name: "b".to_owned(),
        address: "h:2".to_owned(),
    };
    let with_address = roster(BTreeMap::from([(LEADER, contact)]));
    let found = AtAddress::Start(start.name());
    joiner.on_hello(&original, &with_address, Some(found)).unwrap();
    assert!(joiner.starts.knows(LEADER, &start));
}

#[test]
fn caller_with_a_release_that_is_too_old_is_told_the_remedy_and_leaves_no_record() {
    let mut hello = admission_of(LEADER).hello(JOINER, StreamKind::Messages);
    assert_eq!(hello.release, Some(Release::OWN));
    let members = Configuration::new([JOINER, LEADER], []).unwrap();
    let roster = Roster::new(JOINER, Arc::new(members), &BTreeMap::new());
    let mut member = admission_of(JOINER);

    hello.release = Some(Release::new(0, 2, 2));
    let objection = member.on_hello(&hello, &roster, None).unwrap_err();

    let Objection::TooOld(error) = objection else {
        panic!("{objection:?}");
    };
    assert!(error.to_string().contains("Stop all members"), "{error}");
    assert!(!member.known.has_seen(LEADER));

    hello.release = Some(Release::OLDEST_PEER);
    member.known.first_seen(LEADER, hello.incarnation).unwrap();
    member.on_hello(&hello, &roster, None).unwrap();
}
