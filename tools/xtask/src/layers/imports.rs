//! Finds the paths in a Rust source file that go through the crate root. Comments and literals are ignored.

use std::collections::BTreeSet;

/// The names at the crate root that `source` uses. `file_depth` is 1 for a top-level module, 2 for its children, and
/// so on.
pub(super) fn root_names(source: &str, file_depth: usize) -> BTreeSet<&str> {
    let tokens = tokenize(source);
    let mut names = BTreeSet::new();
    // The module depth inside each open brace. An inline module needs one more `super` to reach the root.
    let mut depths = Vec::new();
    for position in 0..tokens.len() {
        let (before, rest) = tokens.split_at(position);
        let depth = depths.last().copied().unwrap_or(file_depth);
        match rest {
            ["{", ..] if matches!(before, [.., "mod", _]) => depths.push(depth + 1),
            ["{", ..] => depths.push(depth),
            ["}", ..] => {
                depths.pop();
            }
            ["crate", "::", path @ ..] => names.extend(first_segments(path)),
            ["super", ..] => {
                if let Some(path) = rest.strip_prefix(["super", "::"].repeat(depth).as_slice()) {
                    names.extend(first_segments(path));
                }
            }
            _ => {}
        }
    }
    names
}

/// The first segment of a path, or of each path in a group such as `{a::B, c}`.
fn first_segments<'a>(tokens: &[&'a str]) -> Vec<&'a str> {
    let mut segments = Vec::new();
    let mut nesting = 0;
    let mut starts_path = true;
    for &token in tokens {
        match token {
            "{" => nesting += 1,
            "}" => nesting -= 1,
            _ if starts_path => segments.push(token),
            _ => {}
        }
        if nesting == 0 {
            break;
        }
        starts_path = nesting == 1 && matches!(token, "{" | ",");
    }
    segments
}

/// Splits valid Rust into words, literals and punctuation, without comments. Block comments must not be nested.
fn tokenize(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_length(rest).unwrap_or(rest.len()));
        if !token.starts_with("//") && !token.starts_with("/*") {
            tokens.push(token);
        }
        rest = after.trim_start();
    }
    tokens
}

/// The length of the first token. `None` if it extends to the end of the text.
fn token_length(text: &str) -> Option<usize> {
    let end_of =
        |delimiter: &str, start: usize| Some(start + text[start..].find(delimiter)? + delimiter.len());
    if let Some(raw) = text.strip_prefix("br").or_else(|| text.strip_prefix('r')) {
        let quoted = raw.trim_start_matches('#');
        if let Some(contents) = quoted.strip_prefix('"') {
            let hashes = &raw[..raw.len() - quoted.len()];
            return end_of(&format!("\"{hashes}"), text.len() - contents.len());
        }
    }

    let is_word = |character: char| character.is_alphanumeric() || character == '_';
    match text.as_bytes() {
        [b'/', b'/', ..] => text.find('\n'),
        [b'/', b'*', ..] => end_of("*/", 2),
        [b':', b':', ..] => Some(2),
        [b'"', ..] => string_length(text),
        [b'\'', b'\\', _, ..] => end_of("'", 3),
        [b'\'', _, b'\'', ..] => Some(3),
        _ if text.starts_with(is_word) => text.find(|character| !is_word(character)),
        _ => text.chars().next().map(char::len_utf8),
    }
}

fn string_length(text: &str) -> Option<usize> {
    let mut position = 1;
    loop {
        match text.as_bytes().get(position)? {
            b'"' => return Some(position + 1),
            b'\\' => position += 2,
            _ => position += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_and_inline_paths_are_found() {
        let source = "use crate::{a::{X, Y},\n b as z,}; pub(crate) fn f() { crate::c::g() }";
        assert_eq!(root_names(source, 1), ["a", "b", "c"].into());
    }

    #[test]
    fn super_counts_only_if_it_reaches_the_root() {
        let source = "use super::x; mod tests { use super::super::y; } use super::super::a;";
        assert_eq!(root_names(source, 2), ["a"].into());
    }

    #[test]
    fn comments_and_literals_are_ignored() {
        let source = r##"// crate::w
            /* crate::x */ f::<'a>("\" crate::y //", r#"" crate::z \"#, '\'', '"', crate::a);"##;
        assert_eq!(root_names(source, 1), ["a"].into());
    }
}
