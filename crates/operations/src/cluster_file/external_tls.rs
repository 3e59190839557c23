//! The settings of a cluster whose certificates come from the operator's own CA, or that uses no TLS.
//!
//! The paths of the certificates differ between machines, so they stay in each member's flags. The file states what
//! those flags must provide, so that a replacement machine cannot serve with less protection than the others.

use super::SettingError;
use clap::ValueEnum;
use std::fmt;
use std::num::NonZeroU16;

/// Describes the ports of a cluster that does not issue certificates from its secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExternalTls {
    /// The protection of the client port.
    pub client: TlsMode,
    /// The protection of the peer port.
    pub peer: TlsMode,
    /// The port on which the clients expect every member, if that is not its peer port minus one.
    pub client_port: Option<NonZeroU16>,
}

/// The protection of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TlsMode {
    /// TLS, and the caller must present a certificate
    Mutual,
    /// TLS, and only the member that accepts the connection presents a certificate
    Server,
    /// Plaintext
    Off,
}

/// The values of the keys, before they are known to be complete.
#[derive(Clone, Copy, Default)]
pub(super) struct Keys {
    client: Option<TlsMode>,
    peer: Option<TlsMode>,
    client_port: Option<NonZeroU16>,
}

impl ExternalTls {
    /// Creates the settings of a cluster with the usual client ports.
    #[must_use]
    pub fn new(client: TlsMode, peer: TlsMode) -> Self {
        Self {
            client,
            peer,
            client_port: None,
        }
    }

    pub(super) fn to_text(self) -> String {
        let mut text = format!("{CLIENT_TLS} = {}\n{PEER_TLS} = {}\n", self.client, self.peer);
        if let Some(port) = self.client_port {
            text += &format!("{CLIENT_PORT} = {port}\n");
        }
        text
    }
}

impl Keys {
    /// Returns false if `key` is not one of these keys.
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<bool, SettingError> {
        let value = Some(value).filter(|value| !value.is_empty());
        let mode = |key| {
            let parsed = value.map(|value| TlsMode::from_str(value, true)).transpose();
            parsed.map_err(|_| SettingError::TlsMode(key))
        };
        match key {
            CLIENT_TLS => self.client = mode(CLIENT_TLS)?,
            PEER_TLS => self.peer = mode(PEER_TLS)?,
            CLIENT_PORT => {
                let port = value.map(str::parse).transpose();
                self.client_port = port.map_err(|_| SettingError::ClientPort)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn finish(self) -> Result<Option<ExternalTls>, super::ClusterFileError> {
        match (self.client, self.peer, self.client_port) {
            (None, None, None) => Ok(None),
            (Some(client), Some(peer), client_port) => Ok(Some(ExternalTls {
                client,
                peer,
                client_port,
            })),
            _ => Err(super::ClusterFileError::IncompleteTls),
        }
    }
}

impl fmt::Display for TlsMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mutual => "mutual",
            Self::Server => "server",
            Self::Off => "off",
        })
    }
}

pub(super) const CLIENT_TLS: &str = "client-tls";
pub(super) const PEER_TLS: &str = "peer-tls";
pub(super) const CLIENT_PORT: &str = "client-port";
