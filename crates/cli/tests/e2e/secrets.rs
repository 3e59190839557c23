//! No piece of a key, a password or a token is in any output, whatever is damaged, misplaced or refused.

use crate::harness::block_on;
use crate::harness::process::Process;
use crate::support::{Site, http, patient_command, position, quorate, until};
use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;

const PASSWORD: &str = "hunter2Correct7Horse";
/// The exit code of `timeout`.
const TIMED_OUT: i32 = 124;
/// The length of the pieces of secrets that must not be found.
const PIECE: usize = 12;

/// A key, its certificate and every piece of the key, in all the forms in which something could print it.
struct Secrets {
    site: Site,
    certificate: String,
    key_file: String,
    key: String,
    pieces: HashSet<Vec<u8>>,
}

impl Secrets {
    fn new() -> Secrets {
        let site = Site::new();
        let pair = quorate_tls::self_signed(site.dir.path(), "good", &["127.0.0.1".to_owned()]).unwrap();
        let key = std::fs::read_to_string(&pair.key_file).unwrap();
        let lines = key.lines().filter(|line| !line.starts_with('-'));
        let mut pieces = HashSet::new();
        for secret in lines.chain([PASSWORD]) {
            for piece in secret.as_bytes().windows(PIECE) {
                pieces.extend(forms(piece));
            }
        }
        Secrets {
            site,
            certificate: text(&pair.cert_file).to_owned(),
            key_file: text(&pair.key_file).to_owned(),
            key,
            pieces,
        }
    }

    fn write(&self, name: &str, contents: &[u8]) -> PathBuf {
        let file = self.site.path(name);
        std::fs::write(&file, contents).unwrap();
        file
    }

    /// Files with the key as it gets damaged: by tools, by editors, by people.
    fn damaged(&self) -> Vec<PathBuf> {
        let key = &self.key;
        let utf16 = key.encode_utf16().flat_map(u16::to_le_bytes);
        let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
        let files: [(&str, Vec<u8>); 12] = [
            ("one-line", key.replace('\n', "").into()),
            ("folded", key.replace('\n', " ").into()),
            ("escaped", key.replace('\n', "\\n").into()),
            ("quoted", format!("{key:?}").into()),
            ("indented", key.replace('\n', "\n  ").into()),
            ("cut", key[..key.len() - 30].into()),
            ("without-dashes", key.replace("-----", "----").into()),
            ("no-base64", key.replace("\nM", "\n?M").into()),
            ("utf-16-without-mark", utf16.collect()),
            ("body", body.clone().into()),
            ("encrypted", key.replace("PRIVATE", "ENCRYPTED PRIVATE").into()),
            (
                "of-another-kind",
                key.replace("PRIVATE KEY", "CERTIFICATE").into(),
            ),
        ];
        files.map(|(name, contents)| self.write(name, &contents)).into()
    }

    /// Panics if a piece of a secret is in `output`.
    fn check(&self, what: &str, output: &[u8]) {
        let lengths: HashSet<usize> = self.pieces.iter().map(Vec::len).collect();
        for length in lengths {
            let found = output.windows(length).find(|part| self.pieces.contains(*part));
            if let Some(found) = found {
                let (found, output) = (String::from_utf8_lossy(found), String::from_utf8_lossy(output));
                panic!("{what} gives {found:?} away: {output:.2000}");
            }
        }
    }

    /// Runs the program, checks that it fails and prints no secret, and returns what it prints.
    fn run<W: AsRef<OsStr>>(&self, words: &[W], environment: &[(&str, &OsStr)]) -> String {
        let mut command = quorate("");
        command.args(words).env("RUST_LOG", "trace");
        command.envs(environment.iter().copied()).stdin(Stdio::null());
        let output = command.output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        let words: Vec<_> = words.iter().map(AsRef::as_ref).collect();
        self.check(&format!("{words:?}"), &said);
        let code = output.status.code();
        assert!(
            code.is_some_and(|code| ![0, TIMED_OUT].contains(&code)),
            "{words:?} is not refused"
        );
        String::from_utf8_lossy(&said).into_owned()
    }
}

/// A piece as it is, as numbers, in hexadecimal and in base64.
fn forms(piece: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let numbers = |separator| Vec::from_iter(piece.iter().map(u8::to_string)).join(separator);
    let hex: String = piece.iter().map(|byte| format!("{byte:02x}")).collect();
    let texts = [
        numbers(", "),
        numbers(","),
        numbers(" "),
        hex.to_uppercase(),
        hex,
        base64(piece),
    ];
    texts.into_iter().map(String::into_bytes).chain([piece.to_vec()])
}

