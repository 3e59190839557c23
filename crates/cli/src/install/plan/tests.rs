use super::*;
use quorate_operations::cluster_file::{ExternalTls, Settings, TlsMode, parse_members};
use quorate_tls::ClusterSecret;

const MEMBERS: &str = "a=127.0.0.1\nb=192.0.2.2\nc=192.0.2.3";
const PLAINTEXT: &str = "ETCD_NAME=a\nQUORATE_MEMBERS_FILE=/members\nETCD_INITIAL_CLUSTER_STATE=existing\n\
    ETCD_LISTEN_PEER_URLS=http://127.0.0.1:2380\nETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379\n";

fn file_with(members: &str, secret: &ClusterSecret) -> ClusterFile {
    ClusterFile::new(
        Settings::default(),
        parse_members(members).unwrap(),
        secret.clone(),
    )
}

fn new_file() -> ClusterFile {
    file_with(MEMBERS, &ClusterSecret::generate().unwrap())
}

fn empty_host() -> Host {
    Host {
        unit_variables: "ETCD_DATA_DIR=/nonexistent".to_owned(),
        ..Host::default()
    }
}

fn running(environment: &str, installed: Option<&ClusterFile>) -> Host {
    Host {
        environment: environment.to_owned(),
        installed: installed.cloned(),
        is_ready: true,
        has_data: true,
        ..empty_host()
    }
}

fn plan(flags: &str, file: &ClusterFile, host: &Host) -> Result<Plan, String> {
    let command = <Options as clap::Args>::augment_args(clap::Command::new("install"));
    let words = ["install", "given.conf"]
        .into_iter()
        .chain(flags.split_whitespace());
    let options =
        clap::FromArgMatches::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap();
    Plan::new(&options, file.to_text().as_bytes(), host).map_err(|error| format!("{error:#}"))
}

#[test]
fn member_restarts_only_if_it_cannot_reload_the_change() {
    let file = new_file();
    let first = plan("--name a --existing", &file, &empty_host()).unwrap();
    assert!(first.needs_restart && first.environment.text.contains("STATE=existing"));
    let host = running(&first.environment.text, Some(&file));

    let rotated = file.secret.rotate().unwrap();
    let mut with_backup = file.clone();
    with_backup.settings.backup_url = Some("/srv/backup".to_owned());
    for (update, needs_restart) in [
        (file.clone(), false),
        (file_with("a=127.0.0.1", &file.secret), false),
        (file_with(MEMBERS, &rotated), false),
        (file_with(MEMBERS, &rotated.retire()), true),
        (file_with("a=127.0.0.1:2390", &file.secret), true),
        (with_backup, true),
    ] {
        assert_eq!(
            plan("", &update, &host).unwrap().needs_restart,
            needs_restart,
            "{update:?}"
        );
    }
}

#[test]
fn foreign_and_outdated_secrets_are_refused() {
    let old = new_file();
    let host = running("", Some(&file_with(MEMBERS, &old.secret.rotate().unwrap())));
    for file in [old, new_file()] {
        let error = plan("", &file, &host).err().unwrap();
        assert!(error.starts_with("given.conf cannot replace"), "{error}");
    }
}

#[test]
fn plaintext_member_moves_to_tls_in_two_steps() {
    let file = new_file();
    let first = plan("--allow-plaintext", &file, &running(PLAINTEXT, None)).unwrap();
    assert!(first.needs_restart && !first.needs_tls_peers);
    assert!(first.member.options.allow_plaintext);

    let second = plan("", &file, &running(&first.environment.text, Some(&file))).unwrap();
    assert!(second.needs_restart && second.needs_tls_peers);
    assert!(!second.member.options.allow_plaintext);
    assert_eq!(second.member.recovery_client().peers.len(), 3);

    let forced = plan("--force", &file, &running(&first.environment.text, Some(&file))).unwrap();
    assert!(second.needs_tls_clients && !first.needs_tls_clients);
    assert!(forced.needs_tls_peers && !forced.needs_tls_clients);
}

#[test]
fn member_with_tls_is_opened_only_by_force() {
    let file = new_file();
    let installed = plan("--name a", &file, &empty_host()).unwrap();
    let own_certificates = running(
        &format!("{PLAINTEXT}ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:2379\n"),
        None,
    );
    let error = plan("", &file, &own_certificates).err().unwrap();
    assert!(
        error.contains("own certificates") && !error.contains("--allow-plaintext"),
        "{error}"
    );

    for host in [
        own_certificates,
        running(&installed.environment.text, Some(&file)),
    ] {
        let error = plan("--allow-plaintext", &file, &host).err().unwrap();
        assert!(error.contains("already uses TLS"), "{error}");
        assert!(plan("--allow-plaintext --force", &file, &host).is_ok());
    }
}

