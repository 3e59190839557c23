use quorate_migration::replicator::Abort;
use quorate_proxy::control::Inspection;
use quorate_tls::ServerProfile;

use super::*;
use crate::preflight::facts::*;
use crate::preflight::metrics::Metrics;

type Change = fn(&mut Scenario);

#[test]
fn healthy_clusters_have_no_findings() {
    for to in [Side::New, Side::Old] {
        let findings = Scenario::new(to).judge();
        assert_eq!(findings.all, []);
        assert_eq!(findings.abort(), None);
        assert_eq!(findings.old_capacity, Some(500));
    }
}

#[test]
fn some_problems_block_both_directions() {
    let cases: &[(Kind, Change)] = &[
        (Kind::ClusterUnreachable(Side::Old), Scenario::lose_etcd),
        (Kind::Access, |it| it.facts.new = Err(Outage::Rejected(reason()))),
        (Kind::Incomplete, |it| {
            it.takeover().load = Some(Default::default())
        }),
        (Kind::Diverged, |it| it.takeover().is_diverged = true),
        (Kind::ReplicatorStopped, |it| {
            it.facts.replication = Replication::Stopped
        }),
        (Kind::Alarm(Side::Old), |it| it.etcd().alarms.push(reason())),
        (Kind::ProxyUnavailable, Scenario::stop_machine),
        (Kind::ProxyUnavailable, |it| {
            it.proxy().inspection.storage_problem = Some(reason())
        }),
        (Kind::CannotAbandon, |it| it.abandon("a")),
        (Kind::CannotAbandon, |it| it.abandon("misspelled")),
    ];
    for (kind, change) in cases {
        assert_eq!(Scenario::with(Side::New, *change).errors(), [*kind]);
        assert_eq!(Scenario::with(Side::Old, *change).errors(), [*kind]);
    }
}

#[test]
fn other_problems_block_only_a_cutover() {
    let cases: &[(Kind, Change)] = &[
        (Kind::MemberUnreachable, |it| {
            it.quorate().members[0].is_running = false
        }),
        (Kind::MemberUnreachable, |it| it.proxy().etcd = Err(reason())),
        (Kind::MemberUnreachable, |it| it.metrics().has_leader = false),
        (Kind::Alarm(Side::New), |it| it.quorate().alarms.push(reason())),
        (Kind::Quota, |it| it.quorate().quota_bytes = Some(1)),
        (Kind::Stalled, |it| it.facts.replication = Replication::Stalled),
        (Kind::ProxyMissing, |it| {
            it.etcd().members.push(member(3, "learner"))
        }),
        (Kind::ProxyMissing, |it| it.etcd().members.push(member(3, "a"))),
        (Kind::ProxyMissing, |it| it.facts.urls[0].1 = Destination::Refused),
        (Kind::Bypass, |it| {
            it.facts.urls[0].1 = Destination::OtherServer(reason())
        }),
        (Kind::Bypass, |it| it.proxy().inspection.bypasses.push(reason())),
        (Kind::Bypass, |it| it.etcd_member().serves_http = false),
        (Kind::LeaseRenewal, |it| {
            it.proxy().inspection.lease_problem = Some(reason())
        }),
        (Kind::Endpoint, |it| {
            it.endpoint().identity.as_mut().unwrap().is_paired = false
        }),
        (Kind::Endpoint, |it| it.endpoint().identity = Err(reason())),
        (Kind::RequestLimit, |it| limits(it.etcd()).txn_ops = Ok(129)),
        (Kind::RequestLimit, |it| {
            limits(it.quorate()).request_bytes = Ok(1000)
        }),
        (Kind::RequestLimit, |it| {
            limits(it.etcd()).request_bytes = Ok(1000)
        }),
        (Kind::RequestLimit, |it| limits(it.etcd()).txn_ops = Ok(8)),
        (Kind::V2InUse, |it| it.metrics().has_v2_requests = true),
    ];
    for (kind, change) in cases {
        assert_eq!(Scenario::with(Side::New, *change).errors(), [*kind]);
        assert_eq!(Scenario::with(Side::Old, *change).errors(), []);
    }
}

