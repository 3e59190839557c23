//! The syntax of comments and `KEY = VALUE` lines, which cluster files and credentials files share.

use super::SettingError;

/// Removes the comment and the surrounding space. A comment never starts inside a word, which may be a path.
pub fn without_comment(line: &str) -> &str {
    let mut candidates = line
        .match_indices(['#', ';'])
        .map(|(position, _)| &line[..position]);
    let content = candidates.find(|before| before.is_empty() || before.ends_with(is_blank));
    content.unwrap_or(line).trim_matches(is_blank)
}

/// Returns each setting in `lines` with the number of its first line. A list continues after a comma or a
/// backslash, unless the next line is another setting.
pub fn setting_lines(lines: &[&str]) -> Vec<(usize, String)> {
    let mut settings: Vec<(usize, String)> = Vec::new();
    for (number, line) in (1..).zip(lines).filter(|(_, line)| !line.is_empty()) {
        match settings.last_mut() {
            Some((_, previous)) if is_unfinished_list(previous) && !line.contains('=') => {
                previous.truncate(previous.trim_end_matches('\\').len());
                previous.push(' ');
                previous.push_str(line);
            }
            _ => settings.push((number, (*line).to_owned())),
        }
    }
    settings
}

fn is_unfinished_list(line: &str) -> bool {
    LIST_KEYS.iter().any(|key| line.starts_with(key)) && line.ends_with([',', '\\'])
}

/// Splits a line into its key and its value without quotes. The key is a plain word, so an error may quote it.
pub fn split(line: &str) -> Result<(&str, &str), SettingError> {
    let (key, value) = line.split_once('=').ok_or(SettingError::Syntax)?;
    let key = key.trim();
    let value = value.trim();
    if !is_word(key) {
        return Err(SettingError::Syntax);
    }
    // The rest of the value may have been removed as a comment.
    if value
        .strip_prefix(QUOTES)
        .is_some_and(|rest| !rest.contains(QUOTES))
    {
        return Err(SettingError::Quote);
    }
    Ok((key, value.trim_matches(QUOTES)))
}

/// Returns the items of a list. They may be quoted, and separated by commas, semicolons or spaces.
pub fn items(value: &str) -> impl Iterator<Item = &str> {
    let is_separator = |c: char| is_blank(c) || [',', ';'].contains(&c) || QUOTES.contains(&c);
    // Brackets around quoted items are the list syntax of TOML and YAML.
    value
        .split(is_separator)
        .filter(|item| !["", "[", "]", "[]"].contains(item))
}

/// Accepts the one format version. Only a higher number is a reason to upgrade.
pub fn check_version(value: &str) -> Result<(), SettingError> {
    match value.parse::<u32>() {
        Ok(VERSION) => Ok(()),
        Ok(version) if version > VERSION => Err(SettingError::Format),
        Ok(_) | Err(_) => Err(SettingError::InvalidFormat),
    }
}

pub(super) fn is_word(text: &str) -> bool {
    let is_word_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    (1..=MAX_WORD_BYTES).contains(&text.len()) && text.bytes().all(is_word_byte)
}

/// Includes the byte order mark and the zero-width space, which pasted text can contain.
fn is_blank(character: char) -> bool {
    character.is_whitespace() || ['\u{feff}', '\u{200b}'].contains(&character)
}

pub(super) const VERSION: u32 = 1;
const LIST_KEYS: [&str; 2] = ["client-hosts", "endpoints"];
const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];
/// The limit for a label in a DNS name.
const MAX_WORD_BYTES: usize = 63;
