//! Tests of the peer protocol's encoding: frames survive encoding and decoding, and all other bytes are refused.

#![allow(
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm,
    reason = "small numbers, named frames"
)]

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use quorate_node::codec::frame::{
    self, ClusterId, HEADER_BYTES, Hello, Incarnation, MAX_BODY_BYTES, MAX_HANDSHAKE_BYTES, Refusal,
    SnapshotOffer, StreamKind, Welcome,
};
use quorate_node::codec::{DecodeError, Fetch, Frame, Release, StartRecord};
use quorate_raft::message::*;
use quorate_raft::*;
use quorate_segments::{Gap, Position};

use crate::golden::{self, hex, unhex};
use crate::storage::id;

fn encoded(frame: &Frame) -> BytesMut {
    let mut bytes = BytesMut::new();
    frame::encode(frame, &mut bytes);
    bytes
}

fn hello(
    release: Option<Release>,
    incarnation: Incarnation,
    stream: StreamKind,
    start: Option<StartRecord>,
) -> Frame {
    Frame::Hello(Hello {
        release,
        cluster: ClusterId(0xcafe),
        from: NodeId(2),
        to: NodeId(3),
        incarnation,
        stream,
        start,
        origin: quorate_node::codec::Origin::Unrecorded,
    })
}

fn welcome(release: Option<Release>, incarnation: Incarnation, start: Option<StartRecord>) -> Frame {
    Frame::Welcome(Welcome {
        release,
        incarnation,
        start,
        origin: quorate_node::codec::Origin::Unrecorded,
    })
}

fn configuration() -> Arc<Configuration> {
    Arc::new(Configuration::joint([NodeId(1), NodeId(2)], [NodeId(1), NodeId(3)], [NodeId(4)]).unwrap())
}

fn envelope(message: Message) -> Envelope {
    Envelope {
        group: GroupId(1),
        from: NodeId(2),
        to: NodeId(3),
        term: Term(7),
        message,
    }
}

fn meta() -> SnapshotMeta {
    SnapshotMeta {
        id: id(40, 6),
        configuration: configuration(),
    }
}

fn append() -> AppendEntries {
    let entry = |index, term, payload| Entry {
        id: id(index, term),
        payload,
    };
    let entries = vec![
        entry(10, 6, Payload::Noop),
        entry(11, 6, Payload::Command(Bytes::from_static(b"put a"))),
        entry(12, 7, Payload::Configuration(configuration())),
        entry(13, 7, Payload::Command(Bytes::new())),
    ];
    AppendEntries {
        slice: LogSlice::new(id(9, 5), entries).unwrap(),
        commit: Index(9),
    }
}

/// One message of each kind, and of each outcome.
fn messages() -> Vec<Message> {
    let mut messages = pre_votes_and_logs();
    messages.extend(others());
    messages
}

fn pre_votes_and_logs() -> Vec<Message> {
    let pre_vote = |verdict| {
        Message::PreVoteResponse(PreVoteResponse {
            term: Term(8),
            verdict,
        })
    };
    vec![
        Message::RequestPreVote(RequestPreVote {
            term: Term(8),
            last: id(9, 5),
        }),
        pre_vote(PreVerdict::Granted),
        pre_vote(PreVerdict::HasLeader),
        pre_vote(PreVerdict::MoreUpToDate(id(13, 7))),
        pre_vote(PreVerdict::TermPassed),
        Message::FetchLog(id(9, 5)),
        Message::LogSuffix(LogSuffix::Entries(append().slice)),
        Message::LogSuffix(LogSuffix::Unknown {
            prev: id(9, 5),
            hint: id(4, 2),
        }),
    ]
}

