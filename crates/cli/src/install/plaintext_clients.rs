//! Keeps the last step of the move to TLS from locking out clients.
//!
//! All members are asked, because the first one that refuses plaintext enables authentication for the whole cluster.

use super::host::Host;
use super::plan::Plan;
use anyhow::ensure;
use bytes::Bytes;
use futures::future::join_all;
use serde_json::Value;

/// Fails unless every member confirms that no plaintext client is connected. Each query has a timeout.
pub(super) async fn check(plan: &Plan, host: &Host) -> anyhow::Result<()> {
    let client = plan.member.recovery_client();
    let members = client
        .peers
        .iter()
        .filter(|(name, _)| host.is_ready || **name != plan.name);
    let answers = members.map(async |(name, peer)| {
        match client.query(&peer.address, "diagnosis", Bytes::new()).await {
            Ok(report) => obstacle(name, &serde_json::from_slice(&report).unwrap_or_default()),
            Err(error) => Some(format!("member {name:?} could not be asked ({error})")),
        }
    });
    let obstacles = Vec::from_iter(join_all(answers).await.into_iter().flatten());
    ensure!(
        obstacles.is_empty(),
        "clients that still use plaintext would be locked out: {}. Repeat the command when all members are \
         running and all clients use TLS (see `quorate docs etcd-flags adopting-a-cluster-file`), \
         or pass --force",
        obstacles.join("; ")
    );
    Ok(())
}

fn obstacle(name: &str, report: &Value) -> Option<String> {
    let problem = match report["security"].get("plaintextClients") {
        Some(Value::Array(addresses)) if addresses.is_empty() => return None,
        Some(Value::Array(addresses)) => {
            let addresses = Vec::from_iter(addresses.iter().filter_map(Value::as_str));
            format!("has plaintext clients at {}", addresses.join(", "))
        }
        // With authentication enabled, a peer port that accepts plaintext withholds the addresses.
        Some(_) => "has plaintext clients, which `quorate status --credentials FILE` lists".to_owned(),
        None => "did not report its clients".to_owned(),
    };
    Some(format!("member {name:?} {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_an_empty_list_of_clients_is_no_obstacle() {
        let with = |clients: Value| obstacle("b", &json!({"security": {"plaintextClients": clients}}));
        assert_eq!(with(json!([])), None);
        assert_eq!(
            with(json!(["10.0.0.8", "::1"])).unwrap(),
            "member \"b\" has plaintext clients at 10.0.0.8, ::1"
        );
        assert!(with(Value::Null).unwrap().contains("--credentials"));
        assert!(obstacle("b", &Value::Null).unwrap().contains("did not report"));
    }
}
