//! Transfers from frame to frame, and the ways around records that no other member has.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_node::apply::{ApplyTask, Respond};
use quorate_node::codec::Frame;
use quorate_node::contract::Machine;
use quorate_node::storage::Snapshots;
use quorate_node::transfer::{Received, Receiver, Sender, Stream, TransferError};
use quorate_raft::{
    Entry, EntryId, Envelope, Index, MemberKind, Message, NodeId, Payload, SendSnapshot, Term,
};

use super::*;

const RECEIVER: NodeId = NodeId(3);

/// One stream from a sender, and the frames that are on their way to the receiver.
struct Line {
    sender: Sender,
    stream: Stream,
    frames: VecDeque<Frame>,
    is_pipelined: bool,
}

impl Line {
    /// The leader `from` of `term` offers its newest snapshot on the stream `number`.
    fn offer(snapshots: &Snapshots, (from, term): (u64, u64), number: u64) -> Self {
        let (meta, peer) = (snapshots.newest().unwrap().unwrap(), NodeId(from));
        let announcement = Envelope {
            group: GroupId(1),
            from: peer,
            to: RECEIVER,
            term: Term(term),
            message: Message::InstallSnapshot(meta.clone()),
        };
        let kind = MemberKind::Full;
        let request = SendSnapshot {
            kind,
            announcement,
            meta,
        };
        let mut sender = Sender::open(snapshots, &request, 7).unwrap();
        let mut frames = VecDeque::new();
        sender.offer(&mut queue(&mut frames)).unwrap();
        let requested = None;
        let stream = Stream {
            number,
            peer,
            requested,
        };
        Self {
            sender,
            stream,
            frames,
            is_pipelined: true,
        }
    }

    /// Carries one frame to the receiver, and its request back.
    fn step(&mut self, receiver: &mut Receiver) -> Result<Received, TransferError> {
        let received = receiver.on_frame(self.stream, self.frames.pop_front().unwrap())?;
        if let Received::Ask(request) = &received {
            self.sender
                .on_frame(request.clone(), 2000, &mut queue(&mut self.frames))?;
            while self.is_pipelined && self.sender.answer_ahead(2000, &mut queue(&mut self.frames))? {}
        }
        Ok(received)
    }

    /// Completes the transfer, and returns the frames that the receiver got in each round trip.
    fn round_trips(&mut self, receiver: &mut Receiver) -> Vec<Vec<Frame>> {
        let mut trips = Vec::new();
        let mut last = Received::Waiting;
        while !self.frames.is_empty() {
            trips.push(Vec::from(self.frames.clone()));
            for _ in 0..self.frames.len() {
                last = self.step(receiver).unwrap();
            }
        }
        assert!(matches!(last, Received::Complete(_)), "{last:?}");
        trips
    }

    /// Returns the number of frames that it took.
    fn finish(&mut self, receiver: &mut Receiver) -> Result<usize, TransferError> {
        let mut frames = 1;
        while !matches!(self.step(receiver)?, Received::Complete(_)) {
            frames += 1;
        }
        Ok(frames)
    }
}

fn queue(frames: &mut VecDeque<Frame>) -> impl FnMut(Frame) -> std::io::Result<()> {
    |frame| {
        frames.push_back(frame);
        Ok(())
    }
}

fn empty() -> (Member, Receiver) {
    let member = Member::with(&[]);
    let receiver = Receiver::new(RECEIVER, member.snapshots.clone());
    (member, receiver)
}

fn restore(member: &mut Member) {
    let restore = member.snapshots.newest().unwrap();
    let task = ApplyTask {
        restore,
        ..ApplyTask::default()
    };
    member.applier.process::<member::Nobody>(task).unwrap();
}

#[test]
fn a_transfer_is_resumed_by_its_sender_even_if_the_old_stream_is_not_closed() {
    let sender = Member::with(&HISTORY);
    let whole = Line::offer(&sender.snapshots, (1, 1), 1)
        .finish(&mut empty().1)
        .unwrap();
    let (mut member, mut receiver) = empty();
    let mut dead = Line::offer(&sender.snapshots, (1, 1), 1);
    (0..5).for_each(|_| drop(dead.step(&mut receiver).unwrap()));
    let mut next = Line::offer(&sender.snapshots, (1, 1), 2);
    next.step(&mut receiver).unwrap();
    assert!(dead.step(&mut receiver).is_err());
    assert_eq!(next.finish(&mut receiver).unwrap(), whole - 5);
    restore(&mut member);
    assert_eq!(numbers(&member.segments()), after(4));
}

/// Transfers a snapshot to two equal members, with and without pipelining, and checks that they get the same frames.
/// Returns the number of frames in each round trip of the pipelined transfer.
fn check_pipelining(sender: &Member, member: impl Fn() -> Member) -> Vec<usize> {
    let [sequential, pipelined] = [false, true].map(|is_pipelined| {
        let member = member();
        let mut line = Line::offer(&sender.snapshots, (1, 1), 1);
        line.is_pipelined = is_pipelined;
        line.round_trips(&mut Receiver::new(RECEIVER, member.snapshots.clone()))
    });
    assert!(sequential.iter().all(|frames| frames.len() == 1));
    assert_eq!(pipelined.concat(), sequential.concat());
    pipelined.iter().map(Vec::len).collect()
}