#[test]
fn tls_settings_must_suit_the_existing_clients() {
    let changes: &[Change] = &[
        |it| it.endpoint().transport = Ok(Transport::Plaintext),
        |it| it.etcd_member().transport = Ok(Transport::Plaintext),
        |it| it.etcd_member().transport = Err(reason()),
        |it| it.profile().names.truncate(1),
        |it| it.profile().names[0] = "*.test".to_owned(),
        |it| it.profile().names[1] = "*.0.0.1".to_owned(),
        |it| it.profile().validity = 0..=1,
        |it| it.profile().client_authorities = None,
        |it| it.profile().client_authorities = Some(vec!["CN=other".to_owned()]),
    ];
    for change in changes {
        assert_eq!(Scenario::with(Side::New, *change).errors(), [Kind::Tls]);
        assert_eq!(Scenario::with(Side::Old, *change).errors(), []);
    }
    let wildcard = Scenario::with(Side::New, |it| it.profile().names[0] = "*.etcd.test".to_owned());
    assert_eq!(wildcard.kinds(), []);
}

#[test]
fn a_missing_name_causes_exactly_one_error() {
    let mut scenario = Scenario::new(Side::New);
    scenario.endpoint().identity = Err("certificate not valid for name \"a\"".to_owned());
    assert_eq!(scenario.errors(), [Kind::Endpoint]);

    scenario.profile().names.clear();
    assert_eq!(scenario.errors(), [Kind::Tls]);

    scenario.request.is_forced = true;
    scenario.lose_etcd();
    assert_eq!(scenario.errors(), [Kind::Endpoint]);
}

#[test]
fn blocked_replication_prevents_both_a_cutover_and_a_rollback() {
    for to in [Side::New, Side::Old] {
        let scenario = Scenario::with(to, |it| {
            it.pairing.problems = vec![crate::Error::blocked("problem; fix").to_string()];
        });
        assert_eq!(scenario.errors(), [Kind::Blocked]);
    }
}

#[test]
fn a_higher_operation_limit_in_quorate_is_harmless() {
    let scenario = Scenario::with(Side::New, |it| limits(it.quorate()).txn_ops = Ok(10_000));
    assert_eq!(scenario.kinds(), []);
}

#[test]
fn relayed_problems_name_etcd_and_quorate() {
    let mut scenario = Scenario::new(Side::New);
    scenario.pairing.problems = vec!["the old cluster is ahead; check the new cluster".to_owned()];
    assert_eq!(
        scenario.judge().all[0].to_string(),
        "the replicator reports: etcd is ahead; check Quorate"
    );
}

#[test]
fn risks_and_skipped_checks_are_warnings() {
    let cases: &[(Kind, Change)] = &[
        (Kind::Unchecked, |it| it.etcd().quota_bytes = None),
        (Kind::Unchecked, |it| it.etcd_member().metrics = Err(reason())),
        (Kind::Unchecked, |it| it.facts.is_auth_enabled = Err(reason())),
        (Kind::Unchecked, |it| {
            it.facts.urls[0].1 = Destination::Unknown(reason())
        }),
        (Kind::Unchecked, |it| {
            it.proxy().inspection.cannot_check = Some(reason())
        }),
        (Kind::Unchecked, |it| limits(it.etcd()).txn_ops = Err(reason())),
        (Kind::RequestLimitRisk, |it| {
            limits(it.etcd()).request_bytes = Ok(32 << 20)
        }),
        (Kind::PeerPort, |it| it.etcd().version = "3.5.16".to_owned()),
        (Kind::Capacity, |it| it.takeover().write_rate = 401),
        (Kind::V2Enabled, |it| it.etcd_member().is_v2_enabled = Ok(true)),
        (Kind::TlsRisk, |it| it.profile().issuer = "CN=other".to_owned()),
        (Kind::TlsRisk, |it| it.profile().validity = 0..=1000),
        (Kind::Replication, |it| it.pairing.problems.push(reason())),
    ];
    for (kind, change) in cases {
        let scenario = Scenario::with(Side::New, *change);
        assert_eq!(scenario.kinds(), [*kind]);
        assert_eq!(scenario.judge().abort(), None);
    }
}

