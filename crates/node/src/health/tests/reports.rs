//! The encoding of the reports that members exchange, and its limits.

use std::time::Duration;

use proptest::prelude::*;
use quorate_raft::{Index, NodeId};

use super::{Cluster, secs};
use crate::golden::check_golden;
use crate::health::{BackupReport, Cause, DiskSpace, Effect, Finding, Hearing, Report};

fn example() -> Report {
    Report {
        disk_space: None,
        time_of_day: secs(1_800_000_000),
        uptime: secs(61),
        commit_index: Index(300),
        applied_index: Index(299),
        disk_wait: secs(3),
        sync: Duration::from_micros(750),
        commit_wait: secs(2),
        is_in_doubt: true,
        findings: vec![
            Finding::new(None, Cause::NoMajority, Effect::WritesStop, "has no majority"),
            Finding::new(NodeId(1), Cause::DiskHung, Effect::NotStoring, "hangs"),
            Finding::new(NodeId(1), Cause::ApplyStuck, Effect::NotServing, "is stuck"),
            Finding::new(NodeId(1), Cause::DamagedRecord, Effect::Warning, "is damaged"),
        ],
        hearing: [(NodeId(2), Hearing::Steady), (NodeId(3), Hearing::Missed)].into(),
        clocks_ahead: [(NodeId(2), secs(360))].into(),
        program: Some(crate::contract::Program {
            version: 2,
            commands: 77,
            state: 78,
            can_cancel: false,
        }),
        ..Report::default()
    }
}

#[test]
fn a_report_is_written_as_in_the_golden_file_and_read_with_fields_of_a_newer_release() {
    let bytes = example().encode();
    check_golden("health-report-v1.txt", [&bytes]);
    let field_100 = [0xa0, 0x06, 1];
    assert_eq!(Report::decode(&[&bytes[..], &field_100].concat()), Ok(example()));
    assert!(Report::decode(&[&[2], &bytes[1..]].concat()).is_err());
}

#[test]
fn disk_space_and_backup_settings_are_written_as_in_the_golden_file() {
    let report = Report {
        disk_space: Some(DiskSpace {
            set_aside_bytes: 0,
            free_bytes: 5,
            total_bytes: 6,
            data_bytes: Some(7),
        }),
        backup: BackupReport {
            retention_seconds: Some(1),
            key: Some(2),
            auto_restore: true,
            verified_objects: 3,
            verified_digest: Some(4),
            ..BackupReport::default()
        },
        ..Report::default()
    };
    let bytes = report.encode();
    check_golden("health-report-space-and-backup-v1.txt", [&bytes]);
    assert_eq!(Report::decode(&bytes), Ok(report));
}

#[test]
fn backup_writer_is_written_as_in_the_golden_file() {
    let report = Report {
        backup: BackupReport {
            had_backup: true,
            shared_directory: Some(crate::codec::Incarnation(0x0102)),
            ..BackupReport::default()
        },
        ..Report::default()
    };
    let bytes = report.encode();
    check_golden("health-report-backup-writer-v1.txt", [&bytes]);
    assert_eq!(Report::decode(&bytes), Ok(report));
}

#[test]
fn entry_checksums_are_written_as_in_the_golden_file() {
    let id = |index| quorate_raft::EntryId::new(Index(index), quorate_raft::Term(2));
    let report = Report {
        backup: BackupReport {
            wanted_checksums: Some(id(3)),
            checksums: Some(crate::health::EntryChecksums::new(id(4), &[5, 6])),
            ..BackupReport::default()
        },
        ..Report::default()
    };
    let bytes = report.encode();
    check_golden("health-report-entry-checksums-v1.txt", [&bytes]);
    assert_eq!(Report::decode(&bytes), Ok(report));
}

#[test]
fn a_report_stays_within_its_bound_and_has_no_control_characters() {
    let finding = Finding::new(NodeId(1), Cause::Other, Effect::Warning, "\u{1b}\n€".repeat(1000));
    let many = || (0..1000).map(|id| NodeId(u64::MAX - id));
    let report = Report {
        findings: vec![finding; 100],
        hearing: many()
            .zip([Hearing::Steady, Hearing::Missed].into_iter().cycle())
            .collect(),
        clocks_ahead: many().map(|node| (node, Duration::MAX)).collect(),
        ..example()
    };
    let read = Report::decode(&report.encode()).unwrap();
    assert_eq!(read.findings[0].detail, "€".repeat(297) + "...");
}

proptest! {
    #[test]
    fn no_report_makes_a_monitor_panic(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
    ) {
        let mut bytes = example().encode().to_vec();
        for (offset, byte) in changes {
            *offset.get_mut(&mut bytes) = byte;
        }
        let mut cluster = Cluster::of(3);
        cluster.deliver(1, 2, &bytes);
        cluster.tick();
        prop_assert!(!cluster.at(2).verdict.to_string().contains('\n'));
    }
}

#[test]
fn long_detail_is_shortened_at_a_word_boundary() {
    let shortened = crate::health::report::printable(&"détail ".repeat(100));
    assert_eq!(shortened, ["détail"; 42].join(" ") + "...");
    assert_eq!(crate::health::report::printable(&shortened), shortened);
}
