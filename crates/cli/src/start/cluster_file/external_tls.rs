//! The checks of a member whose cluster file leaves the certificates to its flags.
//!
//! With certificates from the secret, the TLS handshake rejects a member that has another cluster's file, and no flag
//! can weaken a port. These checks take the place of both guarantees.

use super::https;
use crate::local_member::LocalMember;
use anyhow::{bail, ensure};
use bytes::Bytes;
use futures::future::join_all;
use quorate_operations::cluster_file::{ClusterFile, ExternalTls, TlsMode};
use quorate_server::view::View;
use quorate_server::{Scheme, Url};
use quorate_tls::SecretStage;
use std::collections::BTreeSet;

/// Checks that the flags protect the ports as the file says. `given` has the long names of the flags that are set.
pub(super) fn check_flags(tls: ExternalTls, given: &BTreeSet<String>) -> anyhow::Result<()> {
    let has_any = |flags: &[&str]| flags.iter().any(|flag| given.contains(*flag));
    let client: &[&[&str]] = match tls.client {
        TlsMode::Mutual => &[&["cert-file"], &["trusted-ca-file"]],
        TlsMode::Server => &[&["cert-file", "auto-tls"]],
        TlsMode::Off => &[],
    };
    let peer: &[&[&str]] = match tls.peer {
        TlsMode::Mutual => &[&["peer-cert-file"]],
        TlsMode::Server => &[&["peer-auto-tls"]],
        TlsMode::Off => &[],
    };
    for (key, mode, required) in [("client-tls", tls.client, client), ("peer-tls", tls.peer, peer)] {
        if let Some(alternatives) = required.iter().find(|alternatives| !has_any(alternatives)) {
            bail!(
                "it sets {key} = {mode}, but this member has no --{}; give it the same TLS flags or variables as the \
                 other members, with its own certificate",
                alternatives[0]
            );
        }
    }
    ensure!(
        tls.peer != TlsMode::Off || !has_any(&["peer-cert-file"]) || given.contains("allow-plaintext"),
        "it sets peer-tls = off, but this member has --peer-cert-file, so it could not reach the other members; \
         remove the peer TLS flags, or set peer-tls = mutual"
    );
    Ok(())
}

/// Returns the URL of a port with this protection. `None` stands for certificates from the secret.
pub(super) fn url(mode: Option<TlsMode>, host: &str, port: u16) -> Url {
    match mode {
        Some(TlsMode::Off) => Url::new(host, port).with_scheme(Scheme::Http),
        Some(TlsMode::Mutual | TlsMode::Server) | None => https(host, port),
    }
}

/// Fails if a listed member that answers has a file with another secret. Each of the two would encrypt the backup with
/// a key that the other lacks. Each query has a timeout.
pub(crate) async fn check_same_secret(member: &LocalMember, file: &ClusterFile) -> anyhow::Result<()> {
    if file.external_tls().is_none() {
        return Ok(());
    }
    let client = member.recovery_client();
    let others = client.peers.iter().filter(|(name, _)| **name != client.name);
    let secrets = others.map(async |(name, peer)| {
        let report = client
            .query(&peer.address, View::TOPIC, Bytes::new())
            .await
            .ok()?;
        let view: View = serde_json::from_slice(&report).ok()?;
        let stage: SecretStage = view.security.secret?.parse().ok()?;
        Some((name, stage.id))
    });
    for (name, id) in join_all(secrets).await.into_iter().flatten() {
        ensure!(
            id == file.secret.stage().id,
            "member {name:?} uses a cluster file with another secret, so the members could not read each other's \
             backups; copy the file from that member instead of creating a new one"
        );
    }
    Ok(())
}
