//! `quorate start --cluster-file`: derives a member's settings from the cluster file.
//!
//! - A flag or variable overrides a default from the file. One that contradicts the file, or that would weaken the
//!   cluster's security, is refused.
//! - Deriving the settings writes nothing, because `quorate status` and `quorate recover` do it too. The checks and
//!   files that belong to a real start are in [`validation`] and [`running`].

mod addresses;
mod external_tls;
mod listeners;
mod local_route;
mod running;
#[cfg(test)]
mod tests;
mod validation;

pub(crate) use addresses::local_name;
pub(crate) use external_tls::check_same_secret;
pub(crate) use local_route::with_local_routes;
pub(crate) use running::awaits_bootstrap;
pub(super) use running::{check_first_start, follow, follow_server, open_process, record_join};
pub(crate) use validation::check_contents;

use super::{Options, etcd_flags};
use addresses::Hosts;
use anyhow::{Context, bail, ensure};
use listeners::Listeners;
use quorate_operations::cluster_file::member_file::MemberFile;
use quorate_operations::cluster_file::{ClusterFile, Settings, TlsMode, is_loopback_host};
use quorate_server::{Scheme, Url};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

/// The cluster file as it was when the member's settings were derived from it.
#[derive(Clone)]
pub(super) struct Applied {
    pub(super) member: MemberFile,
    listeners: Listeners,
}

impl Applied {
    /// The URL at which the other members reach this one.
    pub(super) fn peer_url(&self) -> Url {
        let mode = self.member.file.external_tls().map(|tls| tls.peer);
        external_tls::url(mode, &self.member.peer.host, self.member.peer.port)
    }

    /// True unless the file leaves the certificates to the flags.
    pub(super) fn issues_certificates(&self) -> bool {
        self.member.file.external_tls().is_none()
    }
}

impl Options {
    /// Returns the path in `--cluster-file`.
    pub(crate) fn cluster_file(&self) -> Option<&Path> {
        self.cluster.cluster_file.as_deref()
    }

    /// Fills in the settings that follow from the cluster file, if there is one. `given` has the long names of the
    /// flags that the operator has set.
    pub(crate) fn apply_cluster_file(&mut self, given: &BTreeSet<String>) -> anyhow::Result<()> {
        let Some(path) = self.cluster_file().map(Path::to_owned) else {
            return Ok(());
        };
        let file = ClusterFile::read(&path).context("--cluster-file")?;
        let shown = path.display();
        check_contents(&file).with_context(|| format!("invalid cluster file {shown}"))?;
        refuse_conflicts(&file, given)?;
        if let Some(tls) = file.external_tls() {
            external_tls::check_flags(tls, given)
                .with_context(|| format!("cannot use cluster file {shown}"))?;
        }

        let applied = self
            .apply_addresses(&path, &file, given)
            .with_context(|| shown.to_string())?;
        self.apply_compaction(&file.settings, given)?;
        self.apply_backup(&path, &file.settings)?;
        self.cluster.members_file = Some(path.clone());

        // A recorded default would later count as a flag, and override the file.
        self.settings.retain(|flag| given.contains(flag));
        self.settings.set_name(&self.member.name);
        self.applied = Some(applied);
        Ok(())
    }

    /// Sets the member's name and URLs, and chooses the addresses on which it listens.
    fn apply_addresses(
        &mut self,
        path: &Path,
        file: &ClusterFile,
        given: &BTreeSet<String>,
    ) -> anyhow::Result<Applied> {
        let hosts = Hosts::resolve(file.members());
        if !given.contains("name") {
            self.member.name = hosts.local_name()?;
        }
        let mut own = MemberFile::new(path, file.clone(), &self.member.name, &self.effective_data_dir())?;
        own.check = validation::check_for_member;
        let member = &mut self.member;
        let (peer_mode, client_mode) = file.external_tls().map(|tls| (tls.peer, tls.client)).unzip();
        let peer_url = external_tls::url(peer_mode, &own.peer.host, own.peer.port);
        let client_url = external_tls::url(client_mode, peer_url.host(), file.client_port(peer_url.port()));
        if !given.contains("listen-peer-urls") {
            hosts.check_machine(&member.name)?;
        }

        let mut listeners = hosts.listeners(&member.name, peer_url.host(), &file.settings.client_hosts);
        let is_private =
            is_loopback_host(peer_url.host()) && listeners.client.iter().all(IpAddr::is_loopback);
        for (flag, urls, addresses, mode, listed) in [
            (
                "listen-peer-urls",
                &mut member.listen_peer_urls,
                &mut listeners.peer,
                peer_mode,
                &peer_url,
            ),
            (
                "listen-client-urls",
                &mut member.listen_client_urls,
                &mut listeners.client,
                client_mode,
                &client_url,
            ),
        ] {
            if given.contains(flag) {
                addresses.clear();
                continue;
            }
            let variable = etcd_flags::suffix(flag);
            ensure!(
                !self.cluster.allow_plaintext || is_private,
                "--allow-plaintext could expose a port that has been open only on localhost to unauthenticated \
                 clients; set --{flag} or QUORATE_{variable} to the member's present URLs"
            );
            ensure!(
                mode.is_none_or(|mode| mode == TlsMode::Mutual) || is_private,
                "a port that requires no certificate is opened only on addresses that you choose; set --{flag} or \
                 QUORATE_{variable}, for example to {listed}"
            );
            *urls = listeners::to_urls(addresses, listed);
        }

        let serves_listed_port = member
            .listen_client_urls
            .iter()
            .any(|url| url.port() == client_url.port());
        if member.advertise_client_urls.is_empty() && serves_listed_port {
            member.advertise_client_urls = vec![client_url];
        }
        if file.external_tls().is_none() {
            self.require_https()?;
        }
        Ok(Applied {
            member: own,
            listeners,
        })
    }

