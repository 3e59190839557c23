//! Transactions.

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd_api::etcdserverpb::request_op::Request as Op;
use quorate_etcd_api::etcdserverpb::response_op::Response as Answer;
use quorate_etcd_api::etcdserverpb::*;

use crate::harness::{Cluster, check_error, leased_put, op, put_op, range, range_at, text, txn_of};

/// A comparison of the target that `union` has a value for.
fn compare(key: &str, result: CompareResult, union: TargetUnion) -> Compare {
    let target = match union {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare {
        key: key.to_owned().into(),
        target: target.into(),
        result: result.into(),
        target_union: Some(union),
        ..Default::default()
    }
}

fn missing(key: &str) -> Compare {
    compare(key, CompareResult::Equal, TargetUnion::CreateRevision(0))
}

#[tokio::test]
async fn a_transaction_takes_one_branch_and_one_revision() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0);
    let txn = TxnRequest {
        compare: vec![missing("a")],
        success: vec![
            put_op("a", "1"),
            op(Op::RequestRange(range("a", ""))),
            put_op("b", "1"),
        ],
        failure: vec![op(Op::RequestRange(range("a", "")))],
    };
    let response = client.txn(txn.clone()).await;
    assert!(response.succeeded);
    assert_eq!(response.header.unwrap().revision, 2);
    let Some(Answer::ResponseRange(inner)) = &response.responses[1].response else {
        panic!("the second answer is no range: {response:?}");
    };
    assert_eq!(text(&inner.kvs[0].value), "1");
    let header = inner.header.unwrap();
    assert_eq!(
        (
            header.revision,
            header.cluster_id,
            header.member_id,
            header.raft_term
        ),
        (2, 0, 0, 0)
    );

    let response = client.txn(txn).await;
    assert!(!response.succeeded);
    assert_eq!(
        (response.header.unwrap().revision, response.responses.len()),
        (2, 1)
    );
}

#[tokio::test]
async fn every_target_compares() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0);
    let revision = client.put("a", "m").await;
    let holds = [
        compare("a", CompareResult::Equal, TargetUnion::Version(1)),
        compare("a", CompareResult::Equal, TargetUnion::CreateRevision(revision)),
        compare("a", CompareResult::Less, TargetUnion::ModRevision(revision + 1)),
        compare("a", CompareResult::Greater, TargetUnion::Value("l".into())),
        compare("a", CompareResult::NotEqual, TargetUnion::Lease(1)),
    ];
    for compare in holds {
        let txn = TxnRequest {
            compare: vec![compare.clone()],
            ..Default::default()
        };
        let response = client.txn(txn).await;
        assert!(response.succeeded, "{compare:?}");
    }
    let never = compare("none", CompareResult::NotEqual, TargetUnion::Value("x".into()));
    let txn = TxnRequest {
        compare: vec![never],
        ..Default::default()
    };
    assert!(!client.txn(txn).await.succeeded);
}

#[tokio::test]
async fn transactions_nest() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0);
    let inner = TxnRequest {
        compare: vec![missing("a")],
        success: vec![put_op("b", "inner")],
        ..Default::default()
    };
    let txn = txn_of(vec![put_op("a", "outer"), op(Op::RequestTxn(inner))]);
    let response = client.txn(txn).await;
    let Some(Answer::ResponseTxn(inner)) = &response.responses[1].response else {
        panic!("the second answer is no transaction: {response:?}");
    };
    // Compares in nested transactions see the state before the whole transaction.
    assert!(inner.succeeded);
    assert_eq!(text(&client.get("b").await.unwrap().value), "inner");
}

#[tokio::test]
async fn bad_transactions_get_etcds_errors_and_change_nothing() {
    let cluster = Cluster::start(1).await;
    let mut client = cluster.client(0);

    let many = (0..129).map(|n| put_op(&format!("k{n}"), "")).collect();
    check_error(client.kv.txn(txn_of(many)).await, EtcdError::TooManyOps);
    let twice = vec![put_op("a", "1"), put_op("a", "2")];
    check_error(client.kv.txn(txn_of(twice)).await, EtcdError::DuplicateKey);
    let overlap = vec![
        put_op("b", "1"),
        op(Op::RequestDeleteRange(DeleteRangeRequest {
            key: "a".into(),
            range_end: "c".into(),
            prev_kv: false,
        })),
    ];
    check_error(client.kv.txn(txn_of(overlap)).await, EtcdError::DuplicateKey);
    check_error(
        client.kv.txn(txn_of(vec![put_op("", "1")])).await,
        EtcdError::EmptyKey,
    );
    check_error(
        client.kv.txn(txn_of(vec![RequestOp::default()])).await,
        EtcdError::KeyNotFound,
    );
    let leased = leased_put("z", "1", 404);
    let half_bad = vec![put_op("a", "1"), op(Op::RequestPut(leased))];
    check_error(client.kv.txn(txn_of(half_bad)).await, EtcdError::LeaseNotFound);
    let future = range_at("a", 99);
    let half_bad = vec![put_op("a", "1"), op(Op::RequestRange(future))];
    check_error(client.kv.txn(txn_of(half_bad)).await, EtcdError::FutureRev);
    assert_eq!(client.range(range("\0", "\0")).await.count, 0);
    let fitting = (0..128).map(|n| put_op(&format!("k{n}"), "")).collect();
    client.kv.txn(txn_of(fitting)).await.unwrap();
}

#[tokio::test]
async fn a_transaction_that_only_reads_spends_no_revision() {
    let cluster = Cluster::start(3).await;
    let mut client = cluster.client(1);
    let revision = client.put("a", "1").await;
    let txn = TxnRequest {
        compare: vec![missing("a")],
        success: vec![],
        failure: vec![op(Op::RequestRange(range("a", "")))],
    };
    let response = client.txn(txn).await;
    assert!(!response.succeeded);
    assert_eq!(response.header.unwrap().revision, revision);
    let Some(Answer::ResponseRange(inner)) = &response.responses[0].response else {
        panic!("the answer is no range: {response:?}");
    };
    assert_eq!(text(&inner.kvs[0].value), "1");
}
