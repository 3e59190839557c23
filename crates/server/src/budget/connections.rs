//! The bound on all connections of clients together.
//!
//! A new connection is accepted even at the limit, or leaked connections would lock out probes and operators:
//!
//! - It replaces an idle connection of an address that has at least as many. Clients reconnect when they need to.
//! - Or it replaces a busy one of an address that has far more than its part.
//! - Or it is surplus: it gets pages, its calls are refused with the reason, and it is closed soon.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quorate_connections::network_of;
use tokio::task::AbortHandle;

use super::pace::Pace;
use super::{Account, Budget, Charge, Share};

/// The open connections.
#[derive(Default)]
pub(super) struct Connections {
    /// In the order of their arrival. Those that are being closed are not among them.
    pub(super) open: BTreeMap<u64, Connection>,
    by_address: HashMap<IpAddr, usize>,
    surplus: usize,
    /// The number of sockets, including those that are being closed.
    sockets: usize,
    last_id: u64,
    pub(super) limit: usize,
}

pub(super) struct Connection {
    pub(super) account: Arc<Account>,
    pub(super) pace: Pace,
    /// The buffers of a connection whose client does not read: its last writes, and the requests that it still sends.
    pub(super) backlog: Charge,
    pub(super) opened: u64,
    task: Option<AbortHandle>,
}

/// The rights of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Regular,
    Surplus,
}

/// The reason why the member closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Closing {
    Replaced,
    Surplus,
    Stalled,
    TooLarge,
}

/// The permit that a connection holds in the budget. Dropping it makes room for another.
pub(crate) struct Connected {
    id: u64,
    account: Arc<Account>,
}

impl Budget {
    /// Counts a new connection. Returns `None` if it must be closed at once, because others are still being closed.
    pub(crate) fn connect(self: &Arc<Self>, address: SocketAddr) -> Option<Connected> {
        let mut all = self.connections.lock();
        if all.sockets >= all.limit + 2 * MAX_SURPLUS {
            return None;
        }
        let mut admission = Admission::Regular;
        if all.regular() >= all.limit {
            match all.replaceable(address.ip(), self.now()) {
                Some(id) => self.close(&mut all, id, Closing::Replaced),
                None => admission = Admission::Surplus,
            }
        }
        if admission == Admission::Surplus && all.surplus >= MAX_SURPLUS {
            let is_surplus = |(_, open): &(&u64, &Connection)| open.account.admission() == Admission::Surplus;
            let oldest = *all.open.iter().find(is_surplus)?.0;
            self.close(&mut all, oldest, Closing::Surplus);
        }
        let account = Account::new(self, address, admission);
        let id = all.add(Arc::clone(&account), self.now());
        Some(Connected { id, account })
    }

    /// Names the task that serves a connection, by which the connection can be closed.
    pub(crate) fn attach(&self, id: u64, task: AbortHandle) {
        match self.connections.lock().open.get_mut(&id) {
            Some(open) => open.task = Some(task),
            None => task.abort(),
        }
    }

    pub(super) fn close(&self, all: &mut Connections, id: u64, reason: Closing) {
        let Some(Connection { account, task, .. }) = all.remove(id) else {
            return;
        };
        task.inspect(AbortHandle::abort);
        self.closed[reason as usize].inc();
        if self.may_log(reason.name()) {
            let (client, connections) = (account.address(), all.of_address(account.address().ip()) + 1);
            let (limit, unsent_bytes) = (all.limit, account.owed());
            tracing::warn!(%client, connections, limit, unsent_bytes, "closed client connection: {}", reason.text());
        }
    }
}

impl Connections {
    /// Sets the limit from the connections that fit into the memory, and the sockets that may be open.
    pub(super) fn set_limit(&mut self, by_memory: usize, sockets: usize) {
        self.limit = by_memory.min(sockets.saturating_sub(2 * MAX_SURPLUS)).max(1);
    }

    pub(super) fn regular(&self) -> usize {
        self.open.len() - self.surplus
    }

    /// The connection that is missed least, if one should give way to a connection from `newcomer`.
    fn replaceable(&self, newcomer: IpAddr, now: u64) -> Option<u64> {
        let own = self.of_address(newcomer);
        let candidates = self.open.iter().filter_map(|(id, Connection { account, .. })| {
            let others = self.of_address(account.address().ip());
            let is_idle = !account.is_busy() && now >= account.last_call() + LEAST_IDLE_REVIEWS;
            let has_too_many = others >= (2 * own + 2).max(self.limit / 8);
            let gives_way =
                account.admission() == Admission::Regular && (is_idle && others >= own || has_too_many);
            gives_way.then_some(((others, is_idle, Reverse(account.last_call())), Reverse(*id)))
        });
        candidates.max().map(|(_, Reverse(id))| id)
    }

    fn of_address(&self, address: IpAddr) -> usize {
        self.by_address.get(&network_of(address)).copied().unwrap_or(0)
    }

    fn add(&mut self, account: Arc<Account>, now: u64) -> u64 {
        *self
            .by_address
            .entry(network_of(account.address().ip()))
            .or_default() += 1;
        self.surplus += usize::from(account.admission() == Admission::Surplus);
        self.sockets += 1;
        self.last_id += 1;
        let connection = Connection {
            backlog: account.charge(Share::Streams, 0),
            account,
            pace: Pace::default(),
            opened: now,
            task: None,
        };
        self.open.insert(self.last_id, connection);
        self.last_id
    }

    fn remove(&mut self, id: u64) -> Option<Connection> {
        let connection = self.open.remove(&id)?;
        self.surplus -= usize::from(connection.account.admission() == Admission::Surplus);
        let address = network_of(connection.account.address().ip());
        match self.of_address(address) {
            0 | 1 => self.by_address.remove(&address),
            count => self.by_address.insert(address, count - 1),
        };
        Some(connection)
    }
}

impl Closing {
    pub(super) const ALL: [Closing; 4] = [
        Closing::Replaced,
        Closing::Surplus,
        Closing::Stalled,
        Closing::TooLarge,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Closing::Replaced => "replaced",
            Closing::Surplus => "surplus",
            Closing::Stalled => "stalled",
            Closing::TooLarge => "too_large",
        }
    }

    fn text(self) -> &'static str {
        match self {
            Closing::Replaced | Closing::Surplus => {
                "the connection limit was reached; check whether a client at this address is leaking \
                 connections, or increase this member's memory or open file limit (ulimit -n)"
            }
            Closing::Stalled => {
                "the client stopped reading or sending data while holding server resources that other \
                 operations need; check whether the client is hung"
            }
            Closing::TooLarge => {
                "this member is far over its request memory budget, and this connection is among the \
                 largest consumers; check the client's request and response sizes, or give this member \
                 more memory"
            }
        }
    }
}

impl Connected {
    /// The name of the connection for [`Budget::attach`].
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The account of the connection.
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        let mut all = self.account.budget().connections.lock();
        all.remove(self.id);
        all.sockets -= 1;
    }
}

/// The most surplus connections. As many again may be in the course of being closed.
const MAX_SURPLUS: usize = 16;
/// A connection that is younger may be about to send its first call.
const LEAST_IDLE_REVIEWS: u64 = 2;
