use super::*;
use quorate::config::ClusterId;
use quorate::recovery::{Data, LogSummary};
use quorate_kv::{AuthRevision, RoleName};

#[test]
fn newest_list_of_the_same_cluster_replaces_the_others() {
    let restored = file(1, "a", 5, &["a", "b"]);
    let known = [
        member(1, "a", 9, &["a", "d"]),
        member(1, "a", 7, &["a", "b", "c"]),
    ];
    assert_eq!(certificates(&restored, &known), ["a", "d"]);
}

#[test]
fn rolled_back_member_with_a_longer_log_does_not_undo_a_revocation() {
    let mut rolled_back = member(1, "a", 5, &["a", "b"]);
    rolled_back.source.data.log.as_mut().unwrap().last.index.0 = 100;
    assert_eq!(certificates(&file(1, "a", 6, &["a"]), &[rolled_back]), ["a"]);
}

#[test]
fn file_without_a_position_is_recognized_by_its_secret() {
    let mut restored = file(1, "a", 5, &["a", "b"]);
    restored.source.data.log = None;
    assert_eq!(certificates(&restored, &[member(1, "a", 6, &["a"])]), ["a"]);
}

#[test]
fn empty_cluster_from_the_same_file_does_not_bring_back_the_first_administrator() {
    let empty = member(2, "a", 5, &["a", "c"]);
    assert_eq!(certificates(&file(1, "a", 9, &["b"]), &[empty]), ["b", "c"]);
}

#[test]
fn staging_keeps_only_its_own_certificates_in_every_refresh() {
    let production = file(1, "a", 50, &["a", "b"]);
    let staging = member(2, "e", 5, &["e", "f"]);
    assert_eq!(
        certificates(&production, std::slice::from_ref(&staging)),
        ["e", "f"]
    );
    let refreshed = restored_from(&production, staging);
    assert_eq!(
        certificates(&file(1, "a", 60, &["a", "c"]), &[refreshed]),
        ["e", "f"]
    );
}

#[test]
fn snapshot_of_staging_does_not_replace_the_certificates_of_production() {
    let production = member(1, "a", 5, &["a"]);
    let staging = restored_from(&production, file(2, "e", 9, &["e"]));
    assert_eq!(certificates(&staging, &[production]), ["a"]);
}

#[test]
fn repeated_staging_copy_learns_of_a_revocation_in_production() {
    let staging_copy = restored_from(&file(1, "a", 5, &["a", "b"]), member(2, "a", 5, &["a", "b"]));
    assert_eq!(certificates(&file(1, "a", 6, &["a"]), &[staging_copy]), ["a"]);
}

#[test]
fn revocation_survives_more_changes_in_a_diverged_history() {
    let origin = member(1, "a", 5, &["a", "b"]);
    let revoking = with_revoked("b", member(1, "a", 8, &["a", "b", "c"]));
    let busier = restored_from(&origin, member(2, "a", 20, &["a", "b", "d"]));
    assert_eq!(certificates(&revoking, std::slice::from_ref(&busier)), ["a", "c"]);
    assert_eq!(certificates(&busier, &[revoking]), ["a", "d"]);
}

#[test]
fn revocations_of_both_diverged_histories_stay_in_force() {
    let origin = member(1, "a", 5, &["a", "b", "c"]);
    let one = with_revoked("b", member(1, "a", 6, &["a", "b", "c"]));
    let other = with_revoked("c", restored_from(&origin, member(2, "a", 9, &["a", "b", "c"])));
    assert_eq!(certificates(&one, std::slice::from_ref(&other)), ["a"]);
    assert_eq!(certificates(&other, &[one]), ["a"]);
}

#[test]
fn restore_point_in_the_middle_of_a_registration_revokes_nothing() {
    let restored = with_revoked("b", file(1, "a", 5, &["a", "b"]));
    let later = member(1, "a", 6, &["a", "b"]);
    let successor = restored_from(&later, member(2, "a", 6, &["a", "b"]));
    assert_eq!(certificates(&restored, &[later]), ["a", "b"]);
    assert_eq!(certificates(&restored, &[successor]), ["a", "b"]);
}

/// Returns the serial numbers of root's certificates in the new cluster.
fn certificates(restored: &Version, known: &[Version]) -> Vec<String> {
    let list = decide(restored, known, None).list;
    assert_eq!(AccessList::decode(&list.encode()).as_ref(), Some(&list));
    let roles = list.users[&UserName::root()].roles.iter();
    roles
        .map(|role| role.as_str().parse::<CertificateRecord>().unwrap().serial)
        .collect()
}

fn with_revoked(serial: &str, mut version: Version) -> Version {
    let root = version.list.users.get_mut(&UserName::root()).unwrap();
    let record = RoleName::parse(format!("certificate:{serial}:1:1")).unwrap();
    assert!(root.roles.remove(&record));
    version
}

fn restored_from(origin: &Version, mut version: Version) -> Version {
    let log = origin.source.data.log.as_ref().unwrap();
    version
        .source
        .data
        .ancestry
        .ancestors
        .insert(log.cluster, log.last);
    version
}

fn member(cluster: u64, admin: &str, revision: u64, serials: &[&str]) -> Version {
    Version {
        is_own: true,
        ..file(cluster, admin, revision, serials)
    }
}

/// Returns a version whose log has one entry per auth revision. `admin` is the serial number from `quorate init`.
fn file(cluster: u64, admin: &str, revision: u64, serials: &[&str]) -> Version {
    let mut list = AccessList::from(&AuthStore::default());
    list.status.revision = AuthRevision(revision);
    list.roles.insert(
        RoleName::parse(format!("initial-admin:{admin}")).unwrap(),
        Vec::new(),
    );
    for serial in serials {
        let role = RoleName::parse(format!("certificate:{serial}:1:1")).unwrap();
        list.roles.insert(role.clone(), Vec::new());
        list.users.entry(UserName::root()).or_default().roles.insert(role);
    }
    let mut data = Data::default();
    let log = data.log.insert(LogSummary::default());
    log.cluster = ClusterId(cluster);
    log.last.index.0 = revision;
    let id = SourceId::Path("file".to_owned());
    Version {
        source: Source { id, data },
        is_own: false,
        list,
    }
}
