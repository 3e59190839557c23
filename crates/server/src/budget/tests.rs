//! The rules of the budget, without sockets and clocks.

use std::net::SocketAddr;
use std::pin::pin;

use futures::FutureExt;
use quorate_kv::{Revision, WatchConfig, WatchHub};

use super::pace::{HISTORY_REVIEWS, STALLED_REVIEWS};
use super::review::SURPLUS_REVIEWS;
use super::*;

const MIB: usize = 1 << 20;

impl Budget {
    /// A budget of 16 MiB for responses, and of `files / 8 * 5 - 32` connections.
    pub(crate) fn for_tests(files: usize) -> Arc<Budget> {
        let hub = WatchHub::new(WatchConfig::default(), Revision::FIRST, Arc::new(|| {}));
        Budget::new(resources(256 * MIB, files), Arc::clone(hub.memory()))
    }
}

fn resources(memory: usize, files: usize) -> Resources {
    Resources {
        memory,
        spare: 0,
        resident: 0,
        sockets: 0,
        files,
    }
}

fn connect(budget: &Arc<Budget>, last: u8) -> Connected {
    budget.connect(SocketAddr::from(([10, 0, 0, last], 1))).unwrap()
}

fn is_open(budget: &Budget, connected: &Connected) -> bool {
    budget.connections.lock().open.contains_key(&connected.id())
}

fn review(budget: &Budget, times: u64) {
    (0..times).for_each(|_| budget.review());
}

fn unsent(connected: &Connected, bytes: usize) -> bytes::Bytes {
    connected.account().charge_response(vec![0; bytes].into())
}

#[test]
fn large_holders_wait_in_order_and_small_ones_pass() {
    let budget = Budget::for_tests(1024);
    let [hog, first, second, small] = [1, 2, 3, 4].map(|n| connect(&budget, n));
    let held = unsent(&hog, 11 * MIB);
    let mut large = pin!(first.account().reserve(Share::Responses, 2 * MIB));
    assert!(large.as_mut().now_or_never().is_none());
    assert!(
        second.account().try_reserve(Share::Responses, MIB / 2).is_none(),
        "it fits, but came later"
    );
    assert!(small.account().try_reserve(Share::Responses, 1000).is_some());
    drop(held);
    assert_eq!(large.now_or_never().unwrap().bytes(), 2 * MIB);
    assert_eq!(budget.pool(Share::Responses).used(), 0);
    assert!(!hog.account().is_busy());
}

#[test]
fn memory_that_only_saves_time_leaves_half_of_its_share() {
    let budget = Budget::for_tests(1024);
    let client = connect(&budget, 1);
    let extra = || client.account().try_reserve_extra(Share::Responses, MIB);
    let held = Vec::from_iter(std::iter::from_fn(extra));
    assert_eq!(held.len(), 8);
    assert!(client.account().try_reserve(Share::Responses, 4 * MIB).is_some());
}

#[test]
fn what_is_larger_than_its_share_gets_its_turn_and_more_memory_ends_a_wait() {
    let budget = Budget::for_tests(1024);
    let client = connect(&budget, 1);
    let _huge = client.account().try_reserve(Share::Requests, 40 * MIB).unwrap();
    let mut next = pin!(client.account().reserve(Share::Requests, MIB));
    assert!(next.as_mut().now_or_never().is_none());
    budget.resize(resources(1024 * MIB, 1024));
    assert!(next.now_or_never().is_some());
}

#[test]
fn a_stalled_client_is_closed_only_when_others_need_its_memory() {
    let budget = Budget::for_tests(1024);
    let [stalled, slow, other] = [1, 2, 3].map(|n| connect(&budget, n));
    let _held = [unsent(&stalled, 5 * MIB), unsent(&slow, 6 * MIB)];
    let go_on = |times| {
        for _ in 0..times {
            // A ping is no progress.
            stalled.account().note_sent(17);
            slow.account().note_sent(10_000);
            budget.review();
        }
    };
    go_on(10 * STALLED_REVIEWS);
    assert!(is_open(&budget, &stalled));
    let mut waiting = pin!(other.account().reserve(Share::Responses, 2 * MIB));
    assert!(waiting.as_mut().now_or_never().is_none());
    go_on(2 * STALLED_REVIEWS);
    assert!(!is_open(&budget, &stalled) && is_open(&budget, &slow) && is_open(&budget, &other));
}

#[test]
fn a_compaction_ends_a_list_that_has_stalled_for_long_and_no_other_response() {
    let budget = Budget::for_tests(1024);
    let [list, watch] = [1, 2].map(|n| connect(&budget, n));
    let _held = (
        unsent(&list, 1000),
        list.account().keep_history(),
        unsent(&watch, 1000),
    );
    review(&budget, HISTORY_REVIEWS / 2);
    budget.release_history();
    review(&budget, HISTORY_REVIEWS);
    assert!(is_open(&budget, &list));
    budget.release_history();
    assert!(!is_open(&budget, &list) && is_open(&budget, &watch));
}

