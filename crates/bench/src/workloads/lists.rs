//! Lists of all keys, page by page at one revision as kube-apiserver reads them, and small reads beside them.

use super::requests::EtcdSession;
use crate::connection::Method;
use crate::data::Keys;
use crate::grpc::{decode, encode};
use crate::options::Lists;
use crate::outcome::Answer;
use quorate_etcd_api::etcdserverpb::{RangeRequest, RangeResponse};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;

impl Lists {
    pub(super) fn describe(self) -> String {
        match self.page {
            Some(page) => format!("list, pages of {page}"),
            None if self.count_only => "list, count only".to_owned(),
            None => "list, one response".to_owned(),
        }
    }
}

impl EtcdSession {
    pub(super) async fn list(&self, lists: Lists) -> Result<Answer, Status> {
        let is_listing = Cell::new(lists.small_reads);
        let pages = async {
            let listed = self.read_pages(lists).await;
            is_listing.set(false);
            listed
        };
        // The last small read is waited for, because it may be the one that the list has held up.
        tokio::try_join!(pages, self.read_small(&is_listing)).map(|_| Answer::Done)
    }

    async fn read_pages(&self, lists: Lists) -> Result<(), Status> {
        let keys = &self.workload.keys;
        let (key, range_end) = keys.range();
        let mut request = RangeRequest {
            key,
            range_end,
            limit: lists.page.map_or(0, |page| page.get().cast_signed()),
            count_only: lists.count_only,
            ..RangeRequest::default()
        };
        let mut listed = 0;
        loop {
            let page: RangeResponse = decode(self.connection.call(Method::Range, encode(&request)).await?)?;
            check_page(&page, &request, keys, listed)?;
            let Some(last) = page.kvs.last().filter(|_| page.more) else {
                return Ok(());
            };
            listed += page.kvs.len() as u64;
            request.key = [&last.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = page.header.map_or(0, |header| header.revision);
            }
        }
    }

    async fn read_small(&self, is_listing: &Cell<bool>) -> Result<(), Status> {
        while is_listing.get() {
            let sent = Instant::now();
            self.get(fastrand::u64(..self.workload.keys.count())).await?;
            let latencies = &self.workload.small_reads;
            latencies.lock().expect("no holder panics").push(sent.elapsed());
            sleep(PAUSE_BETWEEN_READS).await;
        }
        Ok(())
    }
}

/// Checks a page that follows `listed` keys.
fn check_page(page: &RangeResponse, request: &RangeRequest, keys: &Keys, listed: u64) -> Result<(), Status> {
    let left = keys.count() - listed;
    if page.count.cast_unsigned() != left {
        return Err(Status::data_loss(format!(
            "range response reported {} keys, expected {left}; run `quorate bench fill` first with the \
             same --prefix, --key-size and --key-space",
            page.count
        )));
    }
    let (length, more) = match request.limit.cast_unsigned() {
        _ if request.count_only => (0, false),
        0 => (left, false),
        limit => (limit.min(left), limit < left),
    };
    let is_right = (page.kvs.len() as u64, page.more) == (length, more)
        && page.kvs.first().is_none_or(|first| first.key >= request.key)
        && page.kvs.is_sorted_by(|a, b| a.key < b.key);
    is_right
        .then_some(())
        .ok_or_else(|| Status::data_loss("range response has missing, duplicate or out-of-order keys"))
}

const PAUSE_BETWEEN_READS: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Load;
    use clap::{Args, FromArgMatches};
    use quorate_etcd_api::mvccpb::KeyValue;

    /// Checks a page of two keys from `b` on, which follows one of four keys.
    fn is_right(names: &str, count: i64, more: bool) -> bool {
        let command = Load::augment_args(clap::Command::new("bench"));
        let load = Load::from_arg_matches(&command.get_matches_from(["bench", "--key-space=4"])).unwrap();
        let request = RangeRequest {
            key: "b".into(),
            limit: 2,
            ..RangeRequest::default()
        };
        let kvs = names.bytes().map(|name| KeyValue {
            key: vec![name].into(),
            ..KeyValue::default()
        });
        let page = RangeResponse {
            kvs: kvs.collect(),
            count,
            more,
            header: None,
        };
        check_page(&page, &request, &Keys::new(&load, ""), 1).is_ok()
    }

    #[test]
    fn a_missing_repeated_or_misplaced_key_is_a_failure() {
        assert!(is_right("bc", 3, true));
        assert!(!is_right("bc", 2, true) && !is_right("bc", 3, false));
        for names in ["b", "bcd", "bb", "cb", "ab"] {
            assert!(!is_right(names, 3, true), "{names}");
        }
    }
}
