//! The agreement on a cluster's origin without a network, and its formats.

use std::fmt::Write;

use bytes::BytesMut;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate::NodeId;
use quorate_node::codec::{Frame, Hello, Origin, Welcome, frame};
use quorate_node::founding::{Founders, Founding};
use quorate_node::health::Report;
use quorate_node::storage::origin;
use quorate_raft::Configuration;
use quorate_wal::MemDisk;

use crate::common::line::hello;

struct Member {
    id: NodeId,
    import: Option<u64>,
    disk: MemDisk,
    founding: Founding,
}

impl Member {
    fn new(id: u64, import: Option<u64>) -> Self {
        let disk = MemDisk::new();
        origin::write(&disk, import.map_or(Origin::Unrecorded, Origin::Import)).unwrap();
        let mut member = Self {
            id: NodeId(id),
            import,
            disk,
            founding: Founding::default(),
        };
        member.restart();
        member
    }

    fn restart(&mut self) {
        self.founding = Founding::open(&self.disk).unwrap();
        if self.import.is_none() {
            let members = Configuration::new((1..=5).map(NodeId), []).unwrap();
            self.founding.wait_for_import(self.id, members, Founders::All);
        }
    }

    fn greeting(&self) -> (NodeId, Origin) {
        (self.id, self.founding.origin())
    }

    fn admits(&mut self, (peer, theirs): (NodeId, Origin)) -> bool {
        let is_admitted = self.founding.meet(peer, theirs).is_ok();
        if let Some(unsaved) = self.founding.unsaved() {
            origin::write(&self.disk, unsaved).unwrap();
            self.founding.on_saved();
        }
        is_admitted
    }
}

fn connect(members: &mut [Member], from: usize, to: usize) -> bool {
    let [dialer, listener] = members.get_disjoint_mut([from, to]).unwrap();
    listener.admits(dialer.greeting()) && dialer.admits(listener.greeting())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_order_of_handshakes_and_restarts_ignores_or_mixes_imports(
        imports in prop::collection::vec(prop::option::weighted(0.25, 0..2_u64), 5),
        steps in prop::collection::vec((0..5_usize, 0..5_usize), 0..60),
    ) {
        let has_import = imports.iter().any(Option::is_some);
        let has_conflict = imports.contains(&Some(0)) && imports.contains(&Some(1));
        let mut members = Vec::from_iter((1..).zip(imports).map(|(id, import)| Member::new(id, import)));
        let mut connected = Vec::new();
        let all_pairs = (0..5).flat_map(|from| (1..5).map(move |offset| (from, (from + offset) % 5)));
        for (from, to) in steps.into_iter().chain(all_pairs.clone()) {
            if from == to {
                members[from].restart();
            } else if connect(&mut members, from, to) {
                connected.push((from, to));
            }
            for (from, to) in &connected {
                assert_eq!(members[*from].founding.origin(), members[*to].founding.origin());
            }
            for member in members.iter().filter(|member| has_import && member.import.is_none()) {
                assert!(member.founding.wait().is_some(), "an empty member may campaign");
            }
        }
        for (from, to) in all_pairs {
            assert!(connect(&mut members, from, to) || has_conflict);
        }
    }
}

#[test]
fn origins_and_engine_versions_match_the_golden_file() {
    let mut text = String::new();
    for origin in [Origin::Undecided, Origin::Empty, Origin::Import(0xfeed)] {
        let hello = Hello {
            release: None,
            origin,
            ..hello()
        };
        let welcome = Welcome {
            release: None,
            incarnation: hello.incarnation,
            start: None,
            origin,
        };
        for frame in [Frame::Hello(hello), Frame::Welcome(welcome)] {
            let mut bytes = BytesMut::new();
            frame::encode(&frame, &mut bytes);
            writeln!(text, "{bytes:x}").unwrap();
        }
        text.extend(origin::format(origin));
    }
    let report = Report {
        engine_version: Some("SQLite 3.55.0".to_owned()),
        ..Report::default()
    };
    writeln!(text, "{:x}", report.encode()).unwrap();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/origin-v1.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), text);
}
