//! The search for a header of a call.

use http::{HeaderMap, HeaderValue};

/// The first value of the header with this name, which must be in lower case.
///
/// A call has few headers, so comparing all names is quicker than parsing and hashing one.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers
        .iter()
        .find_map(|(key, value)| (key.as_str() == name).then_some(value))
}
