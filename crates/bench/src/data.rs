//! The keys and values that workloads write.

use crate::load::Turn;
use crate::options::Load;
use anyhow::ensure;
use bytes::Bytes;
use std::io::Write;
use std::time::SystemTime;

/// A key space: each key is a prefix and its index, with leading zeros.
#[derive(Clone)]
pub struct Keys {
    prefix: String,
    size: usize,
    count: u64,
    clients: u64,
}

impl Keys {
    /// The keys that begin with `--prefix` and then `folder`.
    pub fn new(load: &Load, folder: &str) -> Self {
        Self {
            prefix: format!("{}{folder}", load.prefix),
            size: load.key_size,
            count: load.key_space.get(),
            clients: load.clients.get(),
        }
    }

    /// The number of keys; at least 1.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The key at `index`. After the last key comes the first again.
    pub fn at(&self, index: u64) -> Bytes {
        let number = (index % self.count).to_string();
        let zeros_end = self.size.saturating_sub(number.len()).max(self.prefix.len());
        let mut key = Vec::with_capacity(zeros_end + number.len());
        key.extend(self.prefix.as_bytes());
        key.resize(zeros_end, b'0');
        key.extend(number.as_bytes());
        key.into()
    }

    /// Maps each index to another one, so that neighbors land far apart and no two on the same.
    pub(crate) fn scatter(&self, index: u64) -> u64 {
        // The golden ratio spreads multiples most evenly. A step without a common divisor reaches every index.
        let count = u128::from(self.count);
        let step = (count * 618 / 1000..).find(|step| common_divisor(*step, count) == 1);
        let scattered = u128::from(index) * step.expect("the number after the count has none") % count;
        u64::try_from(scattered).expect("it is below the count")
    }

    /// Checks that each client can have `width` keys of its own.
    ///
    /// # Errors
    ///
    /// If there are too few keys.
    pub fn check_shares(&self, width: u64) -> anyhow::Result<()> {
        let least = self.clients * width;
        ensure!(
            self.count >= least,
            "this workload requires separate keys for each client; set --key-space to at least {least} or \
             reduce --clients"
        );
        Ok(())
    }

    /// The next `width` indexes of a client's share, which no other client gets. See [`Self::check_shares`].
    pub fn own_indexes(&self, turn: Turn, width: u64) -> std::ops::Range<u64> {
        let share = (self.count / width - turn.client).div_ceil(self.clients);
        let first = (turn.client + turn.sequence % share * self.clients) * width;
        first..first + width
    }

    /// Tells the user which keys a run has left in the cluster, and how to delete them.
    pub(crate) fn cleanup_note(&self) -> String {
        let last_index = self.count - 1;
        let first = String::from_utf8_lossy(&self.at(0)).into_owned();
        let last = String::from_utf8_lossy(&self.at(last_index)).into_owned();
        let note = format!("The benchmark keys remain in the cluster, in the range {first:?} to {last:?}.");
        let shared = &last[..last.len() - last_index.to_string().len()];
        // Any other prefix, above all an empty one, is likely to match an application's keys too.
        let is_distinctive = shared.starts_with("_qb/") || shared.ends_with("0000");
        if !is_distinctive {
            return note;
        }
        format!(
            "{note}\nTo delete all keys that have the same prefix as the benchmark keys, run the following \
             command with your connection flags: quorate ctl del --prefix {}",
            quorate_operations::terminal::output::shell_word(shared)
        )
    }

    /// The `key` and `range_end` that cover all keys. The end is empty for a single key.
    pub(crate) fn range(&self) -> (Bytes, Bytes) {
        match self.count {
            1 => (self.at(0), Bytes::new()),
            // The colon follows the digits in ASCII.
            _ => (self.at(0), format!("{}:", self.prefix).into()),
        }
    }
}

fn common_divisor(a: u128, b: u128) -> u128 {
    if b == 0 { a } else { common_divisor(b, a % b) }
}

/// Fresh random bytes, which no store can compress.
pub fn random_value(size: usize) -> Bytes {
    let mut value = vec![0; size];
    fastrand::Rng::new().fill(&mut value);
    value.into()
}