#[test]
fn sixteen_answers_are_in_flight_until_the_last_record() {
    let sender = Member::with(&[(2000, 2)]);
    let trips = check_pipelining(&sender, || Member::with(&[]));
    let [1, 2..=16, records @ .., 1..=16] = trips.as_slice() else {
        panic!("expected the offer, all chunks and then the records: {trips:?}");
    };
    assert!(!records.is_empty());
    assert!(records.iter().all(|answers| *answers == 16), "{trips:?}");
}

#[test]
fn answers_in_advance_stop_before_a_segment_that_the_receiver_keeps() {
    let sender = Member::with(&[(300, 1), (320, 1)]);
    let trips = check_pipelining(&sender, || {
        let member = damaged();
        // A segment with known corruption is fetched again, which leaves a gap before the other segments.
        assert!(member.segments().place(at(1)).unwrap().unwrap().read().is_err());
        member
    });
    assert_eq!(
        trips.len(),
        4,
        "expected the offer, the chunks and two gaps: {trips:?}"
    );
}

#[test]
fn pipelining_changes_no_frame_if_records_are_removed_or_lost() {
    let sender = Member::with(&HISTORY);
    for applied in 0..HISTORY.len() {
        check_pipelining(&sender, || Member::with(&HISTORY[..applied]));
    }
    check_pipelining(&damaged(), || Member::with(&[]));
}

#[test]
fn sender_resumes_after_losing_the_answers_in_flight() {
    let sender = Member::with(&HISTORY);
    let offer = || Line::offer(&sender.snapshots, (1, 1), 1);
    let total = offer().finish(&mut empty().1).unwrap();
    for delivered in 1..total {
        let (mut member, mut receiver) = empty();
        let mut line = offer();
        for _ in 0..delivered {
            line.step(&mut receiver).unwrap();
        }

        line.frames.clear();
        line.stream.number += 1;
        line.sender.offer(&mut queue(&mut line.frames)).unwrap();
        // Only the offer is delivered twice.
        assert_eq!(delivered + line.finish(&mut receiver).unwrap(), total + 1);
        restore(&mut member);
        assert_eq!(numbers(&member.segments()), after(4));
    }
}

#[test]
fn request_that_contradicts_an_answer_in_flight_ends_the_stream() {
    let sender = Member::with(&HISTORY);
    let (_member, mut receiver) = empty();
    let mut line = Line::offer(&sender.snapshots, (1, 1), 1);
    let Received::Ask(request) = line.step(&mut receiver).unwrap() else {
        panic!("the offer was not accepted");
    };
    let repeated = line.sender.on_frame(request, 2000, &mut queue(&mut line.frames));
    assert!(
        matches!(repeated, Err(TransferError::Unexpected(_))),
        "{repeated:?}"
    );
}

#[test]
fn a_later_leader_replaces_an_earlier_transfer_and_restarts_it() {
    let sender = Member::with(&HISTORY);
    let (_member, mut receiver) = empty();
    let mut earlier = Line::offer(&sender.snapshots, (1, 1), 1);
    (0..5).for_each(|_| drop(earlier.step(&mut receiver).unwrap()));
    let mut later = Line::offer(&sender.snapshots, (2, 2), 2);
    assert_eq!(
        later.step(&mut receiver).unwrap(),
        Received::Ask(Frame::Fetch(Fetch::Chunks { first: 0 }))
    );
    let refused = Line::offer(&sender.snapshots, (1, 1), 3).step(&mut receiver);
    assert!(matches!(refused, Ok(Received::Refuse(_))), "{refused:?}");
    later.finish(&mut receiver).unwrap();
}

/// A member with a snapshot after these commands, in which the receiver is not a voter.
fn leader_of_new_member(commands: &[(u64, u64)]) -> Snapshots {
    let mut member = Member::open(quorate_wal::MemDisk::new(), 2).unwrap();
    for command in commands {
        member.apply(*command).unwrap();
    }
    member.snapshot().unwrap();
    member.snapshots
}

#[test]
fn new_member_finishes_the_former_leaders_snapshot_and_installs_it_under_the_next() {
    let former = leader_of_new_member(&HISTORY[..3]);
    let next = leader_of_new_member(&HISTORY);
    let (_member, mut receiver) = empty();
    let offer = |receiver: &mut Receiver| Line::offer(&next, (2, 2), 2).step(receiver).unwrap();
    let mut line = Line::offer(&former, (1, 1), 1);
    while !matches!(line.step(&mut receiver).unwrap(), Received::Complete(_)) {
        assert!(matches!(offer(&mut receiver), Received::Refuse(_)));
    }
    let Received::Complete(announcement) = offer(&mut receiver) else {
        panic!("the finished snapshot is not used");
    };
    assert_eq!((announcement.from, announcement.term), (NodeId(2), Term(2)));
    assert_eq!(
        announcement.message,
        Message::InstallSnapshot(former.newest().unwrap().unwrap())
    );
    // The leader offers again if its log does not reach back to that snapshot.
    assert!(matches!(offer(&mut receiver), Received::Ask(_)));
}

