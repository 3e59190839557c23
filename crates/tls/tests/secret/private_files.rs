//! Creating and replacing a secret's file.

use std::os::unix::fs::{PermissionsExt as _, symlink};

use super::*;

fn mode(file: &Path) -> u32 {
    fs::metadata(file).unwrap().permissions().mode() & 0o777
}

#[test]
fn secret_has_mode_0600_and_is_never_overwritten() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("secret");
    let secret = ClusterSecret::create(&file).unwrap();
    assert_eq!(mode(&file), 0o600);

    assert_fails(ClusterSecret::create(&file), "already exists");
    assert_fails(
        ClusterSecret::generate().unwrap().replace_in(&file),
        "another cluster",
    );
    assert_eq!(ClusterSecret::read(&file).unwrap(), secret);

    secret.rotate().unwrap().replace_in(&file).unwrap();
    assert_eq!(mode(&file), 0o600);
    assert_fails(secret.rotate().unwrap().replace_in(&file), "rotated separately");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
}

#[test]
fn creation_does_not_follow_a_dangling_link() {
    let directory = TempDir::new().unwrap();
    let link = directory.path().join("link");
    symlink("target", &link).unwrap();
    assert_fails(ClusterSecret::create(&link), "already exists");
    assert!(!directory.path().join("target").exists());
}

#[test]
fn replacement_keeps_other_text_line_endings_links_and_group_access() {
    let [first, rotating, ..] = stages();
    let text =
        |secret: &ClusterSecret| format!("# Before\n{}# After\n", secret.to_text()).replace('\n', "\r\n");
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("secret");
    let link = directory.path().join("link");
    fs::write(&file, text(&first)).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    symlink(&file, &link).unwrap();

    rotating.replace_in(&link).unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), text(&rotating));
    assert_eq!(mode(&file), 0o640);
    assert!(link.is_symlink());
}