#[test]
fn conversion_that_would_break_the_member_is_refused() {
    let file = new_file();
    for (flags, variable, expected) in [
        ("", "", "would be locked out"),
        ("--allow-plaintext --name b", "", "cannot be renamed"),
        (
            "--allow-plaintext",
            "QUORATE_NAME=z",
            "\"z\" is not in the cluster file",
        ),
        ("--allow-plaintext", "ETCD_CONFIG_FILE=/q.yml", "only from /q.yml"),
        ("--allow-plaintext", "ETCD_PEER_AUTO_TLS=true", "--peer-auto-tls"),
        (
            "--allow-plaintext",
            "ETCD_LISTEN_PEER_URLS=http://127.0.0.1:7000",
            "peer port 2380",
        ),
        (
            "--allow-plaintext",
            "ETCD_NAME=b\nETCD_LISTEN_CLIENT_URLS=",
            "only on localhost",
        ),
    ] {
        let host = running(&format!("{PLAINTEXT}{variable}"), None);
        let error = plan(flags, &file, &host).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn edit_of_the_installed_file_restarts_the_member_once() {
    let mut file = new_file();
    let first = plan("--name a", &file, &empty_host()).unwrap();
    file.settings.backup_url = Some("/srv/backup".to_owned());
    let edited = plan("", &file, &running(&first.environment.text, Some(&file))).unwrap();
    assert!(edited.needs_restart && edited.new_backup_url.is_some());
    assert_eq!(edited.environment.changed, ["backup-url"]);

    let repeated = plan("", &file, &running(&edited.environment.text, Some(&file))).unwrap();
    assert!(!repeated.needs_restart && repeated.environment.changed.is_empty());
}

#[test]
fn removed_members_are_reported() {
    let file = new_file();
    let first = plan("--name a", &file, &empty_host()).unwrap();
    let host = running(&first.environment.text, Some(&file));
    let smaller = file_with("a=127.0.0.1", &file.secret);
    assert_eq!(plan("", &smaller, &host).unwrap().removed, ["b", "c"]);
}

#[test]
fn variables_cannot_silently_override_a_new_address() {
    let file = new_file();
    let converted = plan("--force", &file, &running(PLAINTEXT, None)).unwrap();
    let moved = file_with("a=127.0.0.2", &file.secret);
    let listening_on = |host| {
        let text = converted.environment.text.replace("//127.0.0.1", host);
        running(&text, Some(&file))
    };
    let error = plan("", &moved, &listening_on("//127.0.0.1")).err().unwrap();
    assert!(error.contains("LISTEN_PEER_URLS variable overrides"), "{error}");
    for (flags, host) in [("--force", "//127.0.0.1"), ("", "//127.0.0.2"), ("", "//0.0.0.0")] {
        assert!(plan(flags, &moved, &listening_on(host)).unwrap().needs_restart);
    }
}

#[test]
fn stopped_plaintext_member_skips_the_transition_only_by_force() {
    let file = new_file();
    let host = Host {
        is_ready: false,
        ..running(PLAINTEXT, None)
    };
    assert!(
        plan("", &file, &host)
            .err()
            .unwrap()
            .contains("would be locked out")
    );
    assert!(plan("--force", &file, &host).unwrap().needs_tls_peers);
}

#[test]
fn member_with_its_own_certificates_keeps_them() {
    let tls = ExternalTls::new(TlsMode::Mutual, TlsMode::Mutual);
    let file = new_file().with_external_tls(Some(tls));
    let mut own = PLAINTEXT.replace("http:", "https:");
    for name in ["CERT_FILE", "KEY_FILE", "TRUSTED_CA_FILE"] {
        own += &format!("ETCD_{name}=/pki\nETCD_PEER_{name}=/pki\n");
    }
    let adopted = plan("", &file, &running(&own, None)).unwrap();
    assert!(adopted.needs_restart && !adopted.needs_tls_peers && !adopted.needs_tls_clients);
    assert_eq!(adopted.member.config.cluster_secret(), None);
    assert_eq!(adopted.member.recovery_client().peers.len(), 3);

    let host = running(&adopted.environment.text, Some(&file));
    assert!(!plan("", &file, &host).unwrap().needs_restart);
    let error = plan("", &file.clone().with_external_tls(None), &host)
        .err()
        .unwrap();
    assert!(error.contains("replaces all certificates"), "{error}");

    for (change, expected) in [
        (
            "ETCD_TRUSTED_CA_FILE=",
            "client-tls = mutual, but this member has no --trusted-ca-file",
        ),
        ("ETCD_PEER_CERT_FILE=", "no --peer-cert-file"),
        ("ETCD_LISTEN_PEER_URLS=https://127.0.0.1:2480", "peer port 2380"),
        (
            "ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:4001",
            "set client-port",
        ),
    ] {
        let error = plan("", &file, &running(&format!("{own}{change}"), None))
            .err()
            .unwrap();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn plaintext_member_can_adopt_a_file_without_tls() {
    let file = new_file().with_external_tls(Some(ExternalTls::new(TlsMode::Off, TlsMode::Off)));
    let adopted = plan("", &file, &running(PLAINTEXT, None)).unwrap();
    let config = &adopted.member.config;
    assert_eq!(
        start::join(&config.initial_advertise_peer_urls),
        "http://127.0.0.1:2380"
    );
    assert_eq!(start::join(&config.listen_client_urls), "http://127.0.0.1:2379");

    let behind_nat = file_with("a=192.0.2.1", &file.secret).with_external_tls(file.external_tls());
    let error = plan("--name a", &behind_nat, &empty_host()).err().unwrap();
    assert!(error.contains("addresses that you choose"), "{error}");
}
