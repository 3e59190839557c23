//! Texts that operators and members write: what is understood prints as a text that means the same.
//!
//! The input is a byte that says what it is to be, and the text.

#![no_main]

#[path = "../../crates/cli/src/settings_file/format.rs"]
mod settings;

use libfuzzer_sys::fuzz_target;
use quorate_server::{ClusterState, InitialCluster, Suite, TokenKind, Url, Version};
use settings::Settings;
use std::fmt::{Debug, Display};
use std::str::FromStr;

fuzz_target!(|data: &[u8]| {
    let [form, rest @ ..] = data else { return };
    let Ok(text) = std::str::from_utf8(rest) else {
        return;
    };
    match form % 7 {
        0 => prints_alike::<Url>(text),
        1 => prints_alike::<InitialCluster>(text),
        2 => prints_alike::<Suite>(text),
        3 => prints_alike::<Version>(text),
        4 => drop(text.parse::<TokenKind>()),
        5 => drop(text.parse::<ClusterState>()),
        _ => check_settings(rest),
    }
});

fn prints_alike<T: FromStr + Display + Debug + PartialEq>(text: &str)
where
    T::Err: Debug,
{
    if let Ok(meant) = text.parse::<T>() {
        let again = meant.to_string().parse().expect("what is printed can be read");
        assert_eq!(meant, again);
    }
}

fn check_settings(bytes: &[u8]) {
    let Some(settings) = Settings::parse(bytes) else {
        return;
    };
    for argument in settings.arguments() {
        assert!(!argument.contains(char::is_control), "{argument:?}");
        assert!(!argument.starts_with("--config-file"), "{argument:?}");
    }
    assert_eq!(Settings::parse(settings.format().as_bytes()), Some(settings));
}
