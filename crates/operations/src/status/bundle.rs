//! The support bundle: one JSON file with the status and the evidence behind it.
//!
//! The bundle is assembled from named fields, and copies no file, log or environment variable. That is what keeps
//! keys, values, user names and secrets out of it.

use super::evidence::Evidence;
use super::members::DataSummary;
use super::report::Report;
use quorate::health::view::{Security, View};
use quorate::recovery::Source;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::SystemTime;

pub(super) fn save(path: &Path, report: Report, evidence: &Evidence) -> io::Result<()> {
    let survey = &evidence.survey;
    let bundle = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "platform": format!("{} {}", std::env::consts::OS, std::env::consts::ARCH),
        "time": SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
        "status": report.redacted(),
        "settings": evidence.local.as_ref().map(|local| &local.settings),
        "peers": Value::from_iter(survey.peers.iter().map(|(name, peer)| (name, peer.address.clone()))),
        "views": views(evidence),
        "sources": Value::from_iter(survey.sources().iter().map(describe)),
    });

    // A mistyped path must not overwrite a file, or follow a link that another user has prepared.
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(format!("{bundle:#}\n").as_bytes())
        .inspect_err(|_| {
            let _ = fs::remove_file(path);
        })
}

/// Returns the views without the parts that can name keys and users. The status has a redacted copy of the warnings.
pub(super) fn views(evidence: &Evidence) -> Vec<View> {
    let mut views = evidence.views.clone();
    for view in &mut views {
        view.replicator_problems.clear();
        view.verdict.warnings.clear();
        view.security = Security::default();
    }
    views
}

fn describe(source: &Source) -> Value {
    let data = &source.data;
    json!({
        "source": source.id.to_string(),
        "data": DataSummary::of(Some(data)),
        "committed": data.log.as_ref().map(|log| log.committed.0),
        "configuration": data.membership.as_ref().map(|(_, members)| members.to_string()),
        "ancestry": data.ancestry.format(),
        "is_disputed": data.is_disputed,
    })
}
