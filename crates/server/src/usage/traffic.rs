//! The busiest callers and prefixes.
//!
//! Calls are counted in tables of fixed size. Every few seconds the sampler keeps their heaviest rows as a window, and
//! begins new tables. A key counts for its prefixes of up to [`LEVELS`] parts, so that a flood of different keys is
//! still found under the prefix that they share.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use serde::Serialize;

use super::Latencies;
use super::heavy::{Heavy, Majority, hash, mix};
use super::text::{base64, shown};
use super::troubles::{Trouble, TroubleGroup, Troubles};

/// The calls of a member's clients.
pub(crate) struct Traffic {
    /// The durations of ranges.
    pub(crate) reads: Latencies,
    /// The durations of puts, deletions and transactions.
    pub(crate) writes: Latencies,
    /// The metrics of the bytes from clients, and to them.
    transferred: [Counter; 2],
    seed: u64,
    open: Mutex<Tables>,
    /// The oldest first.
    windows: Mutex<VecDeque<Window>>,
    slow: Mutex<Troubles>,
    failed: Mutex<Troubles>,
}

/// The sender of a call.
#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) address: SocketAddr,
    /// The user, while authentication is on.
    pub(crate) user: Option<&'a str>,
    /// The common name of the certificate.
    pub(crate) certificate: Option<&'a str>,
}

/// A call that has ended.
pub(crate) struct CountedCall<'a> {
    pub(crate) client: Client<'a>,
    pub(crate) operation: Operation,
    /// Empty if the call has no key.
    pub(crate) key: &'a KeyStart,
    /// The bytes of the request and of the response.
    pub(crate) bytes: u64,
}

/// The effect of a call on keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Read,
    Write,
    Other,
}

/// The first bytes of a key. They are a copy, so that they keep no request in memory.
#[derive(Clone)]
pub(crate) struct KeyStart {
    len: usize,
    bytes: [u8; KEY_BYTES],
}