fn others() -> Vec<Message> {
    let read = ReadId {
        session: Session(5),
        seq: 9,
    };
    let forwarded = |outcome| {
        Message::ForwardResponse(ForwardResponse {
            session: Session(5),
            seq: 8,
            outcome,
        })
    };
    let campaign = |cause| {
        Message::RequestVote(RequestVote {
            last: id(9, 5),
            cause,
        })
    };
    let read_answer = |outcome| Message::ReadIndexResponse(ReadIndexResponse { id: read, outcome });
    vec![
        campaign(Campaign::Timeout),
        campaign(Campaign::Transfer),
        Message::VoteResponse(Verdict::Granted),
        Message::VoteResponse(Verdict::Denied),
        Message::AppendEntries(append()),
        Message::AppendEntriesResponse(AppendEntriesResponse::Accepted {
            match_index: Index(13),
        }),
        Message::AppendEntriesResponse(AppendEntriesResponse::Rejected {
            prev: id(9, 5),
            hint: id(4, 2),
        }),
        Message::Heartbeat(Heartbeat {
            commit: Index(12),
            round: Round(3),
        }),
        Message::HeartbeatResponse(HeartbeatResponse {
            round: Round(3),
            verified: Index(13),
        }),
        Message::Commit(Index(13)),
        Message::InstallSnapshot(meta()),
        Message::TimeoutNow,
        Message::StaleTerm,
        Message::Forward(Forward {
            session: Session(5),
            seq: 8,
            commands: vec![Bytes::from_static(b"put b"), Bytes::new()],
        }),
        forwarded(Forwarded::Appended { first: Index(14) }),
        forwarded(Forwarded::Refused),
        forwarded(Forwarded::Overloaded),
        Message::ReadIndex(read),
        read_answer(ReadOutcome::Ready(Index(13))),
        read_answer(ReadOutcome::Refused),
    ]
}

/// Frames of each kind.
fn frames() -> Vec<Frame> {
    [frames_without_release(), handshake_with_release()].concat()
}

/// Frames of each kind, as release 0.2.3 sends them.
fn frames_without_release() -> Vec<Frame> {
    [
        core_frames(),
        liveness_frames(),
        segment_frames(),
        signal_frames(),
        request_frames(),
    ]
    .concat()
}

fn handshake_with_release() -> Vec<Frame> {
    let release = Some(Release::new(0, 3, 0));
    vec![
        hello(release, Incarnation(5), StreamKind::Messages, None),
        welcome(release, Incarnation(5), None),
    ]
}

fn liveness_frames() -> Vec<Frame> {
    vec![
        Frame::Ping { number: 300 },
        Frame::Pong { number: 300 },
        Frame::Refusal(Refusal {
            removed: true,
            ..Refusal::because("you are no member")
        }),
    ]
}

fn segment_frames() -> Vec<Frame> {
    let (from, before) = (Position::new(300, 2), Position::new(1 << 40, 0));
    let gap = |before, can_unpack| {
        Frame::Fetch(Fetch::Records(Gap {
            from,
            before,
            can_unpack,
        }))
    };
    let mut frames = vec![
        Frame::Fetch(Fetch::Chunks { first: 300 }),
        gap(None, true),
        gap(Some(before), false),
        Frame::Fetch(Fetch::Copies(vec![from, before])),
        Frame::Fetched(Vec::new()),
        Frame::Fetched(vec![Bytes::new(), Bytes::from_static(b"records")]),
    ];
    for frame in core_frames() {
        if let Frame::SnapshotOffer(offer) = frame {
            frames.push(Frame::ListOffer(offer));
        }
    }
    frames
}

fn signal_frames() -> Vec<Frame> {
    vec![
        hello(None, Incarnation(5), StreamKind::Signals, None),
        Frame::Report(Bytes::new()),
        Frame::Report(Bytes::from_static(b"all is well")),
        Frame::Receipt { bytes: 1 << 40 },
    ]
}

fn request_frames() -> Vec<Frame> {
    vec![
        Frame::Request(Bytes::from_static(b"status")),
        Frame::Response(Bytes::new()),
    ]
}

