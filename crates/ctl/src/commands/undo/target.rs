//! The revision to which an undo goes back.

use crate::connection::{Client, Idempotency, kv, maintenance};
use crate::duration;
use crate::failure::Failure;
use bytes::Bytes;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::{RangeRequest, StatusRequest};
use std::time::Duration;
use tonic::{Request, Response};

/// The value of `--to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Revision(i64),
    Ago(Duration),
}

impl Target {
    pub(super) fn parse(text: &str) -> Result<Target, String> {
        match (text.parse(), duration::parse(text)) {
            (Ok(revision @ 1..), _) => Ok(Target::Revision(revision)),
            (Err(_), Ok(ago)) if !ago.is_zero() => Ok(Target::Ago(ago)),
            _ => Err("give a revision from 1 on, or a time ago such as 90s, 5m or 1h30m".to_owned()),
        }
    }

    /// Returns the target's revision and the current one. `key` is a key that the user may read.
    pub(super) async fn resolve(self, client: &Client, key: &Bytes) -> Result<(i64, i64), Failure> {
        let target = match self {
            Target::Revision(revision) => revision,
            Target::Ago(ago) => revision_before(client, ago).await?,
        };
        let current = read_at(client, key, 0).await?;
        if target > current {
            return Err(Failure::error(format!(
                "revision {target} does not exist yet: the current one is {current}"
            )));
        }
        if !is_compacted(client, key, target).await? {
            return Ok((target, current));
        }
        // etcd's error does not name the oldest revision, so it is found by bisection.
        let (mut gone, mut kept) = (target, current);
        while kept - gone > 1 {
            let middle = gone + (kept - gone) / 2;
            match is_compacted(client, key, middle).await? {
                true => gone = middle,
                false => kept = middle,
            }
        }
        Err(Failure::error(format!(
            "revision {target} was compacted: the history begins at {kept}; only a backup has older values"
        )))
    }
}

async fn is_compacted(client: &Client, key: &Bytes, revision: i64) -> Result<bool, Failure> {
    match read_at(client, key, revision).await {
        Err(failure) if failure.message() == EtcdError::Compacted.message() => Ok(true),
        outcome => outcome.map(|_| false),
    }
}

/// Reads a key at a revision, and returns the current revision.
async fn read_at(client: &Client, key: &Bytes, revision: i64) -> Result<i64, Failure> {
    let request = RangeRequest {
        key: key.clone(),
        revision,
        count_only: true,
        ..RangeRequest::default()
    };
    let read = async |service| kv(service).range(request.clone()).await;
    let response = client.ask(Idempotency::Idempotent, read).await?;
    Ok(response.header.unwrap_or_default().revision)
}

/// Asks all endpoints, because a member knows times only since its start. The highest answer counts: a member
/// can have been behind, but never ahead.
async fn revision_before(client: &Client, ago: Duration) -> Result<i64, Failure> {
    let ask = async |endpoint| ask_member(&client.at(vec![endpoint])?, ago).await;
    let mut answers = futures::future::join_all(client.endpoints().into_iter().map(ask)).await;
    let highest = answers.iter().flatten().max().copied();
    // A client has at least one endpoint.
    highest.map_or_else(|| answers.swap_remove(0), Ok)
}

async fn ask_member(client: &Client, ago: Duration) -> Result<i64, Failure> {
    let millis = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
    let ask = async |service| {
        let mut request = Request::new(StatusRequest {});
        request.metadata_mut().insert("quorate-millis-ago", millis.into());
        let response = maintenance(service).status(request).await?;
        Ok(Response::new(response.metadata().clone()))
    };
    let metadata = client.ask(Idempotency::Idempotent, ask).await?;
    let text = |name: &str| metadata.get(name)?.to_str().ok();
    let revision = text("quorate-revision").and_then(|text| text.parse().ok());
    let reason =
        text("quorate-no-revision").unwrap_or("this server keeps no times of revisions: give a revision");
    revision
        .filter(|revision| *revision > 0)
        .ok_or_else(|| Failure::error(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_a_revision_and_a_time_has_a_unit() {
        assert_eq!(Target::parse("5"), Ok(Target::Revision(5)));
        assert_eq!(Target::parse("5m"), Ok(Target::Ago(Duration::from_secs(300))));
        for text in ["", "0", "-1", "0s", "-5m", "5 m", "99999999999999999999"] {
            assert!(Target::parse(text).is_err(), "{text}");
        }
    }
}
