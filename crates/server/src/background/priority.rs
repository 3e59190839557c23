//! Keeps this member's `--leader-priority` in the cluster's configuration, from which the core reads it.

use std::sync::Arc;
use std::time::Duration;

use quorate::Target;
use quorate::members::{Configuration, MemberInfo, Precondition, Priority};

use crate::node::Node;

/// Asks for a change whenever the configuration has another priority. It waits for other changes, and replaces none.
pub(crate) async fn run(node: Arc<Node>, priority: Priority) {
    let replica = node.replica();
    let own = replica.node();
    let differs = |members: &Configuration| {
        let can_reconfigure = members.is_voter(own) && members.pending().is_none();
        can_reconfigure && members.priority(own) != priority
    };

    let mut status = replica.watch_status();
    loop {
        let found = status.wait_for(|it| it.leader.is_some() && differs(&it.configuration));
        let Ok(members) = found.await.map(|it| Configuration::clone(&it.configuration)) else {
            return;
        };

        let info = MemberInfo {
            priority,
            ..members.info(own)
        };
        let target = Target::of(&members)
            .with_voter(own, info)
            .expect("the voters stay the same");
        match replica
            .reconfigure(target, Precondition::Current(Box::new(members)))
            .await
        {
            Ok(()) => tracing::info!(
                priority = priority.0,
                "updated this member's --leader-priority in the cluster configuration"
            ),
            Err(error) => {
                tracing::debug!(
                    %error,
                    "failed to update this member's --leader-priority in the cluster configuration; retrying"
                )
            }
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

const RETRY_AFTER: Duration = Duration::from_secs(1);
