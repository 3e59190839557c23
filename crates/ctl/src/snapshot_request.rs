//! Requests a snapshot from a member of Quorate or etcd.

use crate::connection::{kv, maintenance};
use crate::login::AuthenticatedChannel;
use bytes::Bytes;
use quorate_etcd_api::etcdserverpb::{RangeRequest, SnapshotRequest, SnapshotResponse};
use quorate_etcd_api::{ALLOW_STALE, LINEARIZABLE};
use tonic::metadata::MetadataValue;
use tonic::{Request, Status, Streaming};

/// Requests a snapshot that includes every write that was acknowledged before this call.
///
/// # Errors
///
/// Returns the member's status if it cannot reach a quorum, or refuses the request.
pub async fn current(member: AuthenticatedChannel) -> Result<Streaming<SnapshotResponse>, Status> {
    let response = maintenance(member.clone()).snapshot(SnapshotRequest {}).await?;
    if response.metadata().contains_key(LINEARIZABLE) {
        return Ok(response.into_inner());
    }
    drop(response);

    // etcd and releases before 0.3.0 send whatever the member has applied. After a linearizable read on the same
    // member, that includes every acknowledged write.
    let read = RangeRequest {
        key: Bytes::from_static(b"\0"),
        count_only: true,
        ..RangeRequest::default()
    };
    kv(member.clone()).range(read).await?;
    let response = maintenance(member).snapshot(SnapshotRequest {}).await?;
    Ok(response.into_inner())
}

/// Requests a snapshot of whatever the member has applied. This needs no quorum.
///
/// # Errors
///
/// Returns the member's status if it refuses the request.
pub async fn maybe_stale(member: AuthenticatedChannel) -> Result<Streaming<SnapshotResponse>, Status> {
    let mut request = Request::new(SnapshotRequest {});
    let value = MetadataValue::from_static("1");
    request.metadata_mut().insert(ALLOW_STALE, value);
    Ok(maintenance(member).snapshot(request).await?.into_inner())
}
