//! Reads the leases of a cluster, and keeps those of a closed etcd from expiring.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_etcd_api::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd_api::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use quorate_kv::{Command, LeaseId};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

impl Cluster {
    /// The leases that exist now.
    pub(crate) async fn leases(&self) -> Result<BTreeSet<LeaseId>> {
        loop {
            // A member lists what it has applied, so the same member must answer a linearizable read first.
            let connection = self.connection().await?;
            self.revision().await?;
            let listed: LeaseLeasesResponse = self.call("Lease/LeaseLeases", &()).await?;
            if Rc::ptr_eq(&connection, &self.connection().await?) {
                return Ok(listed.leases.iter().map(|lease| LeaseId(lease.id)).collect());
            }
        }
    }

    pub(crate) async fn lease_keys(&self, LeaseId(id): LeaseId) -> Result<Vec<Bytes>> {
        Ok(self.lease(LeaseTimeToLiveRequest { id, keys: true }).await?.keys)
    }

    /// The granted times to live, in seconds, of those of the leases that exist.
    pub(crate) async fn times_to_live(&self, ids: &BTreeSet<LeaseId>) -> Result<BTreeMap<LeaseId, i64>> {
        let read = async |&LeaseId(id)| {
            let lease = self.lease(LeaseTimeToLiveRequest { id, keys: false }).await?;
            Ok((LeaseId(id), lease.granted_ttl))
        };
        let all = stream::iter(ids).map(read).buffered(CONCURRENT_READS);
        all.try_filter(|(_, ttl)| std::future::ready(*ttl > 0))
            .try_collect()
            .await
    }

    /// The commands that grant these leases elsewhere. One that has ended is still needed for the history of its keys.
    pub(crate) async fn grants(&self, ids: &BTreeSet<LeaseId>) -> Result<Vec<Command>> {
        let times = self.times_to_live(ids).await?;
        // etcd asks its leader, which may apply a grant later than the member that has sent the event.
        if times.len() < ids.len()
            && self
                .leases()
                .await?
                .intersection(ids)
                .any(|id| !times.contains_key(id))
        {
            return Err(Error::Failed(format!(
                "cannot replicate a newly granted lease yet: {self} has not reported its TTL"
            )));
        }
        let grant = |&id| Command::LeaseGrant {
            id,
            ttl_secs: *times.get(&id).unwrap_or(&ENDED_TTL_SECS),
        };
        Ok(ids.iter().map(grant).collect())
    }

    async fn lease(&self, request: LeaseTimeToLiveRequest) -> Result<LeaseTimeToLiveResponse> {
        self.call("Lease/LeaseTimeToLive", &request).await
    }
}

/// The moments at which the leases of an etcd are renewed next.
#[derive(Default)]
pub struct Renewals(BTreeMap<LeaseId, Instant>);

impl Renewals {
    /// Renews the leases that are due, which at first is all of them. A Quorate needs no renewals.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn renew(&mut self, cluster: &Cluster) -> Result<()> {
        if !cluster.is_etcd().await? {
            return Ok(());
        }
        let (leases, now) = (cluster.leases().await?, Instant::now());
        self.0.retain(|id, due| *due > now && leases.contains(id));
        let due = leases.into_iter().filter(|id| !self.0.contains_key(id));
        let due: Vec<_> = due.map(|LeaseId(id)| LeaseKeepAliveRequest { id }).collect();
        let connection = cluster.connection().await?;
        let mut client = LeaseClient::new(connection.service.clone()).max_decoding_message_size(usize::MAX);
        let mut answers = cluster
            .wait(&connection, client.lease_keep_alive(stream::iter(due)))
            .await?;
        while let Some(answer) = cluster.wait(&connection, answers.get_mut().message()).await? {
            // Early renewals leave most of the time for an outage of the follower.
            let pause = Duration::from_secs(answer.ttl.try_into().unwrap_or(0)) / 10;
            self.0.insert(LeaseId(answer.id), now + pause);
        }
        Ok(())
    }
}

const CONCURRENT_READS: usize = 16;
/// The time to live for the copy of a lease that has ended at the source. The next round revokes it.
const ENDED_TTL_SECS: i64 = 600;