#[test]
fn all_findings_are_reported_with_errors_first() {
    let mut scenario = Scenario::new(Side::New);
    scenario.facts.is_auth_enabled = Ok(true);
    scenario.etcd().version = "3.4.23".to_owned();
    scenario.profile().names.clear();
    scenario
        .proxy()
        .inspection
        .bypasses
        .push("a client is connected; stop it".to_owned());
    assert_eq!(
        scenario.kinds(),
        [
            Kind::Bypass,
            Kind::Tls,
            Kind::Tokens,
            Kind::Passwords,
            Kind::PeerPort
        ]
    );
    assert_eq!(scenario.judge().all[0].fix, "stop it");
}

#[test]
fn an_abandoned_member_must_be_down() {
    let mut scenario = Scenario::with(Side::New, Scenario::stop_machine);
    scenario.abandon("b");
    assert_eq!(scenario.kinds(), [Kind::Abandoned]);

    scenario.metrics().active_peers.push(2);
    assert_eq!(scenario.errors(), [Kind::ProxyMissing]);

    scenario.metrics().active_peers.clear();
    scenario.etcd().members[1].is_running = true;
    assert_eq!(scenario.errors(), [Kind::ProxyMissing]);
}

#[test]
fn force_applies_only_while_etcd_is_unreachable() {
    let mut scenario = Scenario::with(Side::New, |it| it.request.is_forced = true);
    scenario.facts.replication = Replication::Stalled;
    assert_eq!(scenario.errors(), [Kind::Stalled]);

    scenario.facts.old = Err(Outage::Rejected(reason()));
    assert!(matches!(scenario.judge().abort(), Some(Abort::Problem(_))));

    scenario.lose_etcd();
    assert_eq!(scenario.judge().abort(), Some(Abort::Unreachable(Side::Old)));

    scenario.proxy().inspection.bypasses.push(reason());
    assert!(matches!(scenario.judge().abort(), Some(Abort::Problem(_))));
}

#[test]
fn heartbeats_alone_do_not_prove_that_the_data_matches() {
    let at = |heartbeats, equal_revision| Pairing {
        heartbeats,
        equal_revision,
        equal_since: Some(1),
        ..Pairing::default()
    };
    let state = |latest| Replication::between(&at(1, 5), &latest, Some(9));
    assert_eq!(state(at(1, 5)), Replication::Stopped);
    assert_eq!(state(at(2, 5)), Replication::Stalled);
    assert_eq!(state(at(2, 8)), Replication::Behind);
    assert_eq!(state(at(2, 9)), Replication::Running);
}

/// Two healthy clusters with mutual TLS. The accessors refer to member "a".
struct Scenario {
    facts: Facts,
    pairing: Pairing,
    request: Request,
}

impl Scenario {
    fn new(to: Side) -> Scenario {
        let url = |name: &str| {
            (
                format!("https://{name}:2379"),
                Destination::Proxy(name.to_owned()),
            )
        };
        let facts = Facts {
            now: 100,
            old: Ok(cluster()),
            new: Ok(cluster()),
            replication: Replication::Running,
            is_auth_enabled: Ok(false),
            proxies: vec![proxy(1, "a"), proxy(2, "b")],
            urls: vec![url("a"), url("b")],
        };
        let request = Request {
            to,
            is_forced: false,
            abandoned: Vec::new(),
        };
        Scenario {
            facts,
            pairing: Pairing::default(),
            request,
        }
    }

    fn with(to: Side, change: Change) -> Scenario {
        let mut scenario = Scenario::new(to);
        change(&mut scenario);
        scenario
    }

