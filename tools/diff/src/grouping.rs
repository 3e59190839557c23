//! Compares how watch events are grouped into responses.
//!
//! etcd sends one revision per response to a watcher that keeps up, and merges revisions when it falls behind. Whether
//! it falls behind depends on timing, so there are two comparisons:
//!
//! - For every watcher, a live revision that etcd sent alone must come alone from Quorate, with the same header.
//! - For concurrent writes, the responses must be identical on a stream that is too quiet to fall behind.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use quorate_etcd_api::etcdserverpb as pb;
use quorate_etcd_api::etcdserverpb::request_op::Request;
use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;

use crate::outcome::Outcome;
use crate::subject::Subject;
use crate::watches::{Answer, WatchStream};

/// The revisions in one watch response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    pub(crate) watcher: i64,
    pub(crate) first: i64,
    pub(crate) last: i64,
    /// The revision in the header.
    pub(crate) header: i64,
    /// True if all events happened after the watcher was created.
    pub(crate) is_live: bool,
}

/// Finds a live revision that only etcd sent in a response of its own, and describes both servers' responses.
pub(crate) fn difference(etcd: &[Group], quorate: &[Group]) -> Option<(String, String)> {
    let sent = BTreeSet::from_iter(quorate);
    let mut alone = etcd
        .iter()
        .filter(|group| group.is_live && group.first == group.header);
    let missing = alone.find(|group| !sent.contains(group))?;
    let instead = quorate.iter().filter(|group| {
        group.watcher == missing.watcher && (group.first..=group.last).contains(&missing.first)
    });
    Some((format!("{missing:?}"), describe(instead)))
}

fn describe<'a>(groups: impl Iterator<Item = &'a Group>) -> String {
    let lines = Vec::from_iter(groups.map(|group| format!("{group:?}")));
    lines.join("\n")
}

impl Subject {
    /// Sends identical transactions at once, so that their order does not affect the data. The outcome lists the
    /// responses to a live watcher, and those to a watcher that reads the same revisions from history.
    pub(crate) async fn write_concurrently(
        &self,
        writers: usize,
        keys: usize,
        current: i64,
    ) -> Result<Outcome> {
        let mut stream = WatchStream::open(self.channel.clone()).await?;
        self.watch_writes(&mut stream, LIVE_WATCHER, 0).await?;
        let writes = (0..writers).map(|_| async { self.kv.clone().txn(transaction(keys)).await });
        let responses = try_join_all(writes).await?;
        let headers = responses
            .into_iter()
            .filter_map(|response| response.into_inner().header);
        let last = headers
            .map(|header| header.revision)
            .max()
            .context("no write has a header")?;
        stream.reach(&self.ids, LIVE_WATCHER, last).await?;
        self.watch_writes(&mut stream, LATE_WATCHER, current + 1).await?;
        stream.reach(&self.ids, LATE_WATCHER, last).await?;
        Ok(Outcome {
            text: describe(stream.groups().iter()),
            revision: Some(last),
        })
    }

    async fn watch_writes(&self, stream: &mut WatchStream, watch_id: i64, start_revision: i64) -> Result<()> {
        let request = pb::WatchCreateRequest {
            key: "concurrent/".into(),
            range_end: "concurrent0".into(),
            watch_id,
            start_revision,
            ..Default::default()
        };
        stream.send(RequestUnion::CreateRequest(request)).await?;
        let is_created = |answer: &Answer| matches!(answer, Answer::Created(_));
        stream.answer(&self.ids, is_created).await.map(drop)
    }
}

fn transaction(keys: usize) -> pb::TxnRequest {
    let put = |number| pb::RequestOp {
        request: Some(Request::RequestPut(pb::PutRequest {
            key: format!("concurrent/{number}").into(),
            ..Default::default()
        })),
    };
    pb::TxnRequest {
        success: (0..keys).map(put).collect(),
        ..Default::default()
    }
}

/// etcd buffers 128 responses for a stream, so a single watcher cannot fall behind with this many writes.
pub(crate) const MAX_WRITERS: usize = 50;

const LIVE_WATCHER: i64 = 1;
const LATE_WATCHER: i64 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    fn live(first: i64, last: i64, header: i64) -> Group {
        Group {
            watcher: 0,
            first,
            last,
            header,
            is_live: true,
        }
    }

    #[test]
    fn only_etcd_may_merge_live_revisions() {
        let separate = [live(2, 2, 2), live(3, 3, 3)];
        let merged = [live(2, 3, 3)];
        assert_eq!(difference(&separate, &separate), None);
        assert_eq!(difference(&merged, &separate), None);
        assert!(difference(&separate, &merged).is_some());
    }

    #[test]
    fn a_later_header_is_a_difference() {
        assert!(difference(&[live(2, 2, 2)], &[live(2, 2, 3)]).is_some());
    }
}
