//! Lists that are separated by commas, in flags, variables and files.
//!
//! Blanks and line ends around items, empty items and duplicates are ignored.

use std::str::FromStr;

/// The value of a flag that is a list. It has a name of its own because clap takes a `Vec` for a flag that is
/// repeated.
pub type List<T> = Vec<T>;

/// Parses a list that is separated by commas.
///
/// # Errors
///
/// The error of the first item that cannot be parsed.
pub fn list<T: FromStr + PartialEq>(text: &str) -> Result<List<T>, T::Err> {
    let mut read = List::new();
    for item in items(text) {
        let item = item.parse()?;
        if !read.contains(&item) {
            read.push(item);
        }
    }
    Ok(read)
}

/// The URLs in `lists`, which are the values of a flag that may be repeated. Schemes become lower case. As by
/// etcdctl, a URL may be in double quotes, which files of variables often leave there, and `unix:/a` is `unix:///a`.
pub fn urls(lists: &[String]) -> List<String> {
    let lowered = |url: &str| match url.split_once("://") {
        Some((scheme, rest)) => format!("{}://{rest}", scheme.to_ascii_lowercase()),
        None if url.starts_with("unix:/") => url.replacen("unix:", "unix://", 1),
        None => url.to_owned(),
    };
    let mut urls = List::new();
    for url in lists
        .iter()
        .flat_map(|text| items(text))
        .map(|url| lowered(url.trim_matches('"')))
    {
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    urls
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_what_was_meant() {
        for text in [
            "a:1,b:2",
            " a:1 , b:2 ",
            "a:1,b:2,",
            ",a:1,,b:2",
            "a:1,b:2,a:1",
            "a:1,\r\n  b:2\r\n",
            "a:1,\tb:2\n",
        ] {
            assert_eq!(list::<String>(text).unwrap(), ["a:1", "b:2"], "{text:?}");
            assert_eq!(urls(&[text.to_owned()]), ["a:1", "b:2"], "{text:?}");
        }
        assert_eq!(list::<u32>("2, 1,2").unwrap(), [2, 1]);
        assert!(list::<u32>("1,x").is_err());
        assert_eq!(list::<u32>(" , ").unwrap(), [0; 0]);
        let repeated = ["HTTP://a:1, b:2,", "c:3", "http://a:1"].map(str::to_owned);
        assert_eq!(urls(&["\"a:1\",unix:/b".to_owned()]), ["a:1", "unix:///b"]);
        assert_eq!(urls(&repeated), ["http://a:1", "b:2", "c:3"]);
    }
}
