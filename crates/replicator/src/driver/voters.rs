//! Selects the etcd members through which the drain commits a proposal.

use super::Driver;
use crate::{Cluster, Error, Result};
use futures::future::join_all;
use quorate_migration::{Side, Takeover};

impl Driver<'_> {
    /// Commits a proposal through each route. The first routes are those of the proxies, in their order.
    pub(super) async fn probe_old_members(&self) -> Vec<Result<Cluster>> {
        let probe = async |member: Cluster| member.alarms().await.map(|_| member);
        join_all(self.old_members().into_iter().map(probe)).await
    }

    /// Keeps a connection to each voter. `earlier` has the probes that ran together with the preflight check.
    pub(super) async fn connect_to_old_voters(
        &self,
        takeover: &Takeover,
        earlier: &[Result<Cluster>],
    ) -> Result<()> {
        let probes = self.probe_old_members().await;
        for ((proxy, earlier), probe) in takeover.proxies.iter().zip(earlier).zip(&probes) {
            if let Err(error) = probe
                && !may_omit_voter(self.source(), takeover, earlier)
                && !self.is_old_learner(&proxy.name).await?
            {
                return Err(Error::Failed(format!(
                    "etcd member {:?} failed after the preflight check ({error}); start it, and retry",
                    proxy.name
                )));
            }
        }
        self.old_voters.set(probes.into_iter().flatten().collect());
        Ok(())
    }

    async fn is_old_learner(&self, name: &str) -> Result<bool> {
        let members = self.pair.old.members().await?;
        Ok(members.iter().any(|it| it.name == name && it.is_learner))
    }
}

/// An omitted voter may still hold a proposal. Only a rollback or a forced cutover accepts that, and only for an outage
/// that its preflight check could report.
fn may_omit_voter<T>(source: Side, takeover: &Takeover, earlier_probe: &Result<T>) -> bool {
    earlier_probe.is_err() && (source == Side::New || takeover.is_forced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_that_fails_after_the_preflight_check_is_never_omitted() {
        let down: Result<()> = Err(Error::Failed(String::new()));
        for (source, is_forced, accepts_outage) in [
            (Side::Old, false, false),
            (Side::Old, true, true),
            (Side::New, false, true),
        ] {
            let takeover = Takeover {
                is_forced,
                ..Takeover::default()
            };
            assert!(!may_omit_voter(source, &takeover, &Ok(())));
            assert_eq!(may_omit_voter(source, &takeover, &down), accepts_outage);
        }
    }
}
