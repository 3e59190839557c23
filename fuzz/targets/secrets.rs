//! Cluster secrets, cluster files and credentials files: valid input round-trips, and no error quotes a secret.

#![no_main]

use std::fmt::Display;

use libfuzzer_sys::fuzz_target;
use quorate_operations::cluster_file::ClusterFile;
use quorate_ctl::credentials::Credentials;
use quorate_tls::ClusterSecret;

fuzz_target!(|data: &[u8]| {
    match ClusterSecret::parse(data) {
        Ok(secret) => assert_eq!(ClusterSecret::parse(secret.to_text().as_bytes()), Ok(secret)),
        Err(error) => check_error(error),
    }
    if let Err(error) = Credentials::parse(data) {
        check_error(error);
    }
    check_cluster_file(data);
    // Mutations rarely preserve a checksum, so append an intact secret to reach the settings and members.
    check_cluster_file(&[data, SECRET.as_bytes()].concat());
});

fn check_cluster_file(bytes: &[u8]) {
    match ClusterFile::parse(bytes) {
        Ok(file) => {
            let text = file.to_text();
            let again = ClusterFile::parse(text.as_bytes()).expect("a written file can be read");
            assert_eq!(again.to_text(), text);
        }
        Err(error) => check_error(error),
    }
}

fn check_error(error: impl Display) {
    let message = format!("{error:#}");
    let mut data_lines = SECRET.lines().filter(|line| !line.starts_with('-'));
    assert!(!data_lines.any(|line| message.contains(line)), "{message}");
}

const SECRET: &str = include_str!("../../crates/tls/tests/golden/secret-v1");
