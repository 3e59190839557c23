use super::*;
use crate::args::start_options;
use crate::start::join;
use quorate_operations::cluster_file::member_file::Phase;
use quorate_operations::cluster_file::{marker, parse_members};
use quorate_server::{AutoCompaction, ClusterState};
use quorate_tls::ClusterSecret;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

/// A directory with the cluster file of three local members.
struct Machine {
    directory: tempfile::TempDir,
    path: PathBuf,
    file: ClusterFile,
}

impl Machine {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.conf");
        let wanted = parse_members("a=127.0.0.1, b=127.0.0.1:2382, c=127.0.0.1:2384 witness").unwrap();
        let file = ClusterFile::new(Settings::default(), wanted, ClusterSecret::generate().unwrap());
        let machine = Self {
            directory,
            path,
            file,
        };
        machine.save();
        machine
    }

    fn save(&self) {
        quorate_tls::replace_private_file(&self.path, self.file.to_text()).unwrap();
    }

    fn edit(&self, from: &str, to: &str) {
        fs::write(&self.path, self.file.to_text().replace(from, to)).unwrap();
    }

    fn options(&self, flags: &str) -> anyhow::Result<Options> {
        start_options(flags.split_whitespace().map(Into::into), |name| match name {
            "QUORATE_CLUSTER_FILE" => Some(self.path.clone().into()),
            "ETCD_DATA_DIR" => Some(self.directory.path().join("data").into()),
            _ => None,
        })
    }

    fn start(&self, flags: &str) -> anyhow::Result<ClusterState> {
        let checked = self.options(flags)?.check()?;
        checked.applied.unwrap().cluster_state(&checked.config)
    }

    /// Leaves the files of member "a" as they are after it has joined the cluster.
    fn join(&self) -> Applied {
        let options = self.options("--name a").unwrap();
        let data_dir = options.data_dir().unwrap();
        fs::create_dir_all(&data_dir).unwrap();
        options.settings.record(&data_dir);
        let applied = options.applied.unwrap();
        assert_eq!(applied.member.poll(Phase::Joined), [""; 0]);
        applied
    }

    #[track_caller]
    fn assert_refused(&self, flags: &str, expected: &str) {
        let error = format!("{:#}", self.start(flags).unwrap_err());
        assert!(error.contains(expected), "{flags}: {error}");
        assert!(
            !error.contains("hunter2") && !error.contains("QSECRET"),
            "{error}"
        );
    }
}

#[test]
fn file_implies_tls_compaction_and_an_encrypted_backup_also_in_recorded_settings() {
    let machine = Machine::new();
    machine.edit("backup-url =", "backup-url = /backups");
    let original = machine.options("--name b").unwrap();
    let recorded = start_options(original.settings.arguments().map(Into::into), |_| None).unwrap();
    for options in [original, recorded] {
        assert_eq!(options.backup.backup_key_file.as_ref(), Some(&machine.path));
        let config = options.into_config().unwrap();
        config.check().unwrap();
        assert_eq!(config.cluster_secret(), Some(machine.path.as_path()));
        assert_eq!(join(&config.listen_peer_urls), "https://127.0.0.1:2382");
        assert_eq!(join(&config.listen_client_urls), "https://127.0.0.1:2381");
        assert_eq!(config.corruption_checks.every, Some(Duration::from_mins(5)));
        assert_eq!(
            config.auto_compaction,
            Some(AutoCompaction::Periodic(Duration::from_secs(24 * 3600)))
        );
    }
}

#[test]
fn flags_override_the_defaults_from_the_file() {
    let machine = Machine::new();
    let flags =
        "--name a --auto-compaction-retention 0 --allow-plaintext --listen-client-urls http://0.0.0.0:2379";
    let config = machine.options(flags).unwrap().into_config().unwrap();
    assert_eq!(config.auto_compaction, None);
    assert_eq!(join(&config.listen_client_urls), "https://0.0.0.0:2379");
    assert_eq!(join(&config.advertise_client_urls), "https://127.0.0.1:2379");
}

#[test]
fn contradicting_flags_are_refused() {
    let machine = Machine::new();
    machine.edit("backup-url =", "backup-url = /backups");
    for (flags, expected) in [
        ("", "select one with --name"),
        ("--name x", "member \"x\" is not in the cluster file"),
        ("--name a --members-file m", "combined with --members-file"),
        (
            "--name a --client-cert-auth=false",
            "combined with --client-cert-auth",
        ),
        (
            "--name a --listen-client-urls http://localhost:2379",
            "requires TLS",
        ),
        (
            "--name a --backup-url s3://id:hunter2@bucket",
            "combined with backup-url",
        ),
        ("--name a --backup-url /backups", "keep the flags"),
        (
            "--name a --members-file m --peer-auto-tls",
            "to keep your own certificates",
        ),
        ("--name a --auto-compaction-mode revision", "is a duration"),
    ] {
        machine.assert_refused(flags, expected);
    }
    machine.assert_refused(
        &format!("--config-file {}", machine.path.display()),
        "--cluster-file",
    );
}

