use super::*;
use clap::FromArgMatches;
use std::os::unix::fs::MetadataExt;

fn init(directory: &Path, line: &str) -> Result<ClusterFile, String> {
    let command = Options::augment_args(clap::Command::new("init")).no_binary_name(true);
    let matches = command.try_get_matches_from(line.split(' ')).unwrap();
    let mut options = Options::from_arg_matches(&matches).unwrap();
    options.output_dir = directory.to_owned();
    create(&options).map_err(|error| format!("{error:#}"))
}

#[test]
fn creates_a_private_file_and_matching_credentials() {
    let directory = tempfile::tempdir().unwrap();
    let line = "a=192.0.2.1,b=[2001:db8::2] c=c.example witness d=d.example:9 standby --backup-url backups";
    let file = init(directory.path(), line).unwrap();

    let path = directory.path().join("cluster.conf");
    assert_eq!(ClusterFile::read(&path).unwrap(), file);
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
    assert!(file.settings.backup_url.unwrap().starts_with('/'));

    let admin = Credentials::read(&directory.path().join("admin")).unwrap();
    assert_eq!(
        admin.endpoints,
        [
            "https://192.0.2.1:2379",
            "https://[2001:db8::2]:2379",
            "https://d.example:8"
        ]
    );
    let certificate = quorate_tls::PeerCertificate::from_pem(&admin.pem.certificate).unwrap();
    assert_eq!(certificate.record(), file.settings.admin_certificate);
}

#[test]
fn secret_is_not_overwritten_even_after_an_interruption() {
    let directory = tempfile::tempdir().unwrap();
    let run = || init(directory.path(), "a=localhost");
    let first = run().unwrap();
    assert!(run().unwrap_err().contains("cluster.conf already exists"));

    fs::remove_dir_all(directory.path().join("admin")).unwrap();
    assert!(run().unwrap_err().contains("credentials issue root"));
    assert_eq!(
        ClusterFile::read(&directory.path().join("cluster.conf")).unwrap(),
        first
    );
}

#[test]
fn bad_input_is_named_and_writes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    for (line, expected) in [
        ("a=x b=x c=y", "duplicate peer address x:2380"),
        ("a=x a=y c=z", "duplicate member name \"a\""),
        ("a=x b=y", "two-member cluster"),
        ("a=x b=y c=z witnes", "invalid member \"witnes\""),
        ("a=x b=y c=localhost", "\"c\" has the loopback address"),
        ("a=x s3://id:hunter2@bucket", "member 2"),
        (
            "a=x --backup-url s3://id:hunter2@bucket",
            "must not contain credentials",
        ),
        ("a=x --backup-url /one\ntwo", "line breaks"),
        ("a=x --auto-compaction-retention soon", "\"soon\""),
    ] {
        let error = init(directory.path(), line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
        assert!(!error.contains("hunter2"), "{error}");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
    }
}

#[test]
fn exported_path_is_absolute() {
    let directory = tempfile::tempdir().unwrap();
    let file = init(directory.path(), "a=localhost").unwrap();
    let text = next_steps::text(&file, Path::new(".")).replace('\'', "");
    assert!(text.contains("export QUORATE_CREDENTIALS=/"), "{text}");
}

#[test]
fn external_tls_creates_no_credentials() {
    let directory = tempfile::tempdir().unwrap();
    let line = "a=192.0.2.1 --client-tls server --peer-tls mutual --client-port 4001";
    let file = init(directory.path(), line).unwrap();

    let path = directory.path().join(cluster_file::FILE_NAME);
    assert_eq!(ClusterFile::read(&path).unwrap(), file);
    assert_eq!(file.client_port(2380), 4001);
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    let error = format!("{:#}", Credentials::read(&path).err().unwrap());
    assert!(error.contains("grants no access"), "{error}");
}
