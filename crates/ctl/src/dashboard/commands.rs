//! The words that make a command on the page reach the cluster as `quorate dashboard` does.

use quorate_operations::terminal::output::shell_word;

use crate::flags::{Global, variable};
use serde_json::{Value, json};
use std::env;

/// The `program`, with the variables that go before it, and the `flags`, each as text for a shell.
pub(super) fn of_process(flags: &Global) -> Value {
    let called = env::args_os().next().unwrap_or_default();
    let program = match called.as_encoded_bytes().contains(&b'/') {
        true => std::path::absolute(&called).map_or(called, Into::into),
        false => called,
    };
    let is_set = |name: &str| env::var_os(name).is_some_and(|value| !value.is_empty());
    words(&program.to_string_lossy(), &flags.without_secrets(), is_set)
}

/// A flag whose variable is set is written as that variable: `quorate ctl` refuses to get both, and the user's next
/// shell may or may not have it. A variable that can hold a secret keeps the value that it has in that shell.
fn words(program: &str, settings: &[(&str, String)], is_set: impl Fn(&str) -> bool) -> Value {
    let (mut before, mut flags) = (Vec::new(), Vec::new());
    for (flag, value) in settings {
        let (name, value) = (variable(flag), shell_word(value));
        match *flag {
            "auth-jwt-token" => before.push(format!("{name}=${{{name}:?}}")),
            "user" if is_set(&name) => before.push(format!("{name}=${{{name}:-{value}}}")),
            _ if is_set(&name) => before.push(format!("{name}={value}")),
            "insecure-skip-tls-verify" => flags.push(format!("--{flag}")),
            _ => flags.push(format!("--{flag}={value}")),
        }
    }
    before.push(shell_word(program));
    json!({"program": before.join(" "), "flags": flags.join(" ")})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_a_flag_unless_its_variable_is_set() {
        let settings = [
            ("endpoints", "https://a:1"),
            ("key", "/it's my/key"),
            ("user", "root"),
        ];
        let settings = settings.map(|(flag, value)| (flag, value.to_owned()));
        assert_eq!(
            words("quorate", &settings, |_| false),
            json!({"program": "quorate", "flags": r#"--endpoints=https://a:1 --key="/it's my/key" --user=root"#})
        );
        assert_eq!(
            words("/a b/quorate", &settings, |name| name != "ETCDCTL_KEY")["program"],
            "ETCDCTL_ENDPOINTS=https://a:1 ETCDCTL_USER=${ETCDCTL_USER:-root} '/a b/quorate'"
        );
    }
}
