//! The dashboard's page, embedded in the program. Its files are in `page/`, and need no build step.
//!
//! The page calls the JSON gateway, and the few calls of the server's module `dashboard`.
//!
//! This crate is a part of `quorate-server`. What that crate does not re-export may change in any release.

mod rules;

pub use rules::{EDITS, POLICY, READS};

/// The content type and the text of the file at a path. The empty path is the page itself.
pub fn find(path: &str) -> Option<(&'static str, &'static str)> {
    let path = if path.is_empty() { "index.html" } else { path };
    let (_, text) = FILES.iter().find(|(name, _)| *name == path)?;
    let kind = match path.rsplit('.').next()? {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "json" => "application/json",
        "svg" => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    Some((kind, text))
}

macro_rules! files {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../page/", $name))),)*]
    };
}

static FILES: &[(&str, &str)] = files![
    "index.html",
    "icon.svg",
    "style.css",
    "views.css",
    "usage.css",
    "access.js",
    "api.js",
    "app.js",
    "bytes.js",
    "changes.js",
    "clients.js",
    "cluster.js",
    "events.js",
    "focus.js",
    "folder.js",
    "format.js",
    "health.js",
    "history.js",
    "key.js",
    "kubernetes.js",
    "kubernetes-fields.json",
    "leases.js",
    "overview.js",
    "plots.js",
    "reports.js",
    "space.js",
    "ui.js",
    "undo-plan.js",
    "undo.js",
    "value.js",
    "watch.js",
    "vendor/LICENSES.txt",
    "vendor/diff.js",
    "vendor/hooks.js",
    "vendor/htm.js",
    "vendor/preact.js",
    "vendor/uplot.css",
    "vendor/uplot.js",
];
