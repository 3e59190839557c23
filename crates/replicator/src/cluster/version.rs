//! Finds out which requests all members of an etcd cluster understand.
//!
//! etcd appends most requests to its log, including reads of users, and a member panics on an entry that it does not
//! know. During a rolling upgrade, an upgraded member still accepts such a request. Support must therefore never be
//! detected by trying a request, or from the version of one member. Nothing in this module enters etcd's log.

use super::Cluster;
use crate::{Address, Error, Result, staggered};
use futures::StreamExt;
use futures::future::join_all;
use std::future::ready;

/// A major and a minor version of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{_0}.{_1}")]
pub(crate) struct Version(u32, u32);

impl Version {
    /// The oldest supported version.
    pub(crate) const V3_4: Version = Version(3, 4);
    /// The version that added `AuthStatus`, and password hashes in log entries.
    pub(crate) const V3_5: Version = Version(3, 5);

    fn parse(text: &str) -> Option<Version> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        Some(Version(numbers.next()??, numbers.next()??))
    }

    /// Reads the cluster version from etcd's `/version` page.
    fn of_page(page: &str) -> Option<Version> {
        // A proxy can switch an address to Quorate at any time, and Quorate's answer says nothing about etcd.
        if is_page_of_quorate(page) {
            return None;
        }
        let (_, rest) = page.split_once("\"etcdcluster\"")?;
        // A new cluster reports `not_decided` or 3.0 until its leader has heard from every member.
        Version::parse(rest.split('"').nth(1)?).filter(|version| *version != Version(3, 0))
    }

    /// Returns the oldest version that can run in one cluster with this one.
    fn oldest_peer(self) -> Version {
        Version(self.0, self.1.saturating_sub(1))
    }
}

impl Cluster {
    /// Returns a version that every member has reached, including members that are down.
    pub(crate) async fn version(&self) -> Result<Version> {
        let connection = self.connection().await?;
        let own = self.member_version().await?;
        if !connection.is_etcd || own <= Version::V3_4 {
            self.confirmed_version.take();
            return Ok(own);
        }
        // The answer is kept after an upgrade is complete, so that a cutover does not depend on another connection.
        if self.confirmed_version.get() == Some(own) {
            return Ok(own);
        }
        let confirmed = match self.published_version(&connection.address).await {
            Some(version) => Some(version),
            None => self.oldest_member_version().await?,
        };
        self.confirmed_version.set(confirmed);
        Ok(confirmed.unwrap_or(own.oldest_peer()))
    }

