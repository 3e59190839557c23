//! The embedded pages.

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
            text: include_str!(concat!("../../../../", $directory, $file)),
        }
    };
}

/// All pages, in reading order. `tests/docs/check.py` parses this list.
pub(super) static PAGES: &[Page] = &[
    page!("overview", "docs/", "README.md"),
    page!("installation", "docs/", "1-start/installation.md"),
    page!("quickstart", "docs/", "1-start/quickstart.md"),
    page!("architecture", "docs/", "2-concepts/architecture.md"),
    page!("guarantees", "docs/", "2-concepts/guarantees.md"),
    page!("deployment", "docs/", "3-run/deployment.md"),
    page!("clients", "docs/", "1-start/clients.md"),
    page!("security", "docs/", "3-run/security.md"),
    page!("monitoring", "docs/", "3-run/monitoring.md"),
    page!("troubleshooting", "docs/", "3-run/troubleshooting.md"),
    page!("backups", "docs/", "3-run/backups.md"),
    page!("undo", "docs/", "3-run/undo.md"),
    page!("disaster-recovery", "docs/", "3-run/disaster-recovery.md"),
    page!("upgrading", "docs/", "3-run/upgrading.md"),
    page!("standby-site", "docs/", "3-run/standby-site.md"),
    page!("migration", "docs/", "3-run/migration.md"),
    page!("etcd-flags", "docs/", "3-run/etcd-flags.md"),
    page!("helm", "docs/", "3-run/helm.md"),
    page!("migration-helm", "docs/", "3-run/migration-helm.md"),
    page!(
        "kubernetes-control-plane",
        "docs/",
        "3-run/kubernetes-control-plane.md"
    ),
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
    page!("cluster-file", "docs/", "6-reference/cluster-file.md"),
    page!("configuration", "docs/", "6-reference/configuration.md"),
    page!("cli", "docs/", "6-reference/cli.md"),
    page!("ctl", "docs/", "6-reference/ctl.md"),
    page!("status", "docs/", "6-reference/status.md"),
    page!("command-recover", "docs/", "6-reference/recover.md"),
    page!("backup-reference", "docs/", "6-reference/backup.md"),
    page!("ctl-undo", "docs/", "6-reference/ctl-undo.md"),
    page!("exit-codes", "docs/", "6-reference/exit-codes.md"),
    page!("tls", "docs/", "6-reference/tls.md"),
    page!("audit-log", "docs/", "6-reference/audit-log.md"),
    page!("storage", "docs/", "6-reference/storage.md"),
    page!("limits", "docs/", "6-reference/limits.md"),
    page!("health", "docs/", "6-reference/health.md"),
    page!("metrics", "docs/", "6-reference/metrics.md"),
    page!("log-messages", "docs/", "6-reference/log-messages.md"),
    page!("dashboard", "docs/", "6-reference/dashboard.md"),
    page!("usage-reports", "docs/", "6-reference/usage-reports.md"),
    page!("compatibility", "docs/", "6-reference/compatibility.md"),
    page!("migration-limits", "docs/", "6-reference/migration-limits.md"),
    page!("helm-chart", "docs/", "6-reference/helm-chart.md"),
    page!("helm-values", "docs/", "6-reference/helm-values.md"),
    page!("performance", "docs/", "6-reference/performance.md"),
    page!(
        "supported-platforms",
        "docs/",
        "6-reference/supported-platforms.md"
    ),
    page!("external-tests", "docs/", "6-reference/external-tests.md"),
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
