//! Finds the request limits of a cluster's connected member.
//!
//! etcd reports them nowhere, so they are derived from the errors for small, invalid reads. A server rejects those
//! before they reach its log or its keys.

use std::future::poll_fn;
use std::pin::pin;

use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::{Compare, TxnRequest, TxnResponse};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Body as _, Service as _, StdError, http};

use crate::cluster::last_where;
use crate::{Cluster, Error, Result, Service};

/// Returns the value of `--max-txn-ops`.
pub(crate) async fn max_txn_ops(cluster: &Cluster) -> Result<u64> {
    // A server counts the comparisons before it notices that they have no key.
    let is_allowed = async |count: i64| {
        let request = TxnRequest {
            compare: (0..count).map(|_| Compare::default()).collect(),
            ..TxnRequest::default()
        };
        match cluster.call::<TxnResponse>("KV/Txn", &request).await {
            Err(error) if error.is(EtcdError::TooManyOps) => Ok(false),
            Err(error) if error.is(EtcdError::EmptyKey) => Ok(true),
            outcome => outcome.map(|_| true),
        }
    };
    let mut allowed = 0;
    for count in TXN_SIZES {
        if !is_allowed(count).await? {
            return Ok(last_where(allowed, count, is_allowed).await?.unsigned_abs());
        }
        allowed = count;
    }
    Err(Error::Failed(format!("the limit is {allowed} or more")))
}

/// Returns the value of `--max-request-bytes`.
pub(super) async fn max_request_bytes(cluster: &Cluster) -> Result<u64, StdError> {
    let status = announce_large_message(cluster.connection().await?.service.clone()).await?;
    parse_request_limit(status.message())
        .ok_or_else(|| format!("the server did not state its limit: {}", status.message()).into())
}

/// Sends only the length prefix of a message. A server checks the length before it allocates memory for it.
async fn announce_large_message(mut service: Service) -> Result<Status, StdError> {
    let request = http::Request::post("/etcdserverpb.KV/Range")
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Body::new(PREFIX_OF_64_MIB.to_owned()))?;
    poll_fn(|context| service.poll_ready(context)).await?;
    let (head, body) = service.call(request).await?.into_parts();

    let mut status = Status::from_header_map(&head.headers);
    let mut body = pin!(body);
    while status.is_none()
        && let Some(frame) = poll_fn(|context| body.as_mut().poll_frame(context)).await
    {
        status = frame?.trailers_ref().and_then(Status::from_header_map);
    }
    Ok(status.ok_or("the response has no gRPC status")?)
}

/// The error states the size limit of a gRPC message. That is the flag plus 512 KiB in etcd, and four times the flag in
/// Quorate.
fn parse_request_limit(message: &str) -> Option<u64> {
    let number_between = |before: &str, after: &str| {
        let (_, rest) = message.split_once(before)?;
        rest.strip_suffix(after)?.parse::<u64>().ok()
    };
    match number_between(" vs. ", ")") {
        Some(bytes) => bytes.checked_sub(512 << 10),
        None => number_between("the limit is: ", " bytes").map(|bytes| bytes / 4),
    }
}

/// The first two sizes identify the default limit. A comparison without a key takes two bytes.
const TXN_SIZES: [i64; 5] = [128, 129, 2048, 16_384, 65_536];
const PREFIX_OF_64_MIB: &str = "\0\x04\0\0\0";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_limit_is_derived_from_the_message_limit() {
        for message in [
            "grpc: received message larger than max (67108864 vs. 2097152)",
            "Error, decoded message length too large: found 67108864 bytes, the limit is: 6291456 bytes",
        ] {
            assert_eq!(parse_request_limit(message), Some(1_572_864));
        }
        assert_eq!(parse_request_limit("unexpected EOF"), None);
        assert_eq!(parse_request_limit("(2 vs. 1)"), None);
    }
}