#[test]
fn a_quick_reader_has_a_share_of_its_own_until_it_is_slow() {
    let budget = Budget::for_tests(1024);
    let client = connect(&budget, 1);
    assert_eq!(client.account().response_share(), Share::Responses);
    client.account().note_sent(5 * MIB);
    assert_eq!(client.account().response_share(), Share::FastResponses);
    let _held = unsent(&client, MIB);
    review(&budget, STALLED_REVIEWS);
    assert_eq!(client.account().response_share(), Share::Responses);
}

#[test]
fn a_newcomer_replaces_the_longest_idle_connection_of_the_address_with_the_most() {
    let budget = Budget::for_tests(64);
    let quiet = connect(&budget, 1);
    let leaked: Vec<_> = (0..7).map(|_| connect(&budget, 2)).collect();
    review(&budget, 5);
    drop(leaked[0].account().admit_call(Share::Calls, 1).unwrap());
    let _stream = leaked[1].account().admit_call(Share::Streams, 1).unwrap();
    review(&budget, 5);
    let newcomer = connect(&budget, 2);
    let open = leaked.iter().map(|leaked| is_open(&budget, leaked));
    assert_eq!(Vec::from_iter(open), [true, true, false, true, true, true, true]);
    assert!(is_open(&budget, &quiet) && newcomer.account().admit_call(Share::Calls, 1).is_ok());
}

#[test]
fn beyond_busy_connections_an_address_gets_pages_only_and_another_gets_a_permit() {
    let budget = Budget::for_tests(64);
    let busy: Vec<_> = (0..8).map(|_| connect(&budget, 1)).collect();
    let _streams = Vec::from_iter(
        busy.iter()
            .map(|busy| busy.account().admit_call(Share::Streams, 1)),
    );
    let surplus = connect(&budget, 1);
    let refusal = surplus.account().admit_call(Share::Calls, 1).err().unwrap();
    assert!(refusal.message().contains("ulimit -n"), "{refusal}");
    assert!(surplus.account().admit_page(1).is_ok());
    assert!(connect(&budget, 2).account().admit_call(Share::Calls, 1).is_ok());
    review(&budget, SURPLUS_REVIEWS);
    assert!(!is_open(&budget, &surplus));
    // Sockets that are not closed yet count too.
    let flood = (0..100).filter_map(|_| budget.connect(SocketAddr::from(([10, 0, 0, 1], 1))));
    assert_eq!(Vec::from_iter(flood).len() + busy.len() + 1, 64 / 8 * 5);
}

#[test]
fn a_process_that_is_nearly_out_of_memory_gives_its_clients_half() {
    for (resident, sockets) in [(200 * MIB, 0), (150 * MIB, 50 * MIB), (200 * MIB, 99 * MIB)] {
        let budget = Budget::for_tests(1024);
        budget.resize(Resources {
            resident,
            sockets,
            ..resources(256 * MIB, 1024)
        });
        assert_eq!(budget.pool(Share::Responses).limit(), 8 * MIB);
    }
}

#[test]
fn small_holders_keep_their_quarter_when_the_limit_falls() {
    let budget = Budget::for_tests(1024);
    let greedy = connect(&budget, 1);
    let held = [6, 6].map(|mib| greedy.account().try_reserve(Share::Streams, mib * MIB).unwrap());
    let newcomers = || {
        let mut admitted = Vec::new();
        loop {
            budget.resize(resources(128 * MIB, 1024));
            budget.review();
            let newcomer = connect(&budget, 2);
            match newcomer.account().try_reserve(Share::Streams, 32 << 10) {
                Some(charge) => admitted.push(charge),
                None => return admitted,
            }
        }
    };
    assert_eq!(newcomers().len() * (32 << 10), 2 * MIB);
    drop(held);
    assert_eq!(newcomers().len() * (32 << 10), 8 * MIB);
}

#[test]
fn less_memory_closes_the_connection_with_the_most_watchers() {
    let budget = Budget::for_tests(1024);
    budget.resize(resources(4096 * MIB, 1024));
    let [many, few] = [1, 2].map(|n| connect(&budget, n));
    let reserve = |client: &Connected, bytes| client.account().try_reserve(Share::Streams, bytes).unwrap();
    let _held = [reserve(&many, 100 * MIB), reserve(&few, MIB)];
    budget.review();
    assert!(is_open(&budget, &many));
    budget.resize(resources(256 * MIB, 1024));
    budget.review();
    assert!(!is_open(&budget, &many) && is_open(&budget, &few));
}
