//! Clap's errors in one line, without the secrets that were typed.

use clap::error::{ContextKind, ContextValue};

/// Clap's message alone, in one line.
pub fn reason(error: &clap::Error) -> String {
    let rendered = without_secret_value(error);
    // The message repeats what was typed, which may contain these markers too. So the last ones count.
    let message = rendered.rsplit_once("\n\nFor more information");
    let message = message.map_or(rendered.as_str(), |(message, _)| message);
    let message = message
        .rsplit_once("\n\nUsage:")
        .map_or(message, |(message, _)| message);
    one_line(message.trim_start_matches("error:"))
        .replace(" tip: ", "; ")
        .replace("invalid digit found in string", "must be an integer")
}

/// Clap's message. A value is left out if its flag takes a secret.
fn without_secret_value(error: &clap::Error) -> String {
    let text = error.to_string();
    match (
        error.get(ContextKind::InvalidArg),
        error.get(ContextKind::InvalidValue),
    ) {
        (Some(ContextValue::String(flag)), Some(ContextValue::String(value)))
            if SECRETS.iter().any(|secret| flag.starts_with(secret)) =>
        {
            text.replacen(&format!(" '{value}'"), "", 1)
        }
        _ => text,
    }
}

/// Joins the lines of `text` with blanks.
///
/// Control characters are escaped. A message may repeat what was typed, and must not control the terminal.
pub fn one_line(text: &str) -> String {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let line = lines.collect::<Vec<_>>().join(" ");
    let shown = line.chars().map(|c| match c.is_control() {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    });
    shown.collect()
}

/// Flags that take secrets. Error messages do not repeat their values.
const SECRETS: [&str; 5] = [
    "--auth-token",
    "--auth-jwt-token",
    "--user",
    "--password",
    "--new-user-password",
];
