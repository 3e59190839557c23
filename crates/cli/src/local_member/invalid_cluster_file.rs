//! Reaches a member that keeps running while its cluster file is invalid.

use super::LocalMember;
use crate::args;
use crate::settings_file::Settings;
use quorate_operations::cluster_file::marker::Markers;
use quorate_server::TlsProtocol;
use quorate_server::{Scheme, Url};
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

/// The cluster file in a member's recorded settings is unreadable or invalid.
#[derive(Clone, Debug)]
pub(crate) struct InvalidClusterFile {
    pub(super) message: String,
    pub(super) settings: Settings,
    pub(super) data_dir: PathBuf,
}

impl InvalidClusterFile {
    /// Describes the member well enough to contact it, provided that the file's secret is intact. The result lacks the
    /// other members and the backup, so it must not be used for a recovery. Returns `None` if the address is unknown.
    pub(crate) fn partial_member(&self) -> Option<LocalMember> {
        let file = self.settings.cluster_file()?;
        let is_for_peers = |flag: &str| flag.starts_with("peer-") || flag == "listen-peer-urls";
        let mut settings = self.settings.clone();
        settings.retain(|flag| ["name", "allow-plaintext"].contains(&flag) || is_for_peers(flag));
        let options = args::start_options(settings.arguments().map(OsString::from), |_| None).ok()?;
        let mut member = LocalMember::new(options, self.data_dir.clone()).ok()?;

        let config = &mut member.config;
        let peer = Markers::new(file, &config.name, &self.data_dir)
            .peer_address()
            .ok()??;
        let has_external_tls = self.settings.has_external_tls();
        let is_plaintext = has_external_tls && config.peer_tls.is_none();
        let scheme = if is_plaintext { Scheme::Http } else { Scheme::Https };
        let peer_url = Url::new(&peer.host, peer.port).with_scheme(scheme);
        config.listen_peer_urls = vec![peer_url.clone()];
        config.initial_advertise_peer_urls = vec![peer_url];
        if !has_external_tls {
            config.use_cluster_secret(file, TlsProtocol::default());
        }
        member.members_file = Some(file.to_owned());
        member.cluster_file = Some(file.to_owned());
        Some(member)
    }
}

impl fmt::Display for InvalidClusterFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for InvalidClusterFile {}
