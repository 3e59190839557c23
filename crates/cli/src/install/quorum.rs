//! Keeps a restart from costing the cluster its quorum while another voter is down.
//!
//! The member's report names the voters, but takes seconds to show a failure. So the peer ports are probed too.

use super::host::Host;
use super::plan::Plan;
use anyhow::ensure;
use bytes::Bytes;
use futures::future::join_all;
use quorate::health::view::View;
use quorate::managed::Site;
use quorate_operations::cluster_file::ListedMember;
use quorate_server::Url;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::net::TcpStream;

/// Whether each voter is working, by name.
type Voters = BTreeMap<String, bool>;

/// Fails if the cluster depends on this member because other voters are down. Each query has a timeout.
pub(super) async fn check(plan: &Plan, host: &Host) -> anyhow::Result<()> {
    let present = host.installed.as_ref().unwrap_or(&plan.file);
    let report = match present.member(&plan.name) {
        Some(own) => report_of(&own, plan).await,
        None => None,
    };
    let mut voters = report.as_ref().and_then(reported_voters).unwrap_or_else(|| {
        let members = present.members().into_iter();
        let voting = members.filter(|member| member.site != Site::Standby);
        voting.map(|member| (member.name, true)).collect()
    });

    let others = voters.iter_mut().filter(|(name, _)| **name != plan.name);
    let probes = others.map(async |(name, is_working)| {
        // A member whose address changes may have moved already.
        let entries = [present.member(name), plan.file.member(name)];
        let answers = join_all(entries.iter().flatten().map(is_listening)).await;
        *is_working &= answers.is_empty() || answers.contains(&true);
    });
    join_all(probes).await;
    check_stop(&plan.name, &voters)
}

/// True if the process at the member's listed address is in contact with a quorum. It may be on another machine.
pub(super) async fn is_served(plan: &Plan) -> bool {
    let Some(listed) = plan.file.member(&plan.name) else {
        return false;
    };
    let report = report_of(&listed, plan).await;
    let view = report.and_then(|report| serde_json::from_value::<View>(report).ok());
    view.is_some_and(|view| view.has_quorum)
}

async fn report_of(member: &ListedMember, plan: &Plan) -> Option<Value> {
    let address = Url::new(&member.host, member.peer_port).authority();
    let client = plan.member.recovery_client();
    let report = client.query(&address, "diagnosis", Bytes::new()).await.ok()?;
    serde_json::from_slice(&report).ok()
}

async fn is_listening(member: &ListedMember) -> bool {
    let connection = TcpStream::connect((member.host.as_str(), member.peer_port));
    matches!(tokio::time::timeout(PROBE_TIMEOUT, connection).await, Ok(Ok(_)))
}

fn reported_voters(report: &Value) -> Option<Voters> {
    let findings = report["findings"].as_array()?;
    let mut voters = Voters::new();
    for member in report["members"].as_array()? {
        let id = member["id"].as_str()?;
        let is_failure = |finding: &Value| finding["member"] == id && finding["effect"] == "not_storing";
        if let Some("leader" | "follower" | "witness") = report["replication"][id]["role"].as_str() {
            voters.insert(
                member["name"].as_str()?.to_owned(),
                !findings.iter().any(is_failure),
            );
        }
    }
    Some(voters)
}

/// A complete cluster of one or two voters may restart, because waiting would not help. So may a cluster that has no
/// quorum to lose, which the new file may repair.
fn check_stop(name: &str, voters: &Voters) -> anyhow::Result<()> {
    let down = Vec::from_iter(voters.keys().filter(|voter| !voters[*voter]));
    let has_bare_quorum = voters.len() - down.len() == voters.len() / 2 + 1;
    let is_needed = has_bare_quorum && voters.get(name) == Some(&true);
    ensure!(
        down.is_empty() || !is_needed,
        "this change restarts member {name:?}, and the cluster would lose its quorum because these voters are \
         down: {down:?}; repeat the command when `sudo quorate status` shows that they are back, or pass --force"
    );
    Ok(())
}

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn stop_is_refused_only_if_waiting_would_save_the_quorum() {
        for (names, down, may_stop) in [
            ("a", "", true),
            ("ab", "", true),
            ("abc", "", true),
            ("abc", "b", false),
            ("abc", "a", true),
            ("abc", "bc", true),
            ("bcd", "b", true),
            ("abcd", "b", false),
            ("abcde", "b", true),
            ("abcde", "bc", false),
        ] {
            let voters = names.chars().map(|name| (name.to_string(), !down.contains(name)));
            assert_eq!(
                check_stop("a", &voters.collect()).is_ok(),
                may_stop,
                "{names} without {down}"
            );
        }
    }

    #[test]
    fn report_identifies_failed_voters() {
        let report = json!({
            "members": [{"id": "1", "name": "a"}, {"id": "2", "name": "b"}, {"id": "3", "name": "c"}],
            "replication": {"1": {"role": "leader"}, "2": {"role": "witness"}, "3": {"role": "learner"}},
            "findings": [{"member": "1", "effect": "warning"}, {"member": "2", "effect": "not_storing"}],
        });
        let expected = Voters::from([("a".to_owned(), true), ("b".to_owned(), false)]);
        assert_eq!(reported_voters(&report), Some(expected));
        assert_eq!(reported_voters(&Value::Null), None);
    }
}