fn core_frames() -> Vec<Frame> {
    let incarnation = Incarnation(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
    let mut frames = vec![
        hello(None, incarnation, StreamKind::Messages, None),
        hello(None, incarnation, StreamKind::Bulk, None),
        welcome(None, incarnation, None),
        Frame::Refusal(Refusal::because("you are of cluster 1")),
        Frame::SnapshotOffer(SnapshotOffer {
            announcement: envelope(Message::InstallSnapshot(meta())),
            chunks: 3,
            life: 0xfeed,
        }),
        Frame::SnapshotResume { next: 2 },
        Frame::SnapshotChunk {
            number: 2,
            data: Bytes::from_static(b"chunk"),
        },
        Frame::SnapshotDone,
    ];
    frames.extend(
        messages()
            .into_iter()
            .map(|message| Frame::Message(envelope(message))),
    );
    frames
}

#[test]
fn each_frame_comes_back_from_its_bytes() {
    for frame in frames() {
        let mut bytes = encoded(&frame);
        assert_eq!(frame::decode(&mut bytes, MAX_BODY_BYTES).unwrap(), Some(frame));
        assert!(bytes.is_empty());
    }
}

#[test]
fn frames_in_one_buffer_come_out_one_by_one() {
    let mut bytes = BytesMut::new();
    for frame in frames() {
        frame::encode(&frame, &mut bytes);
    }
    for frame in frames() {
        assert_eq!(frame::decode(&mut bytes, MAX_BODY_BYTES).unwrap(), Some(frame));
    }
    assert_eq!(frame::decode(&mut bytes, MAX_BODY_BYTES).unwrap(), None);
}

#[test]
fn a_frame_that_is_cut_is_waited_for() {
    for frame in frames() {
        let bytes = encoded(&frame);
        for length in 0..bytes.len() {
            let mut cut = BytesMut::from(&bytes[..length]);
            assert_eq!(frame::decode(&mut cut, MAX_BODY_BYTES).unwrap(), None);
            assert_eq!(cut.len(), length, "what is not complete stays");
        }
    }
}

#[test]
fn a_frame_with_any_bit_flipped_is_never_taken_for_a_frame() {
    for frame in frames() {
        let bytes = encoded(&frame);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            // A flipped length may make it wait for more.
            let decoded = frame::decode(&mut flipped, MAX_BODY_BYTES);
            assert!(!matches!(decoded, Ok(Some(_))), "{}: bit {bit}", frame.name());
        }
    }
}

#[test]
fn a_body_beyond_the_bound_is_refused_by_its_header() {
    let bytes = encoded(&Frame::SnapshotChunk {
        number: 0,
        data: Bytes::from(vec![0; 100]),
    });
    let mut header = BytesMut::from(&bytes[..HEADER_BYTES]);
    let refused = frame::decode(&mut header, 99);
    assert!(matches!(refused, Err(DecodeError::TooLarge { max: 99, .. })));
}

#[test]
fn what_is_no_frame_is_refused_by_its_first_bytes() {
    let mut http = BytesMut::from("GET");
    let refused = frame::decode(&mut http, MAX_BODY_BYTES);
    assert_eq!(refused, Err(DecodeError::Magic(*b"GET\0")));
}

#[test]
fn entries_of_falling_terms_are_refused() {
    // A slice cannot be built so: the bytes are those of a good one, with the first term raised.
    let good = encoded(&Frame::Message(envelope(Message::AppendEntries(append()))));
    let body = &good[HEADER_BYTES..];
    let at = body
        .windows(4)
        .position(|w| w == [0x08, 6, 0x22, 0])
        .expect("the no-op of term 6");
    let mut bad = body.to_vec();
    bad[at + 1] = 9;
    let mut bytes = reframed(&good, &bad);
    let refused = frame::decode(&mut bytes, MAX_BODY_BYTES);
    assert!(matches!(refused, Err(DecodeError::Slice(_))), "{refused:?}");
}

/// A frame of the kind of `like` with another body, and the checksum that belongs to it.
fn reframed(like: &[u8], body: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::from(&like[..HEADER_BYTES]);
    bytes[8..12].copy_from_slice(&(body.len() as u32).to_le_bytes());
    bytes.extend_from_slice(body);
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), body);
    bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

