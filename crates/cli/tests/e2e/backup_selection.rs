//! The `backup` commands take their location from the cluster file, and never overwrite a secret.

use crate::support::{Site, assert_says, quorate};
use std::fs;
use std::process::Command;

/// Creates the cluster file `NAME/cluster.conf`, whose backup directory `NAME/backup` is empty.
fn init(site: &Site, name: &str) {
    let backup = site.file(&format!("{name}/backup"));
    fs::create_dir_all(&backup).unwrap();
    let line = format!("init a=127.0.0.1 --backup-url {backup}");
    succeeds(quorate(&line).current_dir(site.path(name)));
}

/// Returns the standard error.
fn succeeds(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{text}");
    text
}

fn fails(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn cluster_file_in_the_working_directory_supplies_the_location() {
    let site = Site::new();
    init(&site, "production");
    let notice = succeeds(quorate("backup list").current_dir(site.path("production")));
    assert_says(notice, &[&site.file("production/backup"), "cluster.conf"]);
}

#[test]
fn flag_overrides_the_variable_with_another_location() {
    let site = Site::new();
    init(&site, "production");
    let mut command = quorate("backup list --cluster-file production/cluster.conf");
    command.env("QUORATE_BACKUP_URL", site.path("missing"));
    let notice = succeeds(command.current_dir(&site.dir));
    assert_says(notice, &[&site.file("production/backup")]);
}

#[test]
fn credentials_of_another_cluster_are_refused() {
    let site = Site::new();
    init(&site, "production");
    init(&site, "staging");
    let mut command = quorate("backup verify");
    command.env("QUORATE_CREDENTIALS", site.path("staging/admin/credentials.conf"));
    let error = fails(command.current_dir(site.path("production")));
    assert_says(error, &["QUORATE_CREDENTIALS", "--cluster-file"]);
}

#[test]
fn cluster_file_without_a_backup_is_named() {
    let site = Site::new();
    succeeds(quorate("init a=127.0.0.1").current_dir(&site.dir));
    let error = fails(quorate("backup list").current_dir(&site.dir));
    assert_says(error, &["cluster.conf has no backup-url"]);
}

#[test]
fn snapshot_does_not_replace_a_file_with_a_secret() {
    let site = Site::new();
    init(&site, "production");
    init(&site, "staging");
    for file in ["staging/cluster.conf", "staging/admin/client-key.pem"] {
        let before = fs::read(site.path(file)).unwrap();
        let line = format!("backup restore --cluster-file production/cluster.conf --file {file}");
        let error = fails(quorate(&line).current_dir(&site.dir));
        assert_says(error, &[file, "not an intact snapshot file"]);
        assert_eq!(fs::read(site.path(file)).unwrap(), before);
    }
}
