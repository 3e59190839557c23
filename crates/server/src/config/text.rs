//! Detects a name or path that a file or a shell has not passed on as its author meant it.
//!
//! systemd and Docker keep a comment or a trailing space as part of a variable, and Docker also keeps quotation marks.
//! A member would take the result for another name or directory, and start there with an empty store.

use super::error::ConfigError;

/// Fails if `value` contains a control character, which would reach terminals and logs.
pub(super) fn check_printable(setting: &'static str, value: &str) -> Result<(), ConfigError> {
    if value.contains(char::is_control) {
        return Err(mistake(setting, value, "contains a control character"));
    }
    Ok(())
}

/// Fails if `value` is unprintable, or looks like the result of such a mistake.
pub(super) fn check_verbatim(setting: &'static str, value: &str) -> Result<(), ConfigError> {
    check_printable(setting, value)?;
    let problem = if value.split(char::is_whitespace).any(|word| word.starts_with('#')) {
        "contains a comment, which must be on a line of its own"
    } else if value.trim() != value {
        "starts or ends with a space"
    } else if value.starts_with(['"', '\'', '“', '‘']) {
        "contains quotation marks that were not removed"
    } else if value.starts_with("~/") || value.starts_with('$') || value.contains("${") {
        "contains `~` or a variable that was not expanded"
    } else {
        return Ok(());
    };
    Err(mistake(setting, value, problem))
}

fn mistake(setting: &'static str, value: &str, problem: &'static str) -> ConfigError {
    ConfigError::Mangled {
        setting,
        value: quorate_tls::without_secrets(value).into_owned(),
        problem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_likely_mistakes_are_refused() {
        for value in ["/var/lib/quorate", "/mnt/fast disk/c#1", "données", "it's", "a$b"] {
            assert!(check_verbatim("--data-dir", value).is_ok(), "{value}");
        }
        for value in [
            "/data  # disk",
            "/data ",
            " /data",
            "\"/data\"",
            "~/data",
            "/${ROOT}",
            "a\nb",
        ] {
            let error = check_verbatim("--data-dir", value).unwrap_err().to_string();
            assert!(error.contains(&format!("--data-dir {value:?}")), "{error}");
        }
    }
}
