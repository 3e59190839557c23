//! The paths of a command before it is applied: the core, the peer protocol and the log.

use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use quorate_node::codec::{Frame, frame};
use quorate_raft::message::AppendEntries;
use quorate_raft::{
    Config, Configuration, Entry, EntryId, Envelope, GroupId, Index, Input, Limits, LogSlice, MemberKind,
    Message, Node, NodeId, Outcome, Payload, Proposal, Ready, RoleKind, Session, Stored, Term, Ticket,
};
use quorate_wal::{MemDisk, Options, Record, Wal};

use super::{counted, value};

/// An operation is one command that three nodes commit and apply.
pub(crate) fn commit(outstanding: u64) -> u64 {
    let mut cluster = Cluster {
        nodes: MEMBERS.map(node),
        network: Vec::new(),
        ready: Ready::default(),
    };
    while cluster.nodes[0].status().role != RoleKind::Leader {
        cluster.settle(Input::Tick);
    }
    let command = value();
    let batches = counted(5120 / outstanding, &mut |batch| {
        let proposal = |n| Proposal {
            ticket: Ticket(batch * outstanding + n),
            command: command.clone(),
        };
        let proposals = (0..outstanding).map(proposal).collect();
        assert_eq!(cluster.settle(Input::Propose(proposals)), outstanding);
    });
    batches * outstanding
}

/// An operation encodes and decodes an `AppendEntries` with one batch.
pub(crate) fn peer_message() -> u64 {
    let entry = |index| Entry {
        id: EntryId::new(Index(index), Term(1)),
        payload: Payload::Command(value()),
    };
    let slice = LogSlice::new(EntryId::ZERO, (1..=BATCH).map(entry).collect()).expect("no gap");
    let envelope = Envelope {
        group: GroupId(1),
        from: NodeId(1),
        to: NodeId(2),
        term: Term(1),
        message: Message::AppendEntries(AppendEntries {
            slice,
            commit: Index::ZERO,
        }),
    };
    let mut buffer = BytesMut::new();
    counted(500, &mut |_| {
        frame::encode_message(&envelope, &mut buffer);
        let decoded = frame::decode(&mut buffer, 1 << 20);
        assert!(matches!(decoded, Ok(Some(Frame::Message(_)))));
    })
}

/// An operation appends one batch and syncs it, on a disk in memory.
pub(crate) fn log_append() -> u64 {
    let options = Options {
        segment_bytes: 4 << 20,
        ..Options::new(1)
    };
    let (mut wal, _) =
        Wal::open(Arc::new(MemDisk::new()), Path::new("/wal"), options).expect("an empty disk");
    let body = value();
    counted(500, &mut |batch| {
        let record = |n| Record::Entry {
            group: 1,
            index: batch * BATCH + n,
            term: 1,
            body: body.clone(),
        };
        let records: Vec<_> = (1..=BATCH).map(record).collect();
        wal.append(&records).expect("no gap");
        wal.sync().expect("the disk has no faults");
    })
}

struct Cluster {
    nodes: [Node; 3],
    network: Vec<Envelope>,
    ready: Ready,
}

impl Cluster {
    /// Gives `input` to the first node and runs until nothing moves. Returns the number of commands committed.
    fn settle(&mut self, input: Input) -> u64 {
        let Self {
            nodes,
            network,
            ready,
        } = self;
        let mut committed = 0;
        nodes[0].step(input);
        loop {
            for node in &mut *nodes {
                while node.ready_into(ready) {
                    network.append(&mut ready.send);
                    for resolved in &ready.resolved {
                        committed += u64::from(matches!(resolved.outcome, Outcome::Committed(_)));
                    }
                    if let Some(write) = &ready.write {
                        node.step(Input::Persisted(write.seq));
                    }
                    if let Some(last) = ready.apply.last() {
                        node.step(Input::Applied(last.id.index));
                    }
                }
            }
            if network.is_empty() {
                return committed;
            }
            for envelope in network.drain(..) {
                let to = MEMBERS.iter().position(|id| *id == envelope.to);
                nodes[to.expect("a member")].step(Input::Receive(envelope));
            }
        }
    }
}

fn node(id: NodeId) -> Node {
    let config = Config {
        id,
        group: GroupId(1),
        kind: MemberKind::Full,
        session: Session(id.0),
        seed: id.0,
        election_ticks: 10,
        heartbeat_ticks: 1,
        leases: None,
        limits: Limits {
            // The window is soon full, as in a node that has run for a while.
            window_bytes: 256 << 10,
            ..Limits::default()
        },
    };
    let voters = Configuration::new(MEMBERS, []).expect("three voters");
    Node::new(config, Stored::new(voters)).expect("the timeouts fit")
}

const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The entries in a message, and in an append to the log.
const BATCH: u64 = 16;