    /// Checks an endpoint before a command sends `AuthStatus` to it.
    ///
    /// # Errors
    /// If the endpoint belongs to an etcd cluster that is not known to have reached version 3.5.
    pub async fn permit_auth_status(&self, url: &str) -> Result<()> {
        match self.etcd_version_at(Address::direct(url)).await? {
            Some(version) if version < Version::V3_5 => Err(Error::Failed(format!(
                "cannot request the authentication status: {url} may belong to an etcd cluster at version \
                 {version}, whose members can crash on that request; make sure that all members are running etcd \
                 3.5 or later"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns a version that every member of the cluster at `address` has reached, or `None` for Quorate.
    async fn etcd_version_at(&self, address: Address) -> Result<Option<Version>> {
        if let Ok(page) = self.page(&address, "/version").await {
            let version = Version::of_page(page.body());
            if version.is_some() || is_page_of_quorate(page.body()) {
                return Ok(version);
            }
        }
        let member = self.member(address);
        match member.is_etcd().await {
            Ok(true) => member.version().await.map(Some),
            // etcd does not know the call that identifies Quorate, so it never asks for a login.
            Ok(false) | Err(Error::Login { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the member through which a user must be added to a partly upgraded etcd, or `None` if any member will do.
    ///
    /// etcd 3.5 replaces the password in the log entry with its hash. etcd 3.4 ignores the hash, and would give the
    /// user an empty password. Both versions understand an entry from etcd 3.4.
    pub(crate) async fn member_for_new_user(&self, epoch: u64) -> Result<Option<Cluster>> {
        if self.version().await? >= Version::V3_5 {
            return Ok(None);
        }
        let addresses = self.writer(epoch).as_deref().unwrap_or(self).addresses();
        let probes = addresses.into_iter().map(async |address| {
            let member = self.at(vec![address]);
            let version = member.member_version().await.ok()?;
            (version < Version::V3_5).then_some(member)
        });
        let member = staggered(probes).filter_map(ready).next().await;
        member.map(Some).ok_or_else(|| {
            Error::Failed(format!(
                "cannot add a user to {self}, because it may have members that run etcd 3.4 and none of them \
                 is reachable; start them and include them in the endpoints, or finish upgrading etcd"
            ))
        })
    }

    async fn member_version(&self) -> Result<Version> {
        Ok(Version::parse(&self.status().await?.version).unwrap_or(Version::V3_4))
    }

    async fn published_version(&self, address: &Address) -> Option<Version> {
        Version::of_page(self.page(address, "/version").await.ok()?.body())
    }

    /// Asks each member, because a client port need not serve HTTP. Returns `None` unless all members answer.
    async fn oldest_member_version(&self) -> Result<Option<Version>> {
        let members = self.members().await?;
        let mut answers = self.versions_at(self.addresses()).await;
        // The endpoints need not include every member. Tunnels do, and the listed URLs then belong to the proxies.
        if self.tunnels.borrow().is_none() {
            // The requests carry the token, which must not be sent in plaintext unless the operator has chosen that.
            let allows_plaintext = self.endpoints.iter().any(|it| it.url.starts_with("http://"));
            let remaining = members
                .iter()
                .filter(|member| answers.iter().all(|(id, _)| *id != member.id))
                .flat_map(|member| &member.client_ur_ls)
                .filter(|url| allows_plaintext || url.starts_with("https://"));
            let addresses = remaining.map(|url| Address::direct(url)).collect();
            answers.extend(self.versions_at(addresses).await);
        }
        Ok(oldest(members.iter().map(|member| member.id), &answers))
    }

    /// Returns the ID and the version of each member that answers.
    async fn versions_at(&self, addresses: Vec<Address>) -> Vec<(u64, Version)> {
        let probes = addresses.into_iter().map(async |address| {
            let status = self.member(address).status().await.ok()?;
            Some((status.header?.member_id, Version::parse(&status.version)?))
        });
        join_all(probes).await.into_iter().flatten().collect()
    }
}

fn is_page_of_quorate(page: &str) -> bool {
    page.contains("\"quorate\"")
}

fn oldest(members: impl Iterator<Item = u64>, answers: &[(u64, Version)]) -> Option<Version> {
    let versions: Option<Vec<Version>> = members
        .map(|id| Some(answers.iter().find(|(member, _)| *member == id)?.1))
        .collect();
    versions?.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_decided_etcd_cluster_version_counts() {
        let of =
            |cluster| Version::of_page(&format!(r#"{{"etcdserver":"3.5.30","etcdcluster":"{cluster}"}}"#));
        assert_eq!(of("3.4.0"), Some(Version::V3_4));
        assert!(of("3.10.0") > Some(Version::V3_5));
        assert_eq!(of("3.0.0"), None);
        assert_eq!(of("not_decided"), None);
        assert_eq!(Version::of_page("404 page not found"), None);
        assert_eq!(
            Version::of_page(r#"{"etcdcluster":"3.7.0","quorate":"0.2.2"}"#),
            None
        );
    }

    #[test]
    fn unreachable_member_may_have_any_version() {
        let answers = [(1, Version::V3_5), (2, Version::V3_4)];
        assert_eq!(oldest([1].into_iter(), &answers), Some(Version::V3_5));
        assert_eq!(oldest([1, 2].into_iter(), &answers), Some(Version::V3_4));
        assert_eq!(oldest([1, 3].into_iter(), &answers), None);
    }
}
