//! Reports a server certificate that clients reject although its dates are valid, usually after a faulty renewal.
//!
//! A host is checked only if the certificate covered it at startup. Clients may use other names than the advertised
//! ones, so a certificate that never covered those can be correct.

use std::sync::Arc;
use std::time::Duration;

use quorate::health::{Cause, Effect, Finding};
use quorate_tls::KeyPairFiles;

use crate::background::beat::next_beat;
use crate::connection::security::ClientTls;
use crate::node::Node;
use crate::threads::blocking;

/// Watches the certificate until the server stops.
pub(super) async fn follow(node: Arc<Node>) {
    let config = node.config();
    let Some(ClientTls::Certificate { pair, .. }) = &config.client_tls else {
        return;
    };
    // A member with a cluster secret issues its own certificate, and a pipe can be read only once.
    if config.cluster_secret().is_some() || !pair.cert_file.is_file() {
        return;
    }
    let urls = if config.advertise_client_urls.is_empty() {
        &config.listen_client_urls
    } else {
        &config.advertise_client_urls
    };
    let mut hosts = Vec::from_iter(urls.iter().map(|url| url.host().to_owned()));
    hosts.retain(|host| matches!(pair.is_for(host), Ok(true)));

    loop {
        let pair = pair.clone();
        let hosts = hosts.clone();
        let finding = blocking(move || problem(&pair, &hosts)).await.map(|problem| {
            let detail = format!("has a server certificate that clients reject, because {problem}");
            Finding::new(
                node.replica().node(),
                Cause::CertificateInvalid,
                Effect::Warning,
                detail,
            )
        });
        node.replica()
            .set_findings("certificate renewal", Vec::from_iter(finding));
        next_beat(CHECK_INTERVAL).await;
    }
}

/// Returns `None` for an unreadable file, which is reported as `cannot_restart`.
fn problem(pair: &KeyPairFiles, hosts: &[String]) -> Option<String> {
    if !pair.is_for_servers().ok()? {
        return Some("it does not allow server authentication".to_owned());
    }
    let lost = hosts.iter().find(|host| matches!(pair.is_for(host), Ok(false)))?;
    Some(format!("it is no longer valid for {lost}"))
}

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
