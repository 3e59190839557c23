use super::*;
use quorate_server::{ClientTls, MemberTls, PeerTls};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

fn parse_with(line: &str, environment: &[(&str, &str)]) -> Result<Command, String> {
    let lookup = |name: &str| {
        let found = environment.iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| value.into())
    };
    read(&split(line), lookup).map_err(said)
}

fn split(line: &str) -> Vec<OsString> {
    line.split_whitespace().map(OsString::from).collect()
}

/// Parses `quorate start` with these words, in any form that etcd accepts.
fn parse_flags(flags: &[impl AsRef<str>]) -> Result<Command, String> {
    let mut words = split("quorate start");
    words.extend(flags.iter().map(|flag| flag.as_ref().into()));
    read(&for_clap(&words), |_| None).map_err(said)
}

/// Checks that something was refused, with a message that contains each of these parts.
#[track_caller]
fn assert_refused<T>(outcome: Result<T, String>, parts: &[&str]) {
    let Err(message) = outcome else {
        panic!("it was not refused with {parts:?}");
    };
    for part in parts {
        assert!(message.contains(part), "{part:?} is missing in {message:?}");
    }
}

fn parse_start(line: &str, environment: &[(&str, &str)]) -> Result<start::Options, String> {
    let Command::Start(options) = parse_with(line, environment)? else {
        panic!("another command was parsed")
    };
    Ok(*options)
}

fn start_options(line: &str, environment: &[(&str, &str)]) -> start::Options {
    parse_start(line, environment).unwrap()
}

fn start_name(line: &str, environment: &[(&str, &str)]) -> String {
    start_options(line, environment).name().to_owned()
}

#[test]
fn the_definition_is_consistent() {
    command(|_| None).debug_assert();
}

