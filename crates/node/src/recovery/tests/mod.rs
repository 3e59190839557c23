//! Unit tests for disaster recovery. The simulator's `recovery` profile tests how the parts interact.

mod coordinator;
mod directories;
mod planner;
mod refusals;
mod takeover;

use quorate_raft::{Configuration, EntryId, Index, MemberKind, NodeId, Term};

use super::*;
use crate::codec::frame::ClusterId;
use crate::golden::check_golden;
use crate::storage::ancestry::{Ancestry, Attempt};

#[test]
fn ancestry_format_is_stable_and_detects_corruption() {
    let ancestry = Ancestry {
        first_entry: entry(1, 1),
        first_revision: 1_000_000_042,
        recovery: Some(attempt(2)),
        intent: Some(0x9c41_d07e),
        is_import: true,
        ancestors: [(OLD, entry(1042, 3)), (NEW, entry(7, 2))].into(),
        peers: ["10.0.0.2:2380".to_owned(), "[::1]:2380".to_owned()].into(),
    };
    check_format(
        "ancestry-v1.txt",
        &[Ancestry::default(), ancestry],
        Ancestry::format,
        Ancestry::parse,
    );
}

#[test]
fn fence_format_is_stable_and_detects_corruption() {
    let fence = Fence {
        attempt: attempt(2),
        is_inherited: true,
        requests: [].into(),
        builders: [(attempt(1), "a".to_owned()), (attempt(2), "two words".to_owned())].into(),
        rejoin: Some(Rejoin {
            cluster: NEW,
            retired: Some(NodeId(0xa1)),
            peers: ["10.0.0.1:2380".to_owned()].into(),
        }),
    };
    check_format(
        "fence-v1.txt",
        &[Fence::new(attempt(1)), fence],
        Fence::format,
        Fence::parse,
    );
}

#[test]
fn fence_format_with_requests_is_stable_and_detects_corruption() {
    let mut fence = Fence::new(attempt(1));
    fence.record_request(&["--keep".to_owned(), "/two words\n.db".to_owned()]);
    fence.attempt = attempt(2);
    fence.record_request(&[]);
    check_format("fence-v2.txt", &[fence], Fence::format, Fence::parse);
}

#[test]
fn former_member_may_instruct_only_a_member_that_is_alone() {
    let mut survey = survey("a 1| new unmanaged");
    let mut report = survey.reports.remove("a").unwrap();
    report.peers = survey.peers.clone();
    report.peers.remove("e");
    report
        .data
        .get_mut(&Slot::Current)
        .unwrap()
        .ancestry
        .peers
        .insert("e:1".to_owned());
    assert!(report.knows_address(&survey.peers, "e:1"));
    assert_eq!(report.address_of_sender(&survey.peers, "e", "e:1"), None);
    assert_eq!(report.address_of_sender(&survey.peers, "b", "e:1"), Some("b:1"));
    report.peers.retain(|name, _| name == "a");
    assert_eq!(report.address_of_sender(&[].into(), "e", "e:1"), Some("e:1"));
}

fn check_format<T: PartialEq + std::fmt::Debug>(
    golden: &str,
    values: &[T],
    format: fn(&T) -> String,
    parse: fn(&str) -> Option<T>,
) {
    check_golden(
        golden,
        &Vec::from_iter(values.iter().map(|value| format(value).into())),
    );
    for value in values {
        let text = format(value);
        assert_eq!(parse(&text).as_ref(), Some(value));
        for at in 0..text.len() {
            let mut flipped = text.clone().into_bytes();
            flipped[at] ^= 1;
            assert_eq!(parse(&String::from_utf8(flipped).unwrap()), None);
            assert_eq!(parse(&text[..at]), None);
        }
    }
}

