//! Splits lines into words, for what is typed while a command runs.

use super::print::text::unquote;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// Splits a line into words. Text between double quotation marks is a Go string literal, text between single
/// ones is taken as it is. Returns `None` if a quoted word is malformed or has no end.
pub(super) fn split(line: &str) -> Option<Vec<OsString>> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let (word, after) = match first {
            '"' => unquote(rest).map(|(word, after)| (word.to_vec(), after))?,
            '\'' => rest[1..]
                .split_once('\'')
                .map(|(word, after)| (word.into(), after))?,
            _ => {
                let (word, after) = rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
                (word.into(), after)
            }
        };
        words.push(OsString::from_vec(word));
        rest = after.trim_start();
    }
    Some(words)
}

/// The reason why [`split`] has failed.
pub(super) const BAD_QUOTES: &str = "a quoted word has no closing quotation mark, or has an invalid escape";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotation_marks_keep_words_together() {
        let words: Vec<OsString> = ["put", "a b", "c\nd", "e\\n", "--lease=1"]
            .map(OsString::from)
            .into();
        assert_eq!(split(r#" put "a b" "c\nd" 'e\n'   --lease=1 "#), Some(words));
        assert_eq!(split("x \"unended"), None);
        assert_eq!(split(r#""\xff""#), Some(vec![OsString::from_vec(vec![0xff])]));
        assert_eq!(split("  "), Some(Vec::new()));
    }
}