/// The busiest callers and prefixes in some time, the busiest first.
#[derive(Serialize)]
pub(super) struct Busiest {
    /// The time in which the calls were counted.
    pub(super) seconds: f64,
    pub(super) total: Counts,
    /// The reads, the writes and the other calls of a caller each have a row.
    pub(super) callers: Vec<CallerReport>,
    prefixes: Vec<PrefixReport>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Counts {
    pub(super) reads: u64,
    pub(super) writes: u64,
    others: u64,
    read_bytes: u64,
    write_bytes: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CallerReport {
    pub(super) caller: CallerName,
    #[serde(flatten)]
    pub(super) counts: Counts,
    /// The longest prefix that most of its calls were about.
    pub(super) prefix: Option<String>,
}

/// A caller as reports show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct CallerName {
    pub(super) address: IpAddr,
    /// The port of its connection, or of the one that has made most of its calls.
    port: Option<u16>,
    user: Option<String>,
    certificate: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PrefixReport {
    prefix: String,
    prefix_base64: String,
    /// Without the calls under the longer prefixes that are listed.
    #[serde(flatten)]
    counts: Counts,
}

struct Tables {
    began: Instant,
    total: Counts,
    callers: Heavy<CallerRow>,
    prefixes: [Heavy<PrefixRow>; LEVELS],
}

/// The heaviest rows of the tables, by their hashes.
#[derive(Default)]
struct Window {
    span: Duration,
    total: Counts,
    callers: Vec<(u64, CallerRow)>,
    prefixes: Vec<(u64, PrefixRow)>,
}

#[derive(Clone)]
struct CallerRow {
    name: CallerName,
    counts: Counts,
    port: Majority<u16>,
    prefixes: [Majority<KeyStart>; LEVELS],
}

#[derive(Clone)]
struct PrefixRow {
    prefix: KeyStart,
    counts: Counts,
}

impl Traffic {
    pub(crate) fn new(transferred: [Counter; 2]) -> Traffic {
        Traffic {
            transferred,
            reads: Latencies::default(),
            writes: Latencies::default(),
            seed: RandomState::new().hash_one(0),
            open: Mutex::new(Tables::new()),
            windows: Mutex::default(),
            slow: Mutex::default(),
            failed: Mutex::default(),
        }
    }

    /// The bytes of all messages from and to clients so far.
    pub(super) fn transferred(&self) -> u64 {
        self.transferred.iter().map(Counter::get).sum()
    }

    /// Counts a call. It allocates only for a caller that is new to the table.
    pub(crate) fn count(&self, call: &CountedCall<'_>) {
        let (counts, key) = (Counts::of(call), call.key.as_bytes());
        let (weight, port) = (counts.weight(), call.client.address.port());
        let client = mix(call.client.hash(self.seed), call.operation as u64);
        let tables = &mut *self.open.lock();
        tables.total.add(counts);
        let caller = tables.callers.add(client, weight, || CallerRow {
            name: CallerName::of(call.client),
            counts: Counts::default(),
            port: Majority::default(),
            prefixes: Default::default(),
        });
        caller.counts.add(counts);
        caller.port.vote(u64::from(port), weight, || port);
        let (mut start, mut prefix_hash) = (0, self.seed);
        for (table, favorite) in tables.prefixes.iter_mut().zip(&mut caller.prefixes) {
            let Some((end, next)) = part_end(key, start) else {
                break;
            };
            prefix_hash = hash(prefix_hash, &key[start..end]);
            let prefix = || KeyStart::of(&key[..end]);
            let create = || PrefixRow {
                prefix: prefix(),
                counts: Counts::default(),
            };
            table.add(prefix_hash, weight, create).counts.add(counts);
            favorite.vote(prefix_hash, weight, prefix);
            start = next;
        }
    }

    /// Remembers a call that was slow, or has failed, or both.
    pub(crate) fn note_trouble(&self, trouble: &Trouble<'_>) {
        if trouble.is_slow {
            self.slow.lock().add(trouble);
        }
        if trouble.error.is_some() {
            self.failed.lock().add(trouble);
        }
    }

    /// The recent slow calls, and the failed ones.
    pub(super) fn troubles(&self) -> (Vec<TroubleGroup>, Vec<TroubleGroup>) {
        let slow = self.slow.lock().newest_first();
        (slow, self.failed.lock().newest_first())
    }

    /// Begins a new window if it is time.
    pub(super) fn rotate(&self) {
        let mut windows = self.windows.lock();
        if self.open.lock().began.elapsed() >= WINDOW {
            let fresh = Tables::new();
            let full = std::mem::replace(&mut *self.open.lock(), fresh);
            if windows.len() == MAX_WINDOWS {
                windows.pop_front();
            }
            windows.push_back(full.window());
        }
    }

    /// The busiest callers and prefixes of at least the last `span`, as far as they are known.
    pub(super) fn busiest(&self, span: Duration) -> Busiest {
        let windows = self.windows.lock();
        let open = self.open.lock().window();
        let (mut covered, mut total) = (Duration::ZERO, Counts::default());
        let (mut callers, mut prefixes) = (BTreeMap::new(), BTreeMap::new());
        for window in std::iter::once(&open).chain(windows.iter().rev()) {
            total.add(window.total);
            for (hash, row) in &window.callers {
                let known = callers.entry(*hash);
                known
                    .and_modify(|sum: &mut CallerRow| sum.merge(row))
                    .or_insert_with(|| row.clone());
            }
            for (_, row) in &window.prefixes {
                let sum: &mut Counts = prefixes.entry(row.prefix.as_bytes()).or_default();
                sum.add(row.counts);
            }
            covered += window.span;
            if covered >= span {
                break;
            }
        }
        let callers = heaviest(callers.into_values().collect(), |row| row.counts);
        Busiest {
            seconds: covered.as_millis().max(1) as f64 / 1000.0,
            total,
            callers: callers.into_iter().map(CallerRow::report).collect(),
            prefixes: heaviest(most_specific(prefixes, total), |row| row.counts),
        }
    }
}

/// The end of the part of a key that begins at `start`, and the beginning of the next part. A part ends with `/` or
/// `:`. The last part ends before its first digit, so that `job-17` and `job-18` count together.
#[inline]
fn part_end(key: &[u8], start: usize) -> Option<(usize, usize)> {
    // The first byte is passed over, because many keys begin with a slash.
    let rest = key.get(start + 1..)?;
    if let Some(offset) = rest.iter().position(is_separator) {
        return Some((start + offset + 2, start + offset + 2));
    }
    let letters = rest.iter().position(u8::is_ascii_digit).unwrap_or(rest.len());
    let is_number = start > 0 && key[start].is_ascii_digit();
    (!is_number).then_some((start + 1 + letters, key.len()))
}

fn is_separator(byte: &u8) -> bool {
    matches!(byte, b'/' | b':')
}

/// Keeps the prefixes with a notable part of the traffic that no longer prefix accounts for.
fn most_specific(prefixes: BTreeMap<&[u8], Counts>, total: Counts) -> Vec<PrefixReport> {
    let mut kept: Vec<(&[u8], Counts)> = Vec::new();
    // In this order, a prefix comes after all longer ones that begin with it.
    for (prefix, mut counts) in prefixes.into_iter().rev() {
        if prefix.last().is_some_and(is_separator) {
            let longer = kept
                .iter()
                .rev()
                .take_while(|(longer, _)| longer.starts_with(prefix));
            longer.for_each(|(_, theirs)| counts.subtract(*theirs));
        }
        if counts.weight() > total.weight() / LEAST_PART {
            kept.push((prefix, counts));
        }
    }
    let report = |(prefix, counts)| PrefixReport {
        prefix: shown(prefix),
        prefix_base64: base64(prefix),
        counts,
    };
    kept.into_iter().map(report).collect()
}

fn heaviest<T>(mut rows: Vec<T>, counts: impl Fn(&T) -> Counts) -> Vec<T> {
    rows.sort_by_key(|row| Reverse(counts(row).weight()));
    rows.truncate(ROWS);
    rows
}

impl Tables {
    fn new() -> Tables {
        Tables {
            began: Instant::now(),
            total: Counts::default(),
            callers: Heavy::default(),
            prefixes: Default::default(),
        }
    }

    fn window(&self) -> Window {
        fn kept<T: Clone>(table: &Heavy<T>, counts: fn(&T) -> Counts) -> impl Iterator<Item = (u64, T)> {
            let rows = heaviest(table.items().collect(), |(_, row)| counts(row));
            rows.into_iter().map(|(hash, row)| (hash, row.clone()))
        }
        let levels = self.prefixes.iter();
        Window {
            span: self.began.elapsed(),
            total: self.total,
            callers: kept(&self.callers, |row| row.counts).collect(),
            prefixes: levels.flat_map(|table| kept(table, |row| row.counts)).collect(),
        }
    }
}

impl CallerRow {
    fn merge(&mut self, other: &CallerRow) {
        self.counts.add(other.counts);
        self.port.merge(&other.port);
        let levels = self.prefixes.iter_mut().zip(&other.prefixes);
        levels.for_each(|(own, theirs)| own.merge(theirs));
    }

    fn report(self) -> CallerReport {
        let weight = self.counts.weight();
        let prefix = self.prefixes.iter().rev().find_map(|level| level.winner(weight));
        CallerReport {
            caller: CallerName {
                port: self.port.winner(weight).copied(),
                ..self.name
            },
            counts: self.counts,
            prefix: prefix.map(|prefix| shown(prefix.as_bytes())),
        }
    }
}

impl Counts {
    fn of(call: &CountedCall<'_>) -> Counts {
        let mut counts = Counts::default();
        match call.operation {
            Operation::Read => (counts.reads, counts.read_bytes) = (1, call.bytes),
            Operation::Write => (counts.writes, counts.write_bytes) = (1, call.bytes),
            Operation::Other => counts.others = 1,
        }
        counts
    }

    pub(super) fn calls(self) -> u64 {
        self.reads + self.writes + self.others
    }

    pub(super) fn bytes(self) -> u64 {
        self.read_bytes + self.write_bytes
    }

    /// The work that the calls have caused, so that a few huge lists rank with many small calls.
    pub(super) fn weight(self) -> u64 {
        self.calls() * CALL_BYTES + self.bytes()
    }

    #[inline]
    pub(super) fn add(&mut self, other: Counts) {
        *self = self.zip(other, u64::wrapping_add);
    }

    fn subtract(&mut self, other: Counts) {
        *self = self.zip(other, u64::saturating_sub);
    }

    #[inline]
    fn zip(self, other: Counts, join: impl Fn(u64, u64) -> u64) -> Counts {
        Counts {
            reads: join(self.reads, other.reads),
            writes: join(self.writes, other.writes),
            others: join(self.others, other.others),
            read_bytes: join(self.read_bytes, other.read_bytes),
            write_bytes: join(self.write_bytes, other.write_bytes),
        }
    }
}

impl Client<'_> {
    /// The hash of all but the port, because a client may open a connection for each call.
    pub(super) fn hash(&self, seed: u64) -> u64 {
        let address = match self.address.ip() {
            IpAddr::V4(address) => mix(seed, address.to_bits().into()),
            IpAddr::V6(address) => hash(seed, &address.octets()),
        };
        let with = |seed, name: Option<&str>| name.map_or(mix(seed, 0), |name| hash(seed, name.as_bytes()));
        with(with(address, self.user), self.certificate)
    }
}

impl CallerName {
    pub(super) fn of(client: Client<'_>) -> CallerName {
        let name = |name: &str| shown(&name.as_bytes()[..name.len().min(NAME_BYTES)]);
        CallerName {
            address: client.address.ip().to_canonical(),
            port: Some(client.address.port()),
            user: client.user.map(name),
            certificate: client.certificate.map(name),
        }
    }

