//! The embedded pages, and the names that earlier releases used for them.
//!
//! The directory `manual` holds symbolic links, which `cargo package` replaces with the files.

/// A page of the manual.
#[derive(Debug)]
pub(super) struct Page {
    /// The `PAGE` argument that selects the page.
    pub(super) name: &'static str,
    /// The path from the repository root.
    pub(super) path: &'static str,
    /// The Markdown source.
    pub(super) text: &'static str,
}

macro_rules! page {
    ($name:literal, $directory:literal, $file:literal) => {
        Page {
            name: $name,
            path: concat!($directory, $file),
            text: include_str!(concat!("../../manual/", $file)),
        }
    };
}

/// All pages, in reading order. `tests/docs/check.py` parses this list.
pub(super) static PAGES: &[Page] = &[
    page!("overview", "docs/", "README.md"),
    page!("quickstart", "docs/", "1-start/quickstart.md"),
    page!("installation", "docs/", "1-start/installation.md"),
    page!("when-to-use", "docs/", "1-start/when-to-use.md"),
    page!("supported-platforms", "docs/", "1-start/supported-platforms.md"),
    page!("external-tests", "docs/", "1-start/external-tests.md"),
    page!("architecture", "docs/", "2-concepts/architecture.md"),
    page!("guarantees", "docs/", "2-concepts/guarantees.md"),
    page!("membership", "docs/", "2-concepts/membership.md"),
    page!("storage", "docs/", "2-concepts/storage.md"),
    page!(
        "overload-protection",
        "docs/",
        "2-concepts/overload-protection.md"
    ),
    page!("deployment", "docs/", "3-run/deployment.md"),
    page!("custom-deployment", "docs/", "3-run/custom-deployment.md"),
    page!("helm", "docs/", "3-run/helm.md"),
    page!(
        "kubernetes-control-plane",
        "docs/",
        "3-run/kubernetes-control-plane.md"
    ),
    page!("migration", "docs/", "3-run/migration.md"),
    page!("migration-helm", "docs/", "3-run/migration-helm.md"),
    page!("security", "docs/", "3-run/security.md"),
    page!("tls", "docs/", "3-run/tls.md"),
    page!("monitoring", "docs/", "3-run/monitoring.md"),
    page!("upgrading", "docs/", "3-run/upgrading.md"),
    page!("backups", "docs/", "3-run/backups.md"),
    page!("undo", "docs/", "3-run/undo.md"),
    page!("troubleshooting", "docs/", "3-run/troubleshooting.md"),
    page!("disaster-recovery", "docs/", "3-run/disaster-recovery.md"),
    page!("standby-site", "docs/", "3-run/standby-site.md"),
    page!("library", "docs/", "4-library/README.md"),
    page!("library-clients", "docs/", "4-library/clients.md"),
    page!("library-operating", "docs/", "4-library/operating.md"),
    page!("library-sqlite", "docs/", "4-library/sqlite.md"),
    page!("library-stores", "docs/", "4-library/stores.md"),
    page!("library-testing", "docs/", "4-library/testing.md"),
    page!("library-upgrading", "docs/", "4-library/upgrading.md"),
    page!("how-raft-works", "docs/", "5-learn/how-raft-works.md"),
    page!("laboratory", "docs/", "5-learn/laboratory.md"),
    page!("simulator", "docs/", "5-learn/simulator.md"),
    page!("configuration", "docs/", "6-reference/configuration.md"),
    page!("cli", "docs/", "6-reference/cli.md"),
    page!("ctl", "docs/", "6-reference/ctl.md"),
    page!("ctl-follow", "docs/", "6-reference/ctl-follow.md"),
    page!("exit-codes", "docs/", "6-reference/exit-codes.md"),
    page!("helm-values", "docs/", "6-reference/helm-values.md"),
    page!("limits", "docs/", "6-reference/limits.md"),
    page!("status", "docs/", "6-reference/status.md"),
    page!("command-recover", "docs/", "6-reference/recover.md"),
    page!("health", "docs/", "6-reference/health.md"),
    page!("metrics", "docs/", "6-reference/metrics.md"),
    page!("log-messages", "docs/", "6-reference/log-messages.md"),
    page!("dashboard", "docs/", "6-reference/dashboard.md"),
    page!("usage-reports", "docs/", "6-reference/usage-reports.md"),
    page!("compatibility", "docs/", "6-reference/compatibility.md"),
    page!("clients", "docs/", "6-reference/clients.md"),
    page!("performance", "docs/", "6-reference/performance.md"),
    page!("glossary", "docs/", "6-reference/glossary.md"),
    page!("corner-cases", "docs/", "internals/corner-cases.md"),
    page!("backup-corner-cases", "docs/", "internals/backup-corner-cases.md"),
    page!(
        "library-corner-cases",
        "docs/",
        "internals/library-corner-cases.md"
    ),
    page!("changelog", "", "CHANGELOG.md"),
];

/// Former paths, each with the current page name. Older members in a mixed cluster print these paths.
pub(super) const MOVED_PAGES: &[(&str, &str)] = &[
    ("docs/1-start/choosing.md", "when-to-use"),
    ("docs/1-start/exams.md", "external-tests"),
    ("docs/1-start/systems.md", "supported-platforms"),
    ("docs/2-concepts/budget.md", "overload-protection"),
    ("docs/2-concepts/members.md", "membership"),
    ("docs/3-run/control-plane.md", "kubernetes-control-plane"),
    ("docs/3-run/machines.md", "custom-deployment"),
    ("docs/3-run/migrating.md", "migration"),
    ("docs/3-run/recovery.md", "disaster-recovery"),
    ("docs/5-learn/lab.md", "laboratory"),
    ("docs/6-reference/messages.md", "log-messages"),
    ("docs/6-reference/usage.md", "usage-reports"),
    ("docs/backups.md", "backups"),
    ("docs/configuration.md", "configuration"),
    ("docs/kubernetes.md", "helm"),
    ("docs/migrating.md", "migration"),
    ("docs/operating.md", "disaster-recovery"),
];

/// The section anchors that earlier releases print: page name, former anchor, current anchor.
pub(super) const MOVED_SECTIONS: &[(&str, &str, &str)] = &[
    ("disaster-recovery", "a-lost-majority", "quorum-loss"),
    ("disaster-recovery", "a-lost-value", "unrecoverable-values"),
    (
        "disaster-recovery",
        "no-space-is-left",
        "disk-full-or-quota-exceeded",
    ),
    (
        "disaster-recovery",
        "one-member-is-lost",
        "replacing-a-failed-member",
    ),
    ("disaster-recovery", "two-histories", "split-brain"),
    (
        "migration",
        "if-a-lost-cluster-returns",
        "troubleshooting-a-live-migration",
    ),
    (
        "migration",
        "when-something-fails",
        "troubleshooting-a-live-migration",
    ),
];
