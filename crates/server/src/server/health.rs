//! Gives the replica's verdict the troubles that only the server knows, and gives the verdict to gRPC's health service.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quorate::NodeId;
use quorate::health::{Cause, Effect, Finding, unusable_files};
use quorate_auth::TokenKind;
use quorate_kv::{Alarm, AlarmKind, MemberId};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::auth::Tokens;
use crate::background::beat::next_beat;
use crate::background::space::refresh_disk_figures;
use crate::connection::security::ClientTlsAcceptor;
use crate::node::Node;
use crate::pages::verdict;
use crate::threads::blocking;
use crate::translate::{alarm_name, int64};
use crate::usage::unix_time;

/// Keeps gRPC's health service at the verdict. Never returns.
pub(super) async fn serve_status(node: Arc<Node>, reporter: HealthReporter) {
    let mut shown = ServingStatus::Serving;
    loop {
        next_beat(LOOK_EVERY).await;
        let status = match verdict::obstacle(&node) {
            Some(_) => ServingStatus::NotServing,
            None => ServingStatus::Serving,
        };
        if std::mem::replace(&mut shown, status) != status {
            reporter.set_service_status("", status).await;
        }
    }
}

/// Reports the certificates for clients. Never returns.
pub(super) async fn follow_certificates(node: Arc<Node>, acceptor: Arc<ClientTlsAcceptor>) {
    let own = node.replica().node();
    while let Some(validity) = acceptor.validity() {
        let now = int64(unix_time());
        let check = |what, dates: RangeInclusive<i64>, effect| {
            node.replica().set_certificate_expiry(what, *dates.end());
            Finding::of_certificate(own, what, dates, now, effect)
        };
        // Clients may trust another authority than the one that this member knows.
        let authority = validity
            .authority
            .and_then(|dates| check("CA certificate for client connections", dates, Effect::Warning));
        let shown = check(
            "server certificate for client connections",
            validity.certificate,
            Effect::NotServing,
        );
        let files = unusable_files(own, "TLS files for clients", acceptor.acceptor().file_problem());
        let findings = shown.into_iter().chain(authority).chain(files).collect();
        node.replica().set_findings("certificates", findings);
        next_beat(LOOK_EVERY).await;
    }
}

/// Reports JWT keys that would fail at the next start. The member loads them only once.
pub(super) async fn follow_token_keys(node: Arc<Node>) {
    let TokenKind::Jwt(jwt) = &node.config().auth.tokens else {
        return;
    };
    // A pipe can be read only once.
    if !jwt
        .private_key
        .iter()
        .chain(&jwt.public_key)
        .all(|path| path.is_file())
    {
        return;
    }
    loop {
        next_beat(LOAD_KEYS_EVERY).await;
        let config = node.config().auth.clone();
        let problem = blocking(move || Tokens::load(&config).err().map(|error| error.to_string())).await;
        let findings = unusable_files(node.replica().node(), "JWT keys", problem);
        node.replica().set_findings("token keys", findings);
    }
}

/// Reports the alarms, and a keyspace that is about to raise one, until the server stops.
pub(super) async fn follow_alarms(node: Arc<Node>) {
    let mut alarms = Vec::new();
    let mut read_at = None;
    loop {
        refresh_disk_figures(&node);
        // Only an entry changes the alarms, so an idle state machine is left asleep.
        let applied = node.raft().applied_index;
        if read_at != Some(applied) {
            read_at = Some(applied);
            let Ok(current) = node.alarms().await else { return };
            alarms = current;
        }
        let findings = match alarms.is_empty() {
            true => low_space(&node).into_iter().collect(),
            false => alarms.iter().map(of_alarm).collect(),
        };
        node.replica().set_findings("alarms", findings);
        next_beat(LOOK_EVERY).await;
    }
}

fn of_alarm(alarm: &Alarm) -> Finding {
    // As in etcd, 0 stands for all members.
    let member = (alarm.member != MemberId(0)).then_some(NodeId(alarm.member.0));
    let detail = format!("has an active {} alarm", alarm_name(alarm.kind));
    Finding::new(member, Cause::Alarm, Effect::WritesStop, detail)
}

/// True if the finding reports a `NOSPACE` alarm. Alarm findings are always created locally, never received from peers.
pub(crate) fn is_space_alarm(finding: &Finding) -> bool {
    let member = MemberId(finding.member.map_or(0, |node| node.0));
    let kind = AlarmKind::NoSpace;
    *finding == of_alarm(&Alarm { member, kind })
}

/// The warning that the keys are close to a limit. A disk that other files fill has its own finding, because deleting
/// keys and history would not help there.
fn low_space(node: &Node) -> Option<Finding> {
    let disk = node.replica().space_gauge().and_then(|gauge| gauge.space());
    let limit = if disk.is_some_and(|disk| disk.is_data_negligible()) {
        node.space.capacity_without_disk(node.shared())
    } else {
        node.quota_bytes()
    };
    let percent = (u128::from(node.shared().bytes()) * 100).checked_div(limit.into())?;
    (percent >= ALMOST_FULL_PERCENT).then(|| {
        let detail = format!("is using {percent}% of its storage limit for keys and revision history");
        Finding::new(node.replica().node(), Cause::SpaceLow, Effect::Warning, detail)
    })
}

const LOOK_EVERY: Duration = Duration::from_millis(200);
const LOAD_KEYS_EVERY: Duration = Duration::from_secs(5);
const ALMOST_FULL_PERCENT: u128 = 80;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_alarms_are_distinguished_from_corruption_alarms() {
        for member in [MemberId(0), MemberId(7)] {
            let finding = |kind| of_alarm(&Alarm { member, kind });
            assert!(is_space_alarm(&finding(AlarmKind::NoSpace)));
            assert!(!is_space_alarm(&finding(AlarmKind::Corrupt)));
        }
    }
}