/// Base64 of a piece whose length needs no padding.
fn base64(piece: &[u8]) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let groups = piece.as_chunks().0.iter().map(|&[first, second, third]| {
        let bits = u32::from_be_bytes([0, first, second, third]);
        [18, 12, 6, 0].map(|shift| char::from(LETTERS[(bits >> shift & 63) as usize]))
    });
    groups.flatten().collect()
}

/// The flags of a node; without certificates it cannot start.
fn start(secrets: &Secrets, flags: &[&str]) -> Vec<OsString> {
    let address = secrets.site.address;
    let data = secrets.site.file("data");
    let clients = format!("https://{address}:2379");
    let peers = format!("https://{address}:2380");
    let cluster = format!("default={peers}");
    let own = [
        ("--data-dir", data),
        ("--listen-client-urls", clients.clone()),
        ("--advertise-client-urls", clients),
        ("--listen-peer-urls", peers.clone()),
        ("--initial-advertise-peer-urls", peers),
        ("--initial-cluster", cluster),
    ];
    let own = own.into_iter().filter(|(flag, _)| !flags.contains(flag));
    let own = own.flat_map(|(flag, value)| [flag.to_owned(), value]);
    let words = ["start".to_owned()].into_iter().chain(own);
    words
        .chain(flags.iter().map(ToString::to_string))
        .map(OsString::from)
        .collect()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn damaged_keys_are_named_and_not_shown() {
    let secrets = Secrets::new();
    let certificate = secrets.certificate.as_str();
    let good = secrets.key_file.as_str();
    let own = format!("--cert-file {certificate} --key-file {good} --peer-auto-tls");
    let peer = format!("--auto-tls --peer-cert-file {certificate}");
    let jwt = "--auto-tls --peer-auto-tls --auth-token jwt";
    for file in secrets.damaged() {
        let file = text(&file);
        for flags in [
            format!("--cert-file {certificate} --key-file {file} --peer-auto-tls"),
            format!("--cert-file {file} --key-file {good} --peer-auto-tls"),
            format!("{own} --trusted-ca-file {file}"),
            format!("{own} --trusted-ca-file {certificate} --client-crl-file {file}"),
            format!("{peer} --peer-key-file {file} --peer-trusted-ca-file {certificate}"),
            format!("{peer} --peer-key-file {good} --peer-trusted-ca-file {file}"),
            format!(
                "{peer} --peer-key-file {good} --peer-trusted-ca-file {certificate} --peer-crl-file {file}"
            ),
            format!("{jwt},sign-method=RS256,priv-key={file}"),
            format!("{jwt},sign-method=ES256,priv-key={good},pub-key={file}"),
            format!("{jwt},sign-method=RS256,priv-key={file},pub-key={file}"),
        ] {
            let flags = Vec::from_iter(flags.split(' '));
            let said = secrets.run(&start(&secrets, &flags), &[]);
            let is_named = said.contains(file) || flags.contains(&"--auth-token");
            assert!(is_named, "{flags:?}: the file is not named: {said}");
        }
        let said = secrets.run(&["start", "--config-file", file], &[]);
        assert!(said.contains(file), "{said}");
    }
}

#[test]
fn clients_name_damaged_keys_and_do_not_show_them() {
    let secrets = Secrets::new();
    let certificate = secrets.certificate.as_str();
    let good = secrets.key_file.as_str();
    for file in secrets.damaged() {
        let file = text(&file);
        for flags in [
            &["--cacert", certificate, "--cert", certificate, "--key", file][..],
            &["--cacert", certificate, "--cert", file, "--key", good],
            &["--cacert", file],
        ] {
            for command in [
                &["ctl", "get", "a"][..],
                &["member", "list"],
                &["snapshot", "save", "/dev/null/a"],
            ] {
                let said = secrets.run(&[command, flags].concat(), &[]);
                assert!(
                    said.contains(file),
                    "{command:?} {flags:?} does not name the file: {said}"
                );
            }
        }
    }
}

#[test]
fn secrets_in_the_place_of_something_else_are_not_repeated() {
    let secrets = Secrets::new();
    let certificate = secrets.certificate.as_str();
    let key = secrets.key.as_str();
    let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    let url = format!("https://root:{PASSWORD}@127.0.0.1:2379");
    let member = format!("default={url}");
    let options = [
        "",
        "jwt,secret=",
        "jwt,",
        "jwt,sign-method=",
        "jwt,sign-method=HS256,priv-key=a,",
        "jwt,sign-method=HS256,priv-key=",
    ]
    .map(|before| format!("{before}{PASSWORD}"));
    let jwt = format!("jwt,sign-method=ES256,priv-key={key}");
    let mut cases = vec![
        vec!["--cert-file", certificate, "--key-file", key],
        vec!["--cert-file", certificate, "--key-file", &body],
        vec!["--cert-file", key, "--key-file", certificate],
        vec!["--config-file", key],
        vec!["--auto-tls", "--peer-auto-tls", "--auth-token", &jwt],
        vec!["--password", PASSWORD],
        vec!["--listen-client-urls", &url],
        vec!["--advertise-client-urls", &url],
        vec!["--initial-cluster", &member],
        vec!["--discovery", &url],
        vec!["--discovery-proxy", &url],
    ];
    cases.extend(options.iter().map(|option| vec!["--auth-token", option]));
    for flags in cases {
        secrets.run(&start(&secrets, &flags), &[]);
        if let [others @ .., flag, value] = &flags[..] {
            let joined = format!("{flag}={value}");
            secrets.run(&start(&secrets, &[others, &[joined.as_str()]].concat()), &[]);
            let variable = flag.trim_start_matches('-').replace('-', "_").to_uppercase();
            let variable = format!("ETCD_{variable}");
            secrets.run(
                &start(&secrets, &["--peer-auto-tls"]),
                &[(&variable, OsStr::new(value))],
            );
        }
    }
    for contents in [
        format!("name: a\nroot-password: {PASSWORD}\n"),
        format!("name: a\nroot-password: {PASSWORD}\n  bad: [\n"),
        format!("name: \"{PASSWORD}\n"),
        format!("password: *{PASSWORD}\n"),
        format!("password: !{PASSWORD} a\n"),
        format!("password: {{a: {PASSWORD}\n"),
        format!("{{\"password\": \"{PASSWORD}\", }}}}\n"),
        format!("client-transport-security: {PASSWORD}\n"),
        format!("listen-client-urls: {url}\n"),
        format!("auth-token: {PASSWORD}\n"),
        format!("key-file: |\n  {}\n", key.replace('\n', "\n  ")),
    ] {
        let file = secrets.write("settings.yml", contents.as_bytes());
        secrets.run(&["start", "--config-file", text(&file)], &[]);
    }
}

/// The text with a byte at its end that is not UTF-8.
fn no_text(text: &str) -> OsString {
    OsString::from_vec([text.as_bytes(), &[0xff]].concat())
}

#[test]
fn clients_do_not_repeat_who_logs_in() {
    let secrets = Secrets::new();
    let url = format!("http://root:{PASSWORD}@{}:1", secrets.site.address);
    let user = format!("root:{PASSWORD}");
    let short = ["--command-timeout", "100ms", "--endpoints", &url];
    for words in [
        &["ctl", "get", "a"][..],
        &["ctl", "endpoint", "health"],
        &["ctl", "endpoint", "status"],
        &["ctl", "--debug", "--user", &user, "get", "a"],
        &["ctl", "--debug", "--auth-jwt-token", PASSWORD, "get", "a"],
        &["ctl", "--usr", &user, "get", "a"],
        &["ctl", "--user", "root", PASSWORD, "get", "a"],
        &["ctl", "user", "add", "alice", PASSWORD],
    ] {
        secrets.run(&[words, &short].concat(), &[]);
    }
    for words in [
        &["member", "list"][..],
        &["snapshot", "save", "/dev/null/a"],
        &["bench", "put"],
    ] {
        secrets.run(&[words, &["--endpoints", &url]].concat(), &[]);
        secrets.run(&[words, &["--endpoints", &url, "--user", &user]].concat(), &[]);
    }
    for flag in ["--password", "--user", "--auth-jwt-token"] {
        let value = no_text(PASSWORD);
        let joined = [flag.as_bytes(), b"=", value.as_bytes()].concat();
        let apart = [
            OsString::from("ctl"),
            flag.into(),
            value.clone(),
            "get".into(),
            "a".into(),
        ];
        let joined = ["ctl".into(), OsString::from_vec(joined), "get".into(), "a".into()];
        secrets.run(&apart, &[]);
        secrets.run(&joined, &[]);
        let variable = format!("ETCDCTL_{}", flag[2..].replace('-', "_").to_uppercase());
        secrets.run(&["ctl", "get", "a"], &[(&variable, &value)]);
    }
}

/// A node that logs all it can, and serves clients with and without TLS.
struct Node<'a> {
    secrets: &'a Secrets,
    process: Process,
}