    /// True if both are the same but for their ports.
    pub(super) fn is(&self, other: &CallerName) -> bool {
        (self.address, &self.user, &self.certificate) == (other.address, &other.user, &other.certificate)
    }

    /// The caller in a sentence, such as `app at 10.0.0.7:41234`.
    pub(super) fn describe(&self) -> String {
        let address = match self.port {
            Some(port) => SocketAddr::new(self.address, port).to_string(),
            None => self.address.to_string(),
        };
        match self.user.as_ref().or(self.certificate.as_ref()) {
            Some(name) => format!("{name} at {address}"),
            None => address,
        }
    }
}

impl KeyStart {
    #[inline]
    pub(crate) fn of(key: &[u8]) -> KeyStart {
        let (len, mut bytes) = (key.len().min(KEY_BYTES), [0; KEY_BYTES]);
        bytes[..len].copy_from_slice(&key[..len]);
        KeyStart { len, bytes }
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Default for KeyStart {
    fn default() -> KeyStart {
        KeyStart::of(&[])
    }
}

/// Enough for Kubernetes' `/registry/KIND/NAMESPACE/`.
const LEVELS: usize = 3;
const KEY_BYTES: usize = 96;
const NAME_BYTES: usize = 96;
const ROWS: usize = 24;
/// A prefix is listed if it has more than this part of the traffic.
const LEAST_PART: u64 = 33;
/// The bytes that weigh as much as a call.
const CALL_BYTES: u64 = 16 << 10;
const WINDOW: Duration = Duration::from_secs(10);
const MAX_WINDOWS: usize = 90;

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Counts a write of 100 bytes from `10.0.0.HOST:7`.
    pub(in crate::usage) fn write(traffic: &Traffic, host: u8, key: &str) {
        traffic.count(&CountedCall {
            client: Client {
                address: ([10, 0, 0, host], 7).into(),
                user: None,
                certificate: None,
            },
            operation: Operation::Write,
            key: &KeyStart::of(key.as_bytes()),
            bytes: 100,
        });
    }

    #[test]
    fn a_flood_of_different_keys_is_found_under_their_prefix() {
        let traffic = Traffic::new(Default::default());
        for n in 0..2000 {
            write(&traffic, 1, &format!("/jobs/{n}/state"));
            if n % 4 == 0 {
                write(&traffic, 2, &format!("/registry/pods/shop/web-{n}"));
            }
            if n % 10 == 0 {
                write(&traffic, 3, &format!("key{n}"));
            }
            if n == 1000 {
                traffic.open.lock().began -= WINDOW;
                traffic.rotate();
            }
        }
        let busiest = traffic.busiest(WINDOW);
        let prefixes = busiest.prefixes.iter();
        let prefixes = Vec::from_iter(prefixes.map(|row| (&*row.prefix, row.counts.writes)));
        assert_eq!(prefixes[0], ("/jobs/", 2000));
        let names = Vec::from_iter(prefixes.iter().map(|(name, _)| *name));
        assert_eq!(names, ["/jobs/", "/registry/pods/shop/", "key"]);
        let first = &busiest.callers[0];
        assert_eq!(first.caller.describe(), "10.0.0.1:7");
        assert_eq!(
            (first.counts.writes, first.prefix.as_deref()),
            (2000, Some("/jobs/"))
        );
        assert_eq!(traffic.busiest(Duration::ZERO).callers[0].counts.writes, 999);
    }

    #[test]
    fn any_key_can_be_counted() {
        let traffic = Traffic::new(Default::default());
        for key in ["", "/", "//", ":", "a/", "1", "a/1", "///////", &"x/".repeat(999)] {
            write(&traffic, 1, key);
        }
        assert_eq!(traffic.busiest(WINDOW).total.writes, 9);
    }
}
