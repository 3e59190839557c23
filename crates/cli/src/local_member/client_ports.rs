//! Uses the client ports to distinguish a lost member from one whose peer port is blocked by a firewall.
//!
//! Without a cluster file, the other members' client URLs and CA are unknown, so the URLs are guessed and the servers
//! are not verified. That is safe: a server must identify itself as the member, and can only cause a refusal.

use super::LocalMember;
use quorate::PeerTls;
use quorate::recovery::{Liveness, SourceId, Survey};
use quorate_ctl::{ClusterFlags, diagnosis};
use quorate_operations::cluster_file::client_port;
use quorate_server::view::Verdict;
use std::collections::BTreeSet;
use tokio::time::Instant;

impl LocalMember {
    /// Marks the members as running that answer on their client ports before `deadline`.
    pub(crate) async fn check_client_ports(&self, survey: &mut Survey, deadline: Instant) {
        // The survey has just used the same TLS files, and reports any problem with them.
        let verdicts = self
            .ask_absent_members(survey, deadline)
            .await
            .unwrap_or_default();
        let running = Vec::from_iter(
            verdicts
                .iter()
                .filter_map(|verdict| absent_sender(verdict, survey)),
        );
        for source in &mut survey.unreachable {
            if let SourceId::Member(name, _) = &source.id
                && running.contains(name)
            {
                source.reason += "; its client port answers, so a firewall may be blocking its peer port";
                survey.liveness.insert(name.clone(), Liveness::Running);
            }
        }
    }

    async fn ask_absent_members(&self, survey: &Survey, deadline: Instant) -> anyhow::Result<Vec<Verdict>> {
        let absent = survey.peers.iter().filter(|(name, _)| is_absent(name, survey));
        let urls = Vec::from_iter(
            absent
                .filter_map(|(_, peer)| self.likely_client_urls(&peer.address))
                .flatten(),
        );
        if urls.is_empty() {
            return Ok(Vec::new());
        }
        let flags = match (self.config.cluster_secret(), self.config.peer_tls_files()) {
            (Some(file), _) => ClusterFlags::with_cluster_file(file)?,
            // Many deployments have one CA for peers and clients.
            (None, Some(PeerTls::Mutual { pair, .. })) => {
                ClusterFlags::unverified(self.options.peer_client_pair.as_ref().or(Some(&pair)))
            }
            (None, _) => ClusterFlags::unverified(None),
        };
        let answers = diagnosis::verdicts(&flags.at(&urls), deadline).await?;
        Ok(answers.into_iter().flat_map(serde_json::from_value).collect())
    }

    /// Assumes that the client port is the same as this member's, or is just below the peer port.
    fn likely_client_urls(&self, peer_address: &str) -> Option<BTreeSet<String>> {
        let (host, peer_port) = quorate::split_address(peer_address)?;
        let conventional = client_port(peer_port);
        let mut urls = BTreeSet::new();
        for own in self
            .config
            .listen_client_urls
            .iter()
            .filter(|url| url.socket().is_none())
        {
            let url = |port| {
                quorate_server::Url::new(host, port)
                    .with_scheme(own.scheme())
                    .to_string()
            };
            urls.extend([own.port(), conventional].map(url));
        }
        Some(urls)
    }
}

/// Returns the name of the member that has sent `verdict`, if it is absent from the survey. The cluster ID is not
/// compared, because the member may have been recovered without the local one.
fn absent_sender(verdict: &Verdict, survey: &Survey) -> Option<String> {
    let sender = verdict
        .members
        .iter()
        .find(|member| Some(&member.id) == verdict.id.as_ref())?;
    is_absent(&sender.name, survey).then(|| sender.name.clone())
}

fn is_absent(name: &str, survey: &Survey) -> bool {
    survey.liveness.get(name) == Some(&Liveness::Absent)
}