#[test]
fn new_member_switches_to_the_next_leader_if_the_former_one_stalls_or_disconnects() {
    let snapshots = leader_of_new_member(&HISTORY);
    for (is_closed, most_offers) in [(true, 1), (false, 200)] {
        let (_member, mut receiver) = empty();
        let mut line = Line::offer(&snapshots, (1, 1), 1);
        line.step(&mut receiver).unwrap();
        if is_closed {
            receiver.on_closed(line.stream);
        }
        let mut offer = || Line::offer(&snapshots, (2, 2), 2).step(&mut receiver);
        assert!((0..most_offers).any(|_| matches!(offer(), Ok(Received::Ask(_)))));
    }
}

#[test]
fn a_broken_transfer_that_nobody_resumes_is_removed() {
    let (sender, (member, mut receiver)) = (Member::with(&HISTORY), empty());
    let mut line = Line::offer(&sender.snapshots, (1, 1), 1);
    line.step(&mut receiver).unwrap();
    let files = |receiver: &mut Receiver| {
        receiver.expire().unwrap();
        member.disk.list(Path::new("snapshots")).unwrap().len()
    };
    assert_eq!([files(&mut receiver), files(&mut receiver)], [1, 1]);
    receiver.on_closed(line.stream);
    assert_eq!([files(&mut receiver), files(&mut receiver)], [1, 0]);
}

/// A member whose record 1 is damaged.
fn damaged() -> Member {
    let member = Member::with(&[(300, 1)]).restart();
    member.disk.flip(&member.files()[0], 70, 1).unwrap();
    member
}

#[test]
fn a_record_that_no_member_has_travels_as_lost_and_is_repaired_when_it_turns_up() {
    let (sender, (mut member, mut receiver)) = (damaged(), empty());
    let mut line = Line::offer(&sender.snapshots, (1, 1), 2);
    line.finish(&mut receiver).unwrap();
    assert_eq!(line.sender.lost_records(), 1);
    restore(&mut member);

    assert!(!member.records.store().repair());
    assert_eq!(member.segments().lost(), [at(1)]);
    assert_eq!(
        member
            .segments()
            .from(at(2))
            .unwrap()
            .filter(|(_, read)| read.is_ok())
            .count(),
        299
    );
    let healthy = Member::with(&[(300, 1)]);
    member.repair_from(&healthy);
    assert!(member.records.store().repair());
    assert_eq!(
        (numbers(&member.segments()).len(), member.segments().lost()),
        (300, Vec::new())
    );
}

/// A caller that notes whether it got a response.
struct Caller(std::sync::mpsc::Sender<bool>);

impl Respond<()> for Caller {
    fn respond(self, (): ()) {
        self.0.send(true).unwrap();
    }

    fn lose(self) {
        self.0.send(false).unwrap();
    }
}

#[test]
fn a_command_that_needs_a_lost_record_is_passed_with_the_snapshot_of_another_member() {
    // The second command reads record 1, and the third removes it.
    let commands = [(300, 1), (1, 0), (310, 2), (320, 1)];
    assert!(
        damaged().apply(commands[1]).is_err(),
        "without other members it cannot go on"
    );

    let (mut member, healthy) = (damaged(), Member::with(&commands[..3]).snapshots);
    let snapshots = member.snapshots.clone();
    member.snapshots.set_fetcher(Box::new(move |least| {
        assert_eq!(least, Index(2));
        let mut receiver = Receiver::new(RECEIVER, snapshots.clone());
        Line::offer(&healthy, (1, 1), 1).finish(&mut receiver).is_ok()
    }));
    let (answer, answers) = std::sync::mpsc::channel();
    for (index, command) in (2..).zip(&commands[1..]) {
        assert!(
            index != 3 || member.applier.begin_snapshot().is_none(),
            "the core could not take it"
        );
        let id = EntryId::new(Index(index), Term(1));
        let command: Bytes = Shelf::encode(*command).unwrap();
        let task = ApplyTask {
            entries: vec![Entry {
                id,
                payload: Payload::Command(command),
            }],
            proposers: vec![(id, Caller(answer.clone()))],
            ..ApplyTask::default()
        };
        assert_eq!(member.applier.process(task).unwrap().applied, id.index);
    }
    assert_eq!(Vec::from_iter(answers.try_iter()), [false, false, true]);
    assert_eq!(
        numbers(&member.segments()),
        numbers(&Member::with(&commands).segments())
    );
    assert!(member.applier.snapshot_due());
}