proptest! {
    #[test]
    fn commands_of_any_size_come_back(
        sizes in prop::collection::vec(0..40_000_usize, 0..5),
        prev in any::<u32>(),
        commit in any::<u64>(),
    ) {
        let entries = (1_u64..).zip(&sizes).map(|(n, size)| Entry {
            id: id(u64::from(prev) + n, 3),
            payload: Payload::Command(vec![n as u8; *size].into()),
        });
        let slice = LogSlice::new(id(prev.into(), 3), entries.collect()).unwrap();
        let message = Message::AppendEntries(AppendEntries { slice, commit: Index(commit) });
        let frame = Frame::Message(envelope(message));
        let decoded = frame::decode(&mut encoded(&frame), MAX_BODY_BYTES).unwrap();
        prop_assert_eq!(decoded, Some(frame));
    }

    #[test]
    fn random_bytes_are_refused_or_waited_for(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = frame::decode(&mut BytesMut::from(&bytes[..]), MAX_BODY_BYTES);
    }

    #[test]
    fn random_bodies_in_good_frames_never_panic(
        kind in 0..19_u8,
        body in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let mut like = encoded(&Frame::SnapshotDone);
        like[4] = kind;
        let _ = frame::decode(&mut reframed(&like, &body), MAX_BODY_BYTES);
    }

    #[test]
    fn mangled_bodies_in_good_frames_never_panic(
        which in any::<usize>(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let frames = frames();
        let good = encoded(&frames[which % frames.len()]);
        let mut body = good[HEADER_BYTES..].to_vec();
        if !body.is_empty() {
            let at = at.index(body.len());
            body[at] = byte;
        }
        let _ = frame::decode(&mut reframed(&good, &body), MAX_BODY_BYTES);
    }
}

/// Checks that both frames come back, and that the body of the second begins with that of the first. Returns the rest.
#[track_caller]
fn check_only_appends(frames: [Frame; 2], max_body: usize) -> Vec<u8> {
    let [before, with] = frames.map(|frame| {
        let bytes = encoded(&frame);
        assert_eq!(frame::decode(&mut bytes.clone(), max_body).unwrap(), Some(frame));
        bytes[HEADER_BYTES..].to_vec()
    });
    assert_eq!(with[..before.len()], before);
    with[before.len()..].to_vec()
}

#[test]
fn a_handshake_says_which_start_of_the_node_it_is() {
    let start = StartRecord::default().next(7, id(9, 2)).next(8, id(12, 3));
    let hello = |start| hello(None, Incarnation(5), StreamKind::Messages, start);
    let welcome = |start| welcome(None, Incarnation(5), start);
    check_only_appends([None, Some(start)].map(hello), MAX_HANDSHAKE_BYTES);
    check_only_appends([None, Some(start)].map(welcome), MAX_HANDSHAKE_BYTES);
}

#[test]
fn a_refusal_says_whether_the_node_was_removed() {
    let refusal = |removed| Refusal {
        reason: "you are no member".to_owned(),
        removed,
        outdated: removed,
        replaced: removed,
    };
    let refusals = [false, true].map(refusal).map(Frame::Refusal);
    assert_eq!(
        check_only_appends(refusals, MAX_BODY_BYTES),
        [0x10, 1, 0x18, 1, 0x28, 1]
    );
}

/// The previous release must read what this one writes, and the reverse.
///
/// `UPDATE_GOLDEN=1 cargo test` writes the files anew, for a new version of the protocol.
#[test]
fn the_protocol_is_as_it_was_released() {
    check_golden("frames-v5.txt", &frames_without_release());
    check_golden("handshake-release-v1.txt", &handshake_with_release());
}

fn check_golden(file: &str, frames: &[Frame]) {
    let line = |frame: &Frame| match frame {
        Frame::Message(envelope) => format!("# {}\n{}\n", envelope.message, hex(&encoded(frame))),
        frame => format!("# {}\n{}\n", frame.name(), hex(&encoded(frame))),
    };
    let lines: String = frames.iter().map(line).collect();
    let golden = golden::read(file, || lines.clone());
    assert_eq!(lines, golden, "what is written has changed");
    for (line, frame) in golden.lines().filter(|line| !line.starts_with('#')).zip(frames) {
        let decoded = frame::decode(&mut BytesMut::from(&unhex(line)[..]), MAX_BODY_BYTES).unwrap();
        assert_eq!(
            decoded.as_ref(),
            Some(frame),
            "what was written is read as something else"
        );
    }
}
