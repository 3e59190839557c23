//! The revision to which an undo goes back.

use crate::connection::{Client, Idempotency, maintenance};
use crate::failure::Failure;
use quorate_etcd_api::etcdserverpb::StatusRequest;
use quorate_operations::terminal::moment::Moment;
use std::time::Duration;
use tonic::{Request, Response};

/// The value of `--to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// That revision.
    Revision(i64),
    /// The revision at that time.
    Time(Moment),
}

impl Target {
    pub(super) fn parse(text: &str) -> Result<Target, String> {
        match (text.parse(), Moment::parse(text)) {
            (Ok(revision @ 1..), _) => Ok(Target::Revision(revision)),
            (Err(_), Ok(time)) if time != Moment::Ago(Duration::ZERO) => Ok(Target::Time(time)),
            _ => Err(
                "expected a revision number (1 or higher), a duration before now such as 90s, 5m or \
                 1h30m, or a past timestamp such as 2026-01-31T12:00:00Z"
                    .to_owned(),
            ),
        }
    }

    /// The revision that is meant.
    pub(super) async fn revision(self, client: &Client) -> Result<i64, Failure> {
        match self {
            Target::Revision(revision) => Ok(revision),
            Target::Time(Moment::Ago(ago)) => revision_before(client, ago).await,
            Target::Time(Moment::At(time)) => {
                revision_before(client, time.elapsed().unwrap_or_default()).await
            }
        }
    }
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
    let reason = text("quorate-no-revision")
        .unwrap_or("this server does not record revision timestamps; pass a revision number to --to");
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
        assert_eq!(
            Target::parse("5m"),
            Ok(Target::Time(Moment::Ago(Duration::from_secs(300))))
        );
        for text in ["", "0", "-1", "0s", "-5m", "5 m", "99999999999999999999"] {
            assert!(Target::parse(text).is_err(), "{text}");
        }
    }
}