impl Node<'_> {
    fn start(secrets: &Secrets) -> Node<'_> {
        let address = secrets.site.address;
        let data = secrets.site.file("data");
        let key_file = secrets.write("served.key", secrets.key.as_bytes());
        let words = format!(
            "start --data-dir {data} --bcrypt-cost 4 \
             --listen-client-urls http://{address}:2379,https://{address}:2378 \
             --listen-peer-urls http://{address}:2380 --cert-file {} --key-file {}",
            secrets.certificate,
            key_file.display()
        );
        let process = secrets.site.spawn_in("RUST_LOG=trace", &words).unwrap();
        Node { secrets, process }
    }

    fn log(&self) -> Vec<u8> {
        std::fs::read(self.secrets.site.path("log")).unwrap()
    }

    /// Runs a command of `quorate ctl`. True if it succeeds.
    fn ctl(&self, words: &[&str]) -> bool {
        let mut command = patient_command("ctl");
        command.args(words);
        command.env("ETCDCTL_ENDPOINTS", format!("{}:2379", self.secrets.site.address));
        let output = command.output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        self.secrets.check(&format!("{words:?}"), &said);
        output.status.success()
    }

    fn post(&self, path: &str, headers: &str, body: &str) {
        let head = format!("POST {path} HTTP/1.1\r\nhost: a\r\n{headers}connection: close\r\n");
        let (_, answer) = http((self.secrets.site.address, 2379), &head, body).unwrap();
        self.secrets
            .check(&format!("{path} {headers} {body}"), answer.as_bytes());
    }
}