    fn judge(&self) -> Findings {
        judge(&self.facts, &self.pairing, &self.request)
    }

    fn kinds(&self) -> Vec<Kind> {
        self.judge().all.iter().map(|it| it.kind).collect()
    }

    fn errors(&self) -> Vec<Kind> {
        self.judge().errors().map(|it| it.kind).collect()
    }

    fn lose_etcd(&mut self) {
        self.facts.old = Err(Outage::Unreachable(reason()));
    }

    /// Stops member "b" and its proxy.
    fn stop_machine(&mut self) {
        self.etcd().members[1].is_running = false;
        self.facts.proxies[1].answer = Err(Destination::Refused);
        self.facts.urls[1].1 = Destination::Refused;
    }

    fn abandon(&mut self, name: &str) {
        self.request.abandoned.push(name.to_owned());
    }

    fn takeover(&mut self) -> &mut Takeover {
        self.pairing.takeover.get_or_insert_default()
    }

    fn etcd(&mut self) -> &mut ClusterFacts {
        self.facts.old.as_mut().ok().unwrap()
    }

    fn quorate(&mut self) -> &mut ClusterFacts {
        self.facts.new.as_mut().ok().unwrap()
    }

    fn proxy(&mut self) -> &mut ProxyAnswer {
        self.facts.proxies[0].answer.as_mut().ok().unwrap()
    }

    fn etcd_member(&mut self) -> &mut EtcdFacts {
        self.proxy().etcd.as_mut().unwrap()
    }

    fn metrics(&mut self) -> &mut Metrics {
        self.etcd_member().metrics.as_mut().unwrap()
    }

    fn endpoint(&mut self) -> &mut EndpointFacts {
        &mut self.proxy().endpoints[0]
    }

    fn profile(&mut self) -> &mut ServerProfile {
        let Ok(Transport::Tls(profile)) = &mut self.endpoint().transport else {
            panic!("the endpoint does not use TLS");
        };
        profile
    }
}

fn cluster() -> ClusterFacts {
    ClusterFacts {
        version: "3.6.4".to_owned(),
        alarms: Vec::new(),
        limits: Some(Limits {
            request_bytes: Ok(10 << 20),
            txn_ops: Ok(128),
        }),
        used_bytes: 10,
        quota_bytes: Some(100),
        members: vec![member(1, "a"), member(2, "b")],
    }
}

fn limits(cluster: &mut ClusterFacts) -> &mut Limits {
    cluster.limits.as_mut().unwrap()
}

fn member(id: u64, name: &str) -> MemberFacts {
    MemberFacts {
        id,
        name: name.to_owned(),
        client_urls: vec![format!("https://{name}:2379")],
        peer_urls: Vec::new(),
        is_running: true,
    }
}

fn proxy(member_id: u64, name: &str) -> ProxyFacts {
    let profile = ServerProfile {
        names: vec![format!("{name}.etcd.test"), "127.0.0.1".to_owned()],
        issuer: "CN=ca".to_owned(),
        validity: 0..=i64::MAX,
        client_authorities: Some(vec!["CN=ca".to_owned()]),
    };
    let metrics = Metrics {
        has_leader: true,
        has_v2_requests: false,
        active_peers: Vec::new(),
        sequential_rate: Some(500),
    };
    let answer = ProxyAnswer {
        inspection: Inspection {
            member_id,
            ..Inspection::default()
        },
        etcd: Ok(EtcdFacts {
            serves_http: true,
            metrics: Ok(metrics),
            is_v2_enabled: Ok(false),
            transport: Ok(Transport::Tls(profile.clone())),
        }),
        endpoints: vec![EndpointFacts {
            url: format!("https://{name}:2479"),
            transport: Ok(Transport::Tls(profile)),
            identity: Ok(Identity {
                member_id,
                is_paired: true,
            }),
        }],
    };
    ProxyFacts {
        name: name.to_owned(),
        address: format!("{name}:2379"),
        answer: Ok(answer),
    }
}

fn reason() -> String {
    "a reason".to_owned()
}
