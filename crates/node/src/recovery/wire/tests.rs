use quorate_raft::{EntryId, Index, Term};

use super::*;
use crate::golden::{check_golden, read_golden};
use crate::recovery::{Activity, Build, BuildInput, Condition, Data, Fence, LogSummary, Peer, Slot};
use crate::storage::ancestry::Attempt;

const ATTEMPT: Attempt = Attempt { number: 2, nonce: 9 };
const CLUSTER: ClusterId = ClusterId(7);

fn members() -> Configuration {
    Configuration::new([NodeId(1)], [NodeId(2)]).unwrap()
}

fn report() -> MemberReport {
    let last = EntryId::new(Index(40), Term(3));
    let data = Data {
        log: Some(LogSummary {
            cluster: CLUSTER,
            last,
            committed: Index(39),
            term_starts: vec![last],
        }),
        ancestry: Ancestry::default(),
        condition: Condition::Retired,
        membership: Some((NodeId(1), members())),
        is_disputed: true,
        revision: Some(12),
        required_bytes: 4096,
        current_at: None,
        is_replaced: false,
        upload: None,
    };
    let peer = Peer {
        address: "b:2380".into(),
        kind: MemberKind::Witness,
        site: Site::Standby,
    };
    MemberReport {
        name: "a".into(),
        is_managed: true,
        peers: [("b".into(), peer)].into(),
        activity: Activity::Waiting,
        fence: Some(Fence::new(ATTEMPT)),
        failure: Some("disk full".into()),
        data: [(Slot::Current, data), (Slot::SetAside(1), Data::default())].into(),
        free_bytes: Some(0),
        waiting: Some("fenced".into()),
        version: "1.0.0".into(),
        diverged_lineage: None,
    }
}

fn order(instruction: Instruction) -> Response {
    Response::Order("a".into(), instruction, Attachment::default())
}

fn fence_with(builder: &str) -> Response {
    order(Instruction::Fence {
        attempt: ATTEMPT,
        builder: Some(builder.into()),
    })
}

fn rejoin_at(peer: &str) -> Response {
    order(Instruction::Rejoin {
        attempt: ATTEMPT,
        cluster: CLUSTER,
        peers: [peer.into()].into(),
    })
}

fn build_from(input: BuildInput) -> Response {
    let build = Build {
        attempt: ATTEMPT,
        input,
        ancestry: Ancestry::default(),
        highest_revision: 12,
        pending_takeover: None,
    };
    order(Instruction::Build(Box::new(build)))
}

#[test]
fn requests_keep_their_encoding() {
    let token = Token(5);
    let requests = [
        Request::Report,
        Request::Instruct {
            name: "a".into(),
            address: "a:2380".into(),
            token,
        },
        Request::Redeem(token),
        Request::Query("status".into(), "payload".into()),
        Request::Command("status".into(), token),
        Request::Join("b:2380".into()),
        Request::Applicant,
    ];
    check_golden("recovery_requests.hex", &requests.each_ref().map(Request::encode));
    for request in requests {
        assert_eq!(Request::decode(&request.encode()), Ok(request));
    }
}

#[test]
fn responses_keep_their_encoding() {
    let responses = [
        Response::Refused("no leader".into()),
        Response::Done(Bytes::new()),
        Response::Report(Box::new(report())),
        fence_with("member b"),
        build_from(BuildInput::Prepared),
        build_from(BuildInput::Own(Slot::Current)),
        build_from(BuildInput::Own(Slot::SetAside(0))),
        rejoin_at("b:2380"),
        order(Instruction::Resume(ATTEMPT)),
        order(Instruction::Cancel(ATTEMPT)),
        order(Instruction::Switchover(CLUSTER, Site::Standby)),
        Response::Applicant(Applicant {
            name: "b".into(),
            cluster: CLUSTER,
            node: NodeId(2),
            kind: MemberKind::Witness,
            is_learner: true,
        }),
        Response::Admitted(Box::new(members())),
        order(Instruction::Probe),
    ];
    // This file is from release 0.2.3, whose builds have a field that is no longer sent.
    let golden = read_golden("recovery_responses.hex");
    assert_eq!(golden.len(), responses.len());
    for (response, bytes) in responses.into_iter().zip(golden) {
        let encoded = response.encode();
        assert!(encoded == bytes || matches!(response, Response::Order(_, Instruction::Build(_), _)));
        assert_eq!(Response::decode(&encoded).as_ref(), Ok(&response));
        assert_eq!(Response::decode(&bytes), Ok(response));
    }
}

#[test]
fn replacements_and_pending_takeovers_keep_their_encoding() {
    let mut report = report();
    report.data.get_mut(&Slot::Current).unwrap().is_replaced = true;
    let build = Build {
        attempt: ATTEMPT,
        input: BuildInput::Prepared,
        ancestry: Ancestry::default(),
        highest_revision: 12,
        pending_takeover: Some(0x1234),
    };
    let responses = [
        Response::Report(Box::new(report)),
        order(Instruction::Build(Box::new(build))),
    ];
    check_golden(
        "recovery_takeover.hex",
        &responses.each_ref().map(Response::encode),
    );
    for response in responses {
        assert_eq!(Response::decode(&response.encode()), Ok(response));
    }
}

#[test]
fn attachments_and_recorded_requests_keep_their_encoding() {
    let attachment = Attachment {
        request: vec!["--revision".into(), "7".into()],
        build_context: "context".into(),
    };
    let mut report = report();
    report.fence.as_mut().unwrap().record_request(&attachment.request);
    let responses = [
        Response::Report(Box::new(report)),
        Response::Order("a".into(), Instruction::Probe, attachment),
    ];
    check_golden(
        "recovery_attachments.hex",
        &responses.each_ref().map(Response::encode),
    );
    for response in responses {
        assert_eq!(Response::decode(&response.encode()), Ok(response));
    }
}

#[test]
fn report_of_a_diverged_backup_keeps_its_encoding() {
    let report = MemberReport {
        diverged_lineage: Some(7),
        ..report()
    };
    let response = Response::Report(Box::new(report));
    check_golden("recovery_diverged.hex", &[response.encode()]);
    assert_eq!(Response::decode(&response.encode()), Ok(response));
}

#[test]
fn texts_that_cannot_be_stored_are_rejected() {
    for response in [fence_with(""), fence_with("a\nb"), rejoin_at("b :2380")] {
        assert!(Response::decode(&response.encode()).is_err(), "{response:?}");
    }
    assert!(Request::decode(&Request::Command("a/b".into(), Token(1)).encode()).is_err());
}

#[test]
fn control_characters_in_messages_are_replaced() {
    let decoded = Response::decode(&Response::Refused("a\x1bb".into()).encode());
    assert_eq!(decoded, Ok(Response::Refused("a b".into())));
}