#[test]
fn every_certificate_flag_conflicts_with_the_file() {
    let definition = crate::args::definition();
    let flags = definition.find_subcommand("start").unwrap().get_arguments();
    let flags = flags.filter(|flag| matches!(flag.get_help_heading(), Some("Client TLS" | "Peer TLS")));
    assert_eq!(
        BTreeSet::from_iter(flags.filter_map(clap::Arg::get_long)),
        BTreeSet::from_iter(CERTIFICATE_FLAGS.iter().copied())
    );
}

#[test]
fn unsafe_files_are_refused() {
    let machine = Machine::new();
    let inside = format!("--name a --data-dir {}", machine.directory.path().display());
    machine.assert_refused(&inside, "inside the data directory");

    fs::set_permissions(&machine.path, fs::Permissions::from_mode(0o644)).unwrap();
    machine.assert_refused("--name a", "mode 0644");

    machine.edit("backup-url =", "backup-url = s3://id:hunter2@bucket");
    machine.assert_refused("--name a", "must not contain credentials");
}

#[test]
fn only_a_member_that_has_joined_refuses_to_bootstrap() {
    let machine = Machine::new();
    machine.join();
    machine
        .options("--name b")
        .unwrap()
        .applied
        .unwrap()
        .member
        .poll(Phase::Starting);
    assert_eq!(machine.start("--name a").unwrap(), ClusterState::Existing);
    assert_eq!(machine.start("--name b").unwrap(), ClusterState::New);

    fs::write(marker::path(&machine.path, "a"), "").unwrap();
    machine.assert_refused("--name a", "cluster.conf.a.state is corrupt");
}

#[test]
fn member_that_is_being_removed_can_restart() {
    let machine = Machine::new();
    machine.join();
    machine.edit("a=127.0.0.1:2380", "d=127.0.0.1:2386");
    let config = machine.options("--name a").unwrap().into_config().unwrap();
    assert_eq!(join(&config.listen_peer_urls), "https://127.0.0.1:2380");
}

#[test]
fn foreign_and_outdated_files_are_refused_at_any_path() {
    let mut machine = Machine::new();
    let outdated = machine.file.secret.clone();
    let current = outdated.rotate().unwrap();
    machine.file.secret = current.clone();
    machine.save();
    let applied = machine.join();
    applied.member.reload(&machine.file.to_text(), &current).unwrap();

    for secret in [outdated, ClusterSecret::generate().unwrap()] {
        machine.file.secret = secret;
        assert!(applied.member.reload(&machine.file.to_text(), &current).is_err());
        for name in ["cluster.conf", "other.conf"] {
            machine.path.set_file_name(name);
            machine.save();
            machine.assert_refused("--name a", "cluster.conf.a.state");
        }
    }
}

#[test]
fn only_changes_that_need_a_restart_are_reported() {
    let machine = Machine::new();
    let applied = machine.join();
    let warnings_after = |from, to| {
        machine.edit(from, to);
        applied.member.poll(Phase::Joined).concat()
    };
    assert_eq!(warnings_after(":2382", ":2392"), "");
    assert!(warnings_after(":2380", ":2390").ends_with("this member's address"));
    assert!(warnings_after("client-hosts =", "client-hosts = db").ends_with(": client-hosts"));
    assert_eq!(warnings_after("retention =", "retention = soon"), "");
}

#[test]
fn plaintext_beyond_loopback_requires_both_listen_flags() {
    let machine = Machine::new();
    machine.edit("127.0.0.1", "192.0.2.1");
    let base = "--name a --allow-plaintext";
    let peer = "--listen-peer-urls http://192.0.2.1:2380";
    let client = "--listen-client-urls http://127.0.0.1:2379";
    machine.assert_refused(&format!("{base} {peer}"), "QUORATE_LISTEN_CLIENT_URLS");
    machine.assert_refused(&format!("{base} {client}"), "--listen-peer-urls");
    assert!(machine.options(&format!("{base} {peer} {client}")).is_ok());
}

#[test]
fn reload_refuses_what_startup_refuses() {
    let machine = Machine::new();
    let applied = machine.join();
    let assert_both_refuse = |expected| {
        machine.assert_refused("--name a", expected);
        let reloaded = applied
            .member
            .reload(&fs::read_to_string(&machine.path).unwrap(), &machine.file.secret);
        assert!(reloaded.unwrap_err().to_string().contains(expected));
    };
    for (from, to, expected) in [
        ("retention =", "retention = soon", "a duration"),
        ("backup-url =", "backup-url = backups", "relative path"),
        (
            "[members]",
            "[members]\nlog-level = localhost:9",
            "set --log-level",
        ),
    ] {
        machine.edit(from, to);
        assert_both_refuse(expected);
    }
    machine.save();
    fs::set_permissions(&machine.path, fs::Permissions::from_mode(0o644)).unwrap();
    assert_both_refuse("mode 0644");
}

#[test]
fn concurrent_writers_of_a_new_marker_all_succeed() {
    let machine = Machine::new();
    let applied = machine.options("--name a").unwrap().applied.unwrap();
    let barrier = std::sync::Barrier::new(8);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                barrier.wait();
                assert_eq!(applied.member.poll(Phase::Joined), [""; 0]);
            });
        }
    });
}
