//! Transactions.

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd_api::etcdserverpb::request_op::Request as Op;
use quorate_etcd_api::etcdserverpb::response_op::Response as Answer;
use quorate_etcd_api::etcdserverpb::*;

use crate::harness::{
    Cluster, check_error, delete, leased_put, op, put_op, range, range_at, range_op, text, txn_if, txn_of,
    txn_op,
};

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
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    let txn = TxnRequest {
        compare: vec![missing("a")],
        success: vec![put_op("a", "1"), range_op("a", ""), put_op("b", "1")],
        failure: vec![range_op("a", "")],
    };
    let response = client.txn(txn.clone()).await;
    assert!(response.succeeded);
    assert_eq!(response.header.unwrap().revision, 2);
    let Some(Answer::ResponseRange(inner)) = &response.responses[1].response else {
        panic!("the second answer is no range: {response:?}");
    };
    assert_eq!(text(&inner.kvs[0].value), "1");
    let only_revision = ResponseHeader {
        revision: 2,
        ..Default::default()
    };
    assert_eq!(inner.header, Some(only_revision));

    let response = client.txn(txn).await;
    assert!(!response.succeeded);
    assert_eq!(
        (response.header.unwrap().revision, response.responses.len()),
        (2, 1)
    );
}

#[tokio::test]
async fn every_target_compares() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    let revision = client.put("a", "m").await;
    let holds = [
        compare("a", CompareResult::Equal, TargetUnion::Version(1)),
        compare("a", CompareResult::Equal, TargetUnion::CreateRevision(revision)),
        compare("a", CompareResult::Less, TargetUnion::ModRevision(revision + 1)),
        compare("a", CompareResult::Greater, TargetUnion::Value("l".into())),
        compare("a", CompareResult::NotEqual, TargetUnion::Lease(1)),
    ];
    for compare in holds {
        let response = client.txn(txn_if(compare.clone())).await;
        assert!(response.succeeded, "{compare:?}");
    }
    let never = compare("none", CompareResult::NotEqual, TargetUnion::Value("x".into()));
    assert!(!client.txn(txn_if(never)).await.succeeded);
}

#[tokio::test]
async fn transactions_nest() {
    let (_cluster, mut client) = Cluster::start_with_client(1).await;
    let inner = TxnRequest {
        compare: vec![missing("a")],
        success: vec![put_op("b", "inner")],
        ..Default::default()
    };
    let txn = txn_of(vec![put_op("a", "outer"), txn_op(inner)]);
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
    let (_cluster, mut client) = Cluster::start_with_client(1).await;

    let many = (0..129).map(|n| put_op(&format!("k{n}"), "")).collect();
    let put_a = || put_op("a", "1");
    let around_b = op(Op::RequestDeleteRange(DeleteRangeRequest {
        prev_kv: false,
        ..delete("a", "c")
    }));
    let leased = op(Op::RequestPut(leased_put("z", "1", 404)));
    let future = op(Op::RequestRange(range_at("a", 99)));
    for (operations, error) in [
        (many, EtcdError::TooManyOps),
        (vec![put_a(), put_op("a", "2")], EtcdError::DuplicateKey),
        (vec![put_op("b", "1"), around_b], EtcdError::DuplicateKey),
        (vec![put_op("", "1")], EtcdError::EmptyKey),
        (vec![RequestOp::default()], EtcdError::KeyNotFound),
        (vec![put_a(), leased], EtcdError::LeaseNotFound),
        (vec![put_a(), future], EtcdError::FutureRev),
    ] {
        check_error(client.kv.txn(txn_of(operations)).await, error);
    }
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
        failure: vec![range_op("a", "")],
    };
    let response = client.txn(txn).await;
    assert!(!response.succeeded);
    assert_eq!(response.header.unwrap().revision, revision);
    let Some(Answer::ResponseRange(inner)) = &response.responses[0].response else {
        panic!("the answer is no range: {response:?}");
    };
    assert_eq!(text(&inner.kvs[0].value), "1");
}