fn log_in_and_fail_to(node: &Node<'_>) {
    let root = format!("root:{PASSWORD}");
    let add = async || Ok(node.ctl(&["user", "add", &root]));
    block_on(until("a user is added", add));
    assert!(node.ctl(&["user", "add", "alice", "--new-user-password", PASSWORD]));
    assert!(node.ctl(&["user", "grant-role", "root", "root"]) && node.ctl(&["auth", "enable"]));
    assert!(node.ctl(&["--user", &root, "put", "a", "b"]));
    assert!(!node.ctl(&["--user", &format!("{root}x"), "get", "a"]));
    assert!(!node.ctl(&["--auth-jwt-token", PASSWORD, "get", "a"]));
    let too_long = format!("bob:{}{PASSWORD}", "x".repeat(72));
    assert!(!node.ctl(&["--user", &root, "user", "add", &too_long]));
}

fn send_what_cannot_be_read(node: &Node<'_>) {
    for path in ["authenticate", "user/add", "user/changepw"] {
        for body in [
            format!(r#"{{"name":"root","password":"{PASSWORD}""#),
            format!(r#"{{"name":"root","password":{PASSWORD}}}"#),
            format!(r#"{{"name":"root","password":["{PASSWORD}"]}}"#),
            format!(r#"{{"name":"root","password":"{PASSWORD}\x"}}"#),
            format!(r#"{{"name":{{"a":"{PASSWORD}"}}}}"#),
            format!(r#"{{"options":"{PASSWORD}"}}"#),
            format!(r#"{{"options":{{"no_password":"{PASSWORD}"}}}}"#),
            format!(r#""{PASSWORD}""#),
            PASSWORD.to_owned(),
        ] {
            node.post(&format!("/v3/auth/{path}"), "", &body);
        }
    }
    for header in [
        "authorization: Bearer",
        "authorization:",
        "token:",
        "grpc-metadata-token:",
    ] {
        let header = format!("{header} {PASSWORD}\r\n");
        node.post("/v3/kv/range", &header, r#"{"key":"YQ=="}"#);
    }
}

#[test]
fn a_running_node_neither_logs_nor_answers_secrets() {
    let secrets = Secrets::new();
    let node = Node::start(&secrets);
    log_in_and_fail_to(&node);
    send_what_cannot_be_read(&node);
    for damaged in secrets.damaged() {
        let told = node.log().len();
        std::fs::copy(&damaged, secrets.site.path("served.key")).unwrap();
        block_on(until("the damage is noticed", async || {
            let news = &node.log()[told..];
            Ok(position(news, b"failed to reload TLS certificates").is_some())
        }));
    }
    let log = node.log();
    let status = node.process.terminate().unwrap();
    assert!(status.success(), "{status}");
    secrets.check("the log", &log);
}
