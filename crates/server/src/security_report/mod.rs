//! A member's security warnings, and the report that `quorate secret` and `quorate credentials` read.
//!
//! - Warnings are not health findings. They change no health state, probe or exit code, so a cluster that is insecure
//!   by choice stays healthy, and a rolling restart can wait for health in the middle of a transition.
//! - An active client that cannot connect makes the cluster unusable, so that is a health finding.
//! - Each member reports only on itself. `quorate status` and the dashboard combine the reports.
//! - User names, client addresses and file paths go only to callers who have full access to the cluster.

mod certificates;
mod exposure;
mod file;
mod in_use;
mod lockouts;
mod recent;
mod tracker;
mod unobserved;
mod warnings;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_kv::{AuthSwitch, Caller};
use quorate_tls::Acceptor;

pub(crate) use lockouts::findings;
pub(crate) use tracker::ClientTracker;
pub(crate) use warnings::CAUSES;

use crate::background::beat::next_beat;
use crate::connection::security::ClientTlsAcceptor;
use crate::node::Node;
use crate::translate::int64;
use crate::usage::unix_time;
use crate::view::{Security, Warning};
use certificates::UsedCertificate;
use exposure::Exposure;
use unobserved::Unobserved;
use warnings::Facts;

/// The state behind a member's security warnings.
#[derive(Default)]
pub(crate) struct SecurityState {
    pub(crate) clients: Arc<ClientTracker>,
    listeners: OnceLock<Listeners>,
    /// `None` without a cluster secret, and until a member without a record of its clients has caught up.
    unobserved: Mutex<Option<Unobserved>>,
    /// Cached, because requests to the health endpoints must not cause signature checks.
    expiring: Mutex<Vec<UsedCertificate>>,
}

struct Listeners {
    exposure: Exposure,
    client_tls: Option<Arc<ClientTlsAcceptor>>,
    allows_plaintext: bool,
}

/// How much of a report its recipient may see.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Public,
    Administrator,
}

impl Audience {
    /// Classifies a caller on the client port.
    pub(crate) async fn of_client(node: &Node, caller: &Caller) -> Audience {
        // Without the current users and roles, every caller would pass the check.
        if auth_switch(node).is_none() {
            return Audience::Public;
        }
        match tokio::time::timeout(READ_TIMEOUT, node.check_root(caller)).await {
            Ok(Ok(())) => Audience::Administrator,
            Ok(Err(_)) | Err(_) => Audience::Public,
        }
    }

    /// Classifies the callers on the peer port, who do not log in.
    pub(crate) fn of_peers(node: &Node) -> Audience {
        let is_open = allows_plaintext(node) && auth_switch(node) == Some(AuthSwitch::Off);
        if are_peers_verified(node) || is_open {
            Audience::Administrator
        } else {
            Audience::Public
        }
    }
}

/// Restores the record of clients and logs the startup warnings. Returns the task that keeps both current, which never
/// finishes.
pub(crate) fn start(
    node: &Arc<Node>,
    client_tls: Option<Arc<ClientTlsAcceptor>>,
    allows_plaintext: bool,
) -> impl Future<Output = ()> + Send + use<> {
    node.security_report.listeners.get_or_init(|| Listeners {
        exposure: Exposure::of(node.config()),
        client_tls,
        allows_plaintext,
    });
    if allows_plaintext {
        log_insecure(&facts(node).plaintext());
    }
    let mut logged = log_new_gaps(node, &[]);

    let directory = node
        .replica()
        .directory()
        .expect("a server's replica has a data directory");
    file::load(&node.security_report, &directory);

    let node = Arc::clone(node);
    async move {
        let keep_current = async {
            loop {
                next_beat(REFRESH_INTERVAL).await;
                // The authentication state is unknown until the member has caught up, and can change at any time.
                logged = log_new_gaps(&node, &logged);
                refresh(&node);
            }
        };
        tokio::select! {
            () = keep_current => {}
            () = file::keep_saved(&node.security_report, directory) => {}
        }
    }
}

/// Returns this member's warnings without waiting.
pub(crate) fn warnings(node: &Node, audience: Audience) -> Vec<Warning> {
    let mut warnings = facts(node).warnings(now());
    if audience == Audience::Public {
        for warning in &mut warnings {
            warning.details.clear();
        }
    }
    warnings
}

