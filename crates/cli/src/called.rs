//! The name by which this program was called: `etcd` starts a node, `etcdctl` is a client, and `etcdutl`
//! works on files. So a link to this program can replace each of them.

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::Path;

/// Inserts the command that the program's name stands for after the first of `words`, such as `start` for
/// `etcd`.
pub(crate) fn command_line(mut words: Vec<OsString>) -> Vec<OsString> {
    let command = match words.first().and_then(|word| name(word)) {
        Some("etcd") => "start",
        Some(ETCDCTL) => "ctl",
        Some("etcdutl") => "utl",
        _ => return words,
    };
    words.insert(1, command.into());
    words
}

/// True if this program was called as `etcdctl`.
pub(crate) fn is_etcdctl() -> bool {
    env::args_os()
        .next()
        .is_some_and(|word| name(&word) == Some(ETCDCTL))
}

/// The file name of a program, without its folder.
fn name(program: &OsStr) -> Option<&str> {
    Path::new(program).file_name()?.to_str()
}

/// True if the command line asks for etcd's version, as in `etcd --version`.
pub(crate) fn asks_for_etcds_version(words: &[OsString]) -> bool {
    let is_start = words.get(1).is_some_and(|command| command == "start");
    let asks = |word: &OsString| word == "--version" || word == "-version";
    is_start && words.iter().skip(2).any(asks)
}

/// The output of `etcd --version`. Its form is etcd's, since scripts parse it.
pub(crate) fn etcds_version() -> String {
    let architecture = match env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {}\nGit SHA: Quorate {}\nGo Version: none, this is Rust\nGo OS/Arch: {}/{architecture}\n",
        quorate_server::ETCD_VERSION,
        env!("CARGO_PKG_VERSION"),
        env::consts::OS,
    )
}

const ETCDCTL: &str = "etcdctl";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_program_says_what_it_does() {
        let called = |line: &str| {
            let words = command_line(line.split_whitespace().map(OsString::from).collect());
            words.join(&OsString::from(" ")).into_string().unwrap()
        };
        assert_eq!(called("/usr/bin/etcd -name a"), "/usr/bin/etcd start -name a");
        assert_eq!(called("etcdctl get a"), "etcdctl ctl get a");
        assert_eq!(called("quorate dev"), "quorate dev");
    }

    #[test]
    fn scripts_find_the_version_in_the_first_line() {
        let version = etcds_version();
        let expected = format!("etcd Version: {}", quorate_server::ETCD_VERSION);
        assert_eq!(version.lines().next(), Some(expected.as_str()));
        let asks =
            |line: &str| asks_for_etcds_version(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(
            asks("etcd start --version") && asks("quorate start -version") && !asks("quorate ctl --version")
        );
    }
}
