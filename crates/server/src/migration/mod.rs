//! A member's part in a live migration. The replicator and the proxies make the decisions, and record them in the
//! replicated [`Pairing`](quorate_kv::follow::Pairing). This module adapts the member to that record.
//!
//! - [`state`] derives the stage of the migration, and [`diagnosis`] reports it.
//! - [`access`] keeps clients out until the first load is complete.
//! - [`hosting`] chooses the member that runs the replicator, and connects the two.
//! - [`credentials`], [`throttle`] and [`retention`] keep a rollback possible while this cluster is the source.
//! - [`proxies`] accounts for the proxies through which clients connect.
//! - [`notices`] hears from those proxies after a recovery, which leaves no pairing.
//!
//! Without a migration, a request only reads two flags, and no task of this module wakes up.

pub(crate) mod access;
mod credentials;
pub(crate) mod diagnosis;
pub(crate) mod hosting;
pub(crate) mod notices;
pub(crate) mod proxies;
pub(crate) mod retention;
mod state;
mod throttle;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quorate_kv::Keyspace;
use tokio::sync::watch;

use self::notices::Notices;
use self::retention::Retention;
use self::state::{Stage, State};
use self::throttle::Throttle;
use crate::StartOptions;

/// The migration as this member has applied it.
pub(crate) struct Migration {
    /// True if the member was started with `--replicate-from`.
    pub(crate) has_flag: bool,
    state: watch::Sender<State>,
    /// Copies of two properties of the state, which requests read without a lock.
    is_in_first_load: AtomicBool,
    has_write_limit: AtomicBool,
    /// True while this member cannot use the files of its `--replicate-*` flags.
    pub(crate) has_unusable_files: Arc<AtomicBool>,
    throttle: Throttle,
    retention: Retention,
    pub(crate) proxy_addresses: proxies::ProxyAddresses,
}

impl Migration {
    /// Returns the state of a member that has applied nothing yet.
    pub(crate) fn new(options: &StartOptions) -> Migration {
        let state = State {
            has_flag: options.hosts_replicator,
            is_empty: true,
            pairing: None,
            heartbeat_at: Instant::now(),
            notices: Notices::default(),
        };
        Migration {
            has_flag: state.has_flag,
            is_in_first_load: AtomicBool::new(state.stage() == Stage::FirstLoad),
            has_write_limit: AtomicBool::new(false),
            state: watch::Sender::new(state),
            has_unusable_files: Arc::default(),
            throttle: Throttle::new(),
            retention: Retention::default(),
            proxy_addresses: proxies::ProxyAddresses::default(),
        }
    }

    /// Updates the state after the keyspace's pairing may have changed.
    pub(crate) fn observe(&self, keyspace: &Keyspace) {
        let was_fenced = self.is_fenced();
        self.state.send_if_modified(|state| {
            state.is_empty = keyspace.is_pristine();
            let is_changed = state.set_pairing(keyspace.pairing(), Instant::now());
            let is_in_first_load = state.stage() == Stage::FirstLoad;
            self.is_in_first_load.store(is_in_first_load, Ordering::Release);
            let has_write_limit = state.as_source().is_some_and(|it| it.write_limit.is_some());
            self.has_write_limit.store(has_write_limit, Ordering::Relaxed);
            is_changed
        });
        match (was_fenced, self.is_fenced()) {
            (false, true) => tracing::info!("{}", diagnosis::READ_ONLY),
            (true, false) => tracing::info!(
                "this cluster now accepts writes and is no longer a read-only replica of another cluster"
            ),
            (false, false) | (true, true) => {}
        }
    }

    /// Notices if a cluster that seemed empty has data of its own, as it does when a member replays its log.
    pub(crate) fn batch_applied(&self, keyspace: &Keyspace) {
        if self.is_in_first_load() {
            self.observe(keyspace);
        }
    }

    /// True if the keyspace refuses the writes of clients.
    pub(crate) fn is_fenced(&self) -> bool {
        self.state.borrow().is_fenced()
    }

    /// True until a new replica has the source's keys and users.
    pub(crate) fn is_in_first_load(&self) -> bool {
        self.is_in_first_load.load(Ordering::Acquire)
    }

    /// Returns a copy, so that no caller can block the apply thread.
    fn state(&self) -> State {
        self.state.borrow().clone()
    }

    async fn wait_for(&self, condition: impl FnMut(&State) -> bool) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}