/// Returns a survey of a cluster of five voters, from the machine of "a". Each report is described by its name and:
///
/// - Its log, as the term of each entry. A `|` follows the last committed one.
/// - Any of the words in [`apply_word`].
///
/// The name "backup" stands for the continuous backup.
fn survey(reports: &str) -> Survey {
    let mut survey = Survey {
        local: "a".to_owned(),
        ..Survey::default()
    };
    for name in NAMES {
        let peer = Peer {
            address: format!("{name}:1"),
            kind: MemberKind::Full,
            site: Site::Primary,
        };
        survey.peers.insert(name.to_owned(), peer);
    }
    for text in reports.split(", ") {
        let mut words = text.split(' ');
        let name = words.next().unwrap().to_owned();
        let mut report = MemberReport {
            name: name.clone(),
            is_managed: true,
            activity: Activity::Waiting,
            ..MemberReport::default()
        };
        for word in words {
            apply_word(&mut report, word);
        }
        if name == "backup" {
            survey.external.push(Source {
                id: SourceId::Backup(Some(1)),
                data: report.current().unwrap().clone(),
            });
        } else {
            survey.reports.insert(name, report);
        }
    }
    survey
}

fn apply_word(report: &mut MemberReport, word: &str) {
    fn data(report: &mut MemberReport) -> &mut Data {
        report.data.get_mut(&Slot::Current).unwrap()
    }
    match word {
        "serving" => report.activity = Activity::Serving,
        "leaderless" => report.activity = Activity::Leaderless,
        "busy" => report.activity = Activity::Busy,
        "unmanaged" => report.is_managed = false,
        "full" => report.free_bytes = Some(0),
        "failed" => report.failure = Some("no space".to_owned()),
        "retired" => data(report).condition = Condition::Retired,
        "corrupt" => data(report).condition = Condition::Corrupt,
        "disputed" => data(report).is_disputed = true,
        "restored" => data(report).ancestry.recovery = None,
        "unused" => data(report).ancestry.first_entry = data(report).last().unwrap(),
        "nameless" => data(report).log = None,
        "compacted" => data(report).log.as_mut().unwrap().term_starts.clear(),
        "foreign" => data(report).log.as_mut().unwrap().cluster = ClusterId(99),
        "aside" => report.data = [(Slot::SetAside(1), data(report).clone())].into(),
        // The first attempt has built this cluster from three entries of the old one.
        "new" => {
            let data = data(report);
            data.log.as_mut().unwrap().cluster = NEW;
            data.ancestry = Ancestry::default().of_successor(OLD, entry(3, 1));
            data.ancestry.recovery = Some(attempt(1));
            data.ancestry.first_revision = 1_000;
        }
        // The first attempt has fenced the member, and "a" is its builder.
        "fenced" => {
            let fence = report.fence.insert(Fence::new(attempt(1)));
            fence.builders.insert((attempt(1), "a".to_owned()));
        }
        terms => {
            report
                .data
                .insert(Slot::Current, data_with_log(&report.name, terms));
        }
    }
}

fn data_with_log(name: &str, terms: &str) -> Data {
    let digits = terms.chars().filter_map(|term| term.to_digit(10));
    let mut entries = Vec::from_iter((1..).zip(digits).map(|(index, term)| entry(index, term.into())));
    let last = entries.last().copied().unwrap_or_default();
    entries.dedup_by_key(|entry| entry.term);
    let node = (1..).zip(NAMES).find(|(_, other)| *other == name);
    let members = Configuration::new((1..=5).map(NodeId), []).unwrap();
    Data {
        log: Some(LogSummary {
            cluster: OLD,
            last,
            committed: Index(terms.find('|').unwrap() as u64),
            term_starts: entries,
        }),
        membership: node.map(|(node, _)| (NodeId(node), members)),
        required_bytes: 1,
        ..Data::default()
    }
}

fn entry(index: u64, term: u64) -> EntryId {
    EntryId::new(Index(index), Term(term))
}

fn attempt(number: u64) -> Attempt {
    Attempt {
        number,
        nonce: number,
    }
}

fn fence(number: u64, builder: &str) -> Instruction {
    Instruction::Fence {
        attempt: attempt(number),
        builder: Some(builder.to_owned()),
    }
}

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const OLD: ClusterId = ClusterId(1);
const NEW: ClusterId = ClusterId(2);
