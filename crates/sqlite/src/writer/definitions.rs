//! Finds nondeterministic expressions in the SQL text of a table or trigger.
//!
//! This makes the import or the migration fail, instead of every later insert. Safety does not depend on it: anything
//! that it misses is rejected when it is evaluated.

use std::collections::BTreeSet;

use crate::error::Rejection;

pub(super) fn check(mut sql: &str, rejected_functions: &BTreeSet<String>) -> Result<(), Rejection> {
    let mut tokens = Vec::new();
    while let Some(token) = next_token(&mut sql) {
        tokens.push(token.to_ascii_lowercase());
    }

    // For each open parenthesis, the token before it.
    let mut enclosing: Vec<&str> = Vec::new();
    for [before_previous, previous, token] in tokens.array_windows() {
        match token.as_str() {
            "(" => {
                let is_table = BEFORE_TABLE_NAMES.contains(&before_previous.as_str());
                if !is_table && rejected_functions.contains(previous) {
                    return Err(Rejection::Function(previous.clone()));
                }
                enclosing.push(previous);
            }
            "dbstat" if previous == "using" => return Err(Rejection::FileLayout),
            ")" => {
                enclosing.pop();
            }
            // 'utc' is not included, because it has no effect on a time that is known to be UTC, such as 'now'.
            "'localtime'" | "\"localtime\""
                if previous == "," && enclosing.last().is_some_and(|name| DATE_FUNCTIONS.contains(name)) =>
            {
                return Err(Rejection::TimeZone);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Removes and returns the next word, quoted text or punctuation character. Skips comments.
fn next_token<'a>(sql: &mut &'a str) -> Option<&'a str> {
    loop {
        let text = sql.trim_start();
        let length_through = |start: usize, end: &str| {
            text[start..]
                .find(end)
                .map_or(text.len(), |at| start + at + end.len())
        };
        let is_word =
            |character: char| character.is_ascii_alphanumeric() || character == '_' || !character.is_ascii();
        let length = match text.as_bytes() {
            [] => return None,
            [b'-', b'-', ..] => length_through(2, "\n"),
            [b'/', b'*', ..] => length_through(2, "*/"),
            [b'\'' | b'"' | b'`', ..] => length_through(1, &text[..1]),
            [b'[', ..] => length_through(1, "]"),
            _ => text
                .find(|character| !is_word(character))
                .unwrap_or(text.len())
                .max(1),
        };
        let (token, rest) = text.split_at(length);
        *sql = rest;
        if !token.starts_with("--") && !token.starts_with("/*") {
            return Some(token);
        }
    }
}

const DATE_FUNCTIONS: [&str; 6] = ["date", "time", "datetime", "julianday", "unixepoch", "strftime"];
const BEFORE_TABLE_NAMES: [&str; 3] = ["table", "into", "references"];
