//! Reads and copies leases, and keeps those of a fenced etcd from expiring.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_etcd_api::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd_api::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
};
use quorate_kv::load::PLACEHOLDER_TTL_SECS;
use quorate_kv::{Command, LeaseId, RevokeCause};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

impl Cluster {
    /// Lists the leases linearizably.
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

    /// Returns the lease that a key is attached to.
    pub(super) async fn lease_of(&self, key: Bytes) -> Result<Option<LeaseId>> {
        let found = self
            .range(RangeRequest {
                key,
                ..RangeRequest::default()
            })
            .await?;
        Ok(found.kvs.first().and_then(|kv| LeaseId::from_wire(kv.lease)))
    }

    /// Returns the granted TTLs, in seconds, of those of the leases that exist.
    pub(crate) async fn times_to_live(&self, ids: &BTreeSet<LeaseId>) -> Result<BTreeMap<LeaseId, i64>> {
        self.read_leases(ids, async |member, LeaseId(id)| {
            let lease = member.lease(LeaseTimeToLiveRequest { id, keys: false }).await?;
            Ok((lease.granted_ttl > 0).then_some((LeaseId(id), lease.granted_ttl)))
        })
        .await
    }

    /// Returns the commands that grant these leases at the replica. A lease that has ended gets a placeholder, because
    /// the history of its keys names it.
    pub(super) async fn grants(&self, ids: &BTreeSet<LeaseId>) -> Result<Vec<Command>> {
        let ttls = self.times_to_live(ids).await?;
        if ttls.len() < ids.len() {
            // etcd asks its leader, which may apply a grant later than the member that has sent the event.
            let existing = self.leases().await?;
            if existing.intersection(ids).any(|id| !ttls.contains_key(id)) {
                return Err(Error::Failed(format!(
                    "cannot replicate a newly granted lease yet: {self} has not reported its TTL"
                )));
            }
        }
        let grant = |&id| Command::LeaseGrant {
            id,
            ttl_secs: ttls.get(&id).copied().unwrap_or(PLACEHOLDER_TTL_SECS),
        };
        Ok(ids.iter().map(grant).collect())
    }

    /// Revokes those of the leases that have no keys, and returns them. A client may have reused the other IDs.
    pub(super) async fn revoke_unused(
        &self,
        epoch: u64,
        ids: &BTreeSet<LeaseId>,
    ) -> Result<BTreeSet<LeaseId>> {
        let if_unused =
            async |member: &Cluster, id| Ok(member.lease_keys(id).await?.is_empty().then_some(id));
        let unused: BTreeSet<LeaseId> = self.read_leases(ids, if_unused).await?;
        let revoke = |&id| Command::LeaseRevoke {
            id,
            cause: RevokeCause::Requested,
        };
        self.apply_unordered(epoch, &Vec::from_iter(unused.iter().map(revoke)))
            .await?;
        Ok(unused)
    }

    /// Applies independent commands. etcd receives them concurrently, so that they share its disk syncs.
    pub(super) async fn apply_unordered(&self, epoch: u64, commands: &[Command]) -> Result<()> {
        if !self.is_etcd().await? {
            return self.apply(epoch, None, commands).await.map(drop);
        }
        let apply = async |command| self.apply(epoch, None, command).await.map(drop);
        stream::iter(commands.chunks(1))
            .map(apply)
            .buffer_unordered(CONCURRENT_WRITES)
            .try_collect()
            .await
    }

    async fn read_leases<T, C: Default + Extend<T>>(
        &self,
        ids: &BTreeSet<LeaseId>,
        read: impl AsyncFn(&Cluster, LeaseId) -> Result<Option<T>>,
    ) -> Result<C> {
        let leader = self.leader_for(ids.len()).await?;
        let member = leader.as_deref().unwrap_or(self);
        let mut responses = stream::iter(ids)
            .map(|id| read(member, *id))
            .buffer_unordered(CONCURRENT_READS);
        let mut found = C::default();
        while let Some(response) = responses.try_next().await? {
            found.extend(response);
        }
        Ok(found)
    }

    /// Returns a client for etcd's leader, if that pays off. A follower forwards each lease request separately.
    async fn leader_for(&self, requests: usize) -> Result<Option<Rc<Cluster>>> {
        let pays_off = requests > CONCURRENT_READS && self.addresses().len() > 1;
        if pays_off && self.is_etcd().await? {
            return self.leader().await.map(Some);
        }
        Ok(None)
    }

    /// Renews leases over one stream, without waiting between them. Returns their TTLs.
    async fn keep_alive(&self, ids: &[LeaseId]) -> Result<Vec<(LeaseId, Duration)>> {
        let requests = Vec::from_iter(ids.iter().map(|&LeaseId(id)| LeaseKeepAliveRequest { id }));
        let connection = self.connection().await?;
        let mut client = LeaseClient::new(connection.service.clone());
        let mut responses = self
            .wait(&connection, client.lease_keep_alive(stream::iter(requests)))
            .await?;
        let mut renewed = Vec::new();
        while let Some(response) = self.wait(&connection, responses.get_mut().message()).await? {
            let ttl = Duration::from_secs(response.ttl.try_into().unwrap_or(0));
            renewed.push((LeaseId(response.id), ttl));
        }
        Ok(renewed)
    }

    async fn lease(&self, request: LeaseTimeToLiveRequest) -> Result<LeaseTimeToLiveResponse> {
        self.call("Lease/LeaseTimeToLive", &request).await
    }
}

/// The time at which each of etcd's leases is renewed next.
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
        let leases = cluster.leases().await?;
        let now = Instant::now();
        self.0.retain(|id, due| *due > now && leases.contains(id));
        let due = Vec::from_iter(leases.into_iter().filter(|id| !self.0.contains_key(id)));
        let leader = cluster.leader_for(due.len()).await?;
        let member = leader.as_deref().unwrap_or(cluster);
        // etcd handles the requests of one stream sequentially.
        let chunks = due.chunks(due.len().div_ceil(RENEWAL_STREAMS).max(1));
        let renewed = try_join_all(chunks.map(|ids| member.keep_alive(ids))).await?;
        for (id, ttl) in renewed.into_iter().flatten() {
            // Renewing early leaves most of the TTL for an outage of this process.
            self.0.insert(id, now + ttl / 10);
        }
        Ok(())
    }
}

const CONCURRENT_READS: usize = 16;
const CONCURRENT_WRITES: usize = 128;
const RENEWAL_STREAMS: usize = 8;
