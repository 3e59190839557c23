//! The recent calls that were slow or have failed. Those that are alike share a row, so that one client that fails a
//! thousand times a second does not hide the others.

use std::collections::VecDeque;
use std::time::Duration;

use serde::Serialize;

use super::heavy::hash;
use super::text::shown;
use super::traffic::{CallerName, Client};
use super::unix_time;

/// A call that was slow or has failed.
pub(crate) struct Trouble<'a> {
    pub(crate) client: Client<'a>,
    pub(crate) method: &'static str,
    /// Its first key or range, escaped.
    pub(crate) key: Option<&'a str>,
    /// The code and the message of its error.
    pub(crate) error: Option<(&'static str, &'a str)>,
    pub(crate) is_slow: bool,
    pub(crate) took: Duration,
    pub(crate) response_bytes: u64,
}

/// The calls of one caller and method that ended with one code. The details are those of the last.
#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TroubleGroup {
    #[serde(skip)]
    hash: u64,
    count: u64,
    first_time: u64,
    time: u64,
    caller: CallerName,
    method: &'static str,
    key: Option<String>,
    code: &'static str,
    error: Option<String>,
    millis: u64,
    response_bytes: u64,
}

/// Groups of calls, the most recent last.
#[derive(Default)]
pub(super) struct Troubles(VecDeque<TroubleGroup>);

impl Troubles {
    pub(super) fn add(&mut self, trouble: &Trouble<'_>) {
        let (code, time) = (trouble.error.map_or("OK", |(code, _)| code), unix_time());
        let hash = hash(
            hash(trouble.client.hash(0), trouble.method.as_bytes()),
            code.as_bytes(),
        );
        let is_same = |group: &TroubleGroup| group.hash == hash && time.abs_diff(group.time) < GAP_SECS;
        let before = self
            .0
            .iter()
            .rposition(is_same)
            .and_then(|index| self.0.remove(index));
        if self.0.len() == MAX_GROUPS {
            self.0.pop_front();
        }
        self.0.push_back(TroubleGroup {
            hash,
            count: before.as_ref().map_or(0, |before| before.count) + 1,
            first_time: before.map_or(time, |before| before.first_time),
            time,
            caller: CallerName::of(trouble.client),
            method: trouble.method,
            key: trouble.key.map(str::to_owned),
            code,
            error: trouble.error.map(|(_, message)| shown(message.as_bytes())),
            millis: u64::try_from(trouble.took.as_millis()).unwrap_or(u64::MAX),
            response_bytes: trouble.response_bytes,
        });
    }

    pub(super) fn newest_first(&self) -> Vec<TroubleGroup> {
        self.0.iter().rev().cloned().collect()
    }
}

const MAX_GROUPS: usize = 50;
/// After a pause of this length, calls begin a new group.
const GAP_SECS: u64 = 300;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_hide_no_others_and_the_list_is_bounded() {
        let mut troubles = Troubles::default();
        let mut fail = |host: u8| {
            let client = Client {
                address: ([10, 0, 0, host], 7).into(),
                user: None,
                certificate: None,
            };
            troubles.add(&Trouble {
                client,
                method: "Put",
                key: None,
                error: Some(("Unavailable", "no leader")),
                is_slow: false,
                took: Duration::ZERO,
                response_bytes: 0,
            });
        };
        (0..=200).chain([9; 1000]).for_each(&mut fail);
        let groups = troubles.newest_first();
        assert_eq!((groups.len(), groups[0].count), (MAX_GROUPS, 1000));
        assert_eq!(groups[1].caller.describe(), "10.0.0.200:7");
    }
}
