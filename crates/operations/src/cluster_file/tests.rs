use super::*;

/// The golden file ends before the secret, which has its own format version and golden file.
fn golden() -> String {
    let before_secret = include_str!("../../tests/golden/cluster-file-1.txt");
    before_secret.to_owned() + &ClusterSecret::generate().unwrap().to_text()
}

#[test]
fn golden_file_is_read_and_written_unchanged() {
    let text = golden();
    let file = ClusterFile::parse(text.as_bytes()).unwrap();
    assert_eq!(file.to_text(), text);
    assert_eq!(
        file.client_urls(),
        [
            "https://192.0.2.2:2379",
            "https://[2001:db8::3]:2389",
            "https://a.example:2379"
        ]
    );
}

#[test]
fn encodings_comments_and_default_ports_do_not_change_the_meaning() {
    let text = golden();
    let expected = ClusterFile::parse(text.as_bytes()).unwrap();
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let variants = [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into_bytes(),
        text.replace(":2380", "").into_bytes(),
        text.replace("= 24h", "=\"24h\" # one day").into_bytes(),
    ];
    for bytes in variants {
        assert_eq!(ClusterFile::parse(&bytes).unwrap(), expected);
    }
}

#[test]
fn every_truncation_is_rejected_without_quoting_the_secret() {
    let text = golden();
    for length in 0..text.trim_end().len() {
        let error = ClusterFile::parse(&text.as_bytes()[..length]).unwrap_err();
        assert!(!error.to_string().contains("QSECRET"), "{length}");
    }
}

#[test]
fn member_after_the_secret_is_not_silently_ignored() {
    let parsed = ClusterFile::parse((golden() + "e=192.0.2.5\n").as_bytes());
    assert!(matches!(parsed, Err(ClusterFileError::TextAfterSecret)));
}

#[test]
fn errors_name_the_mistake() {
    let text = golden();
    for (from, to, expected) in [
        ("format = 1", "format = 2", "upgrade Quorate"),
        ("format = 1", "format = one", "line 5: invalid format version"),
        ("= 24h", "= \"24 #h\"", "line 7: the closing quote"),
        ("db.example", "db*.example", "line 8: a wildcard"),
        ("b=192.", "//b=192.", "line 15: a comment must start with `#`"),
        ("b=192.", "Client_Host=192.", "line 15: client-hosts is a setting"),
        ("format = 1", "", "`format = 1` is missing"),
        ("[members]", "", "`[members]` is missing"),
        (
            "backup-url",
            "backup_url",
            "line 6: unknown setting \"backup_url\"",
        ),
        (
            "backup-url =",
            "s3://id:hunter2@host?a=",
            "line 6: expected a setting",
        ),
        ("client-hosts", "backup-url", "line 8: backup-url is set twice"),
        ("db.example", "db.example:2379", "line 8: a host must be"),
        (
            "192.0.2.2:2380",
            "id:hunter2@host",
            "line 15: invalid peer address",
        ),
        (
            "192.0.2.2:2380",
            "192.0.2.4",
            "duplicate peer address 192.0.2.4:2380",
        ),
        ("192.0.2.2:2380", "192.0.2.4:2381", "both use 192.0.2.4:2380"),
        (
            "192.0.2.2:2380",
            "[2001:db8:0::3]:2390",
            "both use [2001:db8::3]:2390",
        ),
        ("192.0.2.2:2380", "2001:db8::2", "needs brackets"),
        ("192.0.2.2:2380", "192.0.2.256", "\"192.0.2.256\" of member \"b\""),
        ("192.0.2.2:2380", "192.0.2.2:1", "peer port above 1"),
        ("b=192.", "../b=192.", "invalid member name \"../b\""),
    ] {
        let error = ClusterFile::parse(text.replace(from, to).as_bytes())
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{to}: {error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

fn parse_head(head: &[u8]) -> Result<ClusterFile, String> {
    let secret = ClusterSecret::generate().unwrap().to_text();
    ClusterFile::parse(&[head, secret.as_bytes()].concat()).map_err(|error| error.to_string())
}

fn edited(name: &str) -> Result<ClusterFile, String> {
    parse_head(&fs::read(format!("tests/edited/cluster-{name}.head")).unwrap())
}

#[test]
fn hand_edited_files_are_read_as_meant() {
    for (name, hosts) in [
        ("days", ""),
        ("latin1-comment", ""),
        ("semicolon-comment", ""),
        ("quoted-hosts", "a.test b.test"),
        ("wildcard-host", "*.db.test"),
    ] {
        let file = edited(name).unwrap();
        assert_eq!(file.members().len(), 3, "{name}");
        assert_eq!(file.settings.client_hosts.join(" "), hosts, "{name}");
    }
    assert_eq!(
        edited("setting-below-members").unwrap_err(),
        "line 7: client-hosts is a setting, not a member; move this line above `[members]`"
    );
    assert!(edited("typo").unwrap_err().starts_with("line 2: unknown setting"));
}

#[test]
fn lists_may_be_written_in_common_ways() {
    for list in [
        "x\ty",
        "x; y ; comment",
        "x,\n  y",
        "x\\\n  y",
        "x \\\n y",
        "[\"x\", 'y']",
        "“x”, “y”",
        "x, y,",
    ] {
        let file = parse_head(format!("client-hosts = {list}\nformat = 1\n[Members]\nformat=a\n").as_bytes());
        assert_eq!(file.unwrap().settings.client_hosts, ["x", "y"], "{list}");
    }
}

#[test]
fn encoding_of_a_path_is_not_guessed() {
    let error = parse_head(b"format = 1\nbackup-url = /z\xfcrich\n[members]\na=a\n").unwrap_err();
    assert!(
        error.starts_with("line 2: a character is not valid UTF-8"),
        "{error}"
    );
}

#[test]
fn plain_members_file_does_not_list_a_commented_member() {
    let error = "a=a:1\nb=b:1\n;c=c:1".parse::<Wanted>().unwrap_err();
    assert_eq!(error.to_string(), "line 3: a comment must start with `#`");
}

#[test]
fn external_tls_is_read_and_written_unchanged() {
    let before_secret = include_str!("../../tests/golden/cluster-file-1-external-tls.txt");
    let text = before_secret.to_owned() + &ClusterSecret::generate().unwrap().to_text();
    let file = ClusterFile::parse(text.as_bytes()).unwrap();
    assert_eq!(file.to_text(), text);
    let tls = file.external_tls().unwrap();
    assert_eq!((tls.client, tls.peer), (TlsMode::Server, TlsMode::Mutual));
    assert_eq!(file.client_port(2380), 4001);

    for (from, to, expected) in [
        (
            "= server",
            "= yes",
            "line 8: client-tls must be mutual, server or off",
        ),
        ("peer-tls = mutual", "", "needs both client-tls and peer-tls"),
        ("= 4001", "= 0", "line 10: client-port must be a number"),
        (
            "backup-url =",
            "client-hosts = db\nbackup-url =",
            "client-hosts has no effect",
        ),
    ] {
        let error = ClusterFile::parse(text.replace(from, to).as_bytes()).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
