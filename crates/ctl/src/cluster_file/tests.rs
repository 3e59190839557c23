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