#[test]
fn a_switch_can_be_set_by_its_variable() {
    for line in [
        "quorate member list",
        "quorate bench put",
        "quorate snapshot save backup.db",
    ] {
        for value in ["true", "0"] {
            let parsed = parse_with(line, &[("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", value)]);
            assert_eq!(parsed.err(), None, "{line}");
        }
        let refused = parse_with(line, &[("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "perhaps")]);
        assert!(refused.err().unwrap().contains("must be true or false"));
    }
}

#[test]
fn a_flag_wins_over_our_variable_which_wins_over_etcds() {
    let etcd = ("ETCD_NAME", "etcd");
    let ours = ("QUORATE_NAME", "ours");
    assert_eq!(start_name("quorate start", &[]), "default");
    assert_eq!(start_name("quorate start", &[etcd]), "etcd");
    assert_eq!(start_name("quorate start", &[etcd, ours]), "ours");
    let notes = start_options("quorate start", &[etcd, ours]).notes;
    assert_eq!(
        notes,
        ["ignoring environment variable ETCD_NAME because QUORATE_NAME takes precedence"]
    );
    assert_eq!(start_name("quorate start --name flag", &[etcd, ours]), "flag");
    assert_eq!(start_name("quorate start", &[("QUORATE_NAME", ""), etcd]), "etcd");
}

#[test]
fn mistakes_are_one_line_and_name_the_command() {
    let lines = [
        "quorate start --nmae a",
        "quorate start --election-timeout soon",
        "quorate dev --nodes none",
        "quorate bench put --clients",
        "quorate sim replay",
        "quorate strat",
    ];
    for line in lines {
        let message = parse_with(line, &[]).err().expect(line);
        assert_eq!(message.lines().count(), 1, "{message}");
        assert!(message.contains("(see `quorate"), "{message}");
    }
    let message = parse_with("quorate start --nmae a", &[]).err().unwrap();
    assert!(
        message.contains("'--nmae'") && message.contains("'--name'"),
        "{message}"
    );
    assert!(message.ends_with("(see `quorate start --help`)"), "{message}");
    let message = parse_with("quorate sim run --seeds x", &[]).err().unwrap();
    assert!(message.ends_with("(see `quorate sim run --help`)"), "{message}");
}

#[test]
fn what_was_typed_is_repeated_whole_and_without_control_characters() {
    for typed in ["Usage:", "For more information", "error: x"] {
        let words = ["quorate", "start", "--listen-peer-urls", typed].map(OsString::from);
        let message = said(read(&words, |_| None).err().unwrap());
        let expected =
            format!("invalid value '{typed}' for '--listen-peer-urls <URLS>': URL {typed:?} must start");
        assert!(message.starts_with(&expected), "{message}");
    }
    let words = ["quorate", "strat\t"].map(OsString::from);
    let message = said(read(&words, |_| None).err().unwrap());
    assert!(message.contains(r"'strat\t'"), "{message}");
    let message = parse_with("quorate start", &[("ETCD_CONFIG_FILE", "no\tsuch.yml")]);
    let message = message.err().unwrap();
    assert!(message.starts_with(r"no\tsuch.yml: "), "{message}");
}

#[test]
fn a_bad_variable_is_a_mistake_too() {
    let outcome = parse_with("quorate start", &[("ETCD_HEARTBEAT_INTERVAL", "soon")]);
    assert_refused(outcome, &["heartbeat-interval"]);
}

/// The name of a directory may be any bytes. Where text is required, other bytes are an error and not
/// ignored.
#[test]
fn a_variable_need_not_be_text() {
    let bytes = OsString::from_vec(b"d\xff".to_vec());
    let start = |variable: &str| {
        let lookup = |name: &str| (name == variable).then(|| bytes.clone());
        read(&["quorate", "start"].map(OsString::from), lookup)
    };
    let Ok(Command::Start(options)) = start("QUORATE_DATA_DIR") else {
        panic!("a name of a directory is refused")
    };
    assert_eq!(options.into_config().unwrap().data_dir, PathBuf::from(&bytes));
    let message = said(start("QUORATE_NAME").err().unwrap());
    assert!(
        message.contains("UTF-8") && message.contains("QUORATE_NAME"),
        "{message}"
    );
}

#[test]
fn flags_of_etcds_that_are_not_served_are_noted_or_refused() {
    let line = "quorate start --max-wals 5 --name a --pre-vote --wal-dir=d";
    let notes = start_options(line, &[("ETCD_MAX_SNAPSHOTS", "3")]).notes;
    assert_eq!(notes.len(), 1, "{notes:?}");
    for flag in ["--max-wals", "--pre-vote", "--wal-dir", "--max-snapshots"] {
        assert!(notes[0].contains(flag), "{flag}: {notes:?}");
    }
    let outcome = parse_with("quorate start --discovery d", &[]);
    assert_refused(outcome, &["unsupported etcd flag --discovery"]);
    let outcome = parse_with("quorate dev --wal-dir a", &[]);
    assert_refused(outcome, &["unexpected argument"]);
}

pub(super) fn with_file(
    text: &str,
    flags: &str,
    environment: &[(&str, &str)],
) -> Result<start::Options, String> {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("q.yml");
    std::fs::write(&file, text).unwrap();
    let line = format!("quorate start --config-file {} {flags}", file.display());
    parse_start(&line, environment)
}

#[test]
fn a_file_takes_the_place_of_flags_and_variables() {
    let options = with_file(
        "name: f\nmax-wals: 5\n",
        "",
        &[("ETCD_NAME", "e"), ("QUORATE_DATA_DIR", "d")],
    );
    let options = options.unwrap();
    assert_eq!(options.name(), "f");
    assert!(options.notes[0].starts_with("--max-wals"), "{:?}", options.notes);
    assert!(
        options.notes[1].contains("ETCD_NAME") && options.notes[1].contains("QUORATE_DATA_DIR"),
        "{:?}",
        options.notes
    );
    assert_refused(with_file("name: f\n", "--name g", &[]), &["--name", "q.yml"]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("v.yml");
    std::fs::write(&file, "name: v").unwrap();
    let file = file.display().to_string();
    assert_eq!(start_name("quorate start", &[("ETCD_CONFIG_FILE", &file)]), "v");
}

#[test]
fn config_file_errors_include_their_location() {
    for (text, parts) in [
        (
            "name: a\nheartbeat-interval: soon\n",
            ["q.yml: line 2: heartbeat-interval", "soon"],
        ),
        ("nmae: a\n", ["q.yml: line 1", "\"name\""]),
        (
            "force-new-cluster: true\n",
            ["q.yml: line 1: force-new-cluster", "unsupported etcd flag"],
        ),
        (
            "client-transport-security:\n  auto-tls: maybe\n",
            ["q.yml: line 2: client-transport-security.auto-tls", "maybe"],
        ),
    ] {
        assert_refused(with_file(text, "", &[]), &parts);
    }
}

/// The keys of the sample that comes with etcd 3.5, with values as they are in it.
#[test]
fn etcds_own_sample_is_read() {
    let options = with_file(include_str!("../../tests/data/etcd-sample.yml"), "", &[]).unwrap();
    assert_eq!(options.name(), "default");
    assert_eq!(options.notes.len(), 1, "{:?}", options.notes);
    assert!(options.notes[0].contains("no effect: "), "{:?}", options.notes);
}

#[test]
fn a_size_with_an_unknown_unit_is_refused_with_the_right_form() {
    for flag in ["quota-backend-bytes", "memory-limit", "max-request-bytes"] {
        let outcome = parse_with(&format!("quorate start --{flag} 2X"), &[]);
        assert_refused(outcome, &[flag, "2147483648"]);
    }
    let outcome = parse_with("quorate start --max-learners many", &[]);
    assert_refused(outcome, &["must be an integer"]);
}

#[test]
fn a_number_that_cannot_be_zero_says_so() {
    for line in [
        "quorate start --heartbeat-interval 0",
        "quorate sim run --seeds 0",
        "quorate bench put --rate 0",
    ] {
        let message = parse_with(line, &[]).err().expect(line);
        assert!(message.contains("an integer between 1 and"), "{message}");
    }
}

#[test]
fn every_command_has_an_example() {
    let mut waiting = vec![command(|_| None)];
    while let Some(command) = waiting.pop() {
        let help = command
            .get_after_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        assert!(help.contains("Example"), "{} has no example", command.get_name());
        waiting.extend(command.get_subcommands().cloned());
    }
}

/// All of etcd's flags, each with a valid value.
fn etcds_flags() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("../../tests/data/etcd-flags.txt").lines();
    let flags = lines.filter(|line| !line.starts_with('#'));
    flags.map(|line| line.split_once(' ').expect(line))
}

/// The flags with which a node refuses to start. `docs/6-reference/configuration.md` says why.
const REFUSED: [&str; 6] = [
    "discovery",
    "discovery-endpoints",
    "discovery-srv",
    "discovery-token",
    "force-new-cluster",
    "proxy",
];

/// The results of `flags` given in each of etcd's ways: with two dashes, with one, by variables, in a file.
fn outcomes(flags: &[(&str, &str)]) -> [Result<Command, String>; 4] {
    let typed = |dashes: &str| {
        let word = |(flag, value): &(&str, &str)| format!("{dashes}{flag}={value}");
        parse_flags(&Vec::from_iter(flags.iter().map(word)))
    };
    let lookup = |name: &str| {
        let is_it = |(flag, _): &&(&str, &str)| format!("ETCD_{}", etcd_flags::suffix(flag)) == name;
        flags.iter().find(is_it).map(|(_, value)| value.into())
    };
    let words = ["quorate", "start"].map(OsString::from);
    let lines = flags.iter().map(|(flag, value)| format!("{flag}: '{value}'\n"));
    let file = with_file(&lines.collect::<String>(), "", &[]);
    [
        typed("--"),
        typed("-"),
        read(&words, lookup).map_err(said),
        file.map(|options| Command::Start(options.into())),
    ]
}

#[test]
fn flags_of_etcds_start_a_node_however_they_are_given() {
    let harmless: Vec<_> = etcds_flags()
        .filter(|(flag, _)| !REFUSED.contains(flag))
        .collect();
    assert!(harmless.len() > 150, "{}", harmless.len());
    for outcome in outcomes(&harmless) {
        assert_eq!(outcome.err(), None);
    }
}

#[test]
fn flags_of_etcds_that_would_do_harm_are_refused_however_they_are_given() {
    for flag in etcds_flags().filter(|(flag, _)| REFUSED.contains(flag)) {
        for outcome in outcomes(&[flag]) {
            let message = outcome.err().expect(flag.0);
            assert!(message.contains("unsupported etcd flag"), "{message}");
        }
    }
}

#[test]
fn blocks_of_a_file_are_flags() {
    let options = with_file(
        "socket-options:\n  reuse-port: true\n  reuse-address: true\n",
        "",
        &[],
    )
    .unwrap();
    assert!(
        options.notes[0].starts_with("--socket-reuse-address"),
        "{:?}",
        options.notes
    );
    let outcome = with_file("discovery-config:\n  token: t\n", "", &[]);
    assert_refused(outcome, &["discovery-config.token"]);
}

#[test]
fn every_flag_of_etcds_is_in_the_documentation() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/6-reference/configuration.md");
    let text = std::fs::read_to_string(file).unwrap();
    for (flag, _) in etcds_flags() {
        assert!(text.contains(&format!("`--{flag}`")), "--{flag}");
    }
}

pub(super) fn said(error: ParseError) -> String {
    match error {
        ParseError::Words(error, path) => mistake(&error, &path),
        ParseError::Said(message) | ParseError::Ctl(message) => message,
    }
}

#[test]
fn a_variable_of_an_older_name_of_a_flag_is_read() {
    let config = |environment: &[(&str, &str)]| {
        format!("{:?}", start_options("quorate start", environment).log_outputs())
    };
    assert_eq!(config(&[("ETCD_LOG_OUTPUT", "stdout")]), "[Stdout]");
    let both = [("ETCD_LOG_OUTPUT", "stdout"), ("ETCD_LOG_OUTPUTS", "a.log")];
    assert_eq!(config(&both), "[File(\"a.log\")]");
}

#[test]
fn true_and_false_are_what_go_takes_for_them() {
    for value in ["1", "t", "TRUE", "0", "False"] {
        start_options(&format!("quorate start --client-cert-auth={value}"), &[]);
        start_options("quorate start", &[("ETCD_CLIENT_CERT_AUTH", value)]);
    }
    assert!(parse_with("quorate start --client-cert-auth=yes", &[]).is_err());
}

#[test]
fn one_dash_is_enough_for_a_flag_of_start_and_for_no_value() {
    let dashed = |line: &str| for_clap(&split(line)).join(&OsString::from(" "));
    assert_eq!(
        dashed("quorate start -name a -data-dir=d -x -h --name=-b"),
        "quorate start --name=a --data-dir=d -x -h --name=-b"
    );
    assert_eq!(
        dashed("quorate start --initial-cluster-token -x1 --name -data-dir d --auto-tls -v"),
        "quorate start --initial-cluster-token=-x1 --name --data-dir=d --auto-tls --v"
    );
    assert_eq!(
        dashed("quorate ctl get -w json -name"),
        "quorate ctl get -w json -name"
    );
}

#[test]
fn an_empty_text_is_unset_and_an_empty_boolean_a_mistake() {
    let texts = "cert-file peer-key-file data-dir config-file auto-compaction-mode auto-compaction-retention \
                 auth-token log-level log-rotation-config-json tls-min-version";
    for flag in texts.split_whitespace() {
        for flags in [&[&*format!("--{flag}=")][..], &[&format!("--{flag}"), ""]] {
            let Ok(Command::Start(options)) = parse_flags(flags) else {
                panic!("{flags:?}: {:?}", parse_flags(flags).err())
            };
            assert!(options.into_config().unwrap().check().is_ok(), "{flags:?}");
        }
    }
    for flag in [
        "--client-cert-auth=",
        "--snapshot-count=",
        "--grpc-keepalive-timeout=",
    ] {
        assert!(parse_flags(&[flag]).is_err(), "{flag}");
    }
}

#[test]
fn clients_take_what_etcdctl_takes() {
    for line in [
        "quorate ctl -w json -w simple get a --prefix --prefix=false",
        "quorate ctl --dial-timeout=0 --keepalive-time=-1s --command-timeout=+5s get a",
        "quorate ctl --user a --password -secret get a",
        "quorate snapshot restore f --skip-hash-check=true --name a --name b",
    ] {
        assert_eq!(parse_with(line, &[]).err(), None, "{line}");
    }
}

#[test]
fn help_and_the_version_are_commands_too() {
    let help_of = |words: &[&str]| help(&words.iter().map(OsString::from).collect::<Vec<_>>());
    assert!(help_of(&[]).unwrap().contains("Usage: quorate <COMMAND>"));
    let saving = help_of(&["snapshot", "save"]).unwrap();
    assert!(saving.contains("Usage: quorate snapshot save"), "{saving}");
    assert_eq!(help_of(&["snapshot", "svae"]), None);
    assert!(matches!(parse_with("quorate version", &[]), Ok(Command::Version)));
    assert!(
        matches!(parse_with("quorate help snapshot save", &[]), Ok(Command::Help { words }) if words.len() == 2)
    );
    assert_eq!(version(), format!("quorate {}\n", env!("CARGO_PKG_VERSION")));
}

fn configured_by(text: &str) -> quorate_server::ServerConfig {
    let options = with_file(text, "", &[]).unwrap_or_else(|error| panic!("{text}: {error}"));
    options
        .into_config()
        .unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn a_text_in_a_file_has_the_characters_that_stand_there() {
    for token in [
        "0017",
        "1e3",
        "yes",
        "0x1f",
        "2001-01-01",
        "1.50",
        "Off",
        "+5",
        "1_0",
        "12e4567",
        "-1e999",
        ".inf",
        ".NaN",
        "123456789012345678901234567890",
        "-123456789012345678901234567890",
        "1234567890123456789012345678901234567890123",
    ] {
        let config = configured_by(&format!("name: {token}\ninitial-cluster-token: {token} # ours\n"));
        assert_eq!(
            (config.name.as_str(), config.initial_cluster_token.as_str()),
            (token, token)
        );
        assert!(config.check().is_ok(), "{token}");
    }
    for nothing in ["null", "~", "", "''"] {
        let config = configured_by(&format!("initial-cluster-token: {nothing}\n"));
        assert_eq!(config.initial_cluster_token, "etcd-cluster");
    }
}

/// True if a configuration has the expected value.
type Arrives = fn(&quorate_server::ServerConfig) -> bool;

const TLS: &str = "cert-file: c\nkey-file: k\ntrusted-ca-file: a\nlisten-client-urls: https://h:1\n";
const PEERS: &str =
    "listen-peer-urls: https://h:2\npeer-transport-security:\n  cert-file: c\n  key-file: k\n";

/// Odd settings, and settings that contradict others: the lines before, the setting, and the check of the
/// result.
const ODD: [(&str, &str, Arrives); 26] = [
    (
        "client-transport-security:\n  cert-file:\n",
        "  ca-file:",
        |config| config.client_tls.is_none(),
    ),
    ("x-common: &none ''\n", "of-another-version: *none", |_| true),
    ("name: default\n", "name: default\nSnapshot-Count: 7", |config| {
        config.snapshot_count == 7
    }),
    ("", "snapshot-count: '0x1_0'", |config| {
        config.snapshot_count == 16
    }),
    ("", "memory-limit: 1G", |config| {
        config.limits.memory_bytes == Some(1 << 30)
    }),
    ("", "max-txn-ops: 0\nmax-request-bytes: 0", |config| {
        (config.limits.max_txn_ops, config.limits.max_request_bytes) == (128, 1_572_864)
    }),
    ("", "bcrypt-cost: 0", |config| {
        Some(config.auth.bcrypt_cost) == quorate_server::BcryptCost::new(10)
    }),
    ("", "grpc-keepalive-interval: -1s", |config| {
        config.keep_alive.interval > Duration::from_secs(1_000_000)
    }),
    (
        "auto-compaction-mode: revision\n",
        "auto-compaction-retention: 1h",
        |config| config.auto_compaction.is_none(),
    ),
    ("", "grpc-keepalive-interval: 60", |config| {
        config.keep_alive.interval == Duration::from_secs(1)
    }),
    ("", "grpc-keepalive-timeout: 20", |config| {
        config.keep_alive.timeout == Duration::from_secs(1)
    }),
    ("", "grpc-keepalive-interval: 7200000000000", |config| {
        config.keep_alive.interval == Duration::from_secs(7200)
    }),
    ("", "watch-progress-notify-interval: 0", |config| {
        config.watch_progress_interval == Duration::from_secs(600)
    }),
    ("", "experimental-watch-progress-notify-interval: 5", |config| {
        config.watch_progress_interval == Duration::from_millis(100)
    }),
    ("", "warning-apply-duration: 100", |config| {
        config.warn_after.apply == Duration::from_millis(1)
    }),
    ("", "max-request-bytes: 33554432", |config| {
        config.limits.max_request_bytes == quorate_server::Limits::MOST_REQUEST_BYTES
    }),
    ("", "snapshot-count: 0", |config| config.snapshot_count == 10_000),
    ("", "auth-token-ttl: 0", |config| {
        config.auth.simple_ttl == Duration::from_secs(300)
    }),
    ("", "max-concurrent-streams: 0", |config| {
        config.limits.max_concurrent_streams == u32::MAX
    }),
    (
        "",
        "listen-client-urls: >-\n  HTTP://h:1 ,\n  http://h:3, http://h:1,\n",
        |config| start::join(&config.listen_client_urls) == "http://h:1,http://h:3",
    ),
    (
        "",
        "initial-cluster: 'default= http://localhost:2380 ,'",
        |config| config.initial_cluster.to_string() == "default=http://localhost:2380",
    ),
    ("", "initial-cluster: default=http://127.0.0.1:2380", |config| {
        config.initial_advertise_peer_urls[0].to_string() == "http://127.0.0.1:2380"
    }),
    (TLS, "auto-tls: true", |config| {
        matches!(config.client_tls, Some(ClientTls::Certificate { .. }))
    }),
    (
        TLS,
        "cipher-suites: [TLS_RSA_WITH_AES_128_CBC_SHA, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]",
        |config| match &config.client_tls {
            Some(ClientTls::Certificate { terms, .. }) => terms.protocol.suites.len() == 1,
            _ => false,
        },
    ),
    (
        PEERS,
        "  ca-file: a\n  trusted-ca-file: a\n  auto-tls: true\n  peer-client-cert-auth: true",
        |config| {
            matches!(
                &config.peer_tls,
                Some(MemberTls::Certificates(PeerTls::Mutual { trusted_ca_file, .. }))
                    if trusted_ca_file == Path::new("a")
            )
        },
    ),
    ("", "log-level: WARN\nproxy: off\nforce-new-cluster: no", |_| true),
];

#[test]
fn odd_settings_become_what_etcd_makes_of_them() {
    for (before, setting, arrives) in ODD {
        let config = configured_by(&format!("{before}{setting}\n"));
        assert!(arrives(&config), "{setting}: {config:?}");
        assert!(config.check().is_ok(), "{setting}: {:?}", config.check());
    }
}

/// Goes through all flags, so that one that is added later is checked too.
#[test]
fn only_flags_that_are_numbers_take_numbers() {
    let flags = start::flag_names();
    let mut texts = 0;
    for flag in flags.iter().filter(|flag| *flag != "config-file") {
        let known: Vec<Arg> = start_definition().get_arguments().cloned().collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("{flag}: 0017\n")).unwrap();
        let read = config_file::read(file.path(), &known).unwrap();
        match read[0].value.as_str() {
            "0017" => texts += 1,
            "15" | "15ns" => {}
            other => panic!("{flag}: {other}"),
        }
    }
    assert!(texts > 60, "{texts} of {}", flags.len());
}

#[test]
fn a_command_of_etcdctls_is_pointed_to() {
    assert_refused(parse_with("quorate put a b", &[]), &["`quorate ctl put`"]);
}

#[test]
fn a_line_end_of_windows_is_no_part_of_a_variable() {
    let environment = [("ETCD_NAME", "a\r"), ("ETCD_HEARTBEAT_INTERVAL", "100\r")];
    assert_eq!(start_name("quorate start", &environment), "a");
}

#[test]
fn variables_supply_the_required_flags_of_the_proxy() {
    let parse = |data_dir| {
        let environment = [
            ("QUORATE_PROXY_LISTEN", "127.0.0.1:2379"),
            ("QUORATE_PROXY_ETCD", "http://127.0.0.1:2389"),
            ("QUORATE_PROXY_DATA_DIR", data_dir),
        ];
        parse_with("quorate migrate proxy", &environment)
    };
    assert_eq!(parse("state").err(), None);
    assert_refused(parse(""), &["--data-dir"]);
}

#[test]
fn removed_commands_get_the_error_for_an_unknown_one() {
    for line in ["snapshot downgrade", "member add", "ctl follow", "sim mutants"] {
        let message = parse_with(&format!("quorate {line}"), &[]).err().unwrap();
        assert!(message.contains("unrecognized subcommand"), "{line}: {message}");
    }
}