/// A value with the contents of a node's `Lease` object, so that it compresses no better than a real one: the field
/// names that all share, the node's name and two ids, the time, and fresh random bytes up to `size`.
pub(crate) fn node_lease(node: u64, size: usize) -> Bytes {
    let mut ids = fastrand::Rng::with_seed(node);
    let (lease, owner) = (ids.u128(..), ids.u128(..));
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
    let mut value = Vec::with_capacity(size);
    write!(
        value,
        "k8s\0{now} coordination.k8s.io/v1 Lease node-{node} kube-node-lease {lease:032x} \
         Node node-{node} {owner:032x} v1 kubelet Update coordination.k8s.io/v1 FieldsV1 \
         {OWNER_FIELD}{owner:032x}{SPEC_FIELDS} node-{node}"
    )
    .expect("a vector takes everything");
    let text = value.len().min(size);
    value.resize(size, 0);
    fastrand::Rng::new().fill(&mut value[text..]);
    value.into()
}

/// A value like an object of Kubernetes: fields that all objects share, with fresh random bytes as every fifth part.
pub(crate) fn object(_key_index: u64, size: usize) -> Bytes {
    let (mut value, mut random) = (Vec::with_capacity(size), fastrand::Rng::new());
    let mut names = fastrand::Rng::with_seed(0);
    while value.len() < size {
        let end = value.len() + 4 * RANDOM_BYTES;
        while value.len() < end {
            value.extend(names.choice(FIELDS).expect("there are fields").as_bytes());
        }
        value.truncate(end);
        value.extend(std::iter::repeat_with(|| random.u8(..)).take(RANDOM_BYTES));
    }
    value.truncate(size);
    value.into()
}

/// The length of each random part of an [`object`], which is that of an id or a digest.
const RANDOM_BYTES: usize = 32;
const FIELDS: [&str; 8] = [
    r#""f:metadata":{"f:labels":{"#,
    r#""f:containers":{"#,
    r#""f:imagePullPolicy":{},"#,
    r#""f:resources":{"f:limits":{"#,
    r#""f:terminationMessagePath":{},"#,
    r#""f:volumeMounts":{"#,
    r#""f:lastTransitionTime":{},"#,
    r#""f:status":{}},"#,
];
const OWNER_FIELD: &str = r#"{"f:metadata":{"f:ownerReferences":{".":{},"k:{\"uid\":\""#;
const SPEC_FIELDS: &str =
    r#"\"}":{}}},"f:spec":{"f:holderIdentity":{},"f:leaseDurationSeconds":{},"f:renewTime":{}}}"#;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn keys(size: usize, count: u64) -> Keys {
        Keys {
            prefix: "_qb/".to_owned(),
            size,
            count,
            clients: 3,
        }
    }

    #[test]
    fn keys_keep_their_prefix_and_their_whole_number() {
        assert_eq!(keys(8, 100).at(142), "_qb/0042");
        assert_eq!(keys(8, u64::MAX).at(123_456), "_qb/123456");
        assert_eq!(keys(70_000, 1).at(0).len(), 70_000);
    }

    #[test]
    fn each_key_belongs_to_one_client() {
        for (count, width) in [(3, 1), (10, 1), (6, 2), (15, 2)] {
            let mut owners = BTreeMap::new();
            for index in 0..100 {
                let turn = Turn {
                    index,
                    client: index % 3,
                    sequence: index / 3,
                };
                for key_index in keys(8, count).own_indexes(turn, width) {
                    assert_eq!(*owners.entry(key_index).or_insert(turn.client), turn.client);
                }
            }
            assert!(owners.into_keys().eq(0..count / width * width));
        }
        assert!(keys(8, 5).check_shares(2).is_err());
    }

    #[test]
    fn scattering_reaches_each_key_once() {
        for count in [1, 2, 13, 1024, 60_000] {
            let mut indexes = Vec::from_iter((0..count).map(|index| keys(8, count).scatter(index)));
            assert!(count < 13 || !indexes.is_sorted());
            indexes.sort_unstable();
            assert!(indexes.into_iter().eq(0..count));
        }
    }

    #[test]
    fn values_have_their_size_and_never_repeat() {
        assert_ne!(random_value(16), random_value(16));
        assert_ne!(node_lease(1, 600)[500..], node_lease(1, 600)[500..]);
        for size in [0, 30, 600] {
            assert_eq!((node_lease(1, size).len(), object(1, size).len()), (size, size));
        }
    }
}