/// Returns the stage of the member's cluster secret and the client certificates in use. Also updates the warnings.
pub(crate) fn report(node: &Node, audience: Audience) -> Security {
    refresh(node);
    let clients = Vec::from_iter(
        trusted_in_use(node, |_| true)
            .iter()
            .map(UsedCertificate::to_view),
    );

    let is_permitted = audience == Audience::Administrator;
    let stage = acceptor(node).and_then(Acceptor::secret_stage);
    let recent = node.security_report.clients.plaintext(now());
    let connected = recent.into_iter().filter(|(_, connections)| *connections > 0);
    let plaintext = Vec::from_iter(connected.map(|(address, _)| address.to_string()));
    let mut report = Security {
        secret: stage.or(node.external_tls_secret).map(|stage| stage.to_string()),
        allows_plaintext: allows_plaintext(node),
        clients: (is_permitted || clients.is_empty()).then_some(clients),
        plaintext_clients: (is_permitted || plaintext.is_empty()).then_some(plaintext),
        is_truncated: node.security_report.clients.is_truncated(),
        ..Security::default()
    };
    if is_permitted {
        report.secret_problem = acceptor(node).and_then(Acceptor::secret_problem);
        report.locked_out = warnings::abridged(lockouts::descriptions(node).into_iter());
    }
    if let Some(stage) = stage.filter(|stage| stage.rotating && !node.is_witness()) {
        match unobserved_users(node, stage.generation).filter(|users| is_permitted || users.is_empty()) {
            Some(users) => report.unobserved_users = users,
            None => report.is_truncated = true,
        }
    }
    report
}

/// True if every caller on the peer port has presented a trusted certificate.
pub(crate) fn are_peers_verified(node: &Node) -> bool {
    exposure::verifies_peers(node.config()) && !node.replica().peer_dialer().allows_plaintext()
}

fn refresh(node: &Node) {
    let state = &node.security_report;
    let now = now();
    *state.expiring.lock() = trusted_in_use(node, |used| used.certificate.is_expiring(now));
    node.replica().set_findings("clients", findings(node));

    let mut unobserved = state.unobserved.lock();
    if unobserved.is_none()
        && node.config().cluster_secret().is_some()
        && let Some(registered) = in_use::registered(node)
    {
        *unobserved = Some(Unobserved::new(&registered, node.admin_certificate.as_ref(), now));
        state.clients.changed.notify_one();
    }
}

fn trusted_in_use(node: &Node, is_wanted: impl Fn(&UsedCertificate) -> bool) -> Vec<UsedCertificate> {
    in_use::certificates(node, is_wanted)
        .into_iter()
        .filter_map(|(used, standing)| (!standing.is_untrusted).then_some(used))
        .collect()
}

/// Returns `None` if the member has not caught up yet.
fn unobserved_users(node: &Node, generation: u32) -> Option<Vec<String>> {
    let registered = in_use::registered(node)?;
    let unobserved = node.security_report.unobserved.lock();
    Some(unobserved.as_ref()?.users(&registered, generation, now()))
}

fn facts(node: &Node) -> Facts {
    let state = &node.security_report;
    let stage = acceptor(node).and_then(Acceptor::secret_stage);
    let mut facts = Facts {
        gaps: gaps(node),
        allows_plaintext: allows_plaintext(node),
        is_rotating: stage.is_some_and(|stage| stage.rotating),
        secret_problem: acceptor(node).and_then(Acceptor::secret_problem),
        expiring: state.expiring.lock().clone(),
        ..Facts::default()
    };
    if facts.allows_plaintext {
        let peers = node.replica().plaintext_peers();
        facts.plaintext_peers = peers.into_iter().map(|peer| node.name_of(peer)).collect();
        facts.plaintext_clients = state.clients.plaintext(now());
    }
    facts
}

/// Logs the missing protections that are not in `logged`, and returns all that are missing.
fn log_new_gaps(node: &Node, logged: &[&str]) -> Vec<&'static str> {
    let gaps = gaps(node);
    let new = Vec::from_iter(gaps.iter().copied().filter(|gap| !logged.contains(gap)));
    if let Some(warning) = warnings::insecure(&new) {
        log_insecure(&warning);
    }
    gaps
}

fn log_insecure(warning: &Warning) {
    tracing::warn!("this member is insecure: {}. {}", warning.text, warning.advice);
}

fn gaps(node: &Node) -> Vec<&'static str> {
    listeners(node).map_or_else(Vec::new, |listeners| listeners.exposure.gaps(auth_switch(node)))
}

/// Returns `None` on a witness, which stores no users, and on a member that has not caught up since its start.
fn auth_switch(node: &Node) -> Option<AuthSwitch> {
    (node.is_current() && !node.is_witness()).then(|| node.shared().auth_status().switch)
}

fn allows_plaintext(node: &Node) -> bool {
    listeners(node).is_some_and(|listeners| listeners.allows_plaintext)
}

fn acceptor(node: &Node) -> Option<&Acceptor> {
    Some(listeners(node)?.client_tls.as_ref()?.acceptor())
}

fn listeners(node: &Node) -> Option<&Listeners> {
    node.security_report.listeners.get()
}

fn now() -> i64 {
    int64(unix_time())
}

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Reports must not wait for a state machine that is stuck.
const READ_TIMEOUT: Duration = Duration::from_millis(400);