    /// With `--allow-plaintext`, an `https://` port serves both protocols, so a member may keep its `http://` flags.
    fn require_https(&mut self) -> anyhow::Result<()> {
        let member = &mut self.member;
        for (flag, urls) in [
            ("listen-peer-urls", &mut member.listen_peer_urls),
            ("listen-client-urls", &mut member.listen_client_urls),
            ("listen-client-http-urls", &mut member.listen_client_http_urls),
            ("advertise-client-urls", &mut member.advertise_client_urls),
        ] {
            for url in urls {
                ensure!(
                    url.scheme() == Scheme::Https || self.cluster.allow_plaintext,
                    "--cluster-file requires TLS, but --{flag} contains {url}; use https://, or remove the flag \
                     or its environment variable"
                );
                *url = url.clone().with_scheme(Scheme::Https);
            }
        }
        Ok(())
    }

    fn apply_compaction(&mut self, settings: &Settings, given: &BTreeSet<String>) -> anyhow::Result<()> {
        if given.contains("auto-compaction-retention") {
            return Ok(());
        }
        ensure!(
            self.history.auto_compaction_mode == "periodic" || retention(settings) == "0",
            "--auto-compaction-mode revision requires --auto-compaction-retention, because the retention in \
             --cluster-file is a duration"
        );
        self.history.auto_compaction_retention = retention(settings).to_owned();
        Ok(())
    }

    fn apply_backup(&mut self, path: &Path, settings: &Settings) -> anyhow::Result<()> {
        let backup = &mut self.backup;
        let shown = path.display();
        let Some(url) = &settings.backup_url else {
            if backup.backup_url.is_some() && backup.backup_key_file.is_none() {
                self.notes.push(format!(
                    "the backup in --backup-url is not encrypted; for an encrypted backup, set backup-url in \
                     {shown} instead"
                ));
            }
            return Ok(());
        };
        ensure!(
            backup.backup_url.is_none() && backup.backup_key_file.is_none(),
            "--backup-url and --backup-key-file cannot be combined with backup-url in {shown}; to continue an \
             existing backup, keep the flags and clear backup-url in the file. To use the cluster secret's backup \
             key instead, set backup-url to an empty location and remove the flags"
        );
        backup.backup_url = Some(url.clone());
        backup.backup_key_file = Some(path.to_owned());
        Ok(())
    }
}

fn retention(settings: &Settings) -> &str {
    settings
        .auto_compaction_retention
        .as_deref()
        .unwrap_or(DEFAULT_RETENTION)
}

fn https(host: &str, port: u16) -> Url {
    Url::new(host, port).with_scheme(Scheme::Https)
}

fn refuse_conflicts(file: &ClusterFile, given: &BTreeSet<String>) -> anyhow::Result<()> {
    let remove = "remove the conflicting flags or their environment variables";
    let with_secret = [
        (
            CERTIFICATE_FLAGS,
            "this file issues all certificates from its secret",
            "to keep your own certificates, use a file from `quorate init --client-tls MODE --peer-tls MODE` (see \
             `quorate docs cluster-file using-your-own-ca`). Otherwise, remove the flags or their environment variables",
        ),
        (
            &["replicate-from"],
            "a live migration keeps etcd's users and client certificates",
            remove,
        ),
    ];
    // The certificates come first, so that a member with its own CA is not told to remove any other flags.
    let with_secret = with_secret.into_iter().filter(|_| file.external_tls().is_none());
    let membership = (MEMBERSHIP_FLAGS, "the cluster file defines the members", remove);
    for (flags, reason, advice) in with_secret.chain([membership]) {
        let found = Vec::from_iter(flags.iter().copied().filter(|flag| given.contains(*flag)));
        if !found.is_empty() {
            bail!(
                "--cluster-file cannot be combined with --{}, because {reason}; {advice}",
                found.join(", --")
            );
        }
    }
    Ok(())
}

/// The key history that a cluster retains unless its file says otherwise.
pub(crate) const DEFAULT_RETENTION: &str = "24h";
const MEMBERSHIP_FLAGS: &[&str] = &[
    "members-file",
    "initial-cluster",
    "initial-advertise-peer-urls",
    "initial-witnesses",
];
const CERTIFICATE_FLAGS: &[&str] = &[
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-cert-auth",
    "auto-tls",
    "client-crl-file",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "peer-cert-file",
    "peer-key-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-trusted-ca-file",
    "peer-client-cert-auth",
    "peer-auto-tls",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-crl-file",
];
